//! The test update: no event is sent from a table that could not record it as published.

use super::RUN;
use super::refusing::refusals;
use crate::world::{DEADLINE, World};

const NO_PARTITION: &str = "alter table event_outbox rename to unpublished;
    alter table unpublished alter id drop identity;
    create table event_outbox (like unpublished including defaults) partition by list (status);
    alter table event_outbox attach partition unpublished for values in ('WAITING', 'FAILED', 'DEAD', 'EXPIRED', 'SKIPPED')";

/// Asserts that `once` and `check` exit with `code` and print `words`, and that no event is sent or changed.
pub(super) fn assert_refused(world: &mut World, queue: &str, code: i32, words: &[&str]) {
    let waiting = world.count("WAITING");
    for command in ["once", "check"] {
        let output = world.outboxd(&[command, "--config", world.config_path()]);
        let said = format!("{}{}", output.stdout, output.stderr);
        assert_eq!((world.broker.queue_len(queue), world.count("WAITING")), (0, waiting), "{said}");
        assert!(
            output.code == Some(code) && words.iter().all(|it| said.contains(it)),
            "{words:?}: {output:?}"
        );
    }
}

fn for_every_row(refusal: &str) -> String {
    refusal.replace("(old.id = 0)", "(true)")
}

#[test]
fn one_updatable_row_is_published_even_if_the_table_rejects_all_rows_around_it() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 21);
    world.sql(&refusals(11)[0].replace("old.id =", "old.id <>"));
    assert_eq!(world.once(&[], 75).stdout, "claimed 21: published 1, not written 20\n");
}

#[test]
fn the_test_update_updates_one_row_and_rolls_back() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 10);
    let notes = "insert into seen default values; return new";
    let trigger = for_every_row(&refusals(0)[0]).replace("raise exception 'not this one'", notes);
    world.sql(&format!("create table seen (call bigserial); {trigger}"));
    assert_eq!(world.outboxd(&["check"]).code, Some(0));
    assert_eq!(world.once(&[], 0).stdout, "claimed 10: published 10\n");
    let seen = world.client.query_one("select count(*), max(call) from seen", &[]).unwrap();
    assert_eq!((seen.get::<_, i64>(0), seen.get::<_, i64>(1)), (10, 12));
}

/// The server refuses the statement with the SQLSTATE that Citus has for a distributed table.
#[test]
fn nothing_is_sent_if_the_server_does_not_support_the_settle_statement() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 1);
    let rule = "create rule kept as on update to event_outbox where old.id < 0 do instead nothing";
    world.sql(rule);
    assert_refused(&mut world, &queue, 78, &["0A000", "use a trigger instead"]);
}

/// The policy raises the SQLSTATE with which PostgreSQL reports a row that has just moved to another partition.
#[test]
fn the_test_update_passes_if_its_sample_meets_a_row_that_has_moved() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 2);
    // The test takes a sample only if the table rejects the first row.
    world.sql(&refusals(1)[2]);
    world.sql(
        "create sequence samples; grant usage on sequence samples to public;
        create function moved() returns boolean language plpgsql as $$ begin
            if current_query() not like '%outboxd_oldest%' then return true; end if;
            raise 'sample %', nextval('samples') using errcode = 'serialization_failure';
        end $$;
        alter table event_outbox enable row level security;
        create policy moved on event_outbox using (moved())",
    );
    world.database.url = world.create_role("select, update").url;
    let output = world.once(&[], 75);
    assert_eq!(output.stdout, "claimed 2: published 1, not written 1\n", "{output:?}");
    assert!(world.client.query_one("select is_called from samples", &[]).unwrap().get::<_, bool>(0));
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn a_trigger_that_hangs_on_every_row_stops_the_relay_after_its_first_claim() {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, 200);
        let hangs = refusals(0)[0].replace("raise exception 'not this one'", "perform pg_sleep(60)");
        world.sql(&for_every_row(&hangs));
        world.start(&RUN).wait_for_line("nothing is sent until events can be marked", DEADLINE * 2);
        assert_eq!(world.broker.queue_len(&queue), 64);
    }

    #[test]
    fn nothing_is_sent_if_a_trigger_or_a_deferred_constraint_refuses_every_row() {
        let [at_once, at_commit, _] = refusals(0).map(|it| for_every_row(&it));
        let foreign_key =
            "create table known (status text primary key); insert into known values ('WAITING');
        alter table event_outbox add foreign key (status) references known initially deferred";
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, 3);
        for (refusal, words) in [
            (at_commit.as_str(), "not this one"),
            (&at_once.replace("raise exception 'not this one'", "return null"), "silently undone"),
            (&at_once.replace("raise exception 'not this one'", "return old"), "silently undone"),
            (foreign_key, "event_outbox_status_fkey"),
        ] {
            world.sql("drop function if exists refuse cascade");
            world.sql(refusal);
            assert_refused(&mut world, &queue, 78, &["nothing is sent", words, "correct the"]);
        }
    }

    #[test]
    fn nothing_is_sent_until_a_missing_partition_is_created() {
        for events in [1, 100] {
            let mut world = World::new();
            let queue = world.queue();
            world.insert_many(&queue, events);
            world.sql(NO_PARTITION);
            assert_refused(
                &mut world,
                &queue,
                78,
                &["no partition of relation", "create the missing partition"],
            );
            let mut relay = world.start(&RUN);
            relay.wait_for_line("nothing is sent until events can be marked", DEADLINE);
            world.sql("create table rest partition of event_outbox default");
            world.wait_for_published_by(&relay, events);
            assert_eq!(world.arrivals(&queue).len() as i64, events);
        }
    }
}

//! The limits of a rejected update's effects: on time, on other rows, on the log and on the counts.

use outboxd::policy::Settlement;
use outboxd::relay::{Relay, Stop};
use outboxd::testing::claims::{Claimer, Scope, claim};
use outboxd::testing::settles::{published, settle};

use super::refusing::refusals;
use super::{RUN, lines};
use crate::harness::{unique, wait_until};
use crate::world::{DEADLINE, World};

#[test]
fn once_counts_a_row_as_published_if_a_later_attempt_to_write_it_succeeds() {
    let mut world = World::new();
    let queue = world.queue();
    let bad = world.insert(&queue, "{}");
    // The five rejected updates are two by the test update, one with the claim, one alone, and the note in
    // `last_error`.
    let refusal = refusals(bad)[0].replace(
        "begin raise exception 'not this one';",
        "begin if nextval('tries') <= 5 then raise exception 'not this one'; end if; return new;",
    );
    world.sql(&format!("create sequence tries; {refusal}"));
    let output = world.once(&[], 0);
    assert_eq!(output.stdout, "claimed 1: published 1\n", "{output:?}");
    assert!(output.stderr.contains("a confirmed event's status cannot be written"), "{output:?}");
    assert_eq!(world.row(bad).status, "PUBLISHED");
}

/// The statistics say that no event waits, so the other index seems free.
#[test]
fn claims_beside_a_rejected_update_do_not_read_the_backlog_through_another_index() {
    let mut world = World::new();
    let queue = world.queue();
    world.sql(
        "alter table event_outbox set (autovacuum_enabled = off);
        create index theirs on event_outbox (status, created_at);
        insert into event_outbox (event_id, event_type, payload, status)
        select 'old' || n, 't', '{}', 'PUBLISHED' from generate_series(1, 5000) as n",
    );
    world.sql("vacuum analyze event_outbox");
    world.insert_many(&queue, 2000);
    world.sql("alter table event_outbox add check (status <> 'PUBLISHED' or id not between 5011 and 5015)");
    let output = world.once(&["--batch-rows", "100"], 75);
    world.wait_for_statistics();
    let sql = "select idx_tup_read from pg_stat_user_indexes where indexrelname = 'theirs'";
    let entries: i64 = world.client.query_one(sql, &[]).unwrap().get(0);
    assert_eq!((entries, world.published()), (0, 6995), "{output:?}");
}

/// With such a rule, PostgreSQL rejects a data-modifying statement inside WITH.
#[test]
fn a_do_also_rule_on_the_table_does_not_prevent_publishing() {
    let mut world = World::new();
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    world.insert(&unique("nowhere"), "{}");
    let rule = "create table seen (id bigint);
        create rule seen as on update to event_outbox do also insert into seen values (old.id)";
    world.sql(rule);
    let output = world.once(&[], 75);
    assert_eq!(output.stdout, "claimed 2: published 1, failed 1\n", "{output:?}");
    assert_eq!(world.row(id).status, "PUBLISHED", "{output:?}");
}

/// With such a rule, PostgreSQL cannot return the rows that an update has written.
#[test]
fn a_do_instead_rule_is_reported_as_an_outage_and_not_blamed_on_a_row() {
    let mut world = World::new();
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    let rule =
        format!("create rule kept as on update to event_outbox where old.id = {id} do instead nothing");
    world.sql(&rule);
    let mut relay = world.start(&RUN);
    let line = relay.wait_for_line("outage", DEADLINE);
    assert!(line.contains("0A000") && line.contains("use a trigger instead"), "{line}");
    world.insert(&queue, "{}");
    world.sql("drop rule kept on event_outbox");
    world.wait_for_published_by(&relay, 2);
    assert_eq!(lines(&relay, "cannot be written"), 0, "{relay}");
    assert_eq!(world.arrivals(&queue).len(), 2, "{relay}");
}

#[test]
fn an_error_inside_a_trigger_is_reported_without_misleading_advice() {
    for (dies, own) in [
        ("perform 'x'::json", "must be valid JSON"),
        ("raise 'no' using errcode = '25006'", "not a standby"),
        ("perform * from nowhere", "outboxd init"),
    ] {
        let mut world = World::new();
        let bad = world.insert(&world.queue(), "{}");
        let refusal = refusals(bad)[0].replace("raise exception 'not this one'", dies);
        world.sql(&refusal);
        let output = world.once(&[], 75);
        let line = output.stderr.lines().find(|it| it.contains("cannot be written")).unwrap_or_default();
        assert!(
            line.contains("correct the trigger, the constraint or the row") && !line.contains(own),
            "{line}"
        );
    }
}

#[test]
fn a_missing_column_privilege_is_reported_as_an_outage_and_not_blamed_on_a_row() {
    for column in ["published_at", "fail_count"] {
        let mut world = World::new();
        let queue = world.queue();
        let columns =
            ["status", "fail_count", "available_at", "last_retried_at", "published_at", "last_error"];
        let granted: Vec<&str> = columns.into_iter().filter(|it| *it != column).collect();
        let role = world.create_role(&format!("select, update ({})", granted.join(", ")));
        for _ in 0..3 {
            world.insert(&queue, "{}");
        }
        world.insert(&unique("nowhere"), "{}");
        world.database.url = role.url;
        let mut relay = world.start(&[&RUN[..], &["--batch-rows", "2"]].concat());
        let line = relay.wait_for_line("outage", DEADLINE);
        assert!(line.contains("42501") && line.contains("a relay needs, run: outboxd check"), "{line}");
        world.sql(&format!("grant update ({column}) on event_outbox to {}", role.name));
        world.wait_for_published_by(&relay, 3);
        wait_until(&format!("it has failed:\n{relay}"), DEADLINE, || {
            (world.count("FAILED") == 1).then_some(())
        });
        assert_eq!(lines(&relay, "cannot be written"), 0, "{relay}");
        assert_eq!(world.arrivals(&queue).len(), 3, "{relay}");
    }
}

/// These tests wait for real timeouts.
mod slow {
    use super::*;

    #[test]
    fn a_trigger_that_hangs_on_some_rows_does_not_block_the_rest_of_the_claim() {
        const MANY: i64 = 98;
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, MANY / 2);
        let (bad, lost) = (world.insert(&queue, "{}"), world.insert(&unique("nowhere"), "{}"));
        world.insert_many(&queue, MANY / 2);
        let hangs =
            refusals(bad)[0].replace("raise exception 'not this one'", "perform pg_sleep(60); return new");
        world.sql(&hangs.replace(&format!("= {bad})"), &format!("in ({bad}, {lost}))")));
        let mut relay = world.start(&RUN);
        world.wait_for_published_by(&relay, MANY);
        for (words, id) in [
            ("a confirmed event's status cannot be written", bad),
            ("an attempt to send an event cannot be written", lost),
        ] {
            let line = relay.wait_for_line(words, DEADLINE * 2);
            assert!(line.contains(&format!("id={id} ")) && line.contains("57014"), "{line}");
        }
        assert_eq!(lines(&relay, "did not answer") + lines(&relay, "outage"), 0, "{relay}");
        assert_eq!(world.arrivals(&queue).len() as i64, MANY + 1, "{relay}");
    }

    #[test]
    fn no_single_row_is_blamed_if_a_slow_trigger_makes_the_settle_run_out_of_time() {
        const MANY: usize = 40;
        let mut world = World::new();
        let ids: Vec<i64> = (0..MANY).map(|_| world.insert("any", "{}")).collect();
        // Updating all rows takes longer than a settle may, but updating one row does not.
        let slow =
            refusals(0)[0].replace("raise exception 'not this one'", "perform pg_sleep(0.4); return new");
        world.sql(&slow.replace("(old.id = 0)", "(true)"));
        let mut claimer = Claimer::with(&world.settings());
        let claim = claim(&mut claimer, &Scope::After(0)).unwrap();
        let outcome = |id: &i64| {
            let is_unsent = id % 4 == 0;
            (*id, if is_unsent { Settlement::Released } else { published() })
        };
        let settlements: Vec<_> = ids.iter().map(outcome).collect();
        let settled = settle(&mut claimer, claim, settlements).unwrap();
        let refused = settled.rejected;
        assert!(refused.iter().any(|it| !it.alone), "{refused:?}");
        assert!(refused.iter().all(|it| it.row % 4 != 0), "{refused:?}");
        assert_eq!(settled.tally.released as usize, ids.iter().filter(|id| *id % 4 == 0).count());
        assert_eq!(settled.tally.published as usize + refused.len() + MANY / 4, MANY);
        for it in refused.iter().filter(|it| !it.alone) {
            assert_eq!(world.row(it.row).last_error, None);
        }
    }

    #[test]
    fn rows_left_unwritten_by_a_settle_that_ran_out_of_time_are_logged_in_one_line() {
        const MANY: i64 = 40;
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, MANY);
        let slow =
            refusals(0)[0].replace("raise exception 'not this one'", "perform pg_sleep(0.4); return new");
        world.sql(&slow.replace("(old.id = 0)", "(true)"));
        let mut relay = world.start(&RUN);
        let line = relay.wait_for_line("does not know whether a row is the cause", DEADLINE);
        assert!(line.contains(" rows=") && line.contains("took too long"), "{line}");
        assert_eq!(lines(&relay, "a confirmed event's status cannot be written"), 0, "{relay}");
        assert_eq!(world.arrivals(&queue).len() as i64, MANY, "{relay}");
    }

    #[test]
    fn an_update_that_times_out_outside_a_trigger_is_not_reported_as_a_rejected_row() {
        let mut world = World::new();
        let queue = world.queue();
        let id = world.insert(&queue, "{}");
        // The server reports a timeout in a built-in function as it reports one in the update itself.
        world.sql("alter table event_outbox add constraint slow check (status <> 'PUBLISHED' or pg_sleep(60) is null)");
        let mut relay = world.start(&RUN);
        let line = relay.wait_for_line("cannot be written", DEADLINE);
        assert!(line.contains("57014") && line.contains("the database's load"), "{line}");
        assert_eq!(lines(&relay, "reject"), 0, "{relay}");
        assert!(
            world.row(id).last_error.is_some(),
            "the next message must be marked as a possible duplicate"
        );
    }

    #[test]
    fn a_relay_sends_nothing_more_once_the_table_has_rejected_over_a_thousand_confirms() {
        const BACKLOG: i64 = 3000;
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, BACKLOG);
        // The first row can be marked, so the test update passes.
        world.sql("alter table event_outbox add check (status <> 'PUBLISHED' or id = 1)");
        let mut relay = Relay::with(world.builder().set("batch_rows", "200").build().unwrap());
        let mut sent_by_tick = || {
            let error = relay.tick(&Stop::new()).trouble.unwrap().error.to_string();
            assert!(error.contains("events that cannot be marked as PUBLISHED"), "{error}");
            world.arrivals(&queue).len()
        };
        let sent = sent_by_tick();
        assert!((1001..2000).contains(&sent), "{sent}");
        assert_eq!(sent_by_tick(), 0);
    }
}

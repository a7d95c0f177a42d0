//! Partitioned outboxes that users bring (`docs/partitions.md`).

use std::sync::OnceLock;
use std::thread;

use outboxd::Settings;
use outboxd::relay::{Answer, Stage1};

use super::shapes::{complaints, init};
use crate::harness::{Proc, Servers, manual, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, database_env, outboxd_on, servers_env};

const COMPLETED: &str = "table event_outbox has what it lacked\n";
const UNCHANGED: &str = "table event_outbox is complete already\n";

const HASH: &str = "hash (id); alter table event_outbox add primary key (id);
    create table a partition of event_outbox for values with (modulus 2, remainder 0);
    create table b partition of event_outbox for values with (modulus 2, remainder 1)";

/// Returns the SQL of the partitioned table in the manual.
pub fn layout() -> &'static str {
    let page = include_str!("../../../docs/partitions.md");
    manual::block(page, "sql")
}

/// Returns SQL for the manual's columns with `rest` as the partitioning.
fn partitioned_by(rest: &str) -> String {
    format!("{} partition by {rest}", layout().split_once("partition by").unwrap().0)
}

fn world_of(sql: &str) -> World {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    world.sql(sql);
    world
}

fn number(world: &mut World, sql: &str) -> i64 {
    world.client.query_one(sql, &[]).unwrap().get(0)
}

/// Each partition has the partial indexes and the parameters of a plain outbox, and no index is left over.
fn assert_complete(world: &mut World) {
    let sql = "select distinct (select count(*) from pg_index where indrelid = oid and indpred is not null), reloptions
        from pg_class join pg_attribute on attrelid = oid and attname = 'fail_count' where relkind = 'r'";
    let leaves = |world: &mut World| -> Vec<(i64, Option<Vec<String>>)> {
        world.client.query(sql, &[]).unwrap().iter().map(|it| (it.get(0), it.get(1))).collect()
    };
    static PLAIN: OnceLock<Vec<(i64, Option<Vec<String>>)>> = OnceLock::new();
    assert_eq!(&leaves(world), PLAIN.get_or_init(|| leaves(&mut World::new())));
    assert_eq!(number(world, "select count(*) from pg_index where not indisvalid"), 0);
    assert!(init(world, 0).starts_with(UNCHANGED));
}

#[test]
fn init_finishes_half_built_indexes() {
    let mut world = world_of(&partitioned_by(HASH));
    let sql =
        "create index event_outbox_refused on only event_outbox (id) where status in ('FAILED', 'DEAD');
        create index half on a (id) where status in ('FAILED', 'DEAD');
        alter index event_outbox_refused attach partition half;
        create index event_outbox_event_id on only event_outbox (event_id);
        create index on a (event_id);
        drop table b";
    world.sql(sql);
    assert_eq!(init(&world, 0), COMPLETED);
    assert_complete(&mut world);
}

#[test]
fn init_reports_values_too_long_for_an_index_in_a_partitioned_table() {
    let mut world = world_of(&partitioned_by(HASH));
    let sql = "alter table event_outbox add ordering_key text;
        insert into event_outbox (event_id, event_type, payload, ordering_key)
        select long, 't', '', long from (select string_agg(md5(n::text), '') as long from generate_series(1, 100) as n) as it";
    world.sql(sql);
    assert!(init(&world, 78).contains("ordering_key of row 1"));
    world.sql("update event_outbox set ordering_key = null");
    assert!(init(&world, 0).contains("event_id that is too long"));
    assert_complete(&mut world);
}

/// The test moves a row itself, because Debian 12 has no pg_partman 5. It inserts through the parent table, whose
/// identity column applies to the partitions only from PostgreSQL 17 on.
#[test]
fn the_pg_partman_script_lets_a_row_be_moved_with_its_id() {
    let mut world = world_of(layout());
    init(&world, 0);
    let script = include_str!("../../../packaging/pg_partman.sql");
    world.sql(script.split_once("begin;\ncreate schema partman").unwrap().0);
    assert_complete(&mut world);

    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    world.once(&[], 0);
    world.sql(
        "with moved as (delete from outbox_history.event_outbox_published_default returning *)
        insert into event_outbox table moved",
    );
    assert_eq!(world.row(id).status, "PUBLISHED");
}

#[test]
fn the_commands_and_a_source_work_on_the_manuals_partitioned_table() {
    let mut world = world_of(layout());
    init(&world, 0);
    let (queue, other) = (world.queue(), world.queue());
    let sql = format!(
        "select outbox_append_ordered('{queue}', '1', 'k', event_id => 'first');
        select outbox_append('{queue}', '2', event_id => 'skipped');
        create table app as select 'moved' as name, false as sent"
    );
    world.sql(&sql);
    world.configure(&format!(
        "min_age = '0s'\n[[source]]\ntable = 'app'\nevent_id = 'name'\nevent_type = \"'{queue}'\"\npayload = 'name'\n\
        order_by = 'name'\npending = 'not sent'\ndone = 'sent = true'"
    ));
    let run = |world: &World, line: &str, code| {
        let output = world.outboxd(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.code, Some(code), "{line}: {output:?}");
        output.stdout
    };
    run(&world, "skip --id skipped", 0);
    world.once(&[], 0);
    run(&world, "retry --id first --status published", 0);
    world.sql("update app set sent = false");
    world.once(&[], 0);
    let mut arrived = world.arrivals(&queue);
    arrived.sort();
    assert_eq!(arrived, ["first", "first", "moved", "moved"]);
    assert!(run(&world, "show first", 0).contains("PUBLISHED"));
    run(&world, "status", 0);
    run(&world, &format!("replay --to {other} --type {queue}"), 0);
    assert_eq!(world.arrivals(&other), ["first", "moved"]);
    run(&world, "purge --older-than 0s", 0);
    assert_eq!(number(&mut world, "select count(*) from event_outbox"), 0);
}

#[test]
fn stage_1_answers_for_the_newest_row_if_an_event_id_occurs_twice() {
    let mut world = world_of(layout());
    init(&world, 0);
    let sql = "select outbox_append('t', '1', event_id => 'twice');
        update event_outbox set status = 'PUBLISHED', published_at = now();
        select outbox_append('t', '2', event_id => 'twice', available_in => '1 day')";
    world.sql(sql);
    let stage1 = Stage1::start_with(world.settings()).unwrap();
    assert_eq!(stage1.publish_now(&["twice"], DEADLINE), [Answer::NotDue]);
}

/// A policy stops a locking statement between its snapshot and its lock on each of the first three rows. That row is
/// published meanwhile, so the statement fails with 40001 three times.
fn beside_moving_rows(command: impl FnOnce(&str, &str, &[String]) + Send) -> World {
    let mut world = world_of(layout());
    init(&world, 0);
    let (queue, role) = (world.queue(), world.create_role("select, update"));
    world.insert_many(&queue, 5);
    let sql = "alter table event_outbox enable row level security;
        create policy reads on event_outbox for select using (true);
        create policy locks on event_outbox for update
            using (status = 'PUBLISHED' or pg_advisory_xact_lock_shared(coalesce(id, 0))::text = '');
        select pg_advisory_lock(n) from generate_series(1, 3) as n";
    world.sql(sql);
    let (amqp_url, event_ids) =
        (world.amqp_url.clone(), Vec::from_iter((1..=5).map(|id| world.row(id).event_id)));
    thread::scope(|scope| {
        scope.spawn(|| command(&role.url, &amqp_url, &event_ids));
        for id in 1..=3 {
            let waits = format!(
                "select count(*) from pg_locks where objid = {id} and pg_backend_pid() = any(pg_blocking_pids(pid))"
            );
            wait_until("a statement at the row", DEADLINE, || (number(&mut world, &waits) > 0).then_some(()));
            let publish = format!(
                "begin; update event_outbox set status = 'PUBLISHED', published_at = now() where id = {id}; commit;
                select pg_advisory_unlock({id})"
            );
            world.sql(&publish);
        }
    });
    world
}

#[test]
fn stage_1_tries_again_when_a_row_changes_partition() {
    let mut world = beside_moving_rows(|database, broker, event_ids| {
        let settings = Settings::builder(database, broker).build().unwrap();
        Stage1::start_with(settings).unwrap().publish_now(event_ids, DEADLINE);
    });
    world.wait_for_published(5);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn init_and_its_printed_sql_complete_list_hash_and_range_partitioned_tables() {
        let long = "x".repeat(52);
        let range = format!(
            r#"range (created_at); alter table event_outbox add primary key (id, created_at), alter status type varchar(9);
            create schema "Far %s";
            create table "Far %s"."{long} USING 1" partition of event_outbox for values from (minvalue) to ('2020-01-01');
            create table "Far %s"."{long} USING 2" partition of event_outbox default partition by hash (id);
            create table "Far %s".event_outbox partition of "Far %s"."{long} USING 2" for values with (modulus 1, remainder 0)"#
        );
        for (sql, prints, warnings) in [
            (layout().to_owned(), true, 0),
            (partitioned_by(HASH), true, 0),
            (partitioned_by(&range), true, 1),
            (partitioned_by(&range), false, 1),
        ] {
            let mut world = world_of(&sql);
            let queue = world.queue();
            world.insert_many(&queue, 10);
            if prints {
                let printed = world.outboxd(&["init", "--print", "--notify"]).stdout;
                world.sql(&(printed + "create index on event_outbox (event_id)"));
            } else {
                let output = world.outboxd(&["init", "--notify"]);
                assert_eq!(output.stdout, COMPLETED, "{output:?}");
            }
            assert_complete(&mut world);
            assert!(!world.once(&[], 0).stderr.contains("warn"));
            assert_eq!((world.published(), world.arrivals(&queue).len()), (10, 10));
            let said = complaints(&world);
            let of_ranges = said.matches("also deletes the unsent events in it").count();
            assert_eq!((said.lines().count(), of_ranges), (warnings, warnings), "{said}");
        }
    }

    #[test]
    fn init_does_not_block_writers_while_it_indexes_a_partitioned_table() {
        let mut world = world_of(&partitioned_by(HASH));
        let own = "create index own on b (id) with (fillfactor = 80) where status in ('WAITING', 'FAILED')";
        world.sql(own);
        let mut report = world.database.connect();
        report.batch_execute("begin isolation level repeatable read; select").unwrap();
        let mut running = Proc::spawn(OUTBOXD, &["init"], &database_env(&world.database.url));
        running.wait_for_line("readers and writers are not blocked", DEADLINE);
        world.sql("set lock_timeout = '5s'");
        world.insert_many("t", 10);
        let end = "select count(pg_terminate_backend(pid)) from pg_stat_progress_create_index where datname = current_database()";
        assert_eq!(number(&mut world, end), 1);
        assert_eq!(running.wait(DEADLINE).code, Some(69));
        assert!(complaints(&world).contains("its build has not finished"));

        // A writer's open transaction blocks the steps of `init` that are not concurrent.
        report.batch_execute("commit; begin; lock only event_outbox in row exclusive mode").unwrap();
        let mut running = Proc::spawn(OUTBOXD, &["init"], &database_env(&world.database.url));
        running.wait_for_line("whose transaction uses table", DEADLINE);
        world.insert_many("t", 10);
        report.batch_execute("commit").unwrap();
        assert_eq!(running.wait(DEADLINE).stdout, COMPLETED);
        assert_complete(&mut world);
        assert_eq!(
            number(&mut world, "select count(*) from pg_inherits where inhrelid = 'own'::regclass"),
            1
        );
    }

    #[test]
    fn check_reports_problems_of_individual_partitions() {
        let mut world = world_of(layout());
        init(&world, 0);
        let large = "insert into event_outbox (event_id, event_type, payload, status)
            select n, 't', repeat('x', 1500), 'SKIPPED' from generate_series(1, 6000) as n";
        world.sql(large);
        assert_eq!(complaints(&world), "");
        for (change, words) in [
            ("drop index event_outbox_unfinished", "may read all 9 MiB"),
            (
                "drop table outbox_history.event_outbox_published_default",
                "no partition for an event whose status changes to PUBLISHED",
            ),
            ("grant select on event_outbox_unpublished to public", "event_outbox_unpublished from public"),
            ("alter table event_outbox_unpublished add check (status <> 'DEAD')", "does not accept DEAD"),
            (
                "alter table event_outbox_unpublished drop constraint event_outbox_unpublished_pkey",
                "begins with id",
            ),
            (
                "create function pass() returns trigger language plpgsql as 'begin return new; end';
                create trigger stamp before insert on event_outbox for each row execute function pass()",
                "trigger stamp runs at each status update by the relay",
            ),
        ] {
            world.sql(change);
            let said = complaints(&world);
            assert!(said.contains(words), "{change}: {said}");
        }
    }

    #[test]
    fn a_claim_and_a_command_try_again_when_a_row_changes_partition() {
        // The skip comes too late for the three events that are published meanwhile.
        for (arguments, code, status, count) in
            [(&["once"][..], 0, "PUBLISHED", 5), (&["skip", "--all"], 75, "SKIPPED", 2)]
        {
            let mut world = beside_moving_rows(|database, broker, _| {
                let output = Proc::run(OUTBOXD, arguments, &servers_env(database, broker), DEADLINE);
                assert!(output.code == Some(code) && !output.stderr.contains("40001"), "{output:?}");
            });
            assert_eq!(world.count(status), count);
        }
    }

    #[test]
    fn init_sets_the_storage_parameters_of_a_new_partition_only_when_run_by_the_owner() {
        let mut world = world_of(layout());
        assert_eq!(init(&world, 0), COMPLETED);
        let sql = "create table later (like event_outbox including constraints, check (status = 'PUBLISHED'));
        alter table later alter published_at set not null;
        alter table outbox_history.event_outbox_published attach partition later for values from ('2020-01-01') to (maxvalue)";
        world.sql(sql);
        let role = world.create_role("select, update");
        assert_eq!(complaints(&world), "");
        let output = outboxd_on(&role.url, &["init"]);
        assert_eq!(output.stdout, UNCHANGED, "{output:?}");
        assert_eq!(init(&world, 0), COMPLETED);
        assert_complete(&mut world);
    }
}

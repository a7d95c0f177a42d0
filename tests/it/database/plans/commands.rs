//! The commands choose the form of a statement and the planner's settings themselves, so they run on some cases too.

use super::cases::{BACKLOG, Case, HISTORY, OtherIndexes, Statistics, Table, by_creation};
use crate::harness::Servers;
use crate::table::partitioned::layout;
use crate::world::{World, init, outboxd_on};

/// Lists the application's indexes that were scanned. The two that are left out may stand in for one of ours on id.
const SCANNED: &str = "select array(
    select name
    from pg_stat_user_indexes, format('%s', coalesce(pg_partition_root(indexrelid), indexrelid::regclass)) as name
    where idx_scan > 0 and name like '\"(%' and name not like '\"(id)%' and name <> '\"(status, id)\"'
)";

/// The original table has deadlines without a time zone.
const IN_UTC: &str = "--time-zone=UTC";

const COLUMNS: &str =
    "id, event_id, event_type, payload, status, created_at, last_retried_at, expired_at, fail_count,
    ordering_key, headers, exchange, routing_key, available_at, published_at, last_error";

#[test]
fn a_purge_uses_a_primary_key_that_begins_with_the_status() {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    world.sql(&format!(
        "{} partition by list (status);
        alter table event_outbox add primary key (status, id);
        create table history partition of event_outbox for values in ('PUBLISHED');
        create table rest partition of event_outbox default",
        layout().split_once("partition by").unwrap().0
    ));
    init(&world.database.url);
    world.insert_many("t", 20_000);
    world.sql("update event_outbox set status = 'PUBLISHED', published_at = '2020-01-01'");
    world.sql("vacuum analyze event_outbox");
    let pages = index_pages_of(&mut world, 0, &["purge", "--older-than", "1d", "--limit", "200"]);
    assert_eq!(world.published(), 19_800);
    assert!(pages < 10_000, "{pages} pages");
}

#[test]
fn an_operator_needs_no_other_column_and_scans_a_table_without_indexes_only_a_few_times() {
    let other_indexes = OtherIndexes::None;
    let mut world =
        backlog(Case { table: Table::WithoutPrimaryKey, statistics: Statistics::Idle, other_indexes });
    world.sql("alter table event_outbox add secret text; drop index event_outbox_event_id");
    let role = world.create_role(&format!("select ({COLUMNS}), update"));
    assert!(outboxd_on(&role.url, &["check", IN_UTC]).stdout.contains("ok       rows "));
    assert_eq!(outboxd_on(&role.url, &["list", IN_UTC]).code, Some(0));

    world.wait_for_statistics();
    world.sql("select pg_stat_reset()");
    let ids = Vec::from_iter((6001..6051).map(|id| id.to_string()));
    let arguments = Vec::from_iter(["skip", IN_UTC].into_iter().chain(ids.iter().map(String::as_str)));
    assert_eq!(outboxd_on(&role.url, &arguments).code, Some(0));
    world.wait_for_statistics();
    let sql = "select seq_scan from pg_stat_user_tables where relname = 'event_outbox'";
    let scans: i64 = world.client.query_one(sql, &[]).unwrap().get(0);
    assert!(scans < 20, "{scans} scans");
}

#[test]
fn a_list_reads_one_page_although_the_database_asks_for_generic_plans() {
    let other_indexes = OtherIndexes::None;
    let mut world = backlog(Case { table: Table::Ours, statistics: Statistics::Idle, other_indexes });
    world.sql(&format!("alter database {} set plan_cache_mode = force_generic_plan", world.database.name));
    assert_eq!(world.outboxd(&["list", "--status", "dead"]).code, Some(0));
    world.wait_for_statistics();
    let sql = "select seq_tup_read + idx_tup_fetch from pg_stat_user_tables where relname = 'event_outbox'";
    let rows: i64 = world.client.query_one(sql, &[]).unwrap().get(0);
    assert!(rows < BACKLOG as i64 / 2, "{rows} rows");
}

/// This is the advice of the man page of `skip`.
#[test]
fn a_skip_of_waiting_and_failed_events_does_not_read_the_history() {
    let mut world = World::new();
    world.insert_with("flood", "{}", "status", "'DEAD'");
    world.insert_many("old", 30_000);
    world.sql("update event_outbox set status = 'PUBLISHED', published_at = now() where event_type = 'old'");
    world.sql("vacuum analyze event_outbox");
    world.insert_many("flood", 100);
    let rows = rows_read_by(&mut world, &["skip", "--type", "flood", "--status", "waiting,failed"]);
    assert_eq!(world.count("SKIPPED"), 100);
    assert!(rows < 3_000, "{rows} rows");
}

#[test]
fn a_skip_reads_a_table_without_the_index_of_refused_events_only_a_few_times() {
    let mut world = World::new();
    world.sql("drop index event_outbox_refused");
    world.insert_many("flood", 30_000);
    world.sql("vacuum analyze event_outbox");
    let rows = rows_read_by(&mut world, &["skip", "--type", "flood", "--dry-run"]);
    assert!(rows < 5 * 30_000, "{rows} rows");
}

/// PostgreSQL calls an immutable function without arguments when it plans a query, so `count_plan` counts the plans.
#[test]
fn a_purge_does_not_plan_the_query_of_a_trigger_again_for_each_row() {
    let mut world = World::new();
    world.insert_many("t", 100);
    world.sql(
        "update event_outbox set status = 'PUBLISHED', published_at = '2020-01-01';
         create table notes (event bigint);
         create sequence plans;
         create function count_plan() returns boolean immutable language plpgsql as
             $$ begin return nextval('plans') > 0; end $$;
         create function delete_notes() returns trigger language plpgsql as
             $$ begin delete from notes where event = old.id and count_plan(); return null; end $$;
         create trigger delete_notes after delete on event_outbox for each row execute function delete_notes()",
    );
    assert_eq!(world.outboxd(&["purge", "--older-than", "0s"]).code, Some(0));
    assert_eq!(world.published(), 0);
    let plans: i64 = world.client.query_one("select last_value from plans", &[]).unwrap().get(0);
    assert!(plans < 50, "{plans} plans");
}

#[test]
fn check_names_the_indexes_that_a_statement_cannot_avoid() {
    let mut world = World::new();
    let role = world.create_role("update");
    world.sql(&format!(
        "create index by_status on event_outbox (status, created_at);
        create index by_deadline on event_outbox (expired_at) where status in ('WAITING', 'FAILED');
        create index by_old_deadline on event_outbox (expired_at) where status = 'PUBLISHED';
        create index by_time on event_outbox (created_at);
        grant select ({COLUMNS}) on event_outbox to {}",
        role.name
    ));
    assert_eq!(named(&role.url), ["by_deadline"]);
    world.sql("create index by_id on event_outbox (status, id)");
    assert!(named(&role.url).contains(&"by_id".into()));
    world.sql("drop index by_id");
    world.sql(
        "alter table event_outbox drop constraint event_outbox_pkey; drop index by_deadline, by_old_deadline",
    );
    assert_eq!(named(&role.url), ["by_status"]);
    world.sql(&format!("grant select (ctid) on event_outbox to {}", role.name));
    assert_eq!(named(&role.url), [""; 0]);
}

#[test]
fn check_names_an_index_that_a_purge_of_the_manuals_partitions_may_take_for_the_primary_key() {
    let database = Servers::shared().database();
    let indexes = "create index by_status on event_outbox (status, created_at);
        create index by_id on event_outbox (event_type, id)";
    database.connect().batch_execute(&format!("{}; {indexes}", layout())).unwrap();
    init(&database.url);
    assert_eq!(named(&database.url), ["by_id"]);
}

/// Returns the indexes of which `check` says that they can slow down a statement.
fn named(database_url: &str) -> Vec<String> {
    let said = outboxd_on(database_url, &["check", IN_UTC]).stdout;
    let name = |line: &str| Some(line.split_once("the index ")?.1.split_once(" can slow down")?.0.to_owned());
    said.lines().filter_map(name).collect()
}

/// Counts the reads of pages in the daily partitions of the history, apart from the oldest.
fn pages_of_recent_days(world: &mut World) -> i64 {
    let sql = "select sum(heap_blks_read + heap_blks_hit)::bigint from pg_statio_user_tables
        where relname between 'event_outbox_day_2' and 'event_outbox_day_8'";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

/// Resets the statistics, runs a command that exits with `code`, and returns how many index pages it has read.
fn index_pages_of(world: &mut World, code: i32, arguments: &[&str]) -> i64 {
    world.wait_for_statistics();
    world.sql("select pg_stat_force_next_flush()");
    world.sql("select pg_stat_reset()");
    let output = world.outboxd(arguments);
    assert_eq!(output.code, Some(code), "{output:?}");
    world.wait_for_statistics();
    let sql = "select sum(idx_blks_read + idx_blks_hit)::bigint from pg_statio_user_indexes";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

/// Resets the statistics, runs a command, and returns the number of the outbox's rows that it has read.
fn rows_read_by(world: &mut World, arguments: &[&str]) -> i64 {
    index_pages_of(world, 0, arguments);
    let sql = "select seq_tup_read + idx_tup_fetch from pg_stat_user_tables where relname = 'event_outbox'";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

fn backlog(case: Case) -> World {
    let database = case.before_the_backlog();
    case.add_the_backlog(&database);
    let mut world = World::on(database, Servers::shared().amqp_url());
    world.wait_for_statistics();
    world.sql("select pg_stat_reset()");
    world
}

fn drain(world: &World, database_url: &str) {
    let flags = ["--database-url", database_url, "--routing-key", &world.queue(), "--batch-rows", "200"];
    let output = world.outboxd(&[&["once", IN_UTC], &flags[..]].concat());
    assert!(output.stdout.contains("published"), "{output:?}");
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn commands_use_no_index_of_the_application() {
        for (table, statistics, other_indexes) in [
            (Table::Original, Statistics::Idle, OtherIndexes::BeforeInit),
            (Table::Ours, Statistics::Empty, OtherIndexes::WithId),
            (Table::Partitioned, Statistics::Idle, OtherIndexes::AfterInit),
            (Table::PartitionedByCreation, Statistics::Idle, OtherIndexes::AfterInit),
        ] {
            let case = Case { table, statistics, other_indexes };
            let mut world = backlog(case);
            // The retry leaves the events that are past their deadline.
            for (arguments, code) in [
                (&["list", "--status", "waiting"][..], 0),
                (&["retry", "--status", "dead"], 75),
                (&["skip", "6001"], 0),
            ] {
                assert_eq!(
                    world.outboxd(&[arguments, &[IN_UTC]].concat()).code,
                    Some(code),
                    "{case:?}: {arguments:?}"
                );
            }
            drain(&world, &world.database.url);
            world.wait_for_statistics();
            let scanned: Vec<String> = world.client.query_one(SCANNED, &[]).unwrap().get(0);
            assert_eq!(scanned, [""; 0], "{case:?}");
            assert!(world.count("EXPIRED") > BACKLOG as i64 / 3, "{case:?}");
        }
    }

    #[test]
    fn a_purge_or_retry_of_published_events_takes_no_other_index_for_the_primary_key() {
        let mut world = backlog(Case {
            table: Table::Ours,
            statistics: Statistics::Empty,
            other_indexes: OtherIndexes::WithId,
        });
        world.sql("update event_outbox set status = 'PUBLISHED', published_at = '2020-01-01'");
        let purge = "purge --older-than 1d --limit 12";
        let ids = String::from_iter((6001..=6012).map(|id| format!(" --id {id}")));
        for command in [purge, &format!("retry --status published --no-deadline{ids}")] {
            let output = world.outboxd(&Vec::from_iter(command.split(' ')));
            assert!(output.stdout.contains("ed 12 events"), "{output:?}");
            world.wait_for_statistics();
            let scanned: Vec<String> = world.client.query_one(SCANNED, &[]).unwrap().get(0);
            assert_eq!(scanned, [""; 0], "{command:?}");
        }
    }

    #[test]
    fn a_drain_reads_no_old_partition_for_each_event() {
        for other_indexes in [OtherIndexes::None, OtherIndexes::WithId] {
            let mut world = backlog(Case {
                table: Table::PartitionedByCreation,
                statistics: Statistics::Idle,
                other_indexes,
            });
            drain(&world, &world.database.url);
            world.wait_for_statistics();
            let pages = pages_of_recent_days(&mut world);
            assert!(pages < BACKLOG as i64, "{other_indexes:?}: {pages} pages");
            assert!(world.published() > (HISTORY + BACKLOG / 3) as i64, "{other_indexes:?}");
        }
    }

    #[test]
    fn partitions_by_creation_are_searched_by_id_beside_an_index_on_status() {
        let own_keys = "alter table event_outbox drop constraint event_outbox_pkey;
            do $$ declare leaf regclass; begin
                for leaf in select relid from pg_partition_tree('event_outbox') where isleaf loop
                    execute format('alter table %s add primary key (id)', leaf);
                end loop;
            end $$";
        for (other_indexes, change) in [(OtherIndexes::AfterInit, own_keys), (OtherIndexes::WithId, "")] {
            let case =
                Case { table: Table::PartitionedByCreation, statistics: Statistics::Idle, other_indexes };
            let mut world = World::on(case.before_the_backlog(), Servers::shared().amqp_url());
            world.sql(change);
            case.add_the_backlog(&world.database);
            let pages = index_pages_of(&mut world, 75, &["skip", "--type", "mail", "--limit", "10"]);
            let scanned: Vec<String> = world.client.query_one(SCANNED, &[]).unwrap().get(0);
            assert_eq!(scanned, [""; 0], "{other_indexes:?}: {pages} pages");
        }
    }

    /// With a grant on some columns the relay may not read a ctid, and must still not scan the table.
    #[test]
    fn a_drain_does_not_scan_a_table_without_a_primary_key() {
        for (select, other_indexes) in
            [("select".into(), OtherIndexes::AfterInit), (format!("select ({COLUMNS})"), OtherIndexes::None)]
        {
            let mut world = backlog(Case {
                table: Table::WithoutPrimaryKey,
                statistics: Statistics::Idle,
                other_indexes,
            });
            let role = world.create_role(&format!("{select}, update"));
            world.wait_for_statistics();
            world.sql("select pg_stat_reset()");
            drain(&world, &role.url);
            world.wait_for_statistics();
            let scanned: Vec<String> = world.client.query_one(SCANNED, &[]).unwrap().get(0);
            let sql = "select seq_tup_read from pg_stat_user_tables where relname = 'event_outbox'";
            let rows: i64 = world.client.query_one(sql, &[]).unwrap().get(0);
            assert!(
                scanned.is_empty() && rows <= (HISTORY + BACKLOG) as i64,
                "{select}: {scanned:?}, {rows} rows"
            );
            assert!(world.published() > (HISTORY + BACKLOG / 3) as i64, "{select}");
        }
    }

    #[test]
    fn check_names_an_index_on_status_only_if_partitions_by_creation_cannot_be_searched_by_id() {
        for (primary_key, expected) in [("id, created_at", &[][..]), ("created_at, id", &["by_status"])] {
            let database = Servers::shared().database();
            let sql =
                format!("{}; create index by_status on event_outbox (status)", by_creation(primary_key));
            database.connect().batch_execute(&sql).unwrap();
            init(&database.url);
            assert_eq!(named(&database.url), expected, "{primary_key}");
            database
                .connect()
                .batch_execute("create index by_id on event_outbox (available_at, id)")
                .unwrap();
            assert!(named(&database.url).contains(&"by_id".into()), "{primary_key}");
        }
    }

    #[test]
    fn a_purge_or_retry_of_the_oldest_day_reads_no_other_day_for_each_event() {
        let case = Case {
            table: Table::Partitioned,
            statistics: Statistics::Idle,
            other_indexes: OtherIndexes::None,
        };
        for command in
            [&["purge", "--older-than", "1d"][..], &["retry", "--status", "published", "--no-deadline"]]
        {
            let mut world = backlog(case);
            let ids = Vec::from_iter((1..=300).flat_map(|id| ["--id".to_owned(), id.to_string()]));
            let output = world.outboxd(&[command, &Vec::from_iter(ids.iter().map(String::as_str))].concat());
            assert!(output.stdout.contains("ed 300 events"), "{output:?}");
            world.wait_for_statistics();
            let pages = pages_of_recent_days(&mut world);
            assert!(pages < 300, "{command:?}: {pages} pages");
        }
    }
}

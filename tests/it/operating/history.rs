//! A command's time follows what it is asked for, and not the history. Its result does not depend on the indexes by time.

use std::time::Duration;

use outboxd::inbox;
use outboxd::outbox::{Audit, Filter, List, Outbox, When};
use serde_json::Value;

use crate::harness::Servers;
use crate::table::partitioned::layout;
use crate::world::{World, init};

const HISTORY: i64 = 30_000;

/// A command may read this many rows: one page of its search, one of the search for a type, and one of the inbox.
const ROWS_MAX: i64 = 14_000;

/// Adds a month of published events with the ids 1 to `HISTORY`, and 30 events of the last hour. Row 2 is a reminder that
/// was published ten minutes ago, and row 9,000 is older than all others. The rows 7,000 and 21,000 have expired. `billing` has
/// lost the tenth recent event.
fn with_history(mut world: World) -> World {
    world.sql(inbox::schema_sql());
    world.sql(&format!(
        "set local outboxd.keep_ids = 'on';
         alter table event_inbox set (autovacuum_enabled = off);
         insert into event_outbox (event_id, event_type, payload, ordering_key, headers, status, created_at, published_at)
         select 'e' || n, 'order.paid', '', 'order-' || n / 3, jsonb_build_object('order', n / 3), 'PUBLISHED', time, time
         from generate_series(1, {HISTORY} + 30) as n,
             lateral (select now() - case when n > {HISTORY} then interval '30 minutes' else interval '20 days' end) as at (time);
         update event_outbox set published_at = now() - interval '10 minutes', ordering_key = null where id = 2;
         update event_outbox set published_at = now() - interval '25 days' where id = 9000;
         update event_outbox set status = 'EXPIRED', published_at = null, available_at = now() - id * interval '0.5 seconds'
         where id in (7000, 21000);
         insert into event_inbox
         select 'billing', event_id, published_at from event_outbox where status = 'PUBLISHED' and id <> {HISTORY} + 10"
    ));
    world
}

/// Runs a command, and returns its JSON and the number of rows that it has read in the outbox and the inbox.
fn run(world: &mut World, line: &str) -> (Value, i64) {
    let rows = "select sum(seq_tup_read + idx_tup_fetch)::int8 from pg_stat_user_tables";
    world.wait_for_statistics();
    world.sql("select pg_stat_force_next_flush()");
    world.sql("select pg_stat_reset()");
    let output = world.outboxd(&Vec::from_iter(line.split(' ').chain(["--json"])));
    let json = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"));
    world.wait_for_statistics();
    (json, world.client.query_one(rows, &[]).unwrap().get(0))
}

/// Returns the number of index pages that the last [`run`] has read.
fn index_pages(world: &mut World) -> i64 {
    let pages = "select sum(idx_blks_read + idx_blks_hit)::int8 from pg_statio_user_indexes";
    world.client.query_one(pages, &[]).unwrap().get(0)
}

fn ids(json: &Value) -> Vec<i64> {
    let events = json.get("events").unwrap_or(&json["examples"]).as_array().unwrap();
    events.iter().map(|event| event["id"].as_i64().unwrap()).collect()
}

/// Expects each command to find its events without reading the history, and to find the same without the indexes.
fn assert_commands(world: &mut World, flags: &str) {
    let recent = || HISTORY + 1..=HISTORY + 30;
    let cases = [
        ("list --since 1h", Vec::from_iter([2].into_iter().chain(recent()))),
        ("list --since 1h --newest", Vec::from_iter(recent().rev().chain([2]))),
        ("list --since 1h --until 20m --after 2 --limit 2", vec![HISTORY + 1, HISTORY + 2]),
        ("list --since 26d --until 24d --newest", vec![9_000]),
        ("list --since 1h --header order=10001", vec![HISTORY + 3, HISTORY + 4, HISTORY + 5]),
        ("list --status expired --newest", vec![21_000, 7_000]),
        ("retry --status expired --newer-than 2h --no-deadline --dry-run", vec![7_000]),
        ("skip --status expired --dry-run", vec![7_000, 21_000]),
        ("audit --consumer billing --type order.* --since 1h", vec![HISTORY + 10]),
    ];
    for has_indexes in [true, false] {
        for (line, expected) in &cases {
            let (json, rows) = run(world, &format!("{line}{flags}"));
            assert_eq!(&ids(&json), expected, "{line}");
            assert_eq!(rows < ROWS_MAX, has_indexes, "{line}: {rows} rows");
            assert!(json.get("overtaken_keys").is_none_or(|keys| *keys == Value::from(["order-10003"])));
        }
        world.sql("drop index if exists event_outbox_published_at, event_outbox_expired");
    }
}

fn last_hour(newest: bool) -> List {
    let published_since = Some(When::Ago(Duration::from_secs(3600)));
    List { filter: Filter { published_since, ..Filter::default() }, limit: u64::MAX, newest, after: None }
}

#[test]
fn commands_find_recent_and_expired_events_without_reading_the_history() {
    assert_commands(&mut with_history(World::new()), "");
}

#[test]
fn a_long_period_is_read_in_turn_and_only_as_far_as_the_limit_needs() {
    let mut world = with_history(World::new());
    world.sql("update event_outbox set published_at = now() where id > 10000 and status = 'PUBLISHED'");
    assert_eq!(ids(&run(&mut world, "list --since 1h --key order-5000").0), [15_000, 15_001, 15_002]);
    assert!(index_pages(&mut world) < 2_000, "the rows were looked up one by one");
    let (json, rows) = run(&mut world, "list --since 30d --key order-2000 --limit 3");
    assert!(ids(&json) == [6_000, 6_001, 6_002] && rows < ROWS_MAX, "{rows} rows");
}

#[test]
fn a_period_has_the_rows_of_which_another_program_has_set_only_the_status_or_only_the_time() {
    let mut world = with_history(World::new());
    world.sql(
        "alter table event_outbox drop constraint event_outbox_only_published_has_a_time_of_it;
         update event_outbox set published_at = null where id in (11000, 12000);
         update event_outbox set last_retried_at = now() where id = 11000;
         update event_outbox set status = 'WAITING', published_at = now() where id = 13000;
         update event_outbox set status = 'EXPIRED', published_at = null, created_at = now() where id = 14000",
    );
    assert_eq!(ids(&run(&mut world, "list --since 20m").0), [2, 11_000, 13_000]);
    assert_eq!(ids(&run(&mut world, "list --status expired --newer-than 2h").0), [7_000, 14_000]);
}

#[test]
fn list_finds_events_by_a_header_that_is_a_number_or_a_text() {
    let mut world = World::new();
    world.sql(
        r#"insert into event_outbox (event_id, event_type, payload, headers) values
           ('number', 'a', '', '{"order": 7}'), ('text', 'b', '', '{"order": "7"}'), ('longer', 'a', '', '{"order": 70}'),
           ('other', 'a', '', '{"customer": 7}'), ('none', 'a', '', null), ('list', 'a', '', '[7]'),
           ('odd', 'a', '', '{"order": "a=%''"}')"#,
    );
    let role = world.create_role(
        "select (id, event_id, event_type, status, created_at, last_retried_at, expired_at, fail_count, ordering_key,
            headers, available_at, published_at, last_error)",
    );
    for (flags, expected) in
        [("order=7", &[1, 2][..]), ("order=7 --type b", &[2]), ("order=a=%'", &[7]), ("Order=7", &[])]
    {
        let line = format!("list --database-url {} --header {flags}", role.url);
        assert_eq!(ids(&run(&mut world, &line).0), expected, "{flags}");
    }
    for wrong in ["order=", "=7", "order"] {
        let output = world.outboxd(&["list", "--header", wrong]);
        assert!(output.code == Some(64) && output.stderr.contains("such as order=7"), "{output:?}");
    }

    let all = List { filter: Filter::default(), ..last_hour(true) };
    let listing = Outbox::with(&world.settings()).list_by_header(&all, "order", "7").unwrap();
    assert_eq!(Vec::from_iter(listing.events.iter().map(|event| event.id)), [2, 1]);
}

#[test]
fn many_scheduled_events_are_counted_without_reading_their_rows() {
    let mut world = World::new();
    world.insert_many("reminder", 10_000);
    world.sql(
        "update event_outbox set created_at = now() - interval '1 hour', available_at = now() + interval '1 day';
         update event_outbox set available_at = null where id = 100;
         update event_outbox set available_at = now() where id = 200;
         update event_outbox set expired_at = now() where id = 300;
         update event_outbox set status = 'FAILED', fail_count = 1, last_retried_at = now() where id = 400;
         update event_outbox set status = 'FAILED', last_error = 'retried by hand' where id = 500;
         update event_outbox set status = 'DEAD' where id = 600;
         update event_outbox set ordering_key = 'k' where id = 700;
         update event_outbox set ordering_key = 'k', available_at = null where id = 800",
    );
    world.sql("vacuum analyze event_outbox");
    let figures = ["due", "backing_off", "scheduled", "held_back"];
    for has_index in [true, false] {
        let (status, rows) = run(&mut world, "status --no-history");
        assert_eq!(figures.map(|name| &status[name]), [3, 1, 9_994, 1]);
        assert_eq!(["WAITING", "FAILED", "DEAD"].map(|name| &status["counts"][name]), [9_997, 2, 1]);
        // A snapshot of another test may keep the vacuum from marking pages as visible, so each count may read all rows.
        let sql = "select relallvisible >= relpages - 1 from pg_class where relname = 'event_outbox'";
        let is_visible: bool = world.client.query_one(sql, &[]).unwrap().get(0);
        assert!(!has_index || rows < if is_visible { 1_000 } else { 21_000 }, "{rows} rows");
        assert!(world.outboxd(&["status"]).stdout.contains("the next is due"));
        world.sql("drop index if exists event_outbox_due");
    }
}

#[test]
fn a_backlog_beside_a_few_scheduled_events_is_not_looked_up_row_by_row() {
    let mut world = World::new();
    world.insert_many("t", 5_000);
    world.sql("update event_outbox set available_at = now() + interval '1 day' where id <= 30");
    let (status, _) = run(&mut world, "status --no-history");
    assert_eq!([&status["due"], &status["scheduled"]], [4_970, 30]);
    assert!(index_pages(&mut world) < 2_000);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn commands_skip_the_history_of_partitions_and_of_times_without_a_zone() {
        let database = Servers::shared().database();
        database.connect().batch_execute(layout()).unwrap();
        init(&database.url);
        assert_commands(&mut with_history(World::on(database, Servers::shared().amqp_url())), "");

        let mut world = with_history(World::new());
        world.sql("alter table event_outbox alter published_at type timestamp using published_at at time zone 'Asia/Tokyo'");
        assert_commands(&mut world, " --time-zone Asia/Tokyo");
    }

    /// The recent rows lie so far apart that they are looked up by id, in two pages.
    #[test]
    fn a_search_by_time_goes_on_past_a_page_whose_rows_were_deleted_meanwhile() {
        let mut world = World::new();
        world.sql(inbox::schema_sql());
        world.sql(
            "insert into event_outbox (id, event_id, event_type, payload, status, published_at) overriding system value
             select n * 100, n, 't', '', 'PUBLISHED', now() - case when n > 5000 then interval '5 min' else interval '9 days' end
             from generate_series(1, 15010) as n;
             insert into event_inbox select 'billing', event_id, published_at from event_outbox where id < 1501000",
        );
        let mut outbox = Outbox::with(&world.settings());
        let mut expected = Vec::from_iter((5_001..=15_010).map(|n| n * 100));
        for newest in [false, true] {
            let listing = outbox.list(&last_hour(newest)).unwrap();
            assert!(listing.events.iter().map(|event| event.id).eq(expected.iter().copied()), "{newest}");
            expected.reverse();
        }

        let mut audit = Audit::new("billing");
        audit.filter = last_hour(false).filter;
        audit.routing_keys = vec!["#".into()];
        let mut missing = Vec::new();
        let audited = outbox.audit(&audit, |events, so_far| {
            missing.extend(events.iter().map(|event| event.id));
            if so_far.handled == 5_000 {
                world.sql("delete from event_outbox where id <= 1500000");
            }
            true
        });
        assert_eq!((audited.unwrap().handled, missing), (5_009, vec![1_501_000]));
    }

    #[test]
    fn a_search_by_time_that_times_out_goes_on_page_by_page() {
        let mut world = with_history(World::new());
        let role = world.create_role("select");
        world.sql(
            "create function is_in_time() returns boolean language plpgsql as $$ begin
                 if current_query() like '%array_agg%' then raise query_canceled; end if;
                 return true;
             end $$;
             alter table event_outbox enable row level security;
             create policy slow on event_outbox using ((select is_in_time()))",
        );
        let (json, rows) = run(&mut world, &format!("list --since 20m --database-url {}", role.url));
        assert_eq!(ids(&json), [2]);
        assert!(rows > HISTORY, "{rows} rows");
    }

    #[test]
    fn a_large_table_gets_the_index_only_from_init_and_is_counted_only_for_a_program() {
        let mut world = World::new();
        world.sql(
            "drop index event_outbox_published_at;
             insert into event_outbox (event_id, event_type, payload, status, created_at, published_at)
             select n, case n when 1 then 'rare' else 'usual' end, '', 'PUBLISHED', time, time
             from generate_series(1, 105000) as n, lateral (select now() - interval '2 days') as at (time);
             insert into event_outbox (event_id, event_type, payload, status, available_at) values ('late', 't', '', 'EXPIRED', now())",
        );
        let lacks_index = |world: &World| world.outboxd(&["check"]).stdout.contains("lacks the index");
        world.sql(&world.outboxd(&["init", "--print"]).stdout);
        assert!(lacks_index(&world));
        init(&world.database.url);
        assert!(!lacks_index(&world));

        let said = world.outboxd(&["status"]).stdout;
        for words in ["PUBLISHED not counted", "outboxd status --json", "alert: 1 event has expired"] {
            assert!(said.contains(words), "{said}");
        }
        assert_eq!(run(&mut world, "status").0["counts"]["PUBLISHED"], 105_000);

        let queue = world.queue();
        let replay = |since| {
            world.outboxd(&["replay", "--to", &queue, "--dry-run", "--type", "rare", "--since", since]).stderr
        };
        assert!(replay("1h").contains("matches no event in that period, or in the newest 100000 rows"));
        assert!(!replay("3d").contains("matches no event"));
    }

    #[test]
    fn check_reads_the_due_events_behind_many_scheduled_ones() {
        let mut world = World::in_encoding("SQL_ASCII");
        world.insert_many(&world.queue(), 30_000);
        world.sql("update event_outbox set available_at = now() + interval '1 day' where id < 30000");
        let said = world.outboxd(&["check"]).stdout;
        assert!(said.contains("so can the oldest scheduled ones"), "{said}");

        world.sql(r"update event_outbox set payload = E'\xff' where id in (15000, 30000)");
        let said = world.outboxd(&["check"]).stdout;
        assert!(said.contains("row 15000 ") && said.contains("row 30000 "), "{said}");
    }
}

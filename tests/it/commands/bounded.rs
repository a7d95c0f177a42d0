//! `once` with a silent server or a slow table, ended by `--max-duration` or a signal. It still exits, prints its
//! summary and writes its metrics file.

use std::fs;
use std::time::{Duration, Instant};

use crate::harness::{Direction, Output, Postgres, PostgresOptions, Proc, Servers, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, init, temp_path};

/// This is far less than the 20 s that a call to a silent database may otherwise take.
const SOON: Duration = Duration::from_secs(13);

/// A trigger function that outlasts the statement timeout, so that a settle stays under way however late a test looks.
const LINGER: &str = "create function linger() returns trigger language plpgsql as $$
    begin perform pg_sleep(60); return new;
    exception when query_canceled then perform pg_sleep(60); return new; end $$";

fn start(world: &World, arguments: &[&str]) -> Proc {
    let environment = world.env();
    Proc::spawn(OUTBOXD, &[&["once"], arguments].concat(), &environment)
}

/// Freezes the database in the middle of a `once`, then calls `bound`, which may end the run. Expects the run to exit
/// soon with 69, and its metrics file to agree with the table.
fn beside_a_frozen_database(arguments: &[&str], bound: impl FnOnce(&mut Proc)) -> Output {
    let postgres = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(postgres.database_from("outbox", init), Servers::shared().amqp_url());
    let (queue, path) = (world.queue(), temp_path());
    world.insert_many(&queue, 5000);
    // A stop waits only for a settle, so one has to be under way.
    world.sql(LINGER);
    let sql = "create trigger linger before update on event_outbox for each row when (old.id = 30)
        execute function linger()";
    world.sql(sql);
    let slowly = ["--grace", "1s", "--batch-rows", "5", "--window", "1"];
    let left_in = ["--metrics-file", path.to_str().unwrap()];
    let mut relay = start(&world, &[&slowly[..], &left_in, arguments].concat());
    wait_until(&format!("some are published:\n{relay}"), DEADLINE, || {
        world.client.query_opt("select from pg_stat_activity where wait_event = 'PgSleep'", &[]).unwrap()
    });
    postgres.freeze();
    let began = Instant::now();
    bound(&mut relay);
    let ended = relay.wait(DEADLINE);
    let took = began.elapsed();
    postgres.thaw();
    assert!(took < SOON, "{took:?}: {ended:?}");
    assert_eq!(ended.code, Some(69), "{ended:?}");
    let left = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{error}: {ended:?}"));
    for line in ["outboxd_last_run_exit_code 69", "outboxd_last_run_success 0"] {
        assert!(left.lines().any(|it| it == line), "{left}");
    }
    // The number of published events in the metrics file must match the table.
    let told = left.lines().find_map(|it| it.strip_prefix("outboxd_last_run_events{outcome=\"published\"} "));
    let told: i64 = told.unwrap().parse().unwrap();
    let published = world.published();
    // The table may be ahead by a commit whose answer did not arrive.
    assert!(told > 0 && told <= published && published <= told + 20, "{told} of {published}");
    ended
}

#[test]
fn once_queries_the_backlog_only_once_for_its_summary_and_metrics_file() {
    let postgres = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(postgres.database_from("outbox", init), Servers::shared().amqp_url());
    let (queue, path) = (world.queue(), temp_path());
    let sql = format!("alter database {} set log_statement = 'all'", world.database.name);
    world.sql(&sql);
    let reads = || {
        let log = fs::read_to_string(postgres.log_path()).unwrap();
        log.matches("with outboxd_oldest as materialized").count()
    };
    // A run reads the backlog if nothing was due, and also if it reached a limit.
    for (events, arguments, expected) in [(0, &[][..], 1), (3, &["--max-events", "2"], 2)] {
        world.insert_many(&queue, events);
        let arguments = [arguments, &["--metrics-file", path.to_str().unwrap()]].concat();
        let ended = start(&world, &arguments).wait(DEADLINE);
        assert!(matches!(ended.code, Some(0 | 75)), "{ended:?}");
        assert!(fs::read_to_string(&path).unwrap().contains("\noutboxd_oldest_due_age_seconds "));
        assert_eq!(reads(), expected, "{arguments:?}");
    }
}

/// These tests wait for real timeouts.
mod slow {
    use super::*;

    /// No confirm arrives. The run marks the events that it sent as unconfirmed, and releases its rows.
    #[test]
    fn once_gives_up_on_a_silent_broker_after_max_duration_plus_grace() {
        let mut world = World::new();
        let (queue, proxy) = (world.queue(), world.proxy_broker());
        world.amqp_url += "?heartbeat=60";
        world.insert_many(&queue, 1000);
        // The proxy drops the confirms only after the connection is open and has published.
        let slowly = ["--batch-rows", "1", "--window", "1", "--json"];
        // The other timeouts are so long that only `grace` can end the wait for confirms before the test's deadline.
        let bounds = ["--max-duration", "5s", "--grace", "10s", "--publish-timeout", "10m"];
        proxy.delay(Direction::ToClient, Duration::from_millis(30));
        let relay = start(&world, &[&slowly[..], &bounds].concat());
        wait_until(&format!("one is published:\n{relay}"), DEADLINE, || {
            (world.published() > 0).then_some(())
        });
        proxy.swallow(Direction::ToClient, true);
        let ended = relay.wait(DEADLINE);
        let document: serde_json::Value = serde_json::from_str(&ended.stdout).unwrap();
        assert_eq!((ended.code, &document["limit"]), (Some(75), &"max_duration".into()), "{ended:?}");
        assert!(document["unconfirmed"].as_u64().unwrap() > 0, "{document}");
        let marked = "select count(*) from event_outbox where last_error like 'unconfirmed%'";
        assert!(world.client.query_one(marked, &[]).unwrap().get::<_, i64>(0) > 0);
    }

    #[test]
    fn once_gives_up_on_a_frozen_database_after_max_duration_plus_grace() {
        let ended = beside_a_frozen_database(&["--max-duration", "5s"], |_| {});
        assert!(
            ended
                .stderr
                .contains("outboxd: the run did not stop within its grace period of 1s after --max-duration"),
            "{ended:?}"
        );
        assert!(ended.stdout.contains("stopped by --max-duration 5s, more events are due"), "{ended:?}");
    }

    /// A run that a signal ends must still print its summary.
    #[test]
    fn once_prints_its_summary_if_a_signal_ends_it_while_the_database_is_frozen() {
        let ended = beside_a_frozen_database(&[], |relay| relay.signal("TERM"));
        assert!(
            ended
                .stderr
                .contains("outboxd: the run did not stop within its grace period of 1s after the signal"),
            "{ended:?}"
        );
        assert!(ended.stdout.starts_with("claimed ") && ended.stdout.lines().count() == 1, "{ended:?}");
        let ended = beside_a_frozen_database(&["--json"], |relay| relay.signal("INT"));
        let document: serde_json::Value = serde_json::from_str(&ended.stdout).unwrap();
        let found =
            (&document["stopped"], &document["limit"], &document["exit_code"], &document["leaves_work"]);
        assert_eq!(found, (&true.into(), &serde_json::Value::Null, &69.into(), &true.into()), "{document}");
    }

    /// Both servers are healthy.
    #[test]
    fn once_gives_up_on_a_slow_trigger_after_grace() {
        let mut world = World::new();
        let queue = world.queue();
        world.insert(&queue, "{}");
        world.sql(LINGER);
        let sql =
            "create trigger linger before update on event_outbox for each row execute function linger()";
        world.sql(sql);
        let ended = start(&world, &["--max-duration", "4s", "--grace", "1s"]).wait(DEADLINE);
        assert_eq!(ended.code, Some(69), "{ended:?}");
        let expected = "outboxd: the run did not stop within its grace period of 1s after --max-duration. \
            Events that were in flight will be sent again\n";
        assert!(ended.stderr.ends_with(expected), "{ended:?}");
    }
}

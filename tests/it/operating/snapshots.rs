//! The warnings about sessions that hold vacuum back, in `status`, `check`, the log and the metrics.

use outboxd::testing::SNAPSHOT_TRANSACTIONS;
use postgres::Client;
use serde_json::Value;

use crate::harness::{Postgres, Proc, Servers, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, init, servers_env, temp_path};

#[test]
fn status_run_by_an_unprivileged_role_tells_certain_from_possible_vacuum_blockers() {
    // The test needs its own server, because snapshots depend on the transactions of all databases.
    let server = Postgres::start(&Default::default());
    let database = server.database_from("outbox", init);
    let session = |sql: &str| -> (Client, String) {
        let mut client = database.connect();
        let pid = client.query_one("select pg_backend_pid()::text", &[]).unwrap().get(0);
        client.batch_execute(sql).unwrap();
        (client, pid)
    };
    session("create role watcher login; grant select, update on event_outbox to watcher");
    let (mut writing, writer) = session("begin; select outbox_append('t', '{}')");
    let (_repeating, repeater) = session("begin isolation level repeatable read; select 1");
    let (_reading, reader) = session("begin; select 1");
    session(&format!(
        "do $$ begin for n in 0..{SNAPSHOT_TRANSACTIONS} loop perform pg_current_xact_id(); rollback; end loop; end $$"
    ));
    let run = |role: &str, arguments: &[&str]| {
        let url = database.url_as(role);
        let environment = servers_env(&url, Servers::shared().amqp_url());
        Proc::run(OUTBOXD, arguments, &environment, DEADLINE).stdout
    };
    let line_of = |text: &str, pid: &str| {
        let names = |line: &&str| line.replace(',', " ").contains(&format!("session {pid} "));
        text.lines().find(names).unwrap_or_default().to_owned()
    };
    let advises_to_end = |text: &str, pid: &str| text.contains(&format!("pg_terminate_backend({pid})"));

    for command in ["status", "check"] {
        let text = run("watcher", &[command]);
        assert!(line_of(&text, &repeater).contains("is a possible cause"), "{text}");
        assert!(advises_to_end(&text, &writer) && !advises_to_end(&text, &repeater), "{text}");
        assert_eq!(line_of(&text, &reader), "");
        let only_warns = text.contains("\nwarning  snapshots ") && text.contains("\n0 errors");
        assert!(command == "status" || only_warns, "{text}");
    }
    let status: Value = serde_json::from_str(&run("watcher", &["status", "--json"])).unwrap();
    let certain = |pid: &str| {
        let found = status["old_snapshots"].as_array().unwrap().iter().find(|it| it["name"] == pid);
        found.and_then(|it| it["certain"].as_bool())
    };
    assert_eq!([certain(&writer), certain(&repeater), certain(&reader)], [Some(true), Some(false), None]);
    // A role that may see the sessions' start times knows that all of them are recent.
    assert!(!run("postgres", &["status"]).contains("snapshot"));

    // Once the writer has ended, the reader is still only a possible cause: its query may have begun a moment ago.
    writing.batch_execute("rollback").unwrap();
    let text = run("watcher", &["status"]);
    assert!(
        line_of(&text, &repeater).contains("is a possible cause") && !text.contains("terminate"),
        "{text}"
    );
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn a_snapshot_that_slows_the_relay_is_logged_once_and_its_age_is_a_metric() {
        let server = Postgres::start(&Default::default());
        let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
        let mut dump = world.database.connect();
        dump.batch_execute("set application_name = dump; begin isolation level repeatable read; select 1")
            .unwrap();
        world.sql(
            "insert into event_outbox (event_id, event_type, payload) select n, 't', repeat('x', 1000) from generate_series(1, 200000) as n",
        );
        world.sql("delete from event_outbox");
        let file = temp_path();
        let flags =
            ["--interval", "100ms", "--publish-timeout", "1s", "--metrics-file", file.to_str().unwrap()];
        let mut relay = world.start(&flags);
        relay.wait_for_line("(dump)", DEADLINE);
        let age = wait_until("the metrics are written", DEADLINE, || {
            let metrics = std::fs::read_to_string(&file).ok()?;
            metrics.lines().find_map(|line| {
                line.strip_prefix("outboxd_oldest_snapshot_age_seconds ")?.parse::<f64>().ok()
            })
        });
        assert!(age > 0.0);

        // The relay looks for snapshots every five seconds, so it meets this one again.
        std::thread::sleep(std::time::Duration::from_secs(6));
        dump.batch_execute("rollback").unwrap();
        relay.wait_for_line("(dump) no longer keeps vacuum", DEADLINE);
        assert_eq!(relay.kill().stderr.matches("an old snapshot keeps vacuum").count(), 1);
    }

    #[test]
    fn a_snapshot_that_a_standby_holds_is_to_be_ended_on_the_standby() {
        let server = Postgres::start(&Default::default());
        let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
        let standby = server.standby();
        let mut report = Client::connect(&standby.url("postgres"), postgres::NoTls).unwrap();
        report.batch_execute("alter system set hot_standby_feedback = on").unwrap();
        report.batch_execute("alter system set wal_receiver_status_interval = 1").unwrap();
        report.batch_execute("select pg_reload_conf()").unwrap();
        report.batch_execute("begin isolation level repeatable read; select 1").unwrap();
        world.sql(&format!(
            "do $$ begin for n in 0..{SNAPSHOT_TRANSACTIONS} loop perform pg_current_xact_id(); rollback; end loop; end $$"
        ));
        let watcher = world.create_role("select, update");
        for url in [&world.database.url, &watcher.url] {
            let environment = servers_env(url, Servers::shared().amqp_url());
            let text = wait_until("the standby's feedback has come", DEADLINE, || {
                let text = Proc::run(OUTBOXD, &["status"], &environment, DEADLINE).stdout;
                text.contains("held by standby").then_some(text)
            });
            assert!(text.contains("end the long transaction on the standby"), "{text}");
            assert!(!text.contains("pg_terminate_backend") && !text.contains("pg_read_all_stats"), "{text}");
        }
    }
}

/// The listener's client reads nothing, so the session stays in the transaction in which it sends notifications.
#[test]
fn the_idle_time_of_a_listener_is_not_the_age_of_its_snapshot() {
    let mut world = World::new();
    let [mut listener, mut old] = [(); 2].map(|()| world.database.connect());
    let pid =
        |client: &mut Client| client.query_one("select pg_backend_pid()", &[]).unwrap().get::<_, i32>(0);
    let pids = [pid(&mut listener), pid(&mut old)];
    listener.batch_execute("listen jobs").unwrap();
    old.batch_execute("begin isolation level repeatable read; select").unwrap();
    let is_held = "select from pg_stat_activity where pid = $1 and backend_xmin is not null and wait_event = 'ClientWrite'";
    wait_until("the listener holds a snapshot", DEADLINE, || {
        world.sql("select pg_notify('jobs', n || repeat('x', 7000)) from generate_series(1, 500) as n");
        world.client.query(is_held, &[&pids[0]]).unwrap().pop()
    });

    let mut outbox = outboxd::Outbox::with(&world.settings());
    let holders = outbox.old_snapshots(std::time::Duration::ZERO, u64::MAX).unwrap();
    assert_eq!(pids.map(|pid| holders.iter().any(|holder| holder.name == pid.to_string())), [false, true]);
}

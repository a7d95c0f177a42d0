//! The warnings about sessions that hold vacuum back, as a role without `pg_read_all_stats` sees them.

use outboxd::outbox::SNAPSHOT_TRANSACTIONS;
use postgres::Client;
use serde_json::Value;

use crate::harness::{Postgres, Proc, Servers};
use crate::world::{DEADLINE, OUTBOXD, init, servers_env};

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

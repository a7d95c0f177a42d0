//! `outboxd enqueue`.

use serde_json::{Value, json};

use super::ends;
use crate::harness::{Output, Proc, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, database_env, run_in_shell};

#[test]
fn enqueue_warns_if_the_event_type_looks_like_a_payload() {
    let written = World::new().outboxd(&["enqueue", r#"{"order": 7}"#]);
    assert!(written.code == Some(0) && written.stderr.contains("the type comes first"), "{written:?}");
}

#[test]
fn enqueue_stores_all_its_options_and_prints_the_event_id() {
    let mut world = World::new();
    let arguments = [
        "enqueue",
        "order.paid",
        "{ \"n\": 1.50 }",
        "--ordering-key",
        "order-7",
        "--headers",
        "{\"traceparent\": \"00-1\", \"n\": 1}",
        "--exchange",
        "orders",
        "--routing-key",
        "paid.{event_type}",
        "--expires-in",
        "1h",
        "--delay",
        "5m",
    ];
    let written = world.outboxd(&arguments);
    assert_eq!((written.code, written.stderr.as_str()), (Some(0), ""), "{written:?}");
    let id = written.stdout.trim_end();
    assert!(ulid::Ulid::from_string(id).is_ok(), "{id:?} is no ULID");
    let sql = "select jsonb_build_array(event_id, event_type, payload, status, ordering_key, headers, exchange, \
            routing_key, expired_at between now() + '59 minutes' and now() + '61 minutes', \
            available_at between now() + '4 minutes' and now() + '6 minutes', fail_count)::text \
        from event_outbox";
    let row: String = world.client.query_one(sql, &[]).unwrap().get(0);
    let row: Value = serde_json::from_str(&row).unwrap();
    let expected = json!([
        id,
        "order.paid",
        "{ \"n\": 1.50 }",
        "WAITING",
        "order-7",
        {"traceparent": "00-1", "n": 1},
        "orders",
        "paid.{event_type}",
        true,
        true,
        0
    ]);
    assert_eq!(row, expected);
}

#[test]
fn enqueue_with_a_dash_reads_the_payload_unchanged_from_standard_input() {
    let mut world = World::new();
    let payload = " {\"text\": \"näh 🐘\"}\n";
    let script = "printf '%s' \"$1\" | exec \"$0\" enqueue report.ready -";
    let environment = database_env(&world.database.url);
    let written = Proc::run("sh", &["-c", script, OUTBOXD, payload], &environment, DEADLINE);
    assert_eq!(written.code, Some(0), "{written:?}");
    let stored = "select payload from event_outbox where event_id = $1";
    let stored: String = world.client.query_one(stored, &[&written.stdout.trim_end()]).unwrap().get(0);
    assert_eq!(stored, payload);
}

#[test]
fn enqueue_without_a_payload_stores_an_empty_json_object() {
    let mut world = World::new();
    let written = world.outboxd(&["enqueue", "ping"]);
    assert_eq!(written.code, Some(0), "{written:?}");
    let row = world.client.query_one("select payload, available_at is null from event_outbox", &[]).unwrap();
    assert_eq!((row.get::<_, String>(0), row.get::<_, bool>(1)), ("{}".into(), true));
}

#[test]
fn enqueue_rejects_an_event_that_could_never_be_sent() {
    let mut world = World::new();
    let long = "x".repeat(256);
    let cases = [
        (&["x", "--headers", "[1]"][..], "the headers are not a JSON object"),
        (&["x", "--headers", "{"], "--headers is unreadable: EOF while parsing an object at line 1 column 1"),
        (&[&long], "the event type has 256 bytes, at most 255 can be sent"),
        (&[""], "the event type is empty"),
        (&["x", "--routing-key", &long], "the routing key has 256 bytes, at most 255 can be sent"),
        (&["x", "--exchange", &long], "the exchange has 256 bytes, at most 200 can be sent"),
    ];
    for (arguments, reason) in cases {
        let arguments = [&["enqueue"], arguments].concat();
        let refused = ends(64, &arguments, &database_env(&world.database.url));
        assert_eq!(refused.stderr, format!("outboxd: the event could never be sent: {reason}\n"));
        assert_eq!(refused.stdout, "");
    }
    assert_eq!(world.count("WAITING"), 0);
}

#[test]
fn enqueue_rejects_a_binary_payload_with_a_json_content_type() {
    let mut world = World::new();
    let script = "printf '\\377' | exec \"$0\" enqueue x - --content-type application/json";
    let environment = database_env(&world.database.url);
    let refused = Proc::run("sh", &["-c", script, OUTBOXD], &environment, DEADLINE);
    assert_eq!(refused.code, Some(64), "{refused:?}");
    assert!(refused.stderr.contains("payload from standard input"), "{refused:?}");
    assert_eq!(world.count("WAITING"), 0);
}

/// Runs a command line. `script` takes its shell from `SHELL`.
fn shell(world: &World, line: &str) -> Output {
    run_in_shell(line, &[("DATABASE_URL", &world.database.url), ("SHELL", "/bin/sh")])
}

#[test]
fn enqueue_in_a_script_stores_a_non_json_payload_with_a_warning() {
    let mut world = World::new();
    world
        .configure("workers = 0\n[[route]]\nevent_type = 'text'\nexchange = ''\ncontent_type = 'text/plain'");
    let deep = "[".repeat(500) + &"]".repeat(500);
    let cases = [
        (&["t", "{secret: 7}"][..], "is not JSON (key must be a string at line 1 column 2)"),
        (&["t", "Cargo.toml"], "give - as the payload and add < FILE"),
        (&["t", ""], "--raw"),
        (&["t", "{secret: 7}", "--raw"], ""),
        (&["t", "a,b", "--content-type", "text/csv"], ""),
        (&["t", "a,b", "--headers", r#"{"x-outboxd-content-type": "text/csv"}"#], ""),
        (&["text", "hello"], ""),
        (&["t", "-5", "--ordering-key", "-k", "--exchange", "", "--delay", "0s"], ""),
        (&["t", &deep], ""),
    ];
    for (arguments, warning) in cases {
        let it = world.outboxd(&[&["enqueue", "--config", world.config_path()], arguments].concat());
        assert_eq!((it.code, it.stderr.is_empty()), (Some(0), warning.is_empty()), "{it:?}");
        assert!(it.stderr.contains(warning) && !it.stderr.contains("secret"), "{it:?}");
        let stored = world
            .client
            .query_one("select payload from event_outbox where event_id = $1", &[&it.stdout.trim_end()]);
        assert_eq!(stored.unwrap().get::<_, &str>(0), arguments[1]);
    }
}

#[test]
fn enqueue_rejects_a_non_json_payload_at_a_prompt_or_with_a_json_content_type() {
    let mut world = World::new();
    // Each line runs on a terminal. `set -m` turns on job control, as in an interactive shell.
    for (line, code) in [
        ("set -m; outboxd enqueue t {order:7}; exit", 64),
        ("set -m; echo hello | outboxd enqueue t -; exit", 0),
        ("outboxd enqueue t {order:7}; exit", 0),
        ("exec outboxd enqueue t {order:7}", 0),
        ("outboxd enqueue t {order:7} --content-type \"application/x+JSON; v=1\"", 64),
    ] {
        let it = shell(&world, &format!("script -qec '{line}' /dev/null"));
        assert!(it.code == Some(code) && it.stdout.contains("is not JSON"), "{line}: {it:?}");
    }
    assert_eq!(world.count("WAITING"), 3);
}

#[test]
fn a_compressed_payload_arrives_from_a_bytea_table_with_its_properties() {
    let mut world = World::new();
    let queue = world.queue();
    let script = format!(
        "gzip -n < Cargo.toml | outboxd enqueue {queue} - --content-encoding gzip --priority 3 --correlation-id c \
         --reply-to r --headers '{{\"a\": 1, \"x-outboxd-priority\": 9}}'"
    );
    let refused = shell(&world, &script);
    assert!(refused.code == Some(78) && refused.stderr.contains("payload column to bytea"), "{refused:?}");
    world.sql("alter table event_outbox alter payload type bytea using convert_to(payload, 'UTF8')");
    world.outboxd(&["init"]);
    assert_eq!(shell(&world, &script).stderr, "");
    world.once(&["--min-age", "0s"], 0);
    let it = world.broker.drain_ready(&queue).remove(0);
    assert_eq!(
        it.body,
        std::process::Command::new("gzip")
            .env_remove("GZIP")
            .args(["-nc", "Cargo.toml"])
            .output()
            .unwrap()
            .stdout
    );
    assert_eq!(
        json!([
            it.content_type,
            it.content_encoding,
            it.priority,
            it.correlation_id,
            it.reply_to,
            it.headers.len()
        ]),
        json!(["application/json", "gzip", 3, "c", "r", 1])
    );
}

#[test]
fn enqueue_with_the_ordered_flag_waits_for_the_lock_on_its_key() {
    let world = World::new();
    let mut holder = world.database.connect();
    holder.batch_execute("begin; select outbox_lock_keys('{k}')").unwrap();
    let arguments = ["enqueue", "t", "--ordering-key", "k", "--ordered"];
    let waiting = Proc::spawn(OUTBOXD, &arguments, &database_env(&world.database.url));
    let blocked = "select from pg_locks where not granted and pg_backend_pid() = any (pg_blocking_pids(pid))";
    wait_until("it waits", DEADLINE, || holder.query_opt(blocked, &[]).unwrap());
    holder.batch_execute("commit").unwrap();
    assert_eq!(waiting.wait(DEADLINE).code, Some(0));
}

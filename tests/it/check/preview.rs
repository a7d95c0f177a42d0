//! `once --dry-run` shows what a run would do, and changes nothing.

use serde_json::{Value, json};

use crate::harness::unique;
use crate::world::{DEADLINE, World};

#[test]
fn a_dry_run_lists_each_due_event_with_its_outcome_and_changes_nothing() {
    let mut world = World::new();
    let queue = world.queue();
    world.configure("payload_max = \"1KiB\"\n[[route]]\nevent_type = \"keyed\"\nexchange = \"\"\nrouting_key = \"{ordering_key}\"");
    let ids = [
        world.insert(&queue, "{}"),
        world.insert_with(&queue, "{}", "created_at, ordering_key", "now() - interval '1 hour', 'order-7'"),
        world.insert("keyed", "{}"),
        world.insert(&queue, &"x".repeat(2_000)),
        world.insert_with(
            &queue,
            "{}",
            "expired_at, created_at",
            "now() - interval '1 hour', now() - interval '2 hours'",
        ),
        world.insert_with(&queue, "{}", "headers, created_at", "'[]', now() - interval '1 hour'"),
        world.insert_with(&queue, "{}", "status, fail_count, last_error", "'FAILED', 3, 'no route'"),
    ];
    world.insert_with(&queue, "{}", "created_at", "now()");
    let rows: Vec<_> = ids.iter().map(|id| world.row(*id)).collect();
    let output = world.once(&["--dry-run"], 0);
    let of = |n: usize, what: &str, key: &str, how: &str| {
        let event_type = if n == 2 { "keyed" } else { queue.as_str() };
        format!("{what:<8} {} {} {event_type}{key}{how}", ids[n], rows[n].event_id)
    };
    let to = format!(" to exchange \"\", routing key {queue:?}");
    let expected = [
        of(0, "publish", "", &to),
        of(1, "publish", " key \"order-7\"", &to),
        of(2, "refuse", "", ": the event lacks a value: its route's routing key needs {ordering_key}"),
        of(3, "refuse", "", ": payload has 2000 bytes, payload_max is 1024"),
        of(4, "expire", "", ": expired_at passed before it was published"),
        of(5, "dead", "", ": headers are not a JSON object"),
        of(6, "dead", "", ": no route"),
        format!("7 due: keyed 1, {queue} 6; nothing was sent or changed"),
    ];
    assert_eq!(output.stdout.lines().collect::<Vec<_>>(), expected);
    let after: Vec<_> = ids.iter().map(|id| world.row(*id)).collect();
    assert_eq!(after, rows);
    assert_eq!(world.broker.queue_len(&queue), 0);
}

#[test]
fn a_dry_run_lists_the_first_hundred_events_and_counts_the_rest() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 250);
    let output = world.once(&["--dry-run"], 0);
    let lines: Vec<_> = output.stdout.lines().collect();
    assert_eq!(lines.len(), 101);
    assert_eq!(lines[100], format!("the first 100 of 250 due: {queue} 100; nothing was sent or changed"));
    assert_eq!(world.count("WAITING"), 250);
}

#[test]
fn a_dry_run_omits_the_events_of_a_blocked_ordering_key() {
    let mut world = World::new();
    let queue = world.queue();
    let hour = "now() - interval '1 hour'";
    world.insert_with(&queue, "{}", "status, ordering_key", "'DEAD', 'held'");
    for _ in 0..150 {
        world.insert_with(&queue, "{}", "created_at, ordering_key", &format!("{hour}, 'held'"));
    }
    let id = world.insert(&queue, "{}");
    world.amqp_url = format!("amqp://127.0.0.1:1/{}", unique("nowhere"));
    let output = world.once(&["--dry-run"], 0);
    let lines: Vec<_> = output.stdout.lines().collect();
    assert_eq!(lines.len(), 2, "{output:?}");
    assert!(lines[0].starts_with(&format!("publish  {id} ")), "{output:?}");
    world.sql("delete from event_outbox");
    assert_eq!(world.once(&["--dry-run"], 0).stdout, "0 due; nothing was sent or changed\n");
}

#[test]
fn a_dry_run_skips_locked_rows_and_leaves_no_lock_behind() {
    let mut world = World::new();
    let queue = world.queue();
    let (first, second) = (world.insert(&queue, "{}"), world.insert(&queue, "{}"));
    let mut other = world.database.connect();
    let mut held = other.transaction().unwrap();
    held.execute("select from event_outbox where id = $1 for update", &[&first]).unwrap();
    let output = world.once(&["--dry-run"], 0);
    assert!(output.stdout.starts_with(&format!("publish  {second} ")), "{output:?}");
    held.rollback().unwrap();
    world.client.execute("select from event_outbox for update nowait", &[]).unwrap();
    world.once(&[], 0);
    assert_eq!(world.published(), 2);
}

const SOURCE: &str = "[[source]]\ntable = \"app\"\npending = \"true\"\ndone = \"delete\"\nevent_type = \"'t'\"\npayload = \"body\"";

fn dry_run_json(world: &World, arguments: &[&str], code: i32) -> Value {
    let output = world.once(&[&["--dry-run", "--json"], arguments].concat(), code);
    serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
fn a_dry_run_prints_the_same_message_that_a_real_run_sends() {
    let mut world = World::new();
    let queue = world.queue();
    world.configure(
        "[[route]]\nevent_type = \"*\"\nexchange = \"\"\ncontent_type = \"\"\n\
         headers = { origin = \"shop\" }\nbody = '{\"data\": {payload}}'",
    );
    let headers =
        r#"'{"x-outboxd-priority": 3, "x-outboxd-reply-to": "answers"}', now() - interval '1 hour'"#;
    world.insert_with(&queue, "[1,\n\"\u{202e}\"]", "headers, created_at", headers);
    assert_eq!(dry_run_json(&world, &[], 0)["events"][0]["message"], Value::Null);
    let document = dry_run_json(&world, &["--payload"], 0);
    let text = world.once(&["--dry-run", "--payload"], 0).stdout;
    for line in [
        "  priority          3",
        r#"  headers           {"origin":"shop"}"#,
        r#"  body              {"data": [1,\n"\u{202e}"]}"#,
    ] {
        assert!(text.lines().any(|it| it == line), "{line} in {text}");
    }

    world.once(&[], 0);
    let arrived = world.broker.drain(&queue, 1, DEADLINE).remove(0);
    assert_eq!((&arrived.content_type, arrived.headers.len()), (&None, 1));
    let expected = json!({
        "mandatory": true,
        "properties": {
            "app_id": arrived.app_id, "delivery_mode": arrived.delivery_mode, "message_id": arrived.message_id,
            "priority": arrived.priority, "reply_to": arrived.reply_to, "timestamp": arrived.timestamp,
            "type": arrived.kind,
        },
        "headers": { "origin": "shop" },
        "body_bytes": arrived.body.len(),
        "body": arrived.text(),
        "secret": false, "body_base64": null,
    });
    assert_eq!(document["events"][0]["message"], expected);
}

#[test]
fn a_dry_run_prints_the_binary_body_of_a_source_row_in_base64() {
    let mut world = World::new();
    world.sql(
        "alter table event_outbox alter payload type bytea using convert_to(payload, 'utf8');
         create table app (body bytea); insert into app values ('\\xff00')",
    );
    world.configure(SOURCE);
    let message = &dry_run_json(&world, &["--payload"], 0)["events"][0]["message"];
    assert_eq!((&message["body"], &message["body_base64"]), (&Value::Null, &json!("/wA=")));
    assert!(world.once(&["--dry-run", "--payload"], 0).stdout.contains("\n  body_base64       /wA=\n"));
}

#[test]
fn a_json_dry_run_prints_one_document_for_many_events_no_events_or_an_error() {
    let mut world = World::new();
    let none = json!({ "events": [], "samples": [], "more": false, "due": 0, "error": null, "exit_code": 0 });
    assert_eq!(dry_run_json(&world, &[], 0), none);
    world.insert_many("t", 99);
    world.sql("create table app as select 'x' as body from generate_series(1, 2)");
    world.configure(SOURCE);
    let many = dry_run_json(&world, &["--payload"], 0);
    assert_eq!((many["events"].as_array().unwrap().len(), &many["due"]), (100, &json!(101)));
    let failed = dry_run_json(&world, &["--table", "missing"], 78);
    assert!(failed["error"].is_string() && failed["exit_code"] == 78, "{failed}");
    world.once(&["--payload"], 64);
    assert_eq!(world.count("WAITING"), 99);
}

#[test]
fn a_dry_run_warns_of_non_json_payloads_with_a_json_content_type() {
    let mut world = World::new();
    world.configure(
        "[[route]]\nevent_type = \"plain\"\nexchange = \"\"\ncontent_type = \"text/plain\"\n\
        [[route]]\nevent_type = \"json\"\nexchange = \"\"\ncontent_type = \"application/json\"",
    );
    world.insert("untyped", "order-7");
    world.insert("json", "{}");
    world.insert("plain", "order-7");
    let packed = r#"now() - interval '1 hour', '{"x-outboxd-content-encoding": "base64"}'"#;
    world.insert_with("json", "e30=", "created_at, headers", packed);
    assert!(!world.once(&["--dry-run"], 0).stderr.contains("JSON"));
    let wrong = world.insert("json", "order-7");
    world.insert("json", "order-8");
    let log = world.once(&["--dry-run"], 0).stderr;
    assert!(log.contains("not JSON") && log.contains("2 of") && !log.contains("order-7"), "{log}");
    assert!(log.contains(&world.row(wrong).event_id), "{log}");
}

#[test]
fn a_dry_run_says_that_a_message_without_headers_has_no_header_table() {
    let mut world = World::new();
    world.insert("order.paid", "{}");
    let text = world.once(&["--dry-run", "--payload"], 0).stdout;
    assert!(text.contains("  headers           none: the message has no header table\n"), "{text}");
    assert_eq!(dry_run_json(&world, &["--payload"], 0)["events"][0]["message"]["headers"], json!({}));
}

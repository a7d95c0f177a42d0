//! No command shows a secret payload, and none sends an event whose payload has been erased.

use outboxd::error::Kind;
use outboxd::outbox::{Deadline, Filter, Reference, Retry, Show, Status};
use outboxd::relay::{Answer, Stage1, preview_with};
use outboxd::replay::Replay;
use outboxd::{NewEvent, Outbox};
use serde_json::{Value, json};

use super::{json, leaves, says};
use crate::harness::{manual, wait_until};
use crate::monitoring::{address, get};
use crate::world::{DEADLINE, World, run_in_shell};

/// Only secret payloads have this text.
const TOKEN: &str = "t0ken-marker";
const PAYLOAD: &str = r#"{"token": "t0ken-marker"}"#;
const MARK: &str = r#"{"x-outboxd-secret": true}"#;

/// Appends a secret event with further arguments of `outbox_append`, and returns its event id.
fn append(world: &mut World, event_type: &str, further: &str) -> String {
    let sql = format!("select outbox_append($1, $2, headers => '{MARK}'{further})");
    world.client.query_one(&sql, &[&event_type, &PAYLOAD]).unwrap().get(0)
}

/// Writes an event of the ordering key `k` in the form that erasing leaves behind, and returns its row's id.
fn insert_erased(world: &mut World, event_type: &str, status: &str) -> i64 {
    let columns = "status, ordering_key, headers, expired_at, published_at";
    let values = format!(
        r#"'{status}', 'k', '{{"x-outboxd-erased": true}}', now() - interval '1 hour',
            case when '{status}' = 'PUBLISHED' then now() - interval '2 hours' end"#
    );
    world.insert_with(event_type, "", columns, &values)
}

fn ids(world: &mut World, condition: &str) -> Vec<i64> {
    let sql = format!("select id from event_outbox as outbox where {condition} order by id");
    world.client.query(&sql, &[]).unwrap().iter().map(|row| row.get(0)).collect()
}

#[test]
fn a_role_that_may_not_read_the_headers_needs_that_grant_only_beside_secret_events() {
    let mut world = World::new();
    let id = world.insert_with("t", "{}", "status", "'DEAD'");
    let role = world.create_role(
        "select (id, event_id, event_type, ordering_key, status, exchange, routing_key, fail_count, last_error,
            created_at, available_at, expired_at, last_retried_at, published_at),
        update (status, fail_count, last_error, available_at, expired_at, last_retried_at, published_at)",
    );
    for (command, code, words) in [
        (&["status"][..], 0, "1 DEAD t"),
        (&["alerts"], 75, "1 dead event"),
        (&["retry", "--status", "dead"], 0, "retried 1 event"),
        (&["alerts"], 0, ""),
    ] {
        let output = world.outboxd(&[command, &["--database-url", &role.url]].concat());
        assert!(output.code == Some(code) && output.stdout.contains(words), "{command:?}: {output:?}");
    }
    assert_eq!(world.row(id).status, "FAILED");

    // A blind retry would make the erased event DEAD, and so block its key.
    append(&mut world, "t", "");
    let erased = insert_erased(&mut world, "t", "PUBLISHED");
    let row = format!("row:{erased}");
    let retry = ["retry", &row, "--status", "published", "--no-deadline", "--database-url", &role.url];
    assert_eq!(world.outboxd(&retry).code, Some(77));
    assert_eq!(world.row(erased).status, "PUBLISHED");
}

/// Asks every command that changes nothing, and the library, about all events. Returns what they have said.
fn everything_shown(world: &mut World, queue: &str) -> String {
    let rows = ids(world, "true");
    let replay = format!("replay --to {queue} --dry-run --allow-nonempty --key none");
    let mut commands = Vec::from_iter(rows.iter().map(|id| format!("show row:{id} --payload")));
    let others = [
        "once --dry-run --payload",
        "list",
        "status",
        "check",
        "alerts",
        "retry --all --dry-run",
        "skip --all --dry-run",
        "purge --older-than 0s --dry-run",
        "audit --consumer billing --type * --grace 0s --since 1d",
        &replay,
    ];
    commands.extend(others.map(String::from));
    let as_json = Vec::from_iter(commands.iter().map(|command| format!("{command} --json")));

    let mut shown = String::new();
    for command in commands.into_iter().chain(as_json).chain(["adopt app".into(), "config".into()]) {
        let mut arguments = Vec::from_iter(command.split(' '));
        arguments.extend(["-vv", "--config", world.config_path()]);
        let output = world.outboxd(&arguments);
        assert!(matches!(output.code, Some(0 | 75 | 78)), "{command}: {output:?}");
        shown += &format!("{command}\n{}{}", output.stdout, output.stderr);
    }

    let toml = std::fs::read_to_string(world.config_path()).unwrap();
    let settings = world.builder().toml(&toml).unwrap().build().unwrap();
    shown += &format!("{:?}", preview_with(&settings, 100).unwrap());
    for id in rows {
        let event = Outbox::with(&settings).show(&Show { event: Reference::Row(id), payload: true }).unwrap();
        shown += &String::from_utf8_lossy(&event.unwrap().payload.unwrap_or_default());
    }
    shown
}

#[track_caller]
fn assert_hidden(text: &str) {
    assert_eq!(text.lines().find(|line| line.contains(TOKEN)), None);
}

#[test]
fn a_secret_payload_reaches_only_its_consumer_however_its_event_ends() {
    let mut world = World::new();
    let queue = world.queue();
    assert_eq!(world.outboxd(&["init", "--inbox"]).code, Some(0));
    world.sql(&format!(
        "insert into event_inbox (consumer, event_id) values ('billing', 'another');
         create table app (id serial primary key, body text, sent bool not null default false);
         insert into app (body) values ('{PAYLOAD}')"
    ));
    world.configure(&format!(
        r#"min_age = "0s"
           max_failures = 1
           [[route]]
           event_type = "{queue}"
           exchange = ""
           body = '{{"data": {{payload}}}}'
           [[source]]
           table = "app"
           pending = "not sent"
           done = "sent = true"
           order_by = "id"
           event_type = "'{queue}'"
           payload = "body"
           headers = "jsonb_build_object('x-outboxd-secret', true)""#
    ));

    append(&mut world, &queue, "");
    append(&mut world, &queue, ", expires_in => '1 microsecond'");
    append(&mut world, "nobody.asks", ", expires_in => '1 hour', ordering_key => 'k'");
    let skipped = append(&mut world, &queue, "");
    says(&world, &["skip", "--id", &skipped]);
    assert_hidden(&says(&world, &["enqueue", &queue, PAYLOAD, "--headers", MARK]));
    let not_json = world.outboxd(&["enqueue", &queue, TOKEN, "--headers", MARK, "--expires-in", "1h", "-vv"]);
    assert!(not_json.stderr.contains("not JSON"), "{not_json:?}");
    assert_hidden(&not_json.stderr);
    world.insert(&queue, r#"{"plain": "visible-marker"}"#);

    let before = everything_shown(&mut world, &queue);
    assert_hidden(&before);
    for expected in ["visible-marker", "secret and never shown", "the body is not shown"] {
        assert!(before.contains(expected), "{expected}: {before}");
    }

    let mut transaction = world.client.transaction().unwrap();
    let event = NewEvent::new(&queue).secret().payload(PAYLOAD).headers(json!({"a": 1}));
    let event_id = outboxd::append(&mut transaction, &event).unwrap();
    transaction.commit().unwrap();
    let stage1 = Stage1::start_with(world.settings()).unwrap();
    assert_eq!(stage1.publish_now(&[event_id.as_str()], DEADLINE), [Answer::Published]);
    world.wait_for_published(1);

    let mut relay = world.start(&["-v", "--interval", "200ms", "--metrics-addr", "127.0.0.1:0"]);
    let page = address(&mut relay);
    world.wait_for_published_by(&relay, 5);
    wait_until("two events are dead", DEADLINE, || (world.count("DEAD") == 2).then_some(()));
    wait_until("the page shows a dead event", DEADLINE, || {
        get(page, "/").body.contains("nobody.asks").then_some(())
    });
    for path in ["/", "/metrics", "/readyz"] {
        assert_hidden(&get(page, path).body);
    }
    relay.signal("TERM");
    let log = relay.wait(DEADLINE);
    assert_hidden(&(log.stdout + &log.stderr));
    // The dead events still have their payloads, and the source now shows its sent row as a sample.
    let between = everything_shown(&mut world, &queue);
    assert_hidden(&between);
    assert!(between.contains("shown as a sample"), "{between}");

    let has_token = format!("outbox::text like '%{TOKEN}%'");
    world.once(&[], 0);
    assert_eq!(ids(&mut world, &has_token), ids(&mut world, "status = 'DEAD'"));
    world.sql("update event_outbox set expired_at = now() where status = 'DEAD'");
    let last = world.once(&["-vv", "--json"], 0);
    assert_hidden(&(last.stdout + &last.stderr));
    assert_eq!(ids(&mut world, &has_token), [0; 0]);
    assert_eq!(["PUBLISHED", "EXPIRED", "SKIPPED", "DEAD"].map(|status| world.count(status)), [5, 1, 1, 2]);
    let after = everything_shown(&mut world, &queue);
    assert_hidden(&after);
    assert_eq!(after.matches("erased, because it was secret").count(), 8, "{after}");

    let messages = world.broker.drain_ready(&queue);
    assert_eq!(messages.iter().filter(|message| message.text().contains(TOKEN)).count(), 4);
    assert!(!format!("{messages:?}").contains("x-outboxd-secret"), "{messages:?}");
}

#[test]
fn the_manuals_secret_event_is_sent_and_then_erased() {
    let mut world = World::new();
    let queue = world.queue();
    world.sql(manual::block(include_str!("../../../docs/secrets.md"), "sql"));
    world.once(&["--min-age", "0s", "--routing-key", &queue], 0);
    assert!(world.broker.drain(&queue, 1, DEADLINE)[0].text().contains("token"));
    assert_eq!(ids(&mut world, "payload like '%token%'"), [0; 0]);
}

#[test]
fn show_hides_a_secret_payload_whose_headers_are_too_large_to_be_fetched() {
    let mut world = World::new();
    for (name, is_shown) in [("x-outboxd-secret", false), ("other", true)] {
        let headers = format!("jsonb_build_object('{name}', repeat('x', 2000000))");
        let id = world.insert_with("t", PAYLOAD, "headers", &headers);
        assert_eq!(says(&world, &["show", &id.to_string(), "--payload"]).contains(TOKEN), is_shown);
    }
}

#[test]
fn a_retry_leaves_erased_events_and_names_them() {
    let mut world = World::new();
    let queue = world.queue();
    let rows =
        ["DEAD", "EXPIRED", "SKIPPED", "PUBLISHED"].map(|status| insert_erased(&mut world, &queue, status));
    let secret = world.insert_with(&queue, PAYLOAD, "status, headers", &format!("'DEAD', '{MARK}'"));

    for row in rows.map(|row| row.to_string()) {
        let said = leaves(&world, &["retry", "--id", &row]);
        assert!(said.contains("has been erased") && !said.contains(" --"), "{said}");
    }
    // An erased event must not use up the limit, or no run would reach the other event.
    let flags = ["retry", "--status", "dead", "--no-deadline", "--limit", "1"];
    let said = leaves(&world, &[&flags[..], &["--dry-run"]].concat());
    assert!(said.starts_with("would have retried 1 event\nleft 1 event: the secret payload"), "{said}");
    let report: Value = serde_json::from_str(&leaves(&world, &[&flags[..], &["--json"]].concat())).unwrap();
    let counts = ["changed", "erased", "kept", "being_sent", "unchanged"].map(|name| &report[name]);
    assert_eq!(json!(counts), json!([1, 1, 0, 0, [rows[0]]]));
    assert_eq!(ids(&mut world, "status = 'FAILED'"), [secret]);

    let statuses = vec![Status::Dead, Status::Expired, Status::Skipped];
    let filter = Filter { statuses, ..Filter::default() };
    let retry = Retry { filter, deadline: Deadline::Drop, rate: None, limit: None, dry_run: false };
    let mut outbox = Outbox::with(&world.settings());
    let error = outbox.retry(&retry, |_| true).unwrap_err();
    assert_eq!(error.kind(), Kind::Unchanged);
    assert!(error.to_string().ends_with("3 erased; the rows that were left include [1, 2, 3]"), "{error}");
    assert_eq!(outbox.retry(&Retry { dry_run: true, ..retry }, |_| true).unwrap().kept, 3);
}

#[test]
fn a_replay_leaves_a_secret_event_that_is_not_erased_yet() {
    let mut world = World::new();
    let queue = world.queue();
    append(&mut world, "reset", "");
    world.sql(
        "select outbox_append('t', '{}', event_id => 'plain'); update event_outbox set status = 'PUBLISHED'",
    );
    let output = world.outboxd(&["replay", "--to", &queue]);
    assert!(output.code == Some(75) && output.stdout.contains("secret events include row:1"), "{output:?}");
    assert_eq!(world.arrivals(&queue), ["plain"]);
}

#[test]
fn a_replay_leaves_an_erased_event_and_sends_the_rest_of_its_key() {
    let mut world = World::new();
    let queue = world.queue();
    let erased = insert_erased(&mut world, &queue, "PUBLISHED");
    let columns = "status, ordering_key, published_at";
    world.insert_with(&queue, "plain", columns, "'PUBLISHED', 'k', now() - interval '1 hour'");

    let mut replay = Replay::to(&queue);
    replay.dry_run = true;
    let replayed = replay.run_with(&world.settings(), |_| true).unwrap();
    assert!(!replayed.is_complete());
    assert_eq!(
        (replayed.sent, replayed.expired, replayed.erased, replayed.erased_rows),
        (1, 0, 1, vec![erased])
    );

    assert_eq!(world.outboxd(&["init", "--inbox"]).code, Some(0));
    world.sql("insert into event_inbox values ('billing', 'another', now() - interval '1 day')");
    let line = format!(
        "outboxd audit --consumer billing --type {queue} --since 3h --json \
         | outboxd replay --to {queue} --ids - --no-deadline"
    );
    let output = run_in_shell(&line, &world.env());
    assert_eq!(output.code, Some(75), "{output:?}");
    for expected in ["sent 1 event", "left 1 event: a secret payload", &format!("include row:{erased}")] {
        assert!(output.stdout.contains(expected), "{output:?}");
    }
    assert_eq!(
        Vec::from_iter(world.broker.drain_ready(&queue).iter().map(|message| message.text())),
        ["plain"]
    );
}

#[test]
fn no_retry_is_suggested_for_an_erased_event() {
    let mut world = World::new();
    let dead = insert_erased(&mut world, "mail.reset", "DEAD");
    let behind = world.insert_with("mail.reset", "{}", "ordering_key", "'k'");
    for row in [dead, behind] {
        let said = says(&world, &["show", &row.to_string()]);
        assert!(said.contains(&format!("skip --id row:{dead}")) && !said.contains("outboxd retry"), "{said}");
    }
    assert_eq!(json(&world, &["show", &dead.to_string()])["erased"], true);

    let status = world.outboxd(&["status"]).stdout;
    let mut relay = world.start(&["--metrics-addr", "127.0.0.1:0"]);
    let address = address(&mut relay);
    let page = wait_until("the page shows the dead event", DEADLINE, || {
        let page = get(address, "/").body;
        (page.contains("Blocked keys") && page.contains("--type mail.reset")).then_some(page)
    });
    for said in [status, page] {
        assert!(said.contains("outboxd skip --status dead --type mail.reset"), "{said}");
        assert!(!said.contains("outboxd retry") && !said.contains("--no-deadline"), "{said}");
    }

    world.insert_with("mail.reset", "{}", "status", "'DEAD'");
    let status = world.outboxd(&["status"]).stdout;
    assert!(
        status.contains("retry --status dead --type mail.reset") && status.contains("1 erased"),
        "{status}"
    );
}

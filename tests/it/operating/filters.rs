//! `list`, and the filters that it shares with the commands that change something.

use serde_json::{Value, json};

use super::{
    DEAD, EXPIRED, FAILED, NONE_RETRIED, PUBLISHED, SKIPPED, WAITING, contents, ends, json, leaves, listed,
    says, write, write_keyed,
};
use crate::world::World;

#[test]
fn each_list_filter_selects_exactly_the_matching_events() {
    let mut world = World::new();
    let order = world.insert_with("order.paid", "{}", WAITING.0, WAITING.1);
    let odd = world.insert_with("order_paid%", "{}", WAITING.0, "now() - interval '3 days'");
    let keyed = write_keyed(&mut world, "it''s \"k\"", FAILED);
    let dead = write(&mut world, DEAD);
    let published = write(&mut world, PUBLISHED);
    let marked = world.insert_with("x", "{}", "last_error, created_at", "'100% of a_b\\c', now()");
    let event_id = world.row(dead).event_id;
    let (dead_text, keyed_text) = (dead.to_string(), keyed.to_string());
    let cases: &[(&[&str], &[i64])] = &[
        (&[], &[order, odd, keyed, dead, published, marked]),
        (&["--id", &dead_text], &[dead]),
        (&["--id", &event_id, "--id", &keyed_text], &[keyed, dead]),
        (&["--id", "999999999999"], &[]),
        (&["--id", "01JD0000000000000000000000"], &[]),
        (&["--id", &dead_text, "--status", "failed"], &[]),
        (&["--type", "order.paid"], &[order]),
        (&["--type", "order.*"], &[order]),
        (&["--type", "order_*"], &[odd]),
        (&["--type", "*%"], &[odd]),
        (&["--type", "order.paid", "--type", "x"], &[order, marked]),
        (&["--key", "it's \"k\""], &[keyed]),
        (&["--key", "it"], &[]),
        (&["--key", "it's \"k\"", "--status", "failed"], &[keyed]),
        (&["--key", "it's \"k\"", "--status", "dead"], &[]),
        (&["--status", "dead"], &[dead]),
        (&["--status", "DEAD", "--status", "Failed"], &[keyed, dead]),
        (&["--status", "dead,failed"], &[keyed, dead]),
        (&["--status", "waiting", "--status", "failed"], &[order, odd, keyed, marked]),
        (&["--older-than", "2d"], &[odd]),
        (&["--newer-than", "10m"], &[marked]),
        (&["--older-than", "30m", "--newer-than", "2h"], &[order, keyed, dead]),
        (&["--since", "3h"], &[published]),
        (&["--since", "1h"], &[]),
        (&["--error", "NO_ROUTE"], &[dead]),
        (&["--error", "no_route"], &[dead]),
        (&["--error", "unroutable"], &[dead]),
        (&["--error", "route"], &[]),
        (&["--error", "other"], &[keyed, marked]),
        (&["--error", "100% of a_b\\c"], &[marked]),
        (&["--error", "1_0%"], &[]),
        (&["--error", "'; drop table event_outbox; --"], &[]),
        (&["--limit", "2"], &[order, odd]),
        (&["--after", &dead_text], &[published, marked]),
    ];
    for (arguments, expected) in cases {
        assert_eq!(listed(&world, arguments), *expected, "{arguments:?}");
    }
}

#[test]
fn since_and_until_take_a_time_with_an_offset() {
    let mut world = World::new();
    let [early, late] = ["09:40", "10:20"].map(|time| {
        world.insert_with("t", "{}", "status, published_at", &format!("'PUBLISHED', '2020-01-31 {time}Z'"))
    });
    for time in ["2020-01-31T10:00:00Z", "2020-01-31T11:00:00+01:00", "2020-01-31T04:30:00-05:30"] {
        assert_eq!(listed(&world, &["--since", time]), [late], "{time}");
        assert_eq!(listed(&world, &["--until", time]), [early], "{time}");
    }
}

#[test]
fn a_command_that_finds_no_event_explains_a_flag_that_is_easily_misread() {
    let mut world = World::new();
    write_keyed(&mut world, "order-1", DEAD);
    let before = contents(&mut world);
    for (line, hint) in [
        ("retry --status dead --since 1h --until 1s", "use --newer-than"),
        ("retry --status dead --key order-*", "exact key"),
        ("list --key order-% --json", "exact key"),
        ("skip --type some.# --key order-1", "* is the only wildcard"),
        ("purge --older-than 1s --status dead --error NO*", "without wildcards"),
    ] {
        let output = world.outboxd(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.code, Some(0), "{line}: {output:?}");
        let said = if line.ends_with("--json") { &output.stderr } else { &output.stdout };
        assert!(said.contains(hint), "{line}: {output:?}");
    }
    assert_eq!(contents(&mut world), before);
    assert_eq!(says(&world, &["retry", "--type", "other.*", "--key", "other"]), NONE_RETRIED);
}

#[test]
fn an_ordering_key_given_as_an_id_gets_a_hint_to_use_the_key_flag() {
    let mut world = World::new();
    write_keyed(&mut world, "order-1", DEAD);
    for command in ["show", "retry"] {
        let said = ends(&world, 66, &[command, "order-1"]).stderr;
        assert!(said.contains("use list with --key"), "{said}");
    }
}

#[test]
fn list_with_the_after_flag_returns_all_events_page_by_page() {
    let mut world = World::new();
    world.insert_many("x", 250);
    let mut seen = Vec::new();
    let mut after = Value::Null;
    for expected in [100, 100, 50] {
        let text = after.to_string();
        let more: &[&str] = if after.is_null() { &["list"] } else { &["list", "--after", &text] };
        let document = json(&world, more);
        let events = document["events"].as_array().unwrap();
        assert_eq!(events.len(), expected);
        seen.extend(events.iter().map(|event| event["id"].as_i64().unwrap()));
        after = document["next_after"].clone();
    }
    assert_eq!(after, Value::Null);
    assert_eq!(seen.len(), 250);
    assert!(seen.is_sorted_by(|a, b| a < b), "{seen:?}");
    let text = says(&world, &["list", "--limit", "10"]);
    assert!(text.contains(&format!("there may be more: --after {}", seen[9])), "{text}");
}

#[test]
fn list_finds_a_few_matching_events_among_thousands() {
    let mut world = World::new();
    world.insert_many("x", 6_000);
    let first = write(&mut world, DEAD);
    world.insert_many("x", 6_000);
    let last = write(&mut world, DEAD);
    assert_eq!(listed(&world, &["--status", "dead"]), [first, last]);
    assert_eq!(
        listed(&world, &["--type", "some.*", "--status", "waiting", "--status", "dead"]),
        [first, last]
    );
}

#[test]
fn list_prints_the_main_columns_as_text_or_json_and_never_the_payload() {
    let mut world = World::new();
    let error = "'line\nbreak \x1b[31m and more'";
    let values = format!("'DEAD', 3, {error}, now() - interval '1 hour', 'order-7'");
    let columns = "status, fail_count, last_error, created_at, ordering_key";
    let id = world.insert_with("order.paid", "\"hidden-payload\"", columns, &values);
    let event_id = world.row(id).event_id;

    let text = says(&world, &["list"]);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 2, "{text}");
    for part in [&event_id, "order.paid", "order-7", "DEAD", "1h", r"line\nbreak \u{1b}[31m and more"] {
        assert!(lines[1].contains(part), "{part} in {text}");
    }
    let document = json(&world, &["list"]);
    let event = &document["events"][0];
    assert_eq!(
        [&event["id"], &event["event_id"], &event["event_type"], &event["ordering_key"], &event["status"]],
        [&json!(id), &json!(event_id), &json!("order.paid"), &json!("order-7"), &json!("DEAD")]
    );
    assert_eq!((&event["fail_count"], &event["available_at"]), (&json!(3), &Value::Null));
    assert_eq!(event["last_error"], "line\nbreak \u{1b}[31m and more");
    assert!((3599.0..3700.0).contains(&event["age_seconds"].as_f64().unwrap()), "{event}");
    assert!(event["created_at"].as_str().unwrap().ends_with('Z'), "{event}");
    assert!(!format!("{text}{document}").contains("hidden-payload"));
    assert_eq!(says(&world, &["list", "--status", "expired"]), "no events\n");
}

#[test]
fn retry_skip_and_purge_say_why_they_left_a_named_event_unchanged() {
    let mut world = World::new();
    let [published, expired, skipped, waiting, dead] =
        [PUBLISHED, EXPIRED, SKIPPED, WAITING, DEAD].map(|kind| write(&mut world, kind).to_string());
    let overdue = world.insert_with("x", "{}", "status, expired_at", "'DEAD', now()").to_string();
    let cases: &[(&[&str], &str, &str)] = &[
        (&["retry", "--id"], &published, "it is PUBLISHED: add --status published to send it again"),
        (
            &["retry", "--id"],
            &expired,
            "it is EXPIRED: add --status expired, with --expires-in TIME or --no-deadline",
        ),
        (&["retry", "--status", "dead", "--id"], &skipped, "it is SKIPPED"),
        (&["retry", "--status", "dead", "--id"], &waiting, "it is WAITING"),
        (&["retry", "--type", "other", "--id"], &dead, "it is DEAD"),
        (&["skip", "--id"], &published, "it is PUBLISHED: finished events cannot be skipped"),
        (
            &["purge", "--older-than", "1s", "--id"],
            &waiting,
            "it is WAITING: unfinished events are never purged",
        ),
        (&["purge", "--older-than", "30d", "--status", "dead", "--id"], &dead, "it is DEAD"),
        (&["retry", "--id"], &overdue, "it is DEAD"),
        (&["purge", "--older-than", "1s", "--id"], &dead, "it is DEAD: add --status dead"),
        (&["purge", "--older-than", "1d", "--id"], &published, "it is PUBLISHED"),
    ];
    for (arguments, id, reason) in cases {
        let line = [arguments, &[*id][..]].concat();
        let text = leaves(&world, &line);
        assert!(text.contains(&format!("\nleft event {id}: {reason}")), "{line:?}: {text}");
        let output = world.outboxd(&[&line[..], &["--json"]].concat());
        let left = serde_json::from_str::<Value>(&output.stdout).unwrap()["left"].clone();
        assert_eq!(left[0]["id"].to_string(), **id, "{left}");
        let show = if reason.contains(':') { String::new() } else { format!("; see: outboxd show row:{id}") };
        assert_eq!(left[0]["reason"], format!("{reason}{show}"));
    }
    for command in [&["retry"][..], &["skip"], &["purge", "--older-than", "1d"]] {
        let line = [command, &["--id", "999", "--id", "01JD"]].concat();
        let missing = ends(&world, 66, &line);
        for event in ["there is no event 999 in event_outbox;", "there is no event 01JD in event_outbox;"] {
            assert!(missing.stderr.contains(event), "{missing:?}");
        }
    }
    assert_eq!(json(&world, &["retry", "--id", &dead])["left"], json!([]));
}

#[test]
fn missing_or_invalid_filters_exit_with_64_and_change_nothing() {
    let mut world = World::new();
    for kind in [DEAD, FAILED, WAITING, PUBLISHED] {
        write(&mut world, kind);
    }
    let before = contents(&mut world);
    let cases: &[(&[&str], &str)] = &[
        (&["retry"], "--all"),
        (&["retry", "--limit", "5"], "--all"),
        (&["retry", "--dry-run"], "--all"),
        (&["skip"], "--all"),
        (&["skip", "--reason", "x"], "--all"),
        (&["skip", "--status", "dead", "--reason", "same", "as", "1"], "quote a reason"),
        (&["purge"], "--older-than"),
        (&["purge", "--status", "published"], "--older-than"),
        (&["list", "--status", "new"], "expected one of waiting, failed"),
        (&["skip", "--cause", "NO_ROUTE"], "expected one of unroutable, no_exchange, denied"),
        (&["retry", "--cause", ""], "expected one of unroutable, no_exchange, denied"),
        (&["list", "--older-than", "soon"], "expected a duration"),
        (&["list", "--type", ""], "expected an event type"),
        (&["retry", "--status", "waiting"], "cannot be retried"),
        (&["skip", "--status", "published"], "finished"),
        (&["purge", "--older-than", "1s", "--status", "waiting"], "never purged"),
        (&["purge", "--older-than", "1s", "--status", "failed"], "never purged"),
        (&["skip", "--head", "--all"], "--key"),
        (&["retry", "--all", "--rate", "0"], "expected a number of events per second"),
        (&["retry", "--all", "--expires-in", "1h", "--no-deadline"], "cannot be used with"),
        (&["list", "--limit", "0"], "--limit"),
        (&["list", "--after", "abc"], "expected the row id"),
    ];
    for (arguments, hint) in cases {
        let refused = ends(&world, 64, arguments);
        assert!(refused.stderr.contains(hint), "{arguments:?}: {refused:?}");
        assert_eq!(refused.stdout, "", "{arguments:?}");
    }
    assert_eq!(contents(&mut world), before);
}

#[test]
fn only_an_empty_replay_says_that_its_times_are_in_utc() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_with("t", "{}", "status, published_at", "'PUBLISHED', '2020-01-01 10:00Z'");
    for (since, has_hint) in [("2020-01-01T09:00:00Z", false), ("2020-01-01T11:00:00Z", true)] {
        let output = world.outboxd(&["replay", "--to", &queue, "--since", since, "--dry-run"]);
        assert_eq!(output.stderr.contains("in UTC"), has_hint, "{output:?}");
    }
}

/// These tests need a large table.
mod slow {
    use super::*;

    #[test]
    fn list_newest_returns_events_in_descending_id_order() {
        let mut world = World::new();
        world.insert_many("x", 7_000);
        let ids = listed(&world, &["--limit", "7000"]);
        let newest: Vec<i64> = ids.iter().rev().copied().collect();
        assert_eq!(listed(&world, &["--newest", "--limit", "7000"]), newest);
        assert_eq!(listed(&world, &["--newest", "--limit", "2"]), newest[..2]);
        let after = newest[1].to_string();
        assert_eq!(listed(&world, &["--newest", "--limit", "2", "--after", &after]), newest[2..4]);
        // This event lies beyond the first page of rows that `list` reads.
        let sql = "update event_outbox set status = 'PUBLISHED' where id = $1";
        world.client.execute(sql, &[&ids[0]]).unwrap();
        assert_eq!(listed(&world, &["--newest", "--status", "published"]), ids[..1]);
    }
}

#[test]
fn newer_than_takes_an_expired_event_by_its_expiry_and_any_other_by_its_creation() {
    let mut world = World::new();
    for (status, changed) in [("EXPIRED", "5 minutes"), ("EXPIRED", "1 day"), ("DEAD", "5 minutes")] {
        let values = format!("'{status}', now() - interval '7 days', now() - interval '{changed}'");
        world.insert_with("t", "{}", "status, created_at, available_at", &values);
    }
    let retry = world.outboxd(&["retry", "--status", "expired,dead", "--no-deadline", "--newer-than", "2h"]);
    assert_eq!(retry.code, Some(0), "{retry:?}");
    assert_eq!([1, 2, 3].map(|row| world.row(row).status), ["FAILED", "EXPIRED", "DEAD"]);
}

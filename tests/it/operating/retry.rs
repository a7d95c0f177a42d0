//! `outboxd retry`: which events it makes due again, and when.

use serde_json::{Value, json};

use super::{
    DEAD, EXPIRED, FAILED, NONE_RETRIED, PUBLISHED, SCHEDULED, SKIPPED, WAITING, contents, ends, holds, json,
    leaves, leaves_json, says, sending, write,
};
use crate::world::World;

const FRESH: &str =
    "status = 'FAILED' and fail_count = 0 and available_at <= clock_timestamp() and published_at is null";

#[test]
fn retry_with_the_all_flag_makes_only_dead_events_and_events_in_back_off_due() {
    let mut world = World::new();
    let (dead, failed) = (write(&mut world, DEAD), write(&mut world, FAILED));
    let others: Vec<i64> = [WAITING, SCHEDULED, EXPIRED, PUBLISHED, SKIPPED]
        .into_iter()
        .map(|kind| write(&mut world, kind))
        .collect();
    let due = world.insert_with("x", "{}", "status, fail_count, available_at", "'FAILED', 1, now()");
    let before: Vec<String> = contents(&mut world).split_off(2);

    let document = json(&world, &["retry", "--all"]);
    let counts = ["matched", "changed", "being_sent", "past_deadline"].map(|name| document[name].clone());
    assert_eq!(counts, [json!(2), json!(2), json!(0), json!(0)], "{document}");
    assert_eq!((&document["dry_run"], &document["command"]), (&json!(false), &json!("retry")));
    assert!(holds(&mut world, dead, FRESH) && holds(&mut world, failed, FRESH));
    assert_eq!(world.row(dead).last_error.unwrap(), "retried by hand; was DEAD: 312 NO_ROUTE");
    assert_eq!(world.row(failed).last_error.unwrap(), "retried by hand; was FAILED: nack");
    assert_eq!(contents(&mut world).split_off(2), before, "{others:?}");

    let after = contents(&mut world);
    assert_eq!(says(&world, &["retry", "--all"]), "retried 0 events\n");
    assert_eq!(contents(&mut world), after);

    // `--status failed` also resets FAILED events that are already due.
    assert_eq!(says(&world, &["retry", "--status", "failed"]), "retried 1 event\n");
    assert!(holds(&mut world, due, FRESH));
    assert_eq!(says(&world, &["retry", "--status", "failed"]), NONE_RETRIED);
}

#[test]
fn retry_undoes_a_skip_only_by_id_or_with_status_skipped() {
    let mut world = World::new();
    let queue = world.queue();
    let [named, other] = [(); 2].map(|()| world.insert_with(&queue, "{}", DEAD.0, DEAD.1));
    says(&world, &["skip", "--all", "--reason", "a mistake"]);
    assert_eq!(says(&world, &["retry", "--all"]), "retried 0 events\n");
    for [flag, value] in [["--type", &queue], ["--error", "a mistake"]] {
        assert_eq!(says(&world, &["retry", flag, value]), NONE_RETRIED);
    }
    assert!(says(&world, &["retry", &named.to_string()]).starts_with("retried 1 event\n"));
    assert_eq!(world.row(named).last_error.unwrap(), "re-sent by hand; was SKIPPED: a mistake");
    assert_eq!(world.row(other).status, "SKIPPED");
    let said = says(&world, &["retry", "--status", "skipped"]);
    assert!(
        said.starts_with("retried 1 event\n") && said.contains("may arrive after later events"),
        "{said}"
    );
    world.once(&[], 0);
    assert_eq!(world.arrivals(&queue).len(), 2);
}

#[test]
fn a_dry_run_changes_nothing_and_says_what_it_would_do() {
    let mut world = World::new();
    let ids: Vec<i64> = (0..12).map(|_| write(&mut world, DEAD)).collect();
    write(&mut world, EXPIRED);
    let before = contents(&mut world);
    let text = says(&world, &["retry", "--status", "dead", "--dry-run"]);
    assert!(text.starts_with("would have retried 12 events\n"), "{text}");
    assert!(text.contains(" 312 NO_ROUTE\n") && text.ends_with("and 2 more\n"), "{text}");
    let document = json(&world, &["retry", "--status", "dead", "--dry-run"]);
    let found = ["dry_run", "matched", "changed", "being_sent"].map(|name| document[name].clone());
    assert_eq!(found, [json!(true), json!(12), json!(0), Value::Null], "{document}");
    let examples: Vec<i64> =
        document["examples"].as_array().unwrap().iter().map(|it| it["id"].as_i64().unwrap()).collect();
    assert_eq!(examples, ids[..10]);
    assert_eq!(contents(&mut world), before);
}

#[test]
fn retry_stops_at_a_limit_that_spans_several_batches() {
    let mut world = World::new();
    let first = write(&mut world, DEAD);
    world.insert_many("x", 2_500);
    world.client.execute("update event_outbox set status = 'DEAD'", &[]).unwrap();
    let document = leaves_json(&world, &["retry", "--all", "--limit", "1500"]);
    assert_eq!((&document["changed"], &document["stopped_at"]), (&json!(1500), &json!(first + 1499)));
    assert_eq!((world.count("FAILED"), world.count("DEAD")), (1500, 1001));
    assert_eq!(says(&world, &["retry", "--all"]), "retried 1001 events\n");
}

#[test]
fn retrying_an_expired_event_requires_the_expires_in_flag_or_the_no_deadline_flag() {
    let mut world = World::new();
    let (expired, other) = (write(&mut world, EXPIRED), write(&mut world, EXPIRED));
    let refused = ends(&world, 64, &["retry", "--status", "expired"]);
    assert!(
        refused.stderr.contains("--expires-in") && refused.stderr.contains("--no-deadline"),
        "{refused:?}"
    );

    let id = expired.to_string();
    says(&world, &["retry", "--id", &id, "--status", "expired", "--expires-in", "2h"]);
    assert!(holds(&mut world, expired, FRESH));
    let soon = "expired_at - now() between interval '1 hour 58 minutes' and interval '2 hours'";
    assert!(holds(&mut world, expired, soon));
    assert_eq!(world.row(other).status, "EXPIRED");

    says(&world, &["retry", "--status", "expired", "--no-deadline"]);
    assert!(holds(&mut world, other, FRESH) && holds(&mut world, other, "expired_at is null"));
}

#[test]
fn retry_leaves_a_dead_event_past_its_deadline_unless_the_deadline_is_changed() {
    let mut world = World::new();
    let columns = "status, fail_count, expired_at";
    let over = world.insert_with("x", "{}", columns, "'DEAD', 3, now() - interval '1 minute'");
    let open = world.insert_with("x", "{}", columns, "'DEAD', 3, now() + interval '1 hour'");
    let text = leaves(&world, &["retry", "--status", "dead"]);
    assert!(text.starts_with("retried 1 event\nleft 1 event: past the deadline"), "{text}");
    assert_eq!((world.row(over).status, world.row(open).status), ("DEAD".into(), "FAILED".into()));
    assert!(holds(&mut world, open, "expired_at > now() + interval '50 minutes'"));
    assert_eq!(leaves_json(&world, &["retry", "--status", "dead", "--dry-run"])["past_deadline"], 1);
    assert_eq!(leaves_json(&world, &["retry", &over.to_string()])["left"][0]["id"], over);
    assert_eq!(says(&world, &["retry", "--status", "dead", "--no-deadline"]), "retried 1 event\n");
    assert!(holds(&mut world, over, FRESH));
}

#[test]
fn retry_with_a_rate_spreads_due_times_in_id_order_and_delays_no_new_event() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 2_500);
    let sql = "update event_outbox set status = 'DEAD', fail_count = 3, ordering_key = 'k' || id % 7";
    world.client.execute(sql, &[]).unwrap();
    let document = json(&world, &["retry", "--status", "dead", "--rate", "0.5/s"]);
    assert_eq!((&document["changed"], &document["last_due_in_seconds"]), (&json!(2500), &json!(4998.0)));

    let sql = "select bool_and(later), max(due) - min(due) from (
            select available_at >= lag(available_at, 1, available_at) over (order by id) as later,
                extract(epoch from available_at)::float8 as due
            from event_outbox) as t";
    let row = world.client.query_one(sql, &[]).unwrap();
    let (ordered, span): (bool, f64) = (row.get(0), row.get(1));
    assert!(ordered);
    // The rate applies across all three batches.
    assert!((span - 4998.0).abs() < 0.001, "{span}");

    let new = world.insert(&queue, "{}");
    world.once(&[], 0);
    assert!(world.arrivals(&queue).contains(&world.row(new).event_id));
    assert_eq!(world.row(new).status, "PUBLISHED");
    assert!(world.count("FAILED") > 2_000, "the others wait for their time");
}

#[test]
fn retry_leaves_an_event_that_a_relay_is_sending() {
    let mut world = World::new();
    let (held, free) = (write(&mut world, FAILED), write(&mut world, FAILED));
    let before = contents(&mut world);
    let mut relay = sending(&world, held);
    let text = leaves(&world, &["retry", "--all"]);
    assert!(text.starts_with("retried 1 event\nleft 1 event: locked by a relay"), "{text}");
    assert_eq!((&contents(&mut world)[0], holds(&mut world, free, FRESH)), (&before[0], true));
    assert_eq!(leaves_json(&world, &["retry", "--all"])["being_sent"], 1);
    // The relay publishes the event, and a later `retry` does not undo that.
    relay
        .execute("update event_outbox set status = 'PUBLISHED', published_at = now() where id = $1", &[&held])
        .unwrap();
    relay.batch_execute("commit").unwrap();
    assert_eq!(says(&world, &["retry", "--all"]), "retried 0 events\n");
    assert_eq!(world.row(held).status, "PUBLISHED");
}

#[test]
fn a_just_retried_event_is_sent_regardless_of_max_age_and_min_age() {
    let mut world = World::new();
    let queue = world.queue();
    let id = world.insert_with(&queue, "{}", DEAD.0, DEAD.1);
    // `retry` runs without `max_age`, but the relay below has it.
    says(&world, &["retry", "--status", "dead"]);
    let status = json(&world, &["status"]);
    assert!(status["oldest_due_age_seconds"].as_f64().unwrap() < 60.0, "due since the retry: {status}");
    assert_eq!(json(&world, &["show", &id.to_string()])["due"]["state"], "due");
    assert_eq!(says(&world, &["retry", "--status", "failed"]), NONE_RETRIED);
    world.once(&["--max-age", "1m", "--min-age", "30s"], 0);
    assert_eq!(world.row(id).status, "PUBLISHED");
}

#[test]
fn an_event_delayed_by_retry_rate_shows_as_scheduled_and_not_as_backing_off() {
    let mut world = World::new();
    write(&mut world, DEAD);
    let last = write(&mut world, DEAD);
    says(&world, &["retry", "--status", "dead", "--rate", "0.001"]);
    let due = json(&world, &["show", &last.to_string()])["due"].clone();
    assert_eq!(due["state"], "scheduled", "{due}");
}

#[test]
fn events_past_their_deadline_do_not_use_up_the_limit() {
    let mut world = World::new();
    world.insert_many("t", 1_200);
    world.sql("update event_outbox set status = 'DEAD', expired_at = case when id <= 1100 then now() end");
    for stopped_at in [1_150, 1_200] {
        let report = leaves_json(&world, &["retry", "--all", "--limit", "50"]);
        assert_eq!(
            [&report["changed"], &report["past_deadline"], &report["stopped_at"]],
            [50, 1_100, stopped_at]
        );
    }
}

#[test]
fn retry_warns_only_of_a_rate_that_makes_events_miss_their_deadline() {
    let mut world = World::new();
    world.insert_many("t", 1_200);
    world.sql("update event_outbox set status = 'DEAD', expired_at = now() + interval '1099500 seconds'");
    let slow = ["retry", "--all", "--rate", "0.001"];
    says(&world, &["retry", "--all", "--rate", "1", "--dry-run"]);
    says(&world, &[&slow[..], &["--no-deadline", "--dry-run"]].concat());
    says(&world, &[&slow[..], &["--expires-in", "1h", "--dry-run"]].concat());
    for (flag, expected) in [("--dry-run", "100 events would be due"), ("--json", "100 events will be due")] {
        let output = world.outboxd(&[&slow[..], &[flag]].concat());
        assert!(output.stderr.contains(&format!(" {expected} only after the deadline")), "{output:?}");
        assert_eq!(output.code, Some(75));
    }
    assert!(holds(&mut world, 1_100, "available_at < expired_at"));
    assert!(holds(&mut world, 1_101, "available_at > expired_at"));
}

#[test]
fn only_a_retry_by_id_and_without_a_rate_overrides_an_earlier_rate() {
    let mut world = World::new();
    let [_, last] = [DEAD; 2].map(|kind| write(&mut world, kind));
    says(&world, &["retry", "--all", "--rate", "0.001"]);
    let before = contents(&mut world);
    for (line, code) in [
        ("retry --all", 75),
        ("retry --cause unroutable", 75),
        ("retry --error NO_ROUTE --no-deadline", 75),
        ("retry --status failed --rate 200", 0),
        ("retry 1 2 --rate 0.001", 0),
    ] {
        let output = world.outboxd(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.code, Some(code), "{line}: {output:?}");
        let text = output.stdout;
        assert!(text.contains("left 1 event: already scheduled") && text.contains("by its id"), "{text}");
        assert!(!text.contains("is due in"), "{text}");
    }
    assert_eq!(contents(&mut world), before);
    assert_eq!(leaves_json(&world, &["retry", "--all"])["scheduled"], 1);
    assert_eq!(says(&world, &["retry", "2"]), "retried 1 event\n");
    assert!(holds(&mut world, last, FRESH));
    assert_eq!(json(&world, &["retry", "2"])["changed"], 0);
}

#[test]
fn a_reminder_keeps_its_time_through_skips_and_retries_and_is_then_sent_as_new() {
    let mut world = World::new();
    let queue = world.queue();
    let id = world.insert_with(&queue, "{}", "available_at", "'2100-01-01 00:00Z'");
    let before = contents(&mut world);
    for line in
        ["skip 1", "retry 1", "retry 1", "skip --all", "retry --status skipped --rate 1", "retry --all"]
    {
        says(&world, &Vec::from_iter(line.split(' ')));
        assert!(holds(&mut world, id, "available_at = '2100-01-01 00:00Z'"), "{line}");
    }
    world.once(&[], 0);
    assert_eq!(contents(&mut world), before);
}

#[test]
fn a_retry_after_a_skip_keeps_neither_a_back_off_nor_an_earlier_rate() {
    let mut world = World::new();
    let [_, spread] = [DEAD; 2].map(|kind| write(&mut world, kind));
    says(&world, &["retry", "--all", "--rate", "0.001"]);
    let backing_off = write(&mut world, FAILED);
    says(&world, &["skip", "--all"]);
    says(&world, &["retry", "--status", "skipped"]);
    assert!(holds(&mut world, spread, FRESH) && holds(&mut world, backing_off, FRESH));
}

#[test]
fn an_unconfirmed_event_that_an_application_has_cancelled_is_retried_as_a_possible_duplicate() {
    let mut world = World::new();
    let values = "'SKIPPED', now() + interval '1 minute', 'unconfirmed x1: no confirm'";
    let id = world.insert_with("t", "{}", "status, available_at, last_error", values);
    says(&world, &["retry", "1"]);
    assert!(holds(&mut world, id, "status = 'FAILED' and last_error like 're-sent by hand%'"));
}

#[test]
fn a_retry_by_id_leaves_work_if_the_event_is_finished_or_its_deadline_has_passed_since_the_last_retry() {
    let mut world = World::new();
    for kind in [PUBLISHED, EXPIRED] {
        let id = write(&mut world, kind);
        assert_eq!(leaves_json(&world, &["retry", &id.to_string()])["left"][0]["id"], id);
    }

    let id = write(&mut world, DEAD);
    let retry = ["retry", &id.to_string()];
    says(&world, &retry);
    assert_eq!(says(&world, &retry), format!("retried 0 events\nevent {id} needs no retry: it is FAILED\n"));
    world.sql("update event_outbox set expired_at = now()");
    assert_eq!(leaves_json(&world, &retry)["past_deadline"], 1);
    says(&world, &[&retry[..], &["--expires-in", "1h"]].concat());
    assert!(holds(&mut world, id, "expired_at > now()"));
    says(&world, &[&retry[..], &["--no-deadline"]].concat());
    assert!(holds(&mut world, id, "expired_at is null"));
}

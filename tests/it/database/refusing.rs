//! An application's trigger or constraint rejects the relay's update of a row.

use std::time::Duration;

use outboxd::policy::Settlement;
use outboxd::testing::claims::{Claimer, Scope, claim};
use outboxd::testing::settles::{published, settle};

use crate::database::{EVENTS, goes_on, lines};
use crate::harness::{unique, wait_until};
use crate::world::{DEADLINE, World};

/// These relays poll often, because the tests wait for many polls. No back-off ends within a test.
const RUN: [&str; 6] = ["--interval", "20ms", "--min-age", "0s", "--backoff-base", "10m"];

/// Returns three ways to reject updates of this row: a trigger, a deferred trigger, and a check against PUBLISHED.
pub(super) fn refusals(id: i64) -> [String; 3] {
    let raises = "create function refuse() returns trigger language plpgsql as $$
        begin raise exception 'not this one'; end $$;";
    [
        format!(
            "{raises} create trigger refuse before update on event_outbox for each row when (old.id = {id})
                 execute function refuse()"
        ),
        format!(
            "{raises} create constraint trigger refuse after update on event_outbox deferrable initially deferred
                 for each row when (old.id = {id}) execute function refuse()"
        ),
        format!("alter table event_outbox add constraint \"not this one\" check (id <> {id} or status <> 'PUBLISHED')"),
    ]
}

/// Returns a trigger that silently skips every update of this row.
fn keeps(id: i64) -> String {
    refusals(id)[0].replace("raise exception 'not this one'", "return null")
}

const MEND: &str = "drop function if exists refuse cascade; \
    alter table event_outbox drop constraint if exists \"not this one\"";

#[test]
fn a_row_whose_update_is_rejected_is_sent_once_and_blocks_no_other_row() {
    for refusal in 0..3 {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, EVENTS / 2);
        let bad = world.insert(&queue, "{}");
        world.insert_many(&queue, EVENTS / 2);
        let nowhere = world.insert(&unique("nowhere"), "{}");
        let expired = world.insert_with(&queue, "{}", "created_at, expired_at", "'2020-01-01', '2020-01-02'");
        world.sql(&refusals(bad)[refusal]);
        let mut relay = world.start(&RUN);
        world.wait_for_published_by(&relay, EVENTS);
        // The other outcomes of the same claim are written at once, not in a later claim.
        assert_eq!((world.row(nowhere).status.as_str(), world.row(nowhere).fail_count), ("FAILED", 1));
        assert_eq!(world.row(expired).status, "EXPIRED");
        // The relay runs through many more polls.
        for _ in 0..5 {
            goes_on(&mut world, &queue, &relay);
        }
        assert_eq!(world.row(bad).status, "WAITING");
        assert_eq!(world.arrivals(&queue).len() as i64, EVENTS + 1 + 5, "{relay}");
        let line = relay.wait_for_line("a confirmed event's status cannot be written", DEADLINE);
        assert!(line.contains("not this one") && line.contains(&format!("id={bad} ")), "{line}");
        assert!(line.contains("correct the trigger, the constraint or the row"), "{line}");
        assert_eq!(lines(&relay, "outage"), 0, "{relay}");
        // The logged reason is also in `last_error`, if the table accepts that update.
        let noted = world.row(bad).last_error.is_some_and(|it| it.contains("not this one"));
        assert_eq!(noted, refusal == 2, "{:?}", world.row(bad));

        world.sql(MEND);
        world.wait_for_published_by(&relay, EVENTS + 1 + 5);
        assert_eq!(world.row(bad).last_error, None);
        assert_eq!(world.arrivals(&queue).len(), 0, "{relay}");
    }
}

#[test]
fn a_confirmed_row_whose_update_is_rejected_does_not_block_its_ordering_key() {
    let mut world = World::new();
    let queue = world.queue();
    let columns = ("created_at, ordering_key", "'2020-01-01', 'k'");
    let bad = world.insert_with(&queue, "{}", columns.0, columns.1);
    let follower = world.insert_with(&queue, "{}", columns.0, columns.1);
    world.sql(&refusals(bad)[0]);
    let relay = world.start(&RUN);
    world.wait_for_published_by(&relay, 1);
    let later = world.insert_with(&queue, "{}", columns.0, columns.1);
    world.wait_for_published_by(&relay, 2);
    let expected = [bad, follower, later].map(|id| world.row(id).event_id);
    assert_eq!(world.arrivals(&queue), expected, "{relay}");
}

/// The new process does not know of the confirm. Only the note in `last_error`, if the table accepts it, records it.
#[test]
fn a_later_run_resends_a_row_whose_update_was_rejected_as_a_possible_duplicate() {
    let mut world = World::new();
    let queue = world.queue();
    let bad = world.insert(&queue, "{}");
    world.insert_many(&queue, 2);
    world.sql(&refusals(bad)[2]);
    let output = world.once(&[], 75);
    assert_eq!(output.stdout, "claimed 3: published 2, not written 1\n", "{output:?}");
    let output = world.once(&[], 75);
    assert_eq!(output.stdout, "claimed 1: not written 1\n", "{output:?}");
    let copies = world.broker.drain_ready(&queue);
    let event_id = world.row(bad).event_id;
    let copies: Vec<_> = copies.iter().filter(|it| it.id() == event_id).collect();
    let marked = copies.iter().map(|it| it.headers.contains_key("x-outboxd-possible-duplicate"));
    assert_eq!(marked.collect::<Vec<_>>(), [false, true]);
}

#[test]
fn a_row_whose_update_a_trigger_silently_skips_is_not_sent_again() {
    let mut world = World::new();
    let queue = world.queue();
    let bad = world.insert(&queue, "{}");
    world.sql(&keeps(bad));
    let mut relay = world.start(&RUN);
    for _ in 0..5 {
        goes_on(&mut world, &queue, &relay);
    }
    assert_eq!(world.row(bad).status, "WAITING");
    assert_eq!(world.arrivals(&queue).len(), 1 + 5, "{relay}");
    let line = relay.wait_for_line("a confirmed event's status cannot be written", DEADLINE);
    assert!(line.contains("silently undone") && line.contains(&format!("id={bad} ")), "{line}");
    world.sql(MEND);
    world.wait_for_published_by(&relay, 1 + 5);
}

#[test]
fn an_outcome_counts_as_written_only_if_the_updated_row_shows_it() {
    let mut world = World::new();
    // Each case is a trigger body, with the indexes of the outcomes below that it leaves unwritten.
    for (keeps, unwritten) in [
        ("return old", &[0, 1, 2, 3, 4][..]),
        ("new.status := old.status; return new", &[0, 1, 2, 3]),
        ("new.fail_count := old.fail_count; return new", &[1]),
        ("new.available_at := '2020-01-01'; return new", &[1]),
        ("new.last_error := old.last_error; return new", &[4]),
        ("new.last_error := left(new.last_error, 15); return new", &[]),
        ("new.last_retried_at := '2020-01-01'; return new", &[]),
    ] {
        world.sql("drop function if exists refuse cascade; truncate event_outbox restart identity");
        let ids: Vec<i64> = (0..5).map(|_| world.insert("any", "{}")).collect();
        let trigger = refusals(0)[0].replace("raise exception 'not this one'", keeps);
        world.sql(&trigger.replace("(old.id = 0)", "(true)"));
        let mut claimer = Claimer::with(&world.settings());
        let claim = claim(&mut claimer, &Scope::After(0)).unwrap();
        let reason = String::from("why");
        let outcomes = [
            published(),
            Settlement::Failed { fail_count: 1, backoff: Duration::from_secs(1), reason: reason.clone() },
            Settlement::Dead { fail_count: 1, reason: reason.clone() },
            Settlement::Expired { reason },
            Settlement::Unconfirmed { backoff: None, reason: "unconfirmed x1: no confirm".into() },
        ];
        let settlements = ids.iter().copied().zip(outcomes).collect();
        let settled = settle(&mut claimer, claim, settlements).unwrap();
        let refused: Vec<i64> = settled.rejected.iter().map(|it| it.row).collect();
        let expected: Vec<i64> = unwritten.iter().map(|place| ids[*place]).collect();
        assert_eq!(refused, expected, "{keeps}");
        assert_eq!((settled.tally.unwritten, settled.tally.gone), (expected.len() as u64, 0), "{keeps}");
    }
}

#[test]
fn once_reports_a_row_whose_update_a_trigger_skips_and_says_what_to_do() {
    let mut world = World::new();
    let queue = world.queue();
    let bad = world.insert(&queue, "{}");
    let other = world.insert(&queue, "{}");
    world.sql(&keeps(bad));
    for stdout in ["claimed 2: published 1, not written 1\n", "claimed 1: not written 1\n"] {
        let output = world.once(&[], 75);
        assert_eq!(output.stdout, stdout, "{output:?}");
        let told: Vec<_> = output.stderr.lines().collect();
        assert!(told.len() == 1 && told[0].contains(&format!("id={bad} ")), "{output:?}");
        assert!(told[0].contains("remove that cause, or correct the row"), "{output:?}");
    }
    assert_eq!((world.row(bad).status.as_str(), world.row(other).status.as_str()), ("WAITING", "PUBLISHED"));
}

#[test]
fn once_reports_a_failure_that_a_trigger_keeps_from_being_written() {
    let mut world = World::new();
    let bad = world.insert(&unique("nowhere"), "{}");
    world.sql(&keeps(bad));
    let output = world.once(&[], 75);
    assert_eq!(output.stdout, "claimed 1: not written 1\n", "{output:?}");
    assert!(output.stderr.contains("an attempt to send an event cannot be written"), "{output:?}");
}

/// Returns a trigger that rejects updates of this row, and counts them in the sequence `tries`.
fn counting(id: i64) -> String {
    let refusal = refusals(id)[0].replace("begin raise", "begin perform nextval('tries'); raise");
    format!("create sequence tries; {refusal}")
}

#[test]
fn a_failed_event_whose_update_the_table_rejects_is_not_retried_at_every_poll() {
    let mut world = World::new();
    let queue = world.queue();
    let columns = ("created_at, ordering_key", "'2020-01-01', 'k'");
    let bad = world.insert_with(&unique("nowhere"), "{}", columns.0, columns.1);
    let follower = world.insert_with(&queue, "{}", columns.0, columns.1);
    world.sql(&counting(bad));
    let mut relay = world.start(&RUN);
    relay.wait_for_line("an attempt to send an event cannot be written", DEADLINE);
    for _ in 0..5 {
        goes_on(&mut world, &queue, &relay);
    }
    // The update is tried once or twice by the test update, once with its claim, and once alone.
    let tries: i64 = world.client.query_one("select last_value from tries", &[]).unwrap().get(0);
    assert!((3..=4).contains(&tries), "{tries}: {relay}");
    assert_eq!(world.row(follower).status, "WAITING", "{relay}");
    assert_eq!(world.arrivals(&queue).len(), 5, "{relay}");
}

#[test]
fn a_failure_that_the_table_rejects_is_written_once_the_table_accepts_it() {
    let mut world = World::new();
    let bad = world.insert(&unique("nowhere"), "{}");
    world.sql(&refusals(bad)[0]);
    let mut relay = world.start(&[
        "--interval",
        "20ms",
        "--backoff-base",
        "200ms",
        "--backoff-max",
        "200ms",
        "--max-failures",
        "1000",
    ]);
    relay.wait_for_line("an attempt to send an event cannot be written", DEADLINE);
    world.sql(MEND);
    wait_until(&format!("it has failed:\n{relay}"), DEADLINE, || {
        (world.row(bad).status == "FAILED").then_some(())
    });
}

#[test]
fn a_failure_that_the_table_rejects_does_not_delay_other_ordering_keys() {
    const CHAIN: i64 = 60;
    let mut world = World::new();
    let queue = world.queue();
    let bad = world.insert(&unique("nowhere"), "{}");
    for _ in 0..CHAIN {
        world.insert_with(&queue, "{}", "created_at, ordering_key", "'2020-01-01', 'k'");
    }
    world.sql(&refusals(bad)[0]);
    // The next poll is an hour away.
    let relay = world.start(&["--interval", "1h", "--min-age", "0s", "--batch-rows", "10"]);
    world.wait_for_published_by(&relay, CHAIN);
}

/// The trigger accepts the update of `outboxd retry`, and rejects all updates of the relay.
#[test]
fn each_manual_retry_sends_the_event_once_even_if_the_table_rejects_the_relays_update() {
    let mut world = World::new();
    let queue = world.queue();
    let bad = world.insert(&queue, "{}");
    world.once(&[], 0);
    let refusal = refusals(bad)[0].replace(
        "begin raise",
        "begin if starts_with(new.last_error, 're-sent by hand') then return new; end if; raise",
    );
    world.sql(&refusal);
    let retried = ["retry", "--id", &bad.to_string(), "--status", "published", "--since", "1h"];
    let output = world.outboxd(&retried);
    assert_eq!(output.code, Some(0), "{output:?}");
    let relay = world.start(&RUN);
    for arrived in [1 + 1, 1] {
        wait_until(&format!("it is sent again:\n{relay}"), DEADLINE, || {
            (world.broker.queue_len(&queue) >= arrived).then_some(())
        });
        // The relay runs through many more polls.
        for _ in 0..5 {
            goes_on(&mut world, &queue, &relay);
        }
        assert_eq!(world.row(bad).status, "FAILED", "{relay}");
        assert_eq!(world.arrivals(&queue).len() as u32, arrived + 5, "{relay}");
        // This update imitates another relay that publishes the row, followed by another manual retry.
        let again =
            "update event_outbox set last_error = 're-sent by hand; was PUBLISHED later' where id = $1";
        world.client.execute(again, &[&bad]).unwrap();
    }
    world.sql(MEND);
    world.wait_for_published_by(&relay, 1 + 5 + 5);
}

/// A claim that meets many keys locked by other sessions looks ahead. It must find the event after a confirmed row.
#[test]
fn the_next_event_of_a_key_is_sent_after_a_rejected_update_even_if_other_keys_are_locked() {
    const KEYS: i64 = 10;
    let mut world = World::new();
    let queue = world.queue();
    let columns = "created_at, ordering_key";
    let bad = world.insert_with(&queue, "{}", columns, "'2020-01-01', 'k'");
    world.sql(&refusals(bad)[0]);
    let mut relay = world.start(&[&RUN[..], &["--batch-rows", "1"]].concat());
    relay.wait_for_line("a confirmed event's status cannot be written", DEADLINE);
    // Each key gets two events. None is due until the test has locked the first event of each key.
    let sql = "insert into event_outbox (event_id, event_type, payload, created_at, ordering_key)
        select lpad(n::text, 26, '0'), $1, '{}', clock_timestamp() + interval '50 seconds', 'held ' || n % $2::bigint
        from generate_series(1, $2::bigint * 2) as n";
    world.client.execute(sql, &[&queue, &KEYS]).unwrap();
    let heads = "select id from event_outbox where ordering_key <> 'k' order by id limit $1";
    let mut other = world.database.connect();
    let mut held = other.transaction().unwrap();
    held.query(&format!("{heads} for update"), &[&KEYS]).unwrap();
    let due = format!(
        "update event_outbox set created_at = '2020-01-01' where ordering_key <> 'k' and id not in ({heads})"
    );
    world.client.execute(&due, &[&KEYS]).unwrap();
    let follower = world.insert_with(&queue, "{}", columns, "'2020-01-01', 'k'");
    wait_until(&format!("what follows it is sent:\n{relay}"), DEADLINE, || {
        (world.row(follower).status == "PUBLISHED").then_some(())
    });
    assert_eq!(world.arrivals(&queue).len(), 2, "{relay}");
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    /// Each of these SQLSTATEs would mean a busy or unreachable server, if a single row's trigger had not raised it.
    #[test]
    fn a_transient_sqlstate_raised_for_single_rows_is_not_treated_as_an_outage() {
        for code in ["40P01", "53300", "57014", "58030"] {
            let mut world = World::new();
            let queue = world.queue();
            world.insert_many(&queue, EVENTS);
            let (bad, lost) = (world.insert(&queue, "{}"), world.insert(&unique("nowhere"), "{}"));
            let nowhere = world.insert(&unique("nowhere"), "{}");
            let raises = format!("raise exception 'not this one' using errcode = '{code}'");
            let refusal = refusals(bad)[0].replace("raise exception 'not this one'", &raises);
            world.sql(&refusal.replace(&format!("= {bad})"), &format!("in ({bad}, {lost}))")));
            let mut relay = world.start(&RUN);
            world.wait_for_published_by(&relay, EVENTS);
            assert_eq!((world.row(nowhere).status.as_str(), world.row(nowhere).fail_count), ("FAILED", 1));
            for _ in 0..3 {
                goes_on(&mut world, &queue, &relay);
            }
            let line = relay.wait_for_line("a confirmed event's status cannot be written", DEADLINE);
            assert!(line.contains(code) && line.contains(&format!("id={bad} ")), "{line}");
            assert_eq!(lines(&relay, "outage"), 0, "{relay}");
            assert_eq!(world.arrivals(&queue).len() as i64, EVENTS + 1 + 3, "{relay}");
            world.sql(MEND);
            world.wait_for_published_by(&relay, EVENTS + 1 + 3);
        }
    }

    #[test]
    fn a_row_whose_status_a_trigger_resets_is_not_sent_again() {
        let mut world = World::new();
        let queue = world.queue();
        let bad = world.insert(&queue, "{}");
        world.insert_many(&queue, EVENTS);
        let resets = "new.status := old.status; return new";
        world.sql(&refusals(bad)[0].replace("raise exception 'not this one'", resets));
        // The claims are small, so that the drain continues for a while after it has sent the row.
        let mut relay = world.start(&[&RUN[..], &["--batch-rows", "5"]].concat());
        world.wait_for_published_by(&relay, EVENTS);
        for _ in 0..5 {
            goes_on(&mut world, &queue, &relay);
        }
        assert_eq!(world.row(bad).status, "WAITING", "{relay}");
        assert_eq!(world.arrivals(&queue).len() as i64, EVENTS + 1 + 5, "{relay}");
        let line = relay.wait_for_line("a confirmed event's status cannot be written", DEADLINE);
        assert!(line.contains(&format!("id={bad} ")), "{line}");
        world.sql(MEND);
        world.wait_for_published_by(&relay, EVENTS + 1 + 5);
        assert_eq!(world.arrivals(&queue).len(), 0, "{relay}");
    }
}

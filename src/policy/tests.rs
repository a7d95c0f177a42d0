//! Tests which settlement each outcome leads to.

use super::*;
use crate::config::OnDead;
use crate::confirm::{Ledger, Verdict};
use crate::event::Event;
use crate::event::last_error::{in_doubt, may_be_duplicate, nacked, unconfirmed_in_a_row};

const NACKED: Outcome = Outcome::Nacked { is_slow: false };

/// Returns settings with which the third failure makes an event DEAD, and the back-off grows from 30 s to 100 s.
fn settings() -> Settings {
    Settings { backoff_max: Duration::from_secs(100), ..Settings::defaults() }
}

fn settlement(event: &Event, outcome: Outcome) -> Settlement {
    decide(&event.clone().into(), outcome, &settings())
}

fn end(event: &Event) -> Option<Settlement> {
    end_unsent(&event.clone().into(), &settings())
}

fn refusal() -> Outcome {
    Outcome::refused(Reason::Other, "why")
}

fn lost() -> MissingConfirm {
    MissingConfirm::ConnectionLost("reset".into())
}

fn event(fail_count: u32, last_error: Option<&str>) -> Event {
    Event {
        failed: fail_count > 0,
        fail_count,
        last_error: last_error.map(Into::into),
        ..Event::new(1, "01", "t")
    }
}

fn failed(fail_count: u32, backoff_s: u64) -> Settlement {
    let backoff = Duration::from_secs(backoff_s);
    Settlement::Failed { fail_count, backoff, reason: "why".into() }
}

fn backs_off_after_nack(fail_count: u32, backoff_s: u64) -> Settlement {
    Settlement::Failed { fail_count, backoff: Duration::from_secs(backoff_s), reason: nacked() }
}

fn dead(fail_count: u32) -> Settlement {
    Settlement::Dead { fail_count, reason: "why".into() }
}

#[test]
fn each_outcome_leads_to_the_expected_settlement() {
    let why = || "why".to_string();
    let cases = [
        ("first refusal", 0, refusal(), failed(1, 30)),
        ("second refusal doubles", 1, refusal(), failed(2, 60)),
        ("the last refusal makes the event DEAD", 2, refusal(), dead(3)),
        ("beyond the limit", 7, refusal(), dead(8)),
        ("a nack backs off, uncounted", 0, NACKED, backs_off_after_nack(0, 30)),
        ("a nack after refusals", 2, NACKED, backs_off_after_nack(2, 60)),
        ("a nack at the limit", 3, NACKED, backs_off_after_nack(2, 100)),
        ("invalid dies at once, uncounted", 0, Outcome::Invalid(why()), dead(0)),
        ("unsent", 2, Outcome::Unsent, Settlement::Released),
    ];
    for (name, fail_count, outcome, expected) in cases {
        assert_eq!(settlement(&event(fail_count, None), outcome), expected, "{name}");
    }
}

#[test]
fn a_confirmed_event_is_settled_as_published_with_its_receipt() {
    let mut ledger = Ledger::default();
    ledger.sent(());
    let (_, verdict) = ledger.ack(1, false).remove(0);
    let Verdict::Confirmed(receipt) = verdict else { panic!("{verdict:?}") };
    let published = settlement(&event(2, None), Outcome::Confirmed(receipt.clone()));
    assert_eq!((published.receipt(), dead(1).receipt()), (Some(&receipt), None));
    assert_eq!(published, Settlement::Published(receipt));
}

#[test]
fn a_nack_backs_off_for_longer_each_time() {
    for (last_s, expected_s) in [(0, 30), (20, 40), (45, 90), (70, 100)] {
        let event = Event { last_backoff: Duration::from_secs(last_s), ..event(0, None) };
        let settled = settlement(&event, NACKED);
        assert_eq!(settled, backs_off_after_nack(0, expected_s), "{last_s}");
    }
}

#[test]
fn with_max_failures_1_a_failure_makes_an_event_dead_but_a_nack_does_not() {
    let settings = Settings { max_failures: 1, ..settings() };
    assert_eq!(decide(&event(0, None).into(), refusal(), &settings), dead(1));
    assert_eq!(decide(&event(0, None).into(), NACKED, &settings), backs_off_after_nack(0, 30));
}

#[test]
fn an_event_backs_off_from_its_third_consecutive_unconfirmed_attempt() {
    let mut event = event(0, None);
    for (in_a_row, backoff_s) in [(1, None), (2, None), (3, Some(30)), (4, Some(60)), (5, Some(100))] {
        let settled = settlement(&event, Outcome::unknown(lost()));
        let Settlement::Unconfirmed { backoff, reason } = settled else { panic!("{settled:?}") };
        assert_eq!(unconfirmed_in_a_row(Some(&reason)), in_a_row);
        assert_eq!(backoff, backoff_s.map(Duration::from_secs), "{in_a_row}");
        event.last_error = Some(reason);
    }
    for other in [None, Some(""), Some("NO_ROUTE"), Some("unconfirmed xx: y")] {
        assert_eq!(unconfirmed_in_a_row(other), 0, "{other:?}");
    }
}

#[test]
fn an_event_does_not_back_off_after_losing_a_connection_that_other_events_also_used() {
    let row = Row::from(event(0, Some("unconfirmed x7: connection lost: reset")));
    let shared = Outcome::Unknown { why: lost(), is_shared: true };
    let expected = "unconfirmed x8: connection lost: reset; it may have been delivered and is sent again";
    assert_eq!(
        decide(&row, shared, &Settings::defaults()),
        Settlement::Unconfirmed { backoff: None, reason: expected.into() }
    );
}

#[test]
fn an_alarm_causes_no_back_off_and_does_not_count_towards_a_later_one() {
    let alarm = || MissingConfirm::Alarm("the broker blocks publishers (low on memory)".into());
    let lost_during_alarm = MissingConfirm::LostDuringAlarm("reset".into());
    for (before, why) in
        [(alarm(), alarm()), (lost(), alarm()), (alarm(), lost()), (lost(), lost_during_alarm)]
    {
        let event = event(0, Some(&last_error::unconfirmed(5, &before.text())));
        let reason = last_error::unconfirmed(1, &why.text());
        assert!(!last_error::timed_out(Some(&reason)), "no destination is in doubt");
        assert_eq!(
            settlement(&event, Outcome::unknown(why)),
            Settlement::Unconfirmed { backoff: None, reason }
        );
    }
}

#[test]
fn timeouts_cause_no_back_off_and_do_not_count_towards_a_later_one() {
    let probe = event(0, Some(&last_error::unconfirmed(11, &MissingConfirm::HadToGoOn.text())));
    for (why, in_a_row) in [(MissingConfirm::HadToGoOn, 12), (lost(), 1)] {
        let reason = last_error::unconfirmed(in_a_row, &why.text());
        assert_eq!(
            settlement(&probe, Outcome::unknown(why)),
            Settlement::Unconfirmed { backoff: None, reason }
        );
    }
}

#[test]
fn an_event_is_suspected_of_breaking_the_connection_after_three_lost_connections() {
    for (last_error, expected) in [
        (None, false),
        (Some("NO_ROUTE"), false),
        (Some("unconfirmed x1: connection lost: reset"), false),
        (Some("unconfirmed x2: connection lost: reset"), false),
        (Some("unconfirmed x3: connection lost: reset"), true),
        (Some("unconfirmed x3: connection lost: no confirm within 30s"), false),
        (Some("unconfirmed x3: connection lost: its workers are stuck"), false),
        (Some("re-sent by hand; was DEAD: unconfirmed x3: connection lost"), false),
    ] {
        assert_eq!(is_suspect(&event(0, last_error)), expected, "{last_error:?}");
    }
}

#[test]
fn an_event_past_its_deadline_or_failure_limit_becomes_expired_or_dead_without_being_sent() {
    let sendable = event(2, Some("NO_ROUTE"));
    assert_eq!(end(&sendable), None);
    let alive = Event { expires_in: Some(Duration::from_millis(1)), ..sendable.clone() };
    assert_eq!(end(&alive), None);
    let expired = Event { expires_in: Some(Duration::ZERO), ..sendable.clone() };
    assert!(matches!(end(&expired), Some(Settlement::Expired { .. })));
    let old = Event { over_max_age: true, ..sendable.clone() };
    assert!(matches!(end(&old), Some(Settlement::Expired { .. })));
    let exhausted = Event { fail_count: 3, ..sendable.clone() };
    assert_eq!(end(&exhausted), Some(Settlement::Dead { fail_count: 3, reason: "NO_ROUTE".into() }));
    let waiting = Event { fail_count: 3, failed: false, ..sendable };
    assert_eq!(end(&waiting), None);
}

#[test]
fn a_key_is_unblocked_only_when_its_event_is_published_expired_or_dead_under_on_dead_skip() {
    let mut ledger = Ledger::default();
    ledger.sent(());
    let (_, verdict) = ledger.ack(1, false).remove(0);
    let Verdict::Confirmed(receipt) = verdict else { panic!("{verdict:?}") };
    let unconfirmed = Settlement::Unconfirmed { backoff: None, reason: "why".into() };
    let cases = [
        // The three booleans say whether the next event of the ordering key may be sent: before the commit, after the
        // commit with `OnDead::Block`, and after the commit with `OnDead::Skip`.
        (Settlement::Published(receipt), [true, true, true]),
        (Settlement::Expired { reason: "why".into() }, [true, true, true]),
        (dead(3), [false, false, true]),
        (failed(1, 30), [false, false, false]),
        (unconfirmed, [false, false, false]),
        (Settlement::Released, [false, false, false]),
    ];
    for (settlement, expected) in cases {
        let found = [
            frees_key(&settlement),
            frees_key_when_written(&settlement, OnDead::Block),
            frees_key_when_written(&settlement, OnDead::Skip),
        ];
        assert_eq!(found, expected, "{settlement:?}");
    }
}

#[test]
fn backoff_never_overflows() {
    let settings = settings();
    assert_eq!(backoff(u32::MAX, &settings), settings.backoff_max);
    assert_eq!(backoff(0, &settings), settings.backoff_base);
}

#[test]
fn an_event_resent_by_hand_may_be_a_duplicate_but_does_not_count_as_unconfirmed() {
    for (last_error, duplicate, is_unconfirmed) in [
        (None, false, false),
        (Some("312 NO_ROUTE"), false, false),
        (Some("retried by hand; was DEAD: 312 NO_ROUTE"), false, false),
        (Some("re-sent by hand; was PUBLISHED"), true, false),
        (Some("re-sent by hand; was DEAD: unconfirmed x2: connection lost"), true, false),
        (Some("unconfirmed x1: connection lost"), true, true),
        (Some("nacked by the broker: a queue is full"), true, false),
        (Some("retried by hand; was FAILED: nacked by the broker: a queue is full"), true, false),
        (Some(&in_doubt("NO_ROUTE")), true, false),
    ] {
        assert_eq!(may_be_duplicate(last_error), duplicate, "{last_error:?}");
        assert_eq!(unconfirmed_in_a_row(last_error) > 0, is_unconfirmed, "{last_error:?}");
    }
}

#[test]
fn last_error_keeps_the_duplicate_mark_until_a_confirm() {
    let why = || "why".to_string();
    let reason = |settlement: Settlement| match settlement {
        Settlement::Failed { reason, .. }
        | Settlement::Dead { reason, .. }
        | Settlement::Expired { reason } => reason,
        other => panic!("{other:?}"),
    };
    for first in [NACKED, Outcome::unknown(lost())] {
        let mut event = event(0, None);
        let (Settlement::Failed { reason: note, .. } | Settlement::Unconfirmed { reason: note, .. }) =
            settlement(&event, first)
        else {
            panic!("the settlement is neither Failed nor Unconfirmed")
        };
        for outcome in [refusal(), Outcome::Invalid(why())] {
            event.last_error = Some(note.clone());
            let note = reason(settlement(&event, outcome));
            assert_eq!(note, in_doubt("why"));
            event.last_error = Some(note.clone());
            assert_eq!(reason(settlement(&event, refusal())), note, "the mark is not repeated");
        }
        assert!(may_be_duplicate(Some(&reason(settlement(&event, NACKED)))));
        event.expires_in = Some(Duration::ZERO);
        assert!(may_be_duplicate(Some(&reason(end(&event).unwrap()))));
    }
}

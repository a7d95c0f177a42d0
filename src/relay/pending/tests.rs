//! Tests the outcomes that could not be written to the table yet. Each must apply only to its own event, be retried
//! after a pause and be counted once, and their number must be limited.

use std::time::Duration;

use super::*;
use crate::config::Settings;
use crate::confirm::{Ledger, Receipt, Verdict};
use crate::event::Event;
use crate::event::Version;
use crate::event::last_error;
use crate::outbox::settle::PendingConfirmsResult;
use crate::publisher::JobId;
use crate::testing::simulated::set_clock;

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: i64 = PENDING_MAX as i64;

fn receipt() -> Receipt {
    let mut ledger = Ledger::default();
    ledger.sent(());
    let Some(((), Verdict::Confirmed(receipt))) = ledger.ack(1, false).pop() else { panic!() };
    receipt
}

fn batch(row: i64, identity: Identity, last_error: Option<&str>) -> Batch {
    let event = Event { last_error: last_error.map(Into::into), ..Event::new(row, "01", "t") };
    Batch { events: vec![Row { identity, ..event.into() }], ..Batch::default() }
}

/// Returns a claim that has locked the single row `row`. The row's id also serves as the identity of its event.
fn claim(row: i64) -> ClaimedRows {
    ClaimedRows::of(&batch(row, row, None))
}

fn error() -> Error {
    Error::new(Kind::Configuration, "not this one").with_remedy("fix it")
}

/// Freezes the clock, and returns a `PendingWrites` with unwritten confirms for the rows `0..count`, as if their claims
/// had been lost.
fn with_pending_confirms(count: i64) -> PendingWrites {
    set_clock(Some(Instant::now()));
    let mut config = Settings::builder("postgres://h/d", "amqp://h").build().unwrap();
    (config.backoff_base, config.backoff_max, config.batch_rows) = (2 * SECOND, 5 * SECOND, 250);
    let mut pending = PendingWrites::new(&config);
    for row in 0..count {
        lose(&mut pending, &batch(row, row, None));
    }
    pending
}

fn lose(pending: &mut PendingWrites, batch: &Batch) {
    let mut rows = ClaimedRows::of(batch);
    rows.remember_outcomes(&[(batch.events[0].id, Settlement::Published(receipt()))]);
    pending.confirms.keep_all_of(&rows);
}

fn due(pending: &PendingWrites, group: ConfirmGroup) -> Vec<Identity> {
    pending.due(group).iter().map(|it| it.version.identity).collect()
}

fn wait(time: Duration) {
    set_clock(Some(clock::now() + time));
}

fn confirm(row: i64) -> RejectedRow {
    RejectedRow { row, settlement: Settlement::Published(receipt()), error: error(), alone: true }
}

fn dead(row: i64) -> RejectedRow {
    RejectedRow { settlement: Settlement::Dead { fail_count: 3, reason: "why".into() }, ..confirm(row) }
}

fn reject(pending: &mut PendingWrites, it: RejectedRow) -> Result<()> {
    pending.keep_unwritten(&claim(it.row), SettleResult { refused: vec![it], ..SettleResult::default() })
}

fn try_all(pending: &mut PendingWrites, written: &[i64], refused: &[i64], open: &[i64]) -> (u64, u64, u64) {
    let late = PendingConfirmsResult {
        written: written.into(),
        refused: refused.iter().copied().map(confirm).collect(),
        open: open.into(),
    };
    let tally = pending.confirms.record_write(
        &[pending.due(ConfirmGroup::Fresh), pending.due(ConfirmGroup::Rejected)].concat(),
        &late,
    );
    (tally.claimed, tally.published, tally.unwritten)
}

#[test]
fn too_many_pending_confirms_are_an_error_that_names_the_reason() {
    assert_eq!(with_pending_confirms(LIMIT).check_limits(), Ok(()));
    let mut pending = with_pending_confirms(LIMIT + 1);
    let words = "the broker has confirmed 1001 events that cannot be marked as PUBLISHED";
    assert_eq!(
        pending.check_limits().unwrap_err().to_string(),
        format!("{words}: other transactions have locked their rows")
    );
    let known = reject(&mut pending, confirm(5)).unwrap_err();
    assert_eq!(
        (known.kind(), known.to_string()),
        (Kind::Configuration, format!("{words}: not this one: fix it"))
    );
}

#[test]
fn rejected_confirms_have_a_limit_that_does_not_grow_with_the_size_of_a_claim() {
    let mut pending = with_pending_confirms(2 * LIMIT);
    pending.config.batch_rows = 10 * PENDING_MAX;
    (0..LIMIT).for_each(|row| reject(&mut pending, confirm(row)).unwrap());
    let error = reject(&mut pending, confirm(LIMIT)).unwrap_err().to_string();
    assert!(error.contains("events that cannot be marked as PUBLISHED"), "{error}");
}

#[test]
fn rejected_confirms_are_written_separately_and_after_a_pause() {
    let mut pending = with_pending_confirms(4);
    reject(&mut pending, confirm(1)).unwrap();
    reject(&mut pending, RejectedRow { alone: false, ..confirm(2) }).unwrap();
    assert_eq!(pending.rejected(), Unmarked { events: 2, error: Some(&error()) });
    pending.retries.ran(SECOND / RETRY_PAUSE_FACTOR);
    assert_eq!(
        (due(&pending, ConfirmGroup::Fresh), due(&pending, ConfirmGroup::Rejected)),
        (vec![0, 3], vec![])
    );
    wait(SECOND);
    assert_eq!(
        (due(&pending, ConfirmGroup::Fresh), due(&pending, ConfirmGroup::Rejected)),
        (vec![0, 3], vec![1, 2])
    );
}

#[test]
fn retrying_the_write_of_a_pending_confirm_does_not_count_its_event_twice() {
    let mut pending = with_pending_confirms(5);
    // The table rejects row 0 when its claim commits, so that row is already counted. In the write that follows, row 2
    // succeeds, rows 0 and 1 are rejected, row 3 is locked, and another relay has finished row 4.
    reject(&mut pending, confirm(0)).unwrap();
    assert_eq!(
        (try_all(&mut pending, &[2], &[0, 1], &[0, 1, 3]), pending.confirms.recovered),
        ((2, 1, 1), 0)
    );
    assert_eq!(pending.excluded().confirmed, [0, 1, 3]);
    assert_eq!((try_all(&mut pending, &[0, 1, 3], &[], &[]), pending.confirms.recovered), ((1, 3, 0), 2));
    assert_eq!(pending.confirms.len(), 0);
}

#[test]
fn a_confirm_left_unwritten_by_an_earlier_run_is_not_counted_as_unwritten_again() {
    let mut pending = with_pending_confirms(0);
    reject(&mut pending, confirm(0)).unwrap();
    pending.confirms.begin_run();
    assert_eq!(try_all(&mut pending, &[], &[0], &[0]), (0, 0, 0));
    assert_eq!((try_all(&mut pending, &[0], &[], &[]), pending.confirms.recovered), ((0, 1, 0), 0));
}

#[test]
fn a_pending_confirm_is_ignored_if_its_row_holds_another_event_or_was_retried_by_hand() {
    let (mut pending, first) = (with_pending_confirms(0), Some("re-sent by hand; was DEAD"));
    lose(&mut pending, &batch(1, 7, first));
    for (identity, last_error, sent) in
        [(7, first, 0), (8, first, 1), (7, Some("re-sent by hand; was FAILED"), 1)]
    {
        let mut batch = batch(1, identity, last_error);
        pending.leave_out_sent(&mut batch, |_| false);
        assert_eq!((batch.events.len(), batch.left.len()), (sent, 1 - sent), "{identity} {last_error:?}");
    }
}

#[test]
fn a_late_confirm_applies_to_the_original_event_even_if_the_row_id_was_reused() {
    let mut pending = with_pending_confirms(0);
    let unconfirmed = [(1, Settlement::Unconfirmed { backoff: None, reason: String::new() })];
    pending.confirms.expect_late(1, &ClaimedRows::of(&batch(1, 7, Some(last_error::RETRIED))), &unconfirmed);
    pending.confirms.expect_late(2, &ClaimedRows::of(&batch(1, 8, None)), &unconfirmed);
    pending.confirms.keep_late(JobId { claim: 1, row: 1 }, receipt(), None);
    assert_eq!(due(&pending, ConfirmGroup::Fresh), [7]);
    assert_eq!(pending.due(ConfirmGroup::Fresh)[0].version.retried.as_deref(), Some(last_error::RETRIED));

    // The events are forgotten once no confirm can come, so that they cannot fill the memory.
    pending.confirms.expect_no_more();
    pending.confirms.keep_late(JobId { claim: 2, row: 1 }, receipt(), None);
    assert_eq!(due(&pending, ConfirmGroup::Fresh), [7]);
}

#[test]
fn a_pending_write_is_dropped_when_its_row_holds_another_event() {
    let mut pending = with_pending_confirms(3);
    (3..6).for_each(|row| reject(&mut pending, dead(row)).unwrap());
    pending.forget(&pending.excluded().drop_stale(&[(0, 0), (1, 99), (3, 3), (4, 99)].into()));
    assert_eq!((pending.excluded().rows, pending.excluded().confirmed), (vec![0, 3], vec![0]));
}

#[test]
fn a_rows_back_off_grows_with_each_rejection_of_its_update_and_resets_after_a_write() {
    let mut pending = with_pending_confirms(0);
    for _ in 0..2 {
        for (alone, seconds) in [(false, 2), (false, 2), (true, 2), (true, 4), (true, 5), (true, 5)] {
            reject(&mut pending, RejectedRow { alone, ..dead(9) }).unwrap();
            wait((seconds - 1) * SECOND);
            assert_eq!((pending.excluded().rows, pending.excluded().confirmed), (vec![9], vec![]));
            wait(SECOND);
            assert_eq!(pending.excluded(), ExcludedRows::default());
        }
        pending.keep_unwritten(&claim(9), SettleResult::default()).unwrap();
    }
}

#[test]
fn an_event_does_not_inherit_the_back_off_of_another_event_in_the_same_row() {
    let mut pending = with_pending_confirms(0);
    reject(&mut pending, dead(9)).unwrap();
    let other_event = ClaimedRows::of(&batch(9, 10, None));
    pending
        .keep_unwritten(&other_event, SettleResult { refused: vec![dead(9)], ..SettleResult::default() })
        .unwrap();
    wait(2 * SECOND);
    assert_eq!(pending.excluded(), ExcludedRows::default());
}

#[test]
fn too_many_deferred_rows_are_an_error_until_they_are_due_again() {
    let mut pending = with_pending_confirms(0);
    (0..LIMIT).chain([0]).for_each(|row| reject(&mut pending, dead(row)).unwrap());
    let error = reject(&mut pending, dead(LIMIT)).unwrap_err();
    assert_eq!(error.to_string(), "the new status of 1001 events cannot be written: not this one: fix it");
    wait(2 * SECOND);
    // Row 0 was rejected twice, so its back-off is still running. The other rows are forgotten, so rejections cannot
    // fill the memory.
    reject(&mut pending, dead(-1)).unwrap();
    assert_eq!(pending.deferred.keys().copied().collect::<Vec<_>>(), [-1, 0]);
}

#[test]
fn deferred_rows_have_a_limit_that_does_not_grow_with_the_size_of_a_claim() {
    let mut pending = with_pending_confirms(0);
    pending.config.batch_rows = 10 * PENDING_MAX;
    (0..LIMIT).for_each(|row| reject(&mut pending, dead(row)).unwrap());
    let error = reject(&mut pending, dead(LIMIT)).unwrap_err().to_string();
    assert!(error.contains("the new status of 1001 events cannot be written"), "{error}");
}

#[test]
fn stage_1_skips_a_key_that_a_lost_claim_is_still_sending() {
    let event =
        |id, key: &str| Row::from(Event { ordering_key: Some(key.into()), ..Event::new(id, "01", "t") });
    let mut batch = Batch { events: vec![event(1, "a"), event(2, "a"), event(3, "b")], ..Batch::default() };
    with_pending_confirms(0).leave_out_sent(&mut batch, |row| row == 1);
    assert_eq!((batch.events[0].id, batch.left.len()), (3, 2));
}

#[test]
fn a_confirm_is_kept_if_its_settle_could_not_lock_the_row_again() {
    let mut pending = with_pending_confirms(0);
    pending
        .keep_unwritten(
            &claim(7),
            SettleResult { confirmed: vec![(7, receipt())], ..SettleResult::default() },
        )
        .unwrap();
    assert_eq!(due(&pending, ConfirmGroup::Fresh), [7]);
}

/// A claim may lose its lock right after taking it. An operator can then retry the event, and the old confirm must not
/// undo that retry.
#[test]
fn the_confirm_of_a_lost_claim_dates_from_the_moment_when_its_row_was_locked() {
    let mut pending = with_pending_confirms(0);
    let mut rows = claim(7);
    rows.remember_outcomes(&[(7, Settlement::Published(receipt()))]);
    wait(SECOND);
    pending.confirms.keep_all_of(&rows);
    assert_eq!(pending.due(ConfirmGroup::Fresh)[0].since, rows.locked_at);
}

#[test]
fn a_confirm_inherits_nothing_from_the_confirm_of_another_event_in_the_same_row() {
    let mut pending = with_pending_confirms(0);
    lose(&mut pending, &batch(7, 1, Some(last_error::RETRIED)));
    lose(&mut pending, &batch(7, 2, None));
    let Version { identity, retried } = &pending.due(ConfirmGroup::Fresh)[0].version;
    assert_eq!((*identity, retried), (2, &None));
}

#[test]
fn tries_begin_at_different_rows_only_after_a_timeout() {
    for (sqlstate, differ) in [("P0001", false), ("57014", true)] {
        let mut pending = with_pending_confirms(0);
        for row in 0..100 {
            reject(&mut pending, RejectedRow { error: error().with_sqlstate(sqlstate), ..confirm(row) })
                .unwrap();
        }
        let first_rows: HashSet<_> = (0..10).map(|_| due(&pending, ConfirmGroup::Rejected)[0]).collect();
        assert_eq!(first_rows.len() > 1, differ, "{sqlstate}");
        assert_eq!(due(&pending, ConfirmGroup::Fresh), [0; 0]);
    }
}

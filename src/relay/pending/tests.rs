//! What is owed is kept with its event, tried in turn, counted once, and bounded.

use std::time::Duration;

use super::*;
use crate::config::Settings;
use crate::confirm::{Ledger, Receipt, Verdict};
use crate::event::Event;
use crate::event::last_error;
use crate::outbox::Late;
use crate::publisher::JobId;
use crate::testing::simulated::set_clock;

const SECOND: Duration = Duration::from_secs(1);
const MOST: i64 = OWED_MAX as i64;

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

/// A claim of one row, whose identity is its id.
fn claim(row: i64) -> ClaimedRows {
    ClaimedRows::of(&batch(row, row, None))
}

fn error() -> Error {
    Error::new(Kind::Configuration, "not this one").with_remedy("fix it")
}

/// The confirms of so many lost claims, from row 0 on. The clock stands still.
fn owing(count: i64) -> PendingWrites {
    set_clock(Some(Instant::now()));
    let mut config = Settings::from(crate::config::Config::new("postgres://h/d", "amqp://h").unwrap());
    (config.backoff_base, config.backoff_max, config.batch_rows) = (2 * SECOND, 5 * SECOND, 250);
    let mut owed = PendingWrites::new(&config);
    for row in 0..count {
        lose(&mut owed, &batch(row, row, None));
    }
    owed
}

fn lose(owed: &mut PendingWrites, batch: &Batch) {
    let mut rows = ClaimedRows::of(batch);
    rows.remember_outcomes(&[(batch.events[0].id, Settlement::Published(receipt()))]);
    owed.confirms.keep_all_of(&rows);
}

fn due(owed: &PendingWrites, refused: bool) -> Vec<Identity> {
    owed.due(refused).iter().map(|it| it.version.identity).collect()
}

fn wait(time: Duration) {
    set_clock(Some(clock::now() + time));
}

fn confirm(row: i64) -> Unsettled {
    Unsettled { row, settlement: Settlement::Published(receipt()), error: error(), alone: true }
}

fn dead(row: i64) -> Unsettled {
    Unsettled { settlement: Settlement::Dead { fail_count: 3, reason: "why".into() }, ..confirm(row) }
}

fn refuse(owed: &mut PendingWrites, it: Unsettled) -> Result<()> {
    owed.keep_unwritten(&claim(it.row), Settled { refused: vec![it], ..Settled::default() })
}

fn try_all(owed: &mut PendingWrites, written: &[i64], refused: &[i64], open: &[i64]) -> (u64, u64, u64) {
    let late = Late {
        written: written.into(),
        refused: refused.iter().copied().map(confirm).collect(),
        open: open.into(),
    };
    let tally = owed.confirms.tried(&[owed.due(false), owed.due(true)].concat(), &late);
    (tally.claimed, tally.published, tally.unwritten)
}

#[test]
fn too_many_confirms_are_trouble_with_a_reason() {
    assert_eq!(owing(MOST).check_limits(), Ok(()));
    let mut owed = owing(MOST + 1);
    let words = "1001 events are confirmed and cannot be marked";
    assert_eq!(owed.check_limits().unwrap_err().to_string(), format!("{words}: others hold their rows"));
    let known = refuse(&mut owed, confirm(5)).unwrap_err();
    assert_eq!(
        (known.kind(), known.to_string()),
        (Kind::Configuration, format!("{words}: not this one: fix it"))
    );
}

#[test]
fn what_was_refused_before_is_tried_apart_and_in_its_turn() {
    let mut owed = owing(4);
    refuse(&mut owed, confirm(1)).unwrap();
    refuse(&mut owed, Unsettled { alone: false, ..confirm(2) }).unwrap();
    assert_eq!(owed.rejected(), (2, Some(&error())));
    owed.retries.ran(SECOND / REST);
    assert_eq!((due(&owed, false), due(&owed, true)), (vec![0, 3], vec![]));
    wait(SECOND);
    assert_eq!((due(&owed, false), due(&owed, true)), (vec![0, 3], vec![1, 2]));
}

#[test]
fn each_event_is_counted_once() {
    let mut owed = owing(5);
    // Its settle has counted this one. Another relay has finished 4, and holds 3.
    refuse(&mut owed, confirm(0)).unwrap();
    assert_eq!((try_all(&mut owed, &[2], &[0, 1], &[0, 1, 3]), owed.confirms.recovered), ((2, 1, 1), 0));
    assert_eq!(owed.excluded().free, [0, 1, 3]);
    assert_eq!((try_all(&mut owed, &[0, 1, 3], &[], &[]), owed.confirms.recovered), ((1, 3, 0), 2));
    assert_eq!(owed.confirms.len(), 0);
}

#[test]
fn what_another_run_counted_as_unwritten_is_not_taken_from_this_one() {
    let mut owed = owing(0);
    refuse(&mut owed, confirm(0)).unwrap();
    owed.confirms.begin_run();
    assert_eq!(try_all(&mut owed, &[], &[0], &[0]), (0, 0, 0));
    assert_eq!((try_all(&mut owed, &[0], &[], &[]), owed.confirms.recovered), ((0, 1, 0), 0));
}

#[test]
fn a_confirm_is_good_for_one_event_and_one_retry() {
    let (mut owed, first) = (owing(0), Some("re-sent by hand; was DEAD"));
    lose(&mut owed, &batch(1, 7, first));
    for (identity, last_error, sent) in
        [(7, first, 0), (8, first, 1), (7, Some("re-sent by hand; was FAILED"), 1)]
    {
        let mut batch = batch(1, identity, last_error);
        owed.leave_out_sent(&mut batch, |_| false);
        assert_eq!((batch.events.len(), batch.left.len()), (sent, 1 - sent), "{identity} {last_error:?}");
    }
}

#[test]
fn a_late_confirm_is_of_the_event_that_its_own_claim_had() {
    let mut owed = owing(0);
    let unconfirmed = [(1, Settlement::Unconfirmed { backoff: None, reason: String::new() })];
    owed.confirms.expect_late(1, &ClaimedRows::of(&batch(1, 7, Some(last_error::RETRIED))), &unconfirmed);
    owed.confirms.expect_late(2, &ClaimedRows::of(&batch(1, 8, None)), &unconfirmed);
    owed.confirms.keep_late(JobId { claim: 1, row: 1 }, receipt(), None);
    assert_eq!(due(&owed, false), [7]);
    assert_eq!(owed.due(false)[0].version.retried.as_deref(), Some(last_error::RETRIED));
}

#[test]
fn nothing_is_held_against_another_event_in_the_same_row() {
    let mut owed = owing(3);
    (3..6).for_each(|row| refuse(&mut owed, dead(row)).unwrap());
    owed.forget(&owed.excluded().drop_stale(&[(0, 0), (1, 99), (3, 3), (4, 99)].into()));
    assert_eq!((owed.excluded().rows, owed.excluded().free), (vec![0, 3], vec![0]));
}

#[test]
fn a_row_is_put_off_for_longer_each_time_that_it_is_refused_alone_until_it_is_settled() {
    let mut owed = owing(0);
    for _ in 0..2 {
        for (alone, seconds) in [(false, 2), (false, 2), (true, 2), (true, 4), (true, 5), (true, 5)] {
            refuse(&mut owed, Unsettled { alone, ..dead(9) }).unwrap();
            wait((seconds - 1) * SECOND);
            assert_eq!((owed.excluded().rows, owed.excluded().free), (vec![9], vec![]));
            wait(SECOND);
            assert_eq!(owed.excluded(), ExcludedRows::default());
        }
        owed.keep_unwritten(&claim(9), Settled::default()).unwrap();
    }
}

#[test]
fn too_many_rows_put_off_are_trouble_until_they_are_due_again() {
    let mut owed = owing(0);
    (0..MOST).chain([0]).for_each(|row| refuse(&mut owed, dead(row)).unwrap());
    let error = refuse(&mut owed, dead(MOST)).unwrap_err();
    assert_eq!(error.to_string(), "the outcomes of 1001 events cannot be written: not this one: fix it");
    wait(2 * SECOND);
    // Row 0 was refused twice. The others are forgotten, so no number of refusals fills the memory.
    refuse(&mut owed, dead(-1)).unwrap();
    assert_eq!(owed.put_off.keys().copied().collect::<Vec<_>>(), [-1, 0]);
}

#[test]
fn stage_1_leaves_a_row_and_its_followers_to_the_lost_claim_that_is_still_sending_it() {
    let event =
        |id, key: &str| Row::from(Event { ordering_key: Some(key.into()), ..Event::new(id, "01", "t") });
    let mut batch = Batch { events: vec![event(1, "a"), event(2, "a"), event(3, "b")], ..Batch::default() };
    owing(0).leave_out_sent(&mut batch, |row| row == 1);
    assert_eq!((batch.events[0].id, batch.left.len()), (3, 2));
}

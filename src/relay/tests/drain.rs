//! Tests what a drain does about a stop, a limit, or one fault of a server, and how long it waits.

use std::time::Duration;

use super::scripted::{GRACE, PUBLISH_TIMEOUT, SECOND, Scene, events, events_of_one_key, outage};
use crate::clock;
use crate::error::{Error, Kind};
use crate::event::Payload;
use crate::outbox::claim::{Batch, Lease, TestUpdate};
use crate::publisher::{State, blocked, lost};
use crate::relay::claim_size::FIRST_ROWS;
use crate::relay::concurrency::CLAIMS_MAX;
use crate::relay::key_queues::KeyState;
use crate::relay::limits::RunLimits;
use crate::relay::phase::DrainEnd;

/// This moment is after the first messages are sent, and before a claim gives up the waiting events of a key.
const SOON: Duration = Duration::from_millis(200);

#[test]
fn after_a_stop_nothing_more_is_sent_and_confirms_get_half_of_the_grace() {
    let mut scene = Scene::without_confirms([events_of_one_key([1, 2]), events([3, 4])]);
    scene.servers().window = 2;
    scene.stop_at(SOON);
    scene.at(3 * SOON, |servers| servers.confirm(1));
    scene.drain().unwrap();

    scene.assert_took(SOON + GRACE / 2);
    let servers = scene.servers();
    assert_eq!(servers.sent, [1, 3]);
    assert_eq!(servers.committed, [(1, "published"), (3, "unconfirmed"), (4, "released")]);
    assert_eq!(servers.key_states, [KeyState::HasMore]);
    assert_eq!(servers.cursor_calls, ["rewind"]);
}

#[test]
fn after_a_stop_a_claim_releases_the_rows_that_it_gets_or_is_abandoned_if_it_is_slow() {
    for (claim_time, committed, cursor_calls) in
        [(SOON, &[(1, "released")][..], &["rewind"][..]), (60 * SECOND, &[], &["claim_failed", "rewind"])]
    {
        let mut scene = Scene::new([events([1]), events([2])]);
        scene.servers().claim_time = claim_time;
        scene.stop_at(SOON / 10);
        assert_eq!(scene.drain(), Ok(DrainEnd::Stopped));

        scene.assert_took(SOON);
        let servers = scene.servers();
        assert_eq!((&servers.committed[..], &servers.cursor_calls[..]), (committed, cursor_calls));
        assert_eq!(servers.sent, [0; 0]);
    }
}

#[test]
fn a_run_ends_within_the_grace_after_its_time_limit_although_no_confirm_comes() {
    let mut scene = Scene::without_confirms([events([1])]);
    scene.engine.limits = RunLimits::new(Some(clock::after(SECOND)), None);
    scene.drain().unwrap();
    scene.assert_took(SECOND + GRACE * 3 / 4);
    assert_eq!(scene.servers().committed, [(1, "unconfirmed")]);
}

/// An event that has failed is tried again only in the next drain, so even a busy drain has to end.
#[test]
fn a_drain_takes_no_claim_after_one_poll_interval() {
    let mut scene = Scene::new((1..100).map(|row| events([row])));
    scene.engine.config.interval = 2 * SECOND;
    scene.servers().claim_time = SOON;
    assert_eq!(scene.drain(), Ok(DrainEnd::LimitReached));
    scene.assert_took(2 * SECOND);
}

#[test]
fn the_open_claims_are_limited_and_each_new_one_skips_their_rows() {
    let of_keys = (0..9).map(|claim| events_of_one_key([2 * claim, 2 * claim + 1])).collect();
    let without_keys = (0..9).map(|claim| events([2 * claim, 2 * claim + 1])).collect();
    for (batches, claims_max) in [(of_keys, CLAIMS_MAX), (without_keys, 2)] as [(Vec<Batch>, usize); 2] {
        let mut scene = Scene::without_confirms(batches);
        scene.stop_at(4 * SOON);
        scene.drain().unwrap();

        let skipped =
            scene.servers().requests.iter().map(|request| request.excluded.rows.len()).collect::<Vec<_>>();
        assert_eq!(skipped, Vec::from_iter((0..claims_max).map(|open| 2 * open)));
    }
}

#[test]
fn fewer_claims_are_open_if_they_exceed_batch_bytes_but_a_second_one_always_is() {
    for (claim_bytes, claims_max) in [(1000, CLAIMS_MAX), (1500, 3), (2000, 2), (9000, 2)] {
        let mut batches = Vec::from_iter((0..9).map(|claim| events_of_one_key([2 * claim, 2 * claim + 1])));
        for row in batches.iter_mut().flat_map(|batch| &mut batch.events) {
            row.payload = Payload::Stored(vec![b'1'; claim_bytes / 2]);
        }
        let mut scene = Scene::without_confirms(batches);
        scene.engine.config.batch_bytes = 1000;
        scene.stop_at(4 * SOON);
        scene.drain().unwrap();
        assert_eq!(scene.servers().requests.len(), claims_max, "with {claim_bytes} bytes in each claim");
    }
}

/// If no outcome can be written, as on a full disk, each drain repeats its events. Small claims limit the duplicates.
#[test]
fn claims_are_small_and_test_the_table_until_a_commit_and_are_small_again_after_a_failed_one() {
    let mut scene = Scene::new([]);
    for commit in [Ok(()), Err(outage()), Ok(())] {
        let first = 100 * i64::try_from(scene.servers().requests.len()).unwrap();
        scene.servers().answers.push_back(Ok(events(first..first + 10)));
        scene.servers().commit = commit.clone();
        assert_eq!(scene.drain().err(), commit.err());
    }

    let servers = scene.servers();
    let [first, second, third] = &servers.requests[..] else { panic!("{:?}", servers.requests) };
    assert_eq!([first.rows_max, third.rows_max], [FIRST_ROWS; 2]);
    assert!(second.rows_max > FIRST_ROWS);
    assert_eq!([first.test_update, second.test_update], [TestUpdate::Lenient, TestUpdate::None]);
    assert_eq!(servers.written_late, Vec::from_iter(100..110));
}

/// Another relay may be sending the events of a claim that has lost its locks.
#[test]
fn a_claim_sends_nothing_while_its_locks_are_in_doubt_and_writes_only_confirms_once_they_are_lost() {
    for (lease, sent, committed, written_late) in [
        (Ok(Lease::Held), &[1, 2][..], &[(1, "published"), (2, "published")][..], &[][..]),
        (Err(outage()), &[1], &[], &[1]),
    ] {
        let mut scene = Scene::without_confirms([events_of_one_key([1, 2])]);
        let error = lease.clone().err();
        scene.at(SOON, |servers| (servers.lease, servers.confirms) = (Ok(Lease::InDoubt), true));
        scene.at(3 * SOON, |servers| {
            assert_eq!(servers.sent, [1]);
            servers.lease = lease;
        });
        assert_eq!(scene.drain().err(), error);
        scene.engine.write_pending(&scene.stop).unwrap();

        let servers = scene.servers();
        assert_eq!((&servers.sent[..], &servers.committed[..]), (sent, committed));
        assert_eq!(servers.written_late, written_late);
    }
}

/// A claim that fails beside a working one may only have met PostgreSQL's limit on connections.
#[test]
fn a_drain_goes_on_after_a_failed_claim_only_if_the_error_is_transient_and_another_claim_works() {
    let denied = Error::new(Kind::Configuration, "a column is missing");
    for (error, lease, end, sent, cursor_call) in [
        (outage(), Ok(Lease::Held), Ok(DrainEnd::NothingDue), &[1, 2][..], "claim_failed"),
        (denied.clone(), Ok(Lease::Held), Err(denied), &[1], "rewind"),
        (outage(), Err(outage()), Err(outage()), &[1], "rewind"),
    ] {
        let mut scene = Scene::without_confirms([events([1])]);
        scene.servers().answers.extend([Err(error), Ok(events([2]))]);
        scene.servers().claim_time = SOON;
        scene.at(SOON * 3 / 2, |servers| servers.lease = lease);
        scene.at(10 * SOON, |servers| {
            assert_eq!(servers.requests.len(), 2, "the drain has asked for a second session again");
            servers.confirms = true;
        });
        assert_eq!(scene.drain(), end);
        assert_eq!(scene.servers().sent, sent);
        assert_eq!(scene.servers().cursor_calls, [cursor_call]);
    }
}

#[test]
fn a_lost_connection_ends_the_drain_at_once() {
    let mut scene = Scene::without_confirms([events([1])]);
    scene.at(SOON, |servers| servers.state = State::Lost("reset".into()));
    assert_eq!(scene.drain(), Err(lost("reset")));
    scene.assert_took(SOON);
    assert_eq!(scene.servers().committed, [(1, "unconfirmed")]);
}

#[test]
fn a_claim_outlasts_an_alarm_that_is_shorter_than_the_publish_timeout() {
    let mut scene = Scene::without_confirms([events([1])]);
    scene.at(SOON, |servers| servers.begin_alarm());
    scene.at(PUBLISH_TIMEOUT, |servers| (servers.state, servers.confirms) = (State::Open, true));
    assert_eq!(scene.drain(), Ok(DrainEnd::NothingDue));
    assert_eq!(scene.servers().committed, [(1, "published")]);
}

/// Returns a relay whose drain an alarm has ended, with row 1 unconfirmed. The alarm is over now.
fn after_a_long_alarm() -> Scene {
    let mut scene = Scene::without_confirms([events([1])]);
    scene.at(SOON, |servers| servers.begin_alarm());
    assert_eq!(scene.drain(), Err(blocked("low on disk")));
    scene.assert_took(SOON + PUBLISH_TIMEOUT);
    assert_eq!(scene.servers().committed, [(1, "unconfirmed")]);
    scene.servers().state = State::Open;
    scene
}

#[test]
fn the_confirms_that_a_long_alarm_has_delayed_are_written_before_the_next_claim() {
    let mut scene = after_a_long_alarm();
    scene.at(PUBLISH_TIMEOUT + 2 * SECOND, |servers| servers.confirm(1));
    scene.drain().unwrap();
    assert_eq!(scene.servers().written_late, [1]);
}

#[test]
fn no_claim_is_taken_if_another_alarm_cuts_the_wait_for_delayed_confirms_short() {
    let mut scene = after_a_long_alarm();
    scene.servers().answers.push_back(Ok(events([1])));
    scene.at(PUBLISH_TIMEOUT + 2 * SECOND, |servers| servers.begin_alarm());
    assert_eq!(scene.drain(), Err(blocked("low on disk")));
    assert_eq!(scene.servers().sent, [1]);
}

#[test]
fn a_delayed_confirm_that_comes_during_a_later_claim_is_written_too() {
    let mut scene = after_a_long_alarm();
    scene.servers().answers.push_back(Ok(events([2])));
    scene.at(PUBLISH_TIMEOUT + 5 * SECOND, |servers| servers.confirms = true);
    scene.drain().unwrap();
    scene.engine.write_pending(&scene.stop).unwrap();
    assert_eq!(scene.servers().written_late, [1]);
}

#[test]
fn a_delayed_confirm_that_comes_between_two_ticks_is_written_without_a_drain() {
    let mut scene = after_a_long_alarm();
    scene.servers().confirm(1);
    scene.engine.write_pending(&scene.stop).unwrap();
    assert_eq!(scene.servers().written_late, [1]);
}

//! Tests how a drain and the end of a run wait for a probe. `destinations/` has the tests of which events are probes.

use super::scripted::{PUBLISH_TIMEOUT, SECOND, Scene, events, events_of_one_key};
use crate::clock;
use crate::event::last_error::{self, MissingConfirm};
use crate::outbox::claim::Batch;
use crate::relay::AWAITED_BEFORE_EXIT;
use crate::relay::key_queues::KeyState;
use crate::relay::limits::RunLimits;

/// Puts row 1 in front of the events of `batch`. Their last confirms have all timed out, so row 1 is sent as a probe.
fn behind_a_probe(mut batch: Batch) -> Batch {
    batch.events.splice(..0, events([1]).events);
    for row in &mut batch.events {
        row.event.last_error = Some(last_error::unconfirmed(1, &MissingConfirm::Overdue.text()));
    }
    batch
}

/// Returns a relay whose drain has ended while the probe in row 1 is still running.
fn with_a_running_probe() -> Scene {
    let mut scene = Scene::without_confirms([behind_a_probe(events_of_one_key([2, 3]))]);
    scene.drain().unwrap();
    scene
}

#[test]
fn the_events_behind_a_probe_are_sent_in_its_claim_if_it_is_confirmed_at_once() {
    let mut scene = Scene::new([behind_a_probe(events_of_one_key([2, 3]))]);
    scene.drain().unwrap();
    assert_eq!(scene.servers().committed, [(1, "published"), (2, "published"), (3, "published")]);
}

#[test]
fn a_claim_soon_commits_without_its_probe_and_leaves_the_events_behind_it_unchanged() {
    let scene = with_a_running_probe();
    scene.assert_took(SECOND / 4);
    let servers = scene.servers();
    assert_eq!(servers.sent, [1]);
    assert_eq!(servers.committed, [(1, "unconfirmed")]);
    assert_eq!(servers.cursor_calls, ["paused"]);
    assert_eq!(servers.key_states, [KeyState::Blocked]);
}

#[test]
fn the_confirm_of_a_probe_wakes_an_idle_relay_which_marks_the_event_and_looks_for_the_paused_ones() {
    let mut scene = with_a_running_probe();
    assert!(!scene.engine.watch_probes());
    scene.servers().confirm(1);
    assert!(scene.engine.watch_probes());

    scene.drain().unwrap();
    assert_eq!(scene.servers().written_late, [1]);
    assert_eq!(scene.servers().cursor_calls, ["paused", "revisit"]);
}

#[test]
fn a_run_waits_for_a_probe_until_its_confirm_a_stop_the_runs_limit_or_twice_the_publish_timeout() {
    type Prepare = fn(&mut Scene);
    let cases: [(Prepare, bool, _); 4] = [
        (|scene| scene.at(3 * SECOND, |servers| servers.confirm(1)), true, 3 * SECOND),
        (|scene| scene.stop_at(4 * SECOND), false, 4 * SECOND),
        (
            |scene| scene.engine.limits = RunLimits::new(Some(clock::after(5 * SECOND)), None),
            false,
            5 * SECOND,
        ),
        (|scene| scene.servers().begin_alarm(), false, 2 * PUBLISH_TIMEOUT),
    ];
    for (prepare, may_send, took) in cases {
        let mut scene = with_a_running_probe();
        // The first drain has asked for another search, which would end the wait at once. This drain does that search.
        scene.drain().unwrap();
        prepare(&mut scene);
        assert_eq!(scene.engine.wait_for_probes(&AWAITED_BEFORE_EXIT, &scene.stop), may_send);
        scene.assert_took(took);
    }
}

//! Tests the dispatcher against modelled workers and a modelled broker, with many random seeds.

mod scenario;

use super::*;
use crate::message::Message;
use crate::publisher::tests::broker::Nature;
use scenario::Scenario;

/// The number of random scenarios to run. Each has a few hundred steps, so that all together take a second or two.
const SEEDS: u64 = 20_000;

/// Runs the random scenario that `seed` selects. Batches of jobs are submitted while the broker blocks and unblocks the
/// connection, and while the caller cancels jobs or stops waiting for them. At the end, either the connection is lost
/// or the remaining jobs run to completion.
fn play(seed: u64) -> Scenario {
    let mut scenario = Scenario::new(seed);
    let disturbed = scenario.chance.one_in(2);
    for claim in 1..=4 {
        scenario.send_claim(claim);
        for _ in 0..scenario.chance.below(40) {
            scenario.step();
            if disturbed {
                match scenario.chance.below(60) {
                    0 => scenario.set_blocked(true),
                    1 => scenario.set_blocked(false),
                    2 => scenario.cancel_unsent(),
                    3 => scenario.abandon(),
                    _ => {}
                }
            }
        }
    }
    if scenario.chance.one_in(3) {
        scenario.lose();
    } else {
        scenario.set_blocked(false);
    }
    scenario.run_until_idle();
    scenario
}

#[test]
fn every_job_gets_exactly_one_correct_outcome_under_random_faults() {
    let mut late = 0;
    for seed in 1..=SEEDS {
        let scenario = std::panic::catch_unwind(|| play(seed)).unwrap_or_else(|_| panic!("seed {seed}"));
        let without: Vec<_> =
            scenario.natures.keys().filter(|key| !scenario.outcomes.contains_key(key)).collect();
        assert!(without.is_empty(), "seed {seed}: no outcome for {without:?}");
        assert!(
            !scenario.connection.dispatcher.awaits_late(),
            "seed {seed}: a late confirm is awaited for ever"
        );
        late += scenario.late;
    }
    assert!(late > 0, "no scenario had a late confirm");
}

#[test]
fn on_a_healthy_connection_only_the_messages_that_the_broker_rejects_fail() {
    for seed in 1..=SEEDS / 4 {
        let mut scenario = Scenario::new(seed);
        for claim in 1..=3 {
            scenario.send_claim(claim);
            for _ in 0..scenario.chance.below(30) {
                scenario.step();
            }
        }
        scenario.run_until_idle();
        for (key, nature) in &scenario.natures {
            let outcome = scenario.outcomes.get(key);
            let expected = match nature {
                Nature::Fine => matches!(outcome, Some(Outcome::Confirmed(_))),
                Nature::Full => matches!(outcome, Some(Outcome::Busy(_))),
                Nature::Unroutable | Nature::NoExchange | Nature::Malformed | Nature::Killer => {
                    matches!(outcome, Some(Outcome::Refused(_)))
                }
            };
            assert!(expected, "seed {seed}: {key:?}, {nature:?}, is {outcome:?}");
        }
    }
}

#[test]
fn a_new_connection_sends_only_one_job_until_the_broker_answers() {
    let mut dispatcher = Dispatcher::new();
    dispatcher.accept((1..=3).map(job).collect());
    assert_eq!(dispatcher.next_job(&ExchangeCache::default()).map(|job| job.id.row), Some(1));
    assert!(dispatcher.next_job(&ExchangeCache::default()).is_none());
    dispatcher.record_answers(vec![(JobId { claim: 1, row: 1 }, Attempt::busy("nacked"))]);
    assert_eq!(dispatcher.next_job(&ExchangeCache::default()).map(|job| job.id.row), Some(2));
    assert_eq!(dispatcher.next_job(&ExchangeCache::default()).map(|job| job.id.row), Some(3));
}

#[test]
fn a_channel_error_is_attributed_to_an_exchange_only_if_it_is_missing_or_not_writable() {
    let cases = [
        (404, "NOT_FOUND - no exchange 'a' in vhost '/'", true),
        (404, "NOT_FOUND - no exchange 'ab' in vhost '/'", false),
        (403, "ACCESS_REFUSED - access to exchange 'a' in vhost '/' refused for user 'u'", true),
        (403, "ACCESS_REFUSED - cannot publish to internal exchange 'a' in vhost '/'", true),
        (
            403,
            "ACCESS_REFUSED - access to topic 'k' in exchange 'a' in vhost '/' refused for user 'u'",
            false,
        ),
        (406, "PRECONDITION_FAILED - message size 9 is larger than configured max size 8", false),
    ];
    for (code, text, expected) in cases {
        assert_eq!(ChannelError { code, text: text.into() }.is_about("a"), expected, "{text}");
    }
    let text = "ACCESS_REFUSED - access to exchange 'amq.default' in vhost '/' refused for user 'u'";
    assert_eq!(["", "a"].map(|it| ChannelError { code: 403, text: text.into() }.is_about(it)), [true, false]);
}

fn job(row: i64) -> Job {
    Job::new(JobId { claim: 1, row }, Message::probe())
}

/// Returns a dispatcher with one probe, which no worker has taken yet.
fn with_probe() -> Dispatcher {
    let mut dispatcher = Dispatcher::new();
    dispatcher.accept(vec![job(1).into_probe(std::time::Duration::ZERO)]);
    dispatcher
}

fn close_channel(dispatcher: &mut Dispatcher, in_flight: Job) {
    let error = ChannelError { code: 406, text: "PRECONDITION_FAILED".into() };
    dispatcher.resend_after_close(vec![in_flight], &error, &mut ExchangeCache::default());
}

#[track_caller]
fn next_attempt(dispatcher: &mut Dispatcher) -> Attempt {
    match dispatcher.next_result() {
        Some(JobResult::Attempt(_, attempt)) => attempt,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_abandoned_job_is_not_sent_again_when_its_channel_closes() {
    let mut dispatcher = Dispatcher::new();
    dispatcher.accept(vec![job(1)]);
    let sent = dispatcher.next_job(&ExchangeCache::default()).unwrap();
    dispatcher.abandon("stopping");
    close_channel(&mut dispatcher, sent);
    assert!(dispatcher.begin_isolated_resend().is_none() && !dispatcher.awaits_late());
}

#[test]
fn a_probe_whose_channel_closes_is_sent_again_as_a_probe() {
    let mut dispatcher = with_probe();
    let sent = dispatcher.next_probe().unwrap();
    close_channel(&mut dispatcher, sent);
    assert!(dispatcher.next_probe().is_some_and(|probe| probe.in_doubt));
}

#[test]
fn a_waiting_probe_is_cancelled_with_the_other_unsent_jobs() {
    let mut dispatcher = with_probe();
    dispatcher.cancel_unsent(Vec::new());
    assert!(matches!(next_attempt(&mut dispatcher).outcome, Outcome::Unsent));
}

#[test]
fn a_nacked_job_that_is_cancelled_before_its_resend_counts_as_nacked() {
    let mut dispatcher = Dispatcher::new();
    dispatcher.accept(vec![Job { was_nacked: true, ..job(1) }]);
    dispatcher.cancel_unsent(Vec::new());
    assert_eq!(next_attempt(&mut dispatcher).reason, Some(Reason::Nacked));
}

#[test]
fn a_lost_connection_ends_a_probe_for_which_nobody_waits() {
    let mut dispatcher = with_probe();
    let sent = dispatcher.next_probe().unwrap();
    dispatcher.stop_waiting_for_probe(sent.id, Attempt::unknown(&MissingConfirm::Overdue));
    next_attempt(&mut dispatcher);
    dispatcher.on_connection_lost(&MissingConfirm::NothingConfirmed);
    assert!(matches!(dispatcher.next_result(), Some(JobResult::ProbeEnded(..))));
}

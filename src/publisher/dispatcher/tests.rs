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
                    2 => scenario.recall(),
                    3 => scenario.forsake(),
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
    let job = |id| Job::new(JobId { claim: 1, row: id }, Message::probe());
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

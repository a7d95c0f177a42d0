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
                Nature::Full => matches!(outcome, Some(Outcome::Nacked { .. })),
                Nature::Unroutable | Nature::NoExchange | Nature::Malformed | Nature::Killer => {
                    matches!(outcome, Some(Outcome::Refused(..)))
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
    dispatcher.record_answers(vec![(JobId { claim: 1, row: 1 }, Outcome::Nacked { is_slow: false })]);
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
    Job::new(JobId { claim: 1, row }, Message::test_message())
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
fn next_outcome(dispatcher: &mut Dispatcher) -> Outcome {
    match dispatcher.next_result() {
        Some(JobResult::Outcome(_, outcome)) => outcome,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_abandoned_job_is_not_sent_again_when_its_channel_closes() {
    let mut dispatcher = Dispatcher::new();
    dispatcher.accept(vec![job(1)]);
    let sent = dispatcher.next_job(&ExchangeCache::default()).unwrap();
    dispatcher.abandon(&MissingConfirm::HadToGoOn);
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
    assert!(matches!(next_outcome(&mut dispatcher), Outcome::Unsent));
}

#[test]
fn a_nacked_job_that_is_cancelled_before_its_resend_counts_as_nacked() {
    let mut dispatcher = Dispatcher::new();
    dispatcher.accept(vec![Job { was_nacked: true, ..job(1) }]);
    dispatcher.cancel_unsent(Vec::new());
    assert_eq!(next_outcome(&mut dispatcher).reason(), Some(Reason::Nacked));
}

#[test]
fn a_lost_connection_ends_a_probe_for_which_nobody_waits() {
    let mut dispatcher = with_probe();
    let sent = dispatcher.next_probe().unwrap();
    dispatcher.stop_waiting_for_probe(sent.id, Outcome::unknown(MissingConfirm::Overdue));
    next_outcome(&mut dispatcher);
    dispatcher.on_connection_lost(&MissingConfirm::NothingConfirmed);
    assert!(matches!(dispatcher.next_result(), Some(JobResult::ProbeEnded(..))));
}

/// Returns a dispatcher whose broker has answered a first message, with `jobs` waiting.
fn with_jobs(jobs: Vec<Job>) -> Dispatcher {
    let mut dispatcher = Dispatcher::new();
    dispatcher.record_answers(Vec::new());
    dispatcher.accept(jobs);
    dispatcher
}

fn exclusive(row: i64) -> Job {
    Job { is_suspect: true, exclusive: true, ..job(row) }
}

/// Takes every job that the ordinary workers may have now.
fn take_ordinary(dispatcher: &mut Dispatcher) -> Vec<Job> {
    std::iter::from_fn(|| dispatcher.next_job(&ExchangeCache::default())).collect()
}

fn rows(jobs: &[Job]) -> Vec<i64> {
    jobs.iter().map(|job| job.id.row).collect()
}

#[test]
fn each_kind_of_job_goes_to_its_own_channel_and_only_while_the_connection_is_open() {
    let pauses: [fn(&mut Dispatcher); 2] = [
        |dispatcher| dispatcher.set_open(false),
        |dispatcher| dispatcher.on_connection_lost(&MissingConfirm::WorkersStuck),
    ];
    for pause in pauses {
        let mut dispatcher = with_jobs(Vec::new());
        pause(&mut dispatcher);
        dispatcher.accept(vec![job(1), Job { isolated: true, ..job(2) }, Job { is_suspect: true, ..job(3) }]);
        dispatcher.accept(vec![job(4).into_probe(std::time::Duration::ZERO)]);
        assert!(take_ordinary(&mut dispatcher).is_empty());
        assert!(dispatcher.begin_isolated_resend().is_none() && dispatcher.next_probe().is_none());

        dispatcher.set_open(true);
        assert_eq!(rows(&take_ordinary(&mut dispatcher)), [1]);
        assert_eq!(rows(&dispatcher.begin_isolated_resend().unwrap().suspects), [2, 3]);
        assert_eq!(dispatcher.next_probe().unwrap().id.row, 4);
    }
}

#[test]
fn a_job_that_may_end_the_connection_is_never_in_flight_with_an_ordinary_job() {
    let mut dispatcher = with_jobs(vec![job(1)]);
    take_ordinary(&mut dispatcher);
    dispatcher.accept(vec![exclusive(2), job(3)]);
    assert!(take_ordinary(&mut dispatcher).is_empty() && dispatcher.begin_isolated_resend().is_none());

    dispatcher.record_outcome(job(1).id, Outcome::Nacked { is_slow: false });
    let resent = dispatcher.begin_isolated_resend().unwrap().suspects.remove(0);
    assert!(take_ordinary(&mut dispatcher).is_empty());
    dispatcher.end_isolated_resend(Vec::new(), SuspectWindow::default());
    close_channel(&mut dispatcher, resent);
    assert!(take_ordinary(&mut dispatcher).is_empty(), "the job waits for another resend");

    dispatcher.cancel_unsent(Vec::new());
    dispatcher.accept(vec![job(4)]);
    assert_eq!(rows(&take_ordinary(&mut dispatcher)), [4]);
}

#[test]
fn the_next_resend_goes_on_with_the_unsent_suspects_and_the_window_of_the_last() {
    let mut dispatcher = with_jobs(vec![exclusive(1), exclusive(2)]);
    let unsent = dispatcher.begin_isolated_resend().unwrap().suspects;
    dispatcher.accept(vec![exclusive(3)]);
    let window = SuspectWindow::Halving { candidates: 2, size: 8 };
    dispatcher.end_isolated_resend(unsent, window);
    let next = dispatcher.begin_isolated_resend().unwrap();
    assert_eq!((rows(&next.suspects), next.window), (vec![1, 2, 3], window));
}

#[test]
fn jobs_that_are_put_back_keep_their_order_and_the_limit_of_a_new_connection() {
    let mut dispatcher = Dispatcher::new();
    dispatcher.accept((1..=3).map(job).collect());
    let first = take_ordinary(&mut dispatcher);
    dispatcher.put_back(Vec::new());
    assert!(take_ordinary(&mut dispatcher).is_empty());
    dispatcher.put_back(first);
    assert_eq!(rows(&take_ordinary(&mut dispatcher)), [1]);

    dispatcher.record_answers(Vec::new());
    let others = take_ordinary(&mut dispatcher);
    dispatcher.put_back(others);
    assert_eq!(rows(&take_ordinary(&mut dispatcher)), [2, 3]);
}

#[test]
fn a_channel_error_that_names_an_exchange_casts_no_suspicion_on_other_jobs() {
    // Only a denial is remembered, because the broker can be asked whether an exchange exists.
    let cases = [
        (403, "access to exchange 'a' refused", vec![1], true),
        (404, "no exchange 'a'", vec![1], false),
        (403, "access refused", vec![1, 2], false),
    ];
    for (code, text, suspects, is_remembered) in cases {
        let for_a = Message { exchange: "a".into(), ..Message::test_message() };
        let mut dispatcher = with_jobs(vec![Job { message: for_a.clone(), ..job(1) }, job(2)]);
        let mut exchanges = ExchangeCache::default();
        let in_flight = take_ordinary(&mut dispatcher);
        dispatcher.on_channel_closed(in_flight, &ChannelError { code, text: text.into() }, &mut exchanges);
        assert_eq!(rows(&dispatcher.begin_isolated_resend().unwrap().suspects), suspects, "{text}");
        let known = (exchanges.refusal(&for_a).is_some(), exchanges.may_be_denied(&for_a));
        assert_eq!(known, (is_remembered, is_remembered), "{text}");
    }
}

#[test]
fn no_late_confirm_is_awaited_from_a_lost_connection() {
    let mut dispatcher = with_jobs(vec![job(1)]);
    dispatcher.stop_waiting_for_probe(job(1).id, Outcome::Unsent);
    dispatcher.abandon(&MissingConfirm::HadToGoOn);
    assert!(dispatcher.awaits_late(), "the job is no probe");
    dispatcher.on_connection_lost(&MissingConfirm::WorkersStuck);
    assert!(!dispatcher.awaits_late());
}

//! Tests which events stage 1 claims next and what it answers. The tests play the drain's part, and set the clock.

use crossbeam_channel::{never, unbounded};

use super::*;
use crate::event::Row;
use crate::outbox::claim::Chain;
use crate::testing::simulated::set_clock;

const MINUTE: Duration = Duration::from_secs(60);

/// All events of these tests have this ordering key.
const KEY: &str = "k";

/// Stage 1 in a drain that has just begun.
struct Scene {
    requests: Requests,
    calls: Sender<Request>,
    /// The ordering keys of the open claims.
    busy_keys: HashSet<String>,
}

/// The channel on which one call gets its answers.
struct Call(Receiver<(usize, Answer)>);

impl Call {
    fn new_answers(&self) -> Vec<Answer> {
        self.0.try_iter().map(|(_, answer)| answer).collect()
    }
}

impl Scene {
    fn new() -> Self {
        set_clock(Some(Instant::now()));
        let settings = Settings::builder("postgres://h/d", "amqp://h").build().unwrap();
        let (calls, inbox) = unbounded();
        Self { requests: Requests::new(inbox, &settings), calls, busy_keys: HashSet::new() }
    }

    /// Calls for these events, with a limit of a minute.
    fn call(&self, event_ids: &[&str]) -> Call {
        let (answers, answered) = unbounded();
        let request = Request { event_ids: strings(event_ids), answers, until: clock::after(MINUTE) };
        assert!(self.calls.send(request).is_ok());
        Call(answered)
    }

    fn next(&mut self) -> Option<ClaimScope> {
        self.requests.next(10, &|| self.busy_keys.clone())
    }

    /// Makes the next claim, with `batch` as its result. Returns the claim's scope.
    fn claim(&mut self, batch: Batch) -> ClaimScope {
        let scope = self.next().expect("stage 1 has something to claim");
        self.requests.claimed(&scope, &batch, Duration::ZERO);
        self.busy_keys.extend(batch.chains.into_iter().map(|chain| chain.key));
        scope
    }

    /// Commits the open claim of `KEY`.
    fn settle(&mut self, state: KeyState) {
        self.busy_keys.remove(KEY);
        let left = KeysLeft { keys: vec![(KEY.into(), state)], blocked_keys: Vec::new() };
        self.requests.settled(left, &Tally::default());
    }

    /// Makes a call that `KEY` holds back, so that stage 1 wants to send that key's events itself.
    fn hold_key(&mut self) {
        let call = self.call(&["held"]);
        assert_eq!(self.claim(held_back("held")), events(&["held"]));
        assert_eq!(call.new_answers(), [Answer::HeldBack]);
    }
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(ToString::to_string).collect()
}

fn events(event_ids: &[&str]) -> ClaimScope {
    ClaimScope::Events(strings(event_ids))
}

fn is_of_held_keys(scope: &ClaimScope) -> bool {
    matches!(scope, ClaimScope::HeldKeys { .. })
}

/// Returns the result of a claim that has taken this event.
fn taken(event_id: &str) -> Batch {
    let event = Event { ordering_key: Some(KEY.into()), ..Event::new(1, event_id, "t") };
    let chains = vec![Chain { key: KEY.into(), ids: vec![1], more: false }];
    Batch { events: vec![Row::from(event)], chains, ..Batch::default() }
}

/// Returns the result of a claim that has found this event behind an earlier one of its key.
fn held_back(event_id: &str) -> Batch {
    let reason = NotClaimedReason::Held(KEY.into());
    let left = vec![LeftEvent { event_id: event_id.into(), event_type: Some("t".into()), reason }];
    Batch { left, ..Batch::default() }
}

#[test]
fn a_caller_is_not_told_that_an_event_without_a_confirm_is_published() {
    let settings = Settings::builder("postgres://h/d", "amqp://h").build().unwrap();
    let reason = || String::from("why");
    for (settlement, expected) in [
        (Settlement::Dead { fail_count: 3, reason: reason() }, Some(Answer::Refused(reason()))),
        (Settlement::Expired { reason: reason() }, Some(Answer::Finished("EXPIRED".into()))),
        (Settlement::Unconfirmed { backoff: None, reason: reason() }, Some(Answer::Unknown(reason()))),
        (Settlement::Released, None),
    ] {
        let mut requests = Requests::new(never(), &settings);
        let (answers, answered) = unbounded();
        let until = clock::after(Duration::from_secs(3600));
        requests.accept(Request { event_ids: vec!["e".into()], answers, until });
        requests.decided(&Event::new(1, "e", "t"), &settlement);
        assert_eq!(answered.try_recv().ok().map(|(_, answer)| answer), expected);
    }
}

#[test]
fn the_events_of_a_caller_who_has_stopped_waiting_are_not_claimed() {
    let mut scene = Scene::new();
    scene.call(&["a"]);
    set_clock(Some(clock::after(MINUTE)));
    assert!(!scene.requests.wait(Duration::ZERO));
}

#[test]
fn a_call_joins_the_running_drain_however_long_ago_stage_1_has_started() {
    let mut scene = Scene::new();
    set_clock(Some(clock::after(MINUTE)));
    scene.requests.begin();
    scene.call(&["a"]);
    assert_eq!(scene.next(), Some(events(&["a"])));
}

#[test]
fn two_callers_for_one_event_both_learn_that_its_destination_is_paused() {
    let mut scene = Scene::new();
    let calls = [scene.call(&["a"]), scene.call(&["a"])];
    assert_eq!(scene.claim(taken("a")), events(&["a"]));
    scene.requests.paused(&Event::new(1, "a", "t"));
    for answers in calls.map(|call| call.new_answers()) {
        assert!(matches!(&answers[..], [Answer::Left(reason)] if reason.contains("paused")), "{answers:?}");
    }
}

#[test]
fn an_event_that_did_not_fit_into_a_claim_is_claimed_next() {
    let mut scene = Scene::new();
    scene.call(&["a", "b"]);
    scene.claim(Batch { overflow: strings(&["b"]), ..taken("a") });
    assert_eq!(scene.next(), Some(events(&["b"])));
}

#[test]
fn the_events_of_a_failed_claim_are_claimed_again() {
    let mut scene = Scene::new();
    scene.call(&["a"]);
    let scope = scene.next().unwrap();
    scene.requests.claim_failed(scope);
    assert_eq!(scene.next(), Some(events(&["a"])));
}

#[test]
fn an_event_behind_an_open_claim_of_its_key_is_claimed_once_more_after_the_settle() {
    let mut scene = Scene::new();
    scene.busy_keys.insert(KEY.into());
    let call = scene.call(&["a"]);
    scene.claim(held_back("a"));
    assert_eq!((scene.next(), call.new_answers()), (None, vec![]));
    scene.settle(KeyState::Finished);
    assert_eq!(scene.claim(taken("a")), events(&["a"]));
    let of_another_claim = KeysLeft { keys: Vec::new(), blocked_keys: Vec::new() };
    scene.requests.settled(of_another_claim, &Tally::default());
    assert_eq!(scene.next(), None);
}

/// Otherwise each settle of the other callers would make stage 1 look up all waiting rows of an import again.
#[test]
fn an_event_behind_an_open_claim_of_its_key_is_not_claimed_again_when_other_claims_settle() {
    let mut scene = Scene::new();
    scene.busy_keys.insert(KEY.into());
    let call = scene.call(&["a"]);
    scene.claim(held_back("a"));
    for keys in [vec![], vec![("other".into(), KeyState::Finished)]] {
        scene.requests.settled(KeysLeft { keys, blocked_keys: Vec::new() }, &Tally::default());
        assert_eq!((scene.next(), call.new_answers()), (None, vec![]));
    }
    scene.settle(KeyState::HasMore);
    assert_eq!(scene.next(), Some(events(&["a"])));
}

#[test]
fn a_claimed_event_behind_a_failed_one_is_answered_at_the_settle() {
    let mut scene = Scene::new();
    let call = scene.call(&["a"]);
    scene.claim(taken("a"));
    scene.settle(KeyState::Blocked);
    assert_eq!((scene.next(), call.new_answers()), (None, vec![Answer::HeldBack]));
}

/// A claim ends with unsent events if their key takes too long. A drain does if the broker's connection is lost.
#[test]
fn an_event_that_was_claimed_but_not_sent_gets_its_answer_from_a_new_claim() {
    let endings: [fn(&mut Scene); 2] =
        [|scene| scene.settle(KeyState::HasMore), |scene| scene.requests.begin()];
    for end in endings {
        let mut scene = Scene::new();
        let call = scene.call(&["a"]);
        scene.claim(taken("a"));
        end(&mut scene);
        // This settle is of another claim, which says nothing about the event.
        scene.settle(KeyState::Blocked);
        assert_eq!((scene.next(), call.new_answers()), (Some(events(&["a"])), vec![]));
    }
}

/// If any work remained, the thread would spin until the end of the outage.
#[test]
fn an_outage_answers_every_caller_and_leaves_stage_1_idle() {
    let mut scene = Scene::new();
    scene.hold_key();
    let call = scene.call(&["a"]);
    assert!(scene.requests.wait(Duration::ZERO));
    scene.requests.leave_to_relay("why".into());
    assert_eq!(call.new_answers(), [Answer::Left("why".into())]);
    assert!(!scene.requests.wait(Duration::ZERO));
    scene.requests.begin();
    assert_eq!(scene.next(), None);
}

#[test]
fn a_held_key_is_claimed_without_waiting_for_another_call() {
    let (mut scene, began) = (Scene::new(), Instant::now());
    scene.hold_key();
    assert!(scene.requests.wait(MINUTE));
    assert!(began.elapsed() < MINUTE);
}

#[test]
fn a_held_key_whose_claim_was_lost_is_claimed_in_the_next_drain() {
    let mut scene = Scene::new();
    scene.hold_key();
    assert!(is_of_held_keys(&scene.claim(taken("first"))));
    scene.busy_keys.clear();
    scene.requests.begin();
    assert!(scene.next().as_ref().is_some_and(is_of_held_keys));
}

#[test]
fn callers_and_held_keys_take_turns() {
    let mut scene = Scene::new();
    scene.hold_key();
    scene.call(&["a"]);
    // This claim ends before it has sent all events of the held key.
    assert!(is_of_held_keys(&scene.claim(taken("first"))));
    scene.settle(KeyState::HasMore);
    assert_eq!(scene.claim(Batch::default()), events(&["a"]));
    scene.call(&["b"]);
    assert!(scene.next().as_ref().is_some_and(is_of_held_keys));
}

#[test]
fn an_old_drain_takes_calls_and_held_keys_only_while_an_event_has_waited_for_a_second() {
    let mut scene = Scene::new();
    set_clock(Some(clock::after(DRAIN_MAX / 2)));
    scene.call(&["slow"]);
    scene.claim(Batch::default());
    scene.hold_key();

    set_clock(Some(clock::after(DRAIN_MAX / 2)));
    scene.call(&["a"]);
    assert_eq!(scene.next(), None, "no event is slow yet, so the drain is about to end");

    set_clock(Some(clock::after(DRAIN_MAX / 2)));
    assert!(is_of_held_keys(&scene.claim(Batch::default())));
    assert_eq!(scene.claim(taken("a")), events(&["a"]));

    scene.requests.paused(&Event::new(1, "slow", "t"));
    scene.call(&["b"]);
    assert_eq!(scene.next(), None, "the slow event has its answer, so the drain can end");
}

//! Tests when stage 1 claims a held key, on a clock that the tests set.

use super::*;
use crate::event::Event;
use crate::outbox::claim::Chain;
use crate::testing::simulated::set_clock;

/// Each claim takes this long.
const TOOK: Duration = Duration::from_millis(2);

fn holding(keys: impl IntoIterator<Item = impl ToString>) -> HeldKeys {
    set_clock(Some(Instant::now()));
    let mut held = HeldKeys::new(Duration::ZERO);
    keys.into_iter().for_each(|key| held.add(&key.to_string()));
    held
}

/// Waits for the next claim, and gives it the result of `answer`. Returns its keys, or `None` if no claim will come.
fn claim(held: &mut HeldKeys, answer: impl Fn(&[String]) -> Batch) -> Option<Vec<String>> {
    set_clock(Some(held.next_claim_at()?.max(clock::now())));
    let ClaimScope::HeldKeys { keys, .. } = held.scope(&HashSet::new())? else { panic!("another scope") };
    set_clock(Some(clock::after(TOOK)));
    held.claimed(&keys, &answer(&keys), TOOK);
    Some(keys)
}

fn count_claims(held: &mut HeldKeys, answer: impl Fn(&[String]) -> Batch) -> u32 {
    std::iter::from_fn(|| claim(held, &answer)).take(10_000).count().try_into().unwrap()
}

fn all_locked(keys: &[String]) -> Batch {
    Batch { missed: keys.iter().cloned().map(Head::OfKey).collect(), ..Batch::default() }
}

fn one_event(keys: &[String]) -> Batch {
    let chains = vec![Chain { key: keys[0].clone(), ids: vec![1], more: true }];
    Batch { events: vec![Event::new(1, "01", "t").into()], chains, ..Batch::default() }
}

fn left(key: &str, state: KeyState) -> KeysLeft {
    KeysLeft { keys: vec![(key.into(), state)], blocked_keys: Vec::new() }
}

#[test]
fn a_key_whose_first_event_is_not_due_is_claimed_once() {
    assert_eq!(count_claims(&mut holding(["a"]), |_| Batch::default()), 1);
}

#[test]
fn a_key_whose_first_event_stays_locked_is_claimed_ever_less_often_and_then_forgotten() {
    let (mut held, began) = (holding(["a"]), clock::now());
    assert_eq!(count_claims(&mut held, all_locked), 16);
    assert!(clock::since(began) >= WAIT_MAX);
}

#[test]
fn calls_for_ever_new_blocked_keys_leave_most_of_the_time_to_other_claims() {
    let (mut held, began) = (holding(["a"]), clock::now());
    for key in 0..100 {
        claim(&mut held, all_locked).unwrap();
        held.add(&key.to_string());
    }
    assert!(clock::since(began) > 5 * 100 * TOOK);
}

#[test]
fn a_key_is_claimed_again_only_if_it_has_more_events_and_its_updates_took_effect() {
    for (state, gone, is_due) in [
        (KeyState::HasMore, 0, true),
        (KeyState::HasMore, 1, false),
        (KeyState::Finished, 0, false),
        (KeyState::Blocked, 0, false),
    ] {
        let mut held = holding(["a"]);
        claim(&mut held, one_event);
        held.settled(&left("a", state), &Tally { gone, ..Tally::default() });
        assert_eq!(held.is_due(), is_due, "{state:?}, {gone}");
    }
}

#[test]
fn a_key_that_held_no_caller_back_is_not_claimed_although_it_has_more_events() {
    let mut held = holding([""; 0]);
    held.settled(&left("a", KeyState::HasMore), &Tally::default());
    assert_eq!(held.next_claim_at(), None);
}

#[test]
fn the_keys_of_a_lost_claim_are_claimed_in_the_next_drain() {
    let mut held = holding(["a"]);
    claim(&mut held, one_event);
    held.begin_drain();
    assert_eq!(claim(&mut held, one_event).unwrap(), ["a"]);
}

#[test]
fn old_keys_and_types_make_room_for_new_ones() {
    let mut held = holding(0..2 * NAMES_MAX);
    (0..2 * NAMES_MAX).for_each(|number| held.allow_type(&number.to_string()));
    set_clock(Some(clock::after(TOOK)));
    held.add("!new");
    held.allow_type("new");
    assert!(held.waiting.len() <= NAMES_MAX && held.waiting.contains_key("!new"));
    assert!(held.event_types.len() <= NAMES_MAX && held.event_types.contains("new"));
}

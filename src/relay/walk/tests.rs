//! Tests which rows `Walk` chooses for the next claim. The tests in this file make up each claim's result by hand. The
//! `simulation` module runs several relays against a model of the table.

mod simulation;

use super::*;
use crate::event::Event;
use crate::outbox::Chain;

/// A poll interval so long that it never elapses in these tests, and so never restarts a scan of the table.
const INTERVAL: Duration = Duration::from_secs(3600);

/// Returns the expected scope for a claim that continues a scan of the table after the row id `after`.
fn walked(after: i64, blocked_keys: &[&str]) -> Option<ClaimScope> {
    Some(ClaimScope::Walk { after, fresh: false, blocked_keys: strings(blocked_keys) })
}

/// Returns the expected scope for the first claim of a new scan, which starts after the row id `after`.
fn began(after: i64, blocked_keys: &[&str]) -> Option<ClaimScope> {
    Some(ClaimScope::Walk { after, fresh: true, blocked_keys: strings(blocked_keys) })
}

fn keys(keys: &[&str]) -> Option<ClaimScope> {
    Some(ClaimScope::Keys(strings(keys)))
}

fn strings(keys: &[&str]) -> Vec<String> {
    keys.iter().map(|it| (*it).into()).collect()
}

fn next(key: &str) -> Vec<(String, KeyState)> {
    vec![(key.into(), KeyState::HasMore)]
}

fn held(key: &str) -> Vec<(String, KeyState)> {
    vec![(key.into(), KeyState::Blocked)]
}

/// Builds the result of a claim. `claimed` holds the id of its first row and the keys of its events.
fn batch_of(claimed: Option<(i64, &[&str])>, more_after: Option<i64>) -> Batch {
    let mut batch = Batch { more_after, ..Batch::default() };
    if let Some((first, keys)) = claimed {
        batch.events.push(Event::new(first, "01", "t").into());
        batch.chains.extend(strings(keys).into_iter().map(|key| Chain { key, ids: Vec::new(), more: false }));
    }
    batch
}

/// Wraps a walk with helpers that keep the tests short.
struct TestWalk {
    walk: Walk,
    /// The part of the table that the walk chose for its latest claim. The helpers report that claim's result for this
    /// scope.
    scope: Option<ClaimScope>,
}

impl TestWalk {
    fn new() -> Self {
        Self { walk: Walk::new(), scope: None }
    }

    /// Asks the walk for its next scope while no claim is open.
    fn next_scope_idle(&mut self) -> Option<ClaimScope> {
        self.next_scope_with(INTERVAL, 100, false, &[])
    }

    /// Asks the walk for its next scope while open claims hold `busy_keys`.
    fn next_scope_beside(&mut self, busy_keys: &[&str]) -> Option<ClaimScope> {
        self.next_scope_with(INTERVAL, 100, true, busy_keys)
    }

    fn next_scope_with(
        &mut self,
        interval: Duration,
        rows_max: usize,
        in_flight: bool,
        busy_keys: &[&str],
    ) -> Option<ClaimScope> {
        self.scope = sorted(self.walk.next(interval, rows_max, in_flight, strings(busy_keys)));
        self.scope.clone()
    }

    /// Tells the walk that its latest claim returned `batch` and lasted `took`.
    fn claimed(&mut self, batch: Batch, took: Duration) {
        let scope = self.scope.take().expect("a scope was chosen");
        self.walk.claimed(&scope, &batch, took);
    }

    /// Tells the walk that its latest claim returned events with the ordering keys `keys`, starting at the row id
    /// `first`.
    fn took(&mut self, first: i64, keys: &[&str], more_after: Option<i64>) {
        self.claimed(batch_of(Some((first, keys)), more_after), Duration::ZERO);
    }

    /// Tells the walk that its latest claim returned events with the ordering keys `keys`. The claim also found that
    /// `blocked_keys` cannot be sent now, and had no room for the keys in `overflow`.
    fn took_with(
        &mut self,
        first: i64,
        keys: &[&str],
        blocked_keys: &[&str],
        overflow: &[&str],
        more_after: Option<i64>,
    ) {
        let (blocked_keys, overflow) = (strings(blocked_keys), strings(overflow));
        let batch = Batch { blocked_keys, overflow, ..batch_of(Some((first, keys)), more_after) };
        self.claimed(batch, Duration::ZERO);
    }

    /// Tells the walk that its latest claim returned no events.
    fn found_nothing(&mut self) {
        self.claimed(batch_of(None, None), Duration::ZERO);
    }

    fn settled(&mut self, key_states: Vec<(String, KeyState)>, withheld: bool) {
        self.walk.settled(KeysLeft { keys: key_states, withheld }, &Tally::default());
    }

    fn is_over(&self) -> bool {
        self.walk.is_over()
    }

    fn is_at_its_end(&mut self) -> bool {
        self.next_scope_idle().is_none() && self.is_over()
    }
}

fn sorted(scope: Option<ClaimScope>) -> Option<ClaimScope> {
    scope.map(|scope| match scope {
        ClaimScope::Walk { after, fresh, mut blocked_keys } => {
            blocked_keys.sort();
            ClaimScope::Walk { after, fresh, blocked_keys }
        }
        keys => keys,
    })
}

#[test]
fn a_pass_continues_after_the_last_row_and_is_repeated_at_the_tables_end() {
    let mut walk = TestWalk::new();
    assert_eq!(walk.next_scope_idle(), began(START, &[]));
    walk.took(5, &[], Some(7));
    assert_eq!(walk.next_scope_beside(&[]), walked(7, &[]));
    walk.took(8, &[], Some(9));
    assert_eq!(walk.next_scope_beside(&[]), walked(9, &[]));
    walk.took(10, &[], None);
    // The table is scanned a second time, so that events committed during the first scan need not wait for the next
    // poll.
    assert_eq!(walk.next_scope_beside(&[]), began(4, &[]));
    assert!(!walk.is_over());
    walk.found_nothing();
    assert!(walk.is_at_its_end());
}

#[test]
fn an_empty_claim_in_mid_pass_does_not_end_the_walk() {
    let mut walk = TestWalk::new();
    walk.next_scope_idle();
    walk.took(5, &[], Some(7));
    assert_eq!(walk.next_scope_idle(), walked(7, &[]));
    walk.found_nothing();
    assert!(!walk.is_over());
    assert_eq!(walk.next_scope_idle(), began(4, &[]));
    walk.found_nothing();
    assert!(walk.is_at_its_end());
}

#[test]
fn keys_in_open_claims_and_blocked_keys_are_skipped() {
    let mut walk = TestWalk::new();
    walk.next_scope_idle();
    walk.took_with(1, &["a"], &["x"], &[], Some(7));
    assert_eq!(walk.next_scope_beside(&["a"]), walked(7, &["a", "x"]));
    walk.took(8, &["b"], Some(9));
    walk.settled(held("a"), false);
    assert_eq!(walk.next_scope_beside(&["b"]), walked(9, &["a", "b", "x"]));
    // A new scan of the table no longer skips the keys that were blocked, because they may be free by now.
    walk.took(10, &[], None);
    assert_eq!(walk.next_scope_beside(&["b"]), began(0, &["b"]));
}

#[test]
fn resumed_keys_and_the_pass_take_turns() {
    let mut walk = TestWalk::new();
    walk.next_scope_idle();
    walk.took(1, &["a", "b"], Some(7));
    walk.settled([next("a"), next("b")].concat(), false);
    assert_eq!(walk.next_scope_idle(), keys(&["a", "b"]));
    // This claim asked for two keys by name, so it does not move the scan of the table, which still continues after row
    // 7.
    walk.took(3, &["a", "b"], None);
    assert_eq!(walk.next_scope_beside(&["a", "b"]), walked(7, &["a", "b"]));
    walk.took(8, &[], Some(9));
    walk.settled(next("a"), false);
    assert_eq!(walk.next_scope_beside(&["b"]), keys(&["a"]));
    walk.settled(next("b"), false);
    assert_eq!(walk.next_scope_beside(&[]), walked(9, &[]));
    walk.found_nothing();
    assert_eq!(walk.next_scope_beside(&[]), keys(&["b"]));
}

#[test]
fn keys_are_resumed_after_the_pass_has_ended() {
    let mut walk = TestWalk::new();
    walk.next_scope_idle();
    walk.found_nothing();
    for _ in 0..3 {
        walk.settled(next("a"), false);
        assert!(!walk.is_over());
        assert_eq!(walk.next_scope_beside(&[]), keys(&["a"]));
    }
    walk.settled(vec![("a".into(), KeyState::Finished)], false);
    // The table must be scanned again, because the key may have got new events while the previous scan was skipping it.
    assert!(!walk.is_over());
    assert_eq!(walk.next_scope_idle(), began(START, &[]));
    walk.found_nothing();
    assert!(walk.is_at_its_end());
}

#[test]
fn not_more_keys_are_asked_for_than_a_claim_has_rows() {
    let mut walk = TestWalk::new();
    walk.settled(["a", "b", "c"].map(next).concat(), false);
    assert_eq!(walk.next_scope_with(INTERVAL, 2, false, &[]), keys(&["a", "b"]));
    // Key "b" did not fit into the claim's `batch_bytes`. It goes to the back of the queue, so it is asked for again
    // after "c".
    walk.took_with(1, &["a"], &[], &["b"], None);
    assert_eq!(walk.next_scope_beside(&["a"]), began(START, &["a"]));
    assert_eq!(walk.next_scope_beside(&["a"]), keys(&["c", "b"]));
}

#[test]
fn a_key_that_the_walk_has_taken_is_not_asked_for_again() {
    let mut walk = TestWalk::new();
    walk.walk.next_scope = NextScope::Pass;
    walk.settled([next("a"), next("b")].concat(), false);
    assert_eq!(walk.next_scope_idle(), began(START, &[]));
    walk.took(1, &["a"], Some(7));
    assert_eq!(walk.next_scope_beside(&["a"]), keys(&["b"]));
}

#[test]
fn a_resumed_key_is_no_longer_blocked() {
    let mut walk = TestWalk::new();
    walk.next_scope_idle();
    walk.took_with(1, &[], &["a"], &[], Some(7));
    walk.settled(next("a"), false);
    assert_eq!(walk.next_scope_idle(), keys(&["a"]));
    assert_eq!(walk.next_scope_idle(), walked(7, &[]));
}

#[test]
fn no_more_keys_are_blocked_than_a_statement_takes() {
    let mut walk = TestWalk::new();
    walk.next_scope_idle();
    for n in 0..BLOCKED_KEYS_MAX + 5 {
        walk.settled(held(&n.to_string()), false);
    }
    assert_eq!(walk.walk.pass.blocked_keys.len(), BLOCKED_KEYS_MAX);
}

#[test]
fn a_long_pass_starts_over_after_each_poll_interval() {
    let mut walk = TestWalk::new();
    walk.next_scope_idle();
    walk.took_with(5, &[], &["x"], &[], Some(7));
    std::thread::sleep(Duration::from_millis(2));
    assert_eq!(walk.next_scope_with(Duration::from_millis(1), 100, true, &[]), began(START, &[]));
    // The scan has just restarted, so it now continues for a whole poll interval before it restarts again.
    walk.took(3, &[], Some(5));
    assert_eq!(walk.next_scope_idle(), walked(5, &[]));
}

#[test]
fn skipped_rows_get_another_pass_once_all_claims_are_settled() {
    for (key_states, withheld) in
        [(vec![("a".into(), KeyState::Finished)], false), (held("a"), false), (vec![], true)]
    {
        let mut walk = TestWalk::new();
        walk.next_scope_idle();
        walk.took(5, &["a"], None);
        assert_eq!(walk.next_scope_beside(&["a"]), began(4, &["a"]));
        walk.found_nothing();
        assert_eq!(walk.next_scope_beside(&["a"]), None);
        walk.settled(key_states, withheld);
        assert_eq!(walk.next_scope_beside(&["b"]), None, "another claim is open");
        assert!(!walk.is_over());
        assert_eq!(walk.next_scope_idle(), began(4, &[]));
        walk.found_nothing();
        assert!(walk.is_at_its_end());
    }
    let mut walk = TestWalk::new();
    walk.next_scope_idle();
    walk.took(5, &[], None);
    walk.next_scope_beside(&[]);
    walk.found_nothing();
    walk.settled(vec![], false);
    assert!(walk.is_at_its_end(), "without keys nothing was skipped");
}

#[test]
fn after_a_failed_settle_the_pass_finishes_and_is_not_repeated() {
    let mut walk = TestWalk::new();
    walk.next_scope_idle();
    walk.took(1, &["a"], Some(7));
    walk.settled(next("a"), false);
    walk.walk.settled(KeysLeft { keys: vec![], withheld: false }, &Tally { gone: 1, ..Tally::default() });
    walk.settled(next("b"), true);
    std::thread::sleep(Duration::from_millis(2));
    assert_eq!(walk.next_scope_with(Duration::ZERO, 100, false, &[]), walked(7, &[]));
    walk.took(8, &[], Some(9));
    assert_eq!(walk.next_scope_idle(), walked(9, &[]));
    walk.took(10, &[], None);
    assert!(walk.is_at_its_end());
    // The failed settle prevented further scans of the table only in its own drain. The next drain scans from the start
    // again.
    walk.walk.begin();
    assert_eq!(walk.next_scope_idle(), began(START, &[]));
}

#[test]
fn a_slow_search_from_the_tables_start_is_throttled() {
    let mut walk = TestWalk::new();
    walk.next_scope_idle();
    walk.claimed(batch_of(Some((700, &[])), Some(800)), Duration::from_secs(60));
    for _ in 0..3 {
        // Later drains start where the slow search found its first event.
        walk.walk.begin();
        assert_eq!(walk.next_scope_idle(), began(699, &[]));
        walk.found_nothing();
        assert!(walk.is_at_its_end());
    }
    walk.walk.begin();
    walk.next_scope_idle();
    walk.took(750, &[], None);
    walk.walk.begin();
    assert_eq!(walk.next_scope_idle(), began(749, &[]));

    let mut walk = TestWalk::new();
    walk.next_scope_idle();
    walk.claimed(batch_of(Some((700, &[])), Some(800)), Duration::from_millis(19));
    walk.walk.begin();
    assert_eq!(walk.next_scope_idle(), began(START, &[]), "it was cheap");
}

/// A scan that has found no due event yet keeps its position from one tick to the next. If it restarted in each tick, a
/// relay with a short poll interval would never get past a long stretch of events whose keys are blocked.
#[test]
fn a_search_that_has_found_nothing_yet_continues_in_the_next_tick() {
    let mut walk = Walk::new();
    walk.begin();
    let scope = walk.next(INTERVAL, 100, false, Vec::new());
    assert_eq!(scope, began(START, &[]));
    let nothing = &batch_of(None, Some(70));
    walk.claimed(&scope.unwrap(), nothing, Duration::ZERO);
    walk.begin();
    assert_eq!(walk.next(Duration::ZERO, 100, false, Vec::new()), walked(70, &[]));
    // Once the search has reached the table's end, the next drain starts from the first row again.
    let end = &batch_of(None, None);
    walk.claimed(&walked(70, &[]).unwrap(), end, Duration::ZERO);
    walk.begin();
    assert_eq!(walk.next(INTERVAL, 100, false, Vec::new()), began(START, &[]));
}

//! Waiting by condition, with a deadline.

use std::thread;
use std::time::{Duration, Instant};

/// Calls `condition` until it gives a value, and returns the value.
///
/// # Panics
/// Panics with `what` when the deadline passes first.
pub fn wait_until<T>(what: &str, deadline: Duration, condition: impl FnMut() -> Option<T>) -> T {
    poll(deadline, condition).unwrap_or_else(|| panic!("waited {deadline:?} in vain: {what}"))
}

/// Like `wait_until`, but returns `None` if the deadline passes first.
pub fn poll<T>(deadline: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    // Most conditions hold soon, so the first polls are quick; a long wait must not eat a core.
    let mut pause = Duration::from_millis(1);
    loop {
        if let Some(value) = condition() {
            return Some(value);
        }
        if start.elapsed() >= deadline {
            return None;
        }
        thread::sleep(pause);
        pause = (pause * 2).min(Duration::from_millis(50));
    }
}

/// Runs cases that mostly wait, so that they share their wait and take up only one of the tests' threads.
pub fn together(cases: &[fn()]) {
    thread::scope(|scope| {
        for case in cases {
            scope.spawn(case);
        }
    });
}

//! A floor is the worst value that a figure may have. A run that misses one fails.
//!
//! Each floor leaves room for the noise of a small, shared machine, so a missed floor means a regression. The floors
//! stay out of the page, which shows what was measured.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::table::number;

static MISSED: AtomicUsize = AtomicUsize::new(0);

pub fn at_least(figure: &str, value: f64, floor: f64) {
    check(value >= floor, figure, value, &format!("at least {}", number(floor)));
}

pub fn at_most(figure: &str, value: f64, floor: f64) {
    check(value <= floor, figure, value, &format!("at most {}", number(floor)));
}

/// Returns how many floors have been missed since the last call.
pub fn take_missed() -> usize {
    MISSED.swap(0, Ordering::Relaxed)
}

fn check(is_met: bool, figure: &str, value: f64, expected: &str) {
    if !is_met {
        println!("floor missed: {figure} is {}, and must be {expected}", number(value));
        MISSED.fetch_add(1, Ordering::Relaxed);
    }
}

//! Provides the simulation's clock, which advances only when a test sets it, and its seeded random numbers.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// A test fails after this many reads of the simulated time without a wait, because the code is in an endless loop.
const READS_MAX: u64 = 2_000_000;

thread_local! {
    static READS: Cell<u64> = const { Cell::new(0) };
    static NOW: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns this thread's simulated time, or `None` if the thread uses the machine's clock.
///
/// # Panics
/// Panics in an endless loop. Only a wait advances the simulated time, so no time limit could end that loop.
pub(crate) fn now() -> Option<Instant> {
    let now = NOW.get()?;
    READS.set(READS.get() + 1);
    if READS.get() == READS_MAX {
        panic!("the simulated time was read {READS_MAX} times without a wait");
    }
    Some(now)
}

/// Sets this thread's simulated time. With `None`, the thread uses the machine's clock again.
pub(crate) fn set_clock(now: Option<Instant>) {
    NOW.set(now);
    READS.set(0);
}

/// The condition that a simulated relay waits for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Wish {
    /// The relay waits for this amount of simulated time.
    Time(Duration),
    /// The relay waits for an answer from the broker, at most until this deadline on the relay's own clock.
    News(Instant),
}

/// The function that a simulated relay calls in order to wait. If the simulation kills the relay during the wait, the
/// function never returns.
pub(crate) type Pause<'y> = dyn Fn(Wish) + 'y;

/// A pseudo-random number generator (xorshift). The same seed always gives the same numbers.
#[derive(Debug, Clone)]
pub(crate) struct Chance(u64);

impl Chance {
    pub(crate) fn new(seed: u64) -> Self {
        // Scramble the seed and discard the first numbers, so that consecutive seeds do not begin with similar numbers.
        let mut chance = Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
        (0..4).for_each(|_| {
            chance.below(2);
        });
        chance
    }

    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        // Drop the low bits, which are the least random.
        (self.0 >> 11) % limit
    }

    pub(crate) fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most - least + 1)
    }

    /// Returns true with a probability of 1 in `n`. If `n` is 0, the result is always false.
    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        n > 0 && self.below(n) == 0
    }

    pub(crate) fn pick<T: Copy>(&mut self, among: &[T]) -> Option<T> {
        let index = self.below(u64::try_from(among.len()).unwrap_or(1).max(1));
        usize::try_from(index).ok().and_then(|index| among.get(index)).copied()
    }
}

//! Generates event ids. Each id is a ULID that is higher than the previous one of this process, in any thread and even
//! if the clock goes back.

use std::sync::{Mutex, PoisonError};

use ulid::Generator;

/// The generator remembers the last id that it returned. All threads of the process share it.
static LAST: Mutex<Generator> = Mutex::new(Generator::new());

/// Returns an id that is higher than every id that this function has returned before.
pub(super) fn next() -> String {
    // A panic cannot leave the generator half updated, so a poisoned lock is safe to use.
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    // If the ULID's random part overflows within one millisecond, the id continues in the next millisecond.
    last.generate().unwrap_or_else(|overflow| overflow.commit_overflow_increment()).to_string()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::thread;

    use super::*;

    #[test]
    fn generated_ids_increase_in_each_thread_and_are_unique_across_threads() {
        let threads: Vec<_> =
            (0..4).map(|_| thread::spawn(|| (0..5_000).map(|_| next()).collect::<Vec<_>>())).collect();
        let mut all = HashSet::new();
        for thread in threads {
            let ids = thread.join().unwrap();
            assert!(ids.is_sorted_by(|a, b| a < b));
            all.extend(ids);
        }
        assert_eq!(all.len(), 20_000);
        assert!(all.iter().all(|id| ulid::Ulid::from_string(id).is_ok_and(|it| it.to_string() == *id)));
    }
}

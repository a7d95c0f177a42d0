//! Threads of ours in a host's process: named, their panics kept from the host, and waited for no longer than allowed.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::clock;
use crate::error::{Error, Kind, Result};

/// How often a thread that is to end is looked at.
const CHECK_EVERY: Duration = Duration::from_millis(5);

/// A thread. Dropped, it goes on by itself.
#[derive(Debug)]
pub(crate) struct Thread(JoinHandle<()>);

impl Thread {
    /// Starts `work`; a panic in it is a bug of ours, or the observer's, and told to `panicked` in its own words.
    ///
    /// # Errors
    /// The operating system gives no thread.
    pub(crate) fn start(
        name: &str,
        work: impl FnOnce() + Send + 'static,
        panicked: impl FnOnce(String) + Send + 'static,
    ) -> Result<Self> {
        let contained = move || {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
                panicked(message(panic.as_ref()));
            }
        };
        let thread = thread::Builder::new().name(name.into()).spawn(contained);
        thread
            .map(Self)
            .map_err(|error| Error::new(Kind::Internal, format!("starting a thread failed: {error}")))
    }

    /// Whether it has ended, for which it is given this long.
    pub(crate) fn ends_within(&self, limit: Duration) -> bool {
        let until = clock::after(limit);
        while !self.0.is_finished() && Instant::now() < until {
            thread::sleep(CHECK_EVERY);
        }
        self.0.is_finished()
    }
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".into())
}

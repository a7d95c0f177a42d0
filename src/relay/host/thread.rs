//! Starts the library's threads inside an application's process. Each thread has a name, its panic is caught, and a
//! wait for its end has a time limit.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::clock;
use crate::error::{Error, Kind, Result};

/// A wait for a thread's end checks the thread at this interval, because `JoinHandle::join` has no timeout.
const CHECK_EVERY: Duration = Duration::from_millis(5);

/// A handle on a running thread. Dropping the handle leaves the thread running.
#[derive(Debug)]
pub(crate) struct Thread(JoinHandle<()>);

impl Thread {
    /// Runs `work` on a new thread. If `work` panics, through a bug in this library or in an observer, `panicked` is
    /// called with the panic's message.
    ///
    /// # Errors
    /// Fails if the operating system cannot start a thread.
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
        match thread::Builder::new().name(name.into()).spawn(contained) {
            Ok(handle) => Ok(Self(handle)),
            Err(error) => Err(Error::new(Kind::Internal, format!("starting a thread failed: {error}"))),
        }
    }

    /// Waits at most `limit` for the thread to end, and returns whether it has ended.
    pub(crate) fn ends_within(&self, limit: Duration) -> bool {
        let Self(handle) = self;
        let until = clock::after(limit);
        while !handle.is_finished() && Instant::now() < until {
            thread::sleep(CHECK_EVERY);
        }
        handle.is_finished()
    }
}

fn message(panic: &(dyn Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.clone()
    } else {
        "no message".into()
    }
}

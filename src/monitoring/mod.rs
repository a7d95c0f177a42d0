//! Monitoring of the relay: Prometheus metrics over HTTP or in a file, health checks, and a status page.
//!
//! The numbers come from the relay's observer callback and from a separate database session. Monitoring can delay the
//! relay only briefly, while another thread holds the lock on the numbers.

mod counter;
mod failures;
mod figures;
pub(crate) mod file;
mod gather;
mod health;
mod histogram;
mod history;
mod monitor;
mod numbers;
mod page;
mod process;
mod request;
mod serve;
mod text;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use numbers::Numbers;

pub(crate) use figures::Figures;
pub(crate) use health::silence_max;
pub use monitor::Monitor;
pub(crate) use monitor::listen;
pub(crate) use text::{LastRun, of_audit};

/// The monitoring numbers behind a mutex, shared by the relay, the HTTP server and the thread that reads the table.
#[derive(Debug, Clone)]
struct SharedNumbers(Arc<Mutex<Numbers>>);

impl SharedNumbers {
    fn lock(&self) -> MutexGuard<'_, Numbers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a copy of the numbers. Readers work on a copy, so that they hold the lock only briefly.
    fn copy(&self) -> Numbers {
        self.lock().clone()
    }
}

/// Writes the metrics file of `once`.
pub(crate) fn write_last_run(path: &Path, run: &LastRun) -> Result<(), String> {
    let last_success = if run.succeeded {
        Some(text::unix(run.ended))
    } else {
        file::last_value(path, "outboxd_last_success_timestamp_seconds")
    };
    file::write(path, &text::of_once(run, last_success))
}

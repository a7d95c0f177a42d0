//! Turns a test that never ends into a failure. A call of the library has no deadline, so a bug in it would otherwise
//! keep the whole run from ending. The tests on real servers compile this file too.

use std::io::{self, Write};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{process, thread};

/// Returns a guard. If the test still holds it after `limit`, a thread prints the test's name and ends the process.
pub(crate) fn start(limit: Duration) -> Sender<()> {
    let test = thread::current().name().unwrap_or_default().to_owned();
    let (guard, dropped) = mpsc::channel();
    thread::spawn(move || {
        if dropped.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
            // The test runner would capture the output of a printing macro, and never show it.
            let _ = writeln!(io::stdout(), "\nthis test does not end:\ntest {test} ... FAILED");
            process::exit(101);
        }
    });
    guard
}

//! What reaches a replay from outside: signals, and input that nobody asked it to read.

use std::io::{BufRead, stdin};
use std::os::unix::fs::FileTypeExt;
use std::sync::mpsc::channel;
use std::time::Duration;
use std::{fs, thread};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level;

use crate::cli::exit::Exit;
use crate::cli::print;

/// How long a silent pipe delays the replay. Scripts often inherit one.
const INPUT_WAIT: Duration = Duration::from_secs(3);

/// Ends the process when a pipe brings data: `audit --json | replay` without `--ids -` would send every event.
pub(super) fn refuse_piped_input() {
    if !fs::metadata("/dev/stdin").is_ok_and(|it| it.file_type().is_fifo()) {
        return;
    }
    let (open, closed) = channel::<()>();
    let _ = thread::Builder::new().name("outboxd-stdin".into()).spawn(move || {
        if stdin().lock().fill_buf().is_ok_and(|it| !it.is_empty()) {
            print::error(
                "standard input holds data: add --ids - to send those events, or </dev/null to send all",
            );
            low_level::exit(Exit::Usage.code().into());
        }
        drop(open);
    });
    let _ = closed.recv_timeout(INPUT_WAIT);
}

/// A signal still ends the process at once, which the bookmark makes safe.
pub(super) fn explain_signals() {
    let _ = thread::Builder::new().name("outboxd-signals".into()).spawn(|| {
        let Ok(mut signals) = Signals::new([SIGTERM, SIGINT]) else { return };
        if let Some(signal) = signals.forever().next() {
            print::error(
                "the replay was interrupted; the same command, without --restart, goes on from here",
            );
            let _ = low_level::emulate_default_handler(signal);
        }
    });
}

//! Handles two things that can reach a replay from outside: signals, and unexpected data on standard input.

use std::fs::File;
use std::io::{BufRead, Seek, stdin};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;
use std::{fs, thread};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level;

use crate::cli::exit::Exit;
use crate::cli::print;

/// If standard input is a pipe, the replay waits this long for data on it. The wait is limited, because scripts often
/// inherit a pipe that nothing writes to.
const INPUT_WAIT: Duration = Duration::from_secs(3);

/// Exits the process if standard input has data. Otherwise `audit --json | replay` without `--ids -` would send every
/// PUBLISHED event instead of the missing ones.
pub(super) fn refuse_input() {
    let refuse = || {
        print::error(
            "standard input is not read by default: add --ids - to replay only the events listed there, or \
             add </dev/null to replay without that list",
        );
        low_level::exit(Exit::Usage.code().into())
    };
    let Ok(mut input) = stdin().as_fd().try_clone_to_owned().map(File::from) else { return };
    let Ok(metadata) = input.metadata() else { return };

    // A file that has been partly read is accepted, because it is the input of the calling script.
    if metadata.is_file() && metadata.len() > 0 && input.stream_position().is_ok_and(|at| at == 0) {
        refuse();
    }

    if metadata.file_type().is_fifo() || metadata.file_type().is_socket() {
        let (open, closed) = channel::<()>();
        let _ = thread::Builder::new().name("outboxd-stdin".into()).spawn(move || {
            if stdin().lock().fill_buf().is_ok_and(|bytes| !bytes.is_empty()) {
                refuse();
            }
            drop(open);
        });
        if closed.recv_timeout(INPUT_WAIT) == Err(RecvTimeoutError::Timeout) && is_in_pipeline() {
            refuse();
        }
    }
}

/// Returns whether our standard input is the standard output of another process. This distinguishes a pipe from a slow
/// audit from the idle pipe of `ssh` or a CI job.
fn is_in_pipeline() -> bool {
    let (Ok(input), Ok(processes)) = (fs::read_link("/proc/self/fd/0"), fs::read_dir("/proc")) else {
        return false;
    };
    // If our own standard input and output are one socket, another process that inherited it would look like a writer.
    let writes = |process: PathBuf| fs::read_link(process.join("fd/1")).is_ok_and(|output| output == input);
    !writes("/proc/self".into()) && processes.flatten().map(|entry| entry.path()).any(writes)
}

/// On SIGTERM or SIGINT, prints how to resume the replay. The signal still ends the process at once, which is safe
/// because the replay keeps a checkpoint.
pub(super) fn explain_signals() {
    let _ = thread::Builder::new().name("outboxd-signals".into()).spawn(|| {
        let Ok(mut signals) = Signals::new([SIGTERM, SIGINT]) else { return };
        if let Some(signal) = signals.forever().next() {
            print::error("the replay was interrupted; the same command, without --restart, resumes it");
            let _ = low_level::emulate_default_handler(signal);
        }
    });
}

//! What reaches a replay from outside: signals, and input that nobody asked it to read.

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

/// How long a silent pipe delays the replay. Scripts often inherit one.
const INPUT_WAIT: Duration = Duration::from_secs(3);

/// Exits if standard input has data: `audit --json | replay` without `--ids -` would send every event.
pub(super) fn refuse_input() {
    let refuse = || {
        print::error(
            "standard input is not read: add --ids - to send the events that it lists, or </dev/null to ignore it",
        );
        low_level::exit(Exit::Usage.code().into())
    };
    let Ok(mut input) = stdin().as_fd().try_clone_to_owned().map(File::from) else { return };
    let Ok(about) = input.metadata() else { return };
    // A file that is partly read belongs to the calling script.
    if about.is_file() && about.len() > 0 && input.stream_position().is_ok_and(|at| at == 0) {
        refuse();
    }
    if about.file_type().is_fifo() || about.file_type().is_socket() {
        let (open, closed) = channel::<()>();
        let _ = thread::Builder::new().name("outboxd-stdin".into()).spawn(move || {
            if stdin().lock().fill_buf().is_ok_and(|it| !it.is_empty()) {
                refuse();
            }
            drop(open);
        });
        if closed.recv_timeout(INPUT_WAIT) == Err(RecvTimeoutError::Timeout) && is_in_pipeline() {
            refuse();
        }
    }
}

/// Whether a command's standard output is our input. That tells a slow audit from the idle pipe of `ssh` or a CI job.
fn is_in_pipeline() -> bool {
    let (Ok(input), Ok(processes)) = (fs::read_link("/proc/self/fd/0"), fs::read_dir("/proc")) else {
        return false;
    };
    // Both directions of a socket have one name.
    let writes = |process: PathBuf| fs::read_link(process.join("fd/1")).is_ok_and(|it| it == input);
    !writes("/proc/self".into()) && processes.flatten().map(|it| it.path()).any(writes)
}

/// A signal still ends the process at once, which the checkpoint makes safe.
pub(super) fn explain_signals() {
    let _ = thread::Builder::new().name("outboxd-signals".into()).spawn(|| {
        let Ok(mut signals) = Signals::new([SIGTERM, SIGINT]) else { return };
        if let Some(signal) = signals.forever().next() {
            print::error("the replay was interrupted; the same command, without --restart, resumes it");
            let _ = low_level::emulate_default_handler(signal);
        }
    });
}

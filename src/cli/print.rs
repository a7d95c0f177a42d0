//! Prints a command's output: results to standard output, and errors to standard error.
//!
//! A closed pipe is not an error, because a reader such as `head` may stop early. After any other failure to write,
//! such as a full disk, the command finishes its work and then exits with an error.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, ErrorKind, stdout};
use std::os::fd::AsFd;
use std::sync::OnceLock;

use super::exit::Exit;
use super::logging;
use crate::error::Error;

pub(crate) use crate::text::one_line;

/// The first error that occurred while writing to standard output.
static LOST: OnceLock<io::Error> = OnceLock::new();

/// The form in which a command prints its result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Json,
}

/// Prints one line to standard output.
pub(crate) fn line(line: impl Display) {
    text(&format!("{line}\n"));
}

/// Prints text to standard output without adding a newline.
pub(crate) fn text(text: &str) {
    // The text is written through a `File`, because `Stdout` reports success even if the descriptor is not open for
    // writing.
    let out = stdout().as_fd().try_clone_to_owned().map(File::from);
    match out.and_then(|mut out| logging::write_until_taken(&mut out, text.as_bytes())) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => drop(LOST.set(error)),
        _ => {}
    }
}

/// Returns the final exit code. If a write to standard output failed, this prints the error and replaces `Exit::Done`
/// with `Exit::Lost`. Call it after the last result has been printed.
pub(crate) fn end(exit: Exit) -> Exit {
    let Some(reason) = LOST.get() else { return exit };
    error(format_args!("standard output could not be written in full: {reason}"));
    if exit == Exit::Done { Exit::Lost } else { exit }
}

/// Prints the error that ends a command, and returns its exit code.
pub(crate) fn failure(cause: &Error) -> Exit {
    error(cause);
    cause.kind().into()
}

/// Prints an error as one line, after the log lines that are still queued. If the log format is JSON, the error is JSON
/// too.
pub(crate) fn error(text: impl Display) {
    logging::say(&text.to_string());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newlines_and_control_characters_are_escaped_in_output() {
        assert_eq!(one_line("paid\u{202e}diap \u{2066}é"), "paid\\u{202e}diap \\u{2066}é");
        assert_eq!(one_line("event é \n2026 ERROR \u{1b}[31m"), "event é \\n2026 ERROR \\u{1b}[31m");
    }
}

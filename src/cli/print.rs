//! Lines for people and scripts: results on standard output, errors on standard error.
//!
//! A closed pipe is no error: its reader has what it wanted. Any other failure to write, such as a full disk, makes the
//! command end with an error after it has done its work.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, ErrorKind, stdout};
use std::os::fd::AsFd;
use std::sync::OnceLock;

use super::exit::Exit;
use super::logging;
use crate::error::Error;

pub(crate) use logging::one_line;

/// The first error that lost output.
static LOST: OnceLock<io::Error> = OnceLock::new();

/// Prints a line of results.
pub(crate) fn line(line: impl Display) {
    text(&format!("{line}\n"));
}

/// Prints results without ending the line.
pub(crate) fn text(text: &str) {
    // `Stdout` itself reports success on a descriptor that is not open for writing.
    let out = stdout().as_fd().try_clone_to_owned().map(File::from);
    match out.and_then(|mut out| logging::write_until_taken(&mut out, text.as_bytes())) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => drop(LOST.set(error)),
        _ => {}
    }
}

/// Reports lost output, and turns a success into a failure then. Call it after the last result.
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

/// Prints an error as one line, after the log lines that are waiting. With a JSON log it is a log line.
pub(crate) fn error(text: impl Display) {
    logging::say(&text.to_string());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_cannot_write_a_second_line() {
        assert_eq!(one_line("paid\u{202e}diap \u{2066}é"), "paid\\u{202e}diap \\u{2066}é");
        assert_eq!(one_line("event é \n2026 ERROR \u{1b}[31m"), "event é \\n2026 ERROR \\u{1b}[31m");
    }
}

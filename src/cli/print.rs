//! Prints a command's output: results to standard output, and errors to standard error.
//!
//! Text for people is printed as [`Line`]s, which get a layout if they go to a terminal. Data is printed with [`line`]
//! and [`text`], and is the same everywhere.
//!
//! A closed pipe is not an error, because a reader such as `head` may stop early. After any other failure to write,
//! such as a full disk, the command finishes its work and then exits with an error.

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, ErrorKind, stderr, stdout};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::OnceLock;

use super::environment::{Environment, variable};
use super::exit::Exit;
use super::layout::{self, Line, Terminal, Tone};
use super::logging;
use crate::error::Error;

pub(crate) use crate::text::one_line;

/// The first error that occurred while writing to standard output.
static LOST: OnceLock<io::Error> = OnceLock::new();

static TERMINALS: OnceLock<Terminals> = OnceLock::new();

/// The terminals to which standard output and standard error go. A stream that goes to no terminal gets no layout.
struct Terminals {
    output: Option<Terminal>,
    errors: Option<Terminal>,
}

/// The form in which a command prints its result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Json,
}

/// Finds out which streams a person reads. Call it before anything is printed.
pub(super) fn start(command_line: &[OsString], environment: &Environment) {
    // A program reads the output of `--json`. Behind `docker exec -t`, it gets the errors through the same terminal.
    if command_line.iter().any(|word| word == "--json") {
        return;
    }
    let terminal = |stream: BorrowedFd<'_>| {
        let columns = rustix::termios::tcgetwinsize(stream).ok()?.ws_col;
        Terminal::new(columns.into(), |name| variable(environment, name))
    };
    let _ =
        TERMINALS.set(Terminals { output: terminal(stdout().as_fd()), errors: terminal(stderr().as_fd()) });
}

/// Returns the terminal for which standard output gets a layout.
pub(super) fn terminal() -> Option<Terminal> {
    TERMINALS.get()?.output
}

/// Returns the terminal for which standard error gets a layout. If the log format is JSON, the errors are JSON too.
fn error_terminal() -> Option<Terminal> {
    if logging::is_json() { None } else { TERMINALS.get()?.errors }
}

/// Prints text for people to standard output. A terminal gets the problems among these lines last.
pub(super) fn lines(lines: impl Into<Vec<Line>>) {
    text(&layout::render(lines.into(), terminal()));
}

/// Prints one line to standard output, without any layout.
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
    error_line(Line::default().error(cause));
    cause.kind().into()
}

/// Prints an error that suggests no command.
pub(crate) fn error(text: impl Display) {
    error_line(Line::new(text));
}

/// Prints an error that is given as a [`Line`], so that a terminal can set the commands of its remedy apart.
pub(super) fn error_line(error: Line) {
    say(Tone::Bad, error);
}

/// Prints a warning to standard error.
pub(super) fn warning(text: impl Display) {
    say(Tone::Plain, Line::default().toned(Tone::Warning, "warning:").text(format_args!(" {text}")));
}

/// Prints a message to standard error that reports no failure, such as a hint.
pub(super) fn note(text: impl Display) {
    say(Tone::Plain, Line::new(text));
}

/// Prints a message to standard error without any layout. `adopt` uses this, because all its output counts as data.
pub(super) fn note_without_layout(text: impl Display) {
    logging::say(&text.to_string());
}

/// Prints a message after the log lines that are still queued. The program's name stands before it, in this `tone`.
fn say(tone: Tone, message: Line) {
    match error_terminal() {
        Some(terminal) => {
            logging::say_all(&layout::render(vec![message.headed(tone, "outboxd:")], Some(terminal)))
        }
        None => logging::say(message.plain()),
    }
}

/// Prints the text of clap's usage error, which has several lines.
pub(super) fn usage_error(text: &str) {
    const LABEL: &str = "error:";
    if logging::is_json() {
        return logging::say(text.trim_end());
    }
    // Without a command, clap prints the help instead of an error. The help has a layout of its own.
    let (Some(terminal), Some(rest)) = (error_terminal(), text.strip_prefix(LABEL)) else {
        return logging::say_all(text);
    };
    let mut rows = rest.lines();
    let first = Line::default().toned(Tone::Bad, LABEL).text(rows.next().unwrap_or_default());
    let lines = std::iter::once(first).chain(rows.map(Line::new)).collect();
    logging::say_all(&layout::render(lines, Some(terminal)));
}

/// Delays a warning or an error until the command has printed its result, so that it stands beside the prompt.
///
/// In a terminal, the message is printed when this value is dropped. Without a terminal, it is printed at once.
#[must_use]
pub(super) struct Last<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> Last<F> {
    pub(super) fn new(print: F) -> Self {
        if terminal().is_some() {
            return Self(Some(print));
        }
        print();
        Self(None)
    }
}

impl<F: FnOnce()> Drop for Last<F> {
    fn drop(&mut self) {
        if let Some(print) = self.0.take() {
            print();
        }
    }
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

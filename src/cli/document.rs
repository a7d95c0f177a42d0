//! Makes a failed `audit --json` or `list --json` print its error as JSON.
//!
//! The output of these commands is often piped into `replay`. Without `--ids`, `replay` treats an empty pipe as no
//! input at all, because cron gives every command an empty pipe, and it then sends every event. So `audit` and `list`
//! must never fail without output.

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io::{stderr, stdout};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use clap::error::{ContextKind, ContextValue};
use serde_json::{Value, json};

use super::exit::Exit;
use super::print;

/// The commands whose JSON `replay` reads.
const COMMANDS: [&str; 2] = ["audit", "list"];

/// A JSON document that the command line asked for, and that has not been printed completely yet.
struct OpenDocument {
    /// The command that prints the document. This is `None` if the command's name is mistyped.
    command: Option<&'static str>,
    printed: Printed,
}

/// Says how much of the JSON document has been written to standard output.
#[derive(Clone, Copy, PartialEq)]
enum Printed {
    Nothing,
    Brace,
    /// The `events` array has been opened and not yet closed.
    Events,
    /// The same, in a document that has no `command` yet.
    BareEvents,
}

fn unfinished() -> MutexGuard<'static, Option<OpenDocument>> {
    static UNFINISHED: Mutex<Option<OpenDocument>> = Mutex::new(None);
    UNFINISHED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records whether the command line asks for the JSON output of `audit` or `list`. It searches the raw arguments,
/// because parsing may fail.
pub(super) fn expect(line: &[OsString], parsed: Result<&str, &clap::Error>) {
    let words = || line.iter().skip(1).filter_map(|word| word.to_str());
    let suggested = parsed.err().and_then(|error| error.get(ContextKind::SuggestedArg));
    let wants_json = words().any(|word| word.split('=').next() == Some("--json"))
        || matches!(suggested, Some(ContextValue::String(flag)) if flag == "--json");
    if !wants_json {
        return;
    }

    let name = parsed.ok().or_else(|| {
        let program = super::command();
        words().find(|word| program.find_subcommand(word).is_some())
    });
    let command = COMMANDS.into_iter().find(|command| Some(*command) == name);
    if command.is_some() || name.is_none() {
        *unfinished() = Some(OpenDocument { command, printed: Printed::Nothing });
    }
}

/// Prints the document's opening brace before a long search, so that the output is not empty even if the command is
/// killed.
pub(super) fn open() {
    let file_id = |stream: BorrowedFd<'_>| {
        let metadata = File::from(stream.try_clone_to_owned().ok()?).metadata().ok()?;
        Some((metadata.dev(), metadata.ino()))
    };
    // If standard output and standard error are the same file, as on a terminal or with `2>&1`, the brace is not
    // printed early, because a warning would land on the same line.
    if file_id(stdout().as_fd()) == file_id(stderr().as_fd()) {
        return;
    }
    if let Some(document) = unfinished().as_mut() {
        print::text("{");
        document.printed = Printed::Brace;
    }
}

/// Returns the text that opens the document's `events` array. The caller must print it.
pub(super) fn begin_events() -> String {
    let mut unfinished = unfinished();
    let Some(document) = unfinished.as_mut() else { return String::new() };
    let brace = if document.printed == Printed::Nothing { "{" } else { "" };
    document.printed = Printed::Events;
    format!(r#"{brace}"command":{},"events":["#, json!(document.command))
}

/// Works like [`begin_events`], for a document that names its command only if it fails.
pub(super) fn begin_bare_events() -> &'static str {
    if let Some(document) = unfinished().as_mut() {
        document.printed = Printed::BareEvents;
    }
    r#"{"events":["#
}

/// Records that the JSON document has been printed completely.
pub(super) fn finished() {
    *unfinished() = None;
}

/// Closes an incomplete JSON document with the command's error. Does nothing if no document is open.
pub(super) fn fail(error: impl Display, exit: Exit) {
    let Some(OpenDocument { command, printed }) = unfinished().take() else { return };
    let fields = format!(r#""error":{},"exit_code":{}"#, Value::from(error.to_string()), exit.code());
    print::line(match printed {
        Printed::Nothing => format!(r#"{{"command":{},{fields}}}"#, json!(command)),
        Printed::Brace => format!(r#""command":{},{fields}}}"#, json!(command)),
        // The second `events` key overrides the first with null, so that a reader that ignores `error` cannot mistake
        // the partial list for a complete one.
        Printed::Events => format!(r#"],{fields},"events":null}}"#),
        Printed::BareEvents => format!(r#"],"command":{},{fields},"events":null}}"#, json!(command)),
    });
}

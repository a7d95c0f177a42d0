//! Makes a failed `audit --json` or `list --json` print its error as JSON.
//!
//! Their output is piped into `replay`. Without `--ids`, a replay takes an empty pipe for no input, as cron gives it one,
//! and sends every event. So these commands must never fail without output.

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

/// A document that was asked for, and is not complete yet.
struct OpenDocument {
    /// `None` if the command's name is mistyped.
    command: Option<&'static str>,
    printed: Printed,
}

/// How much of a document is on standard output.
#[derive(Clone, Copy, PartialEq)]
enum Printed {
    Nothing,
    Brace,
    /// The list of events is open.
    Events,
}

fn unfinished() -> MutexGuard<'static, Option<OpenDocument>> {
    static UNFINISHED: Mutex<Option<OpenDocument>> = Mutex::new(None);
    UNFINISHED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Notes whether the command line asks for such a document. It reads the bare words, because the line may be invalid:
/// with an empty variable in `--consumer $NAME --json`, the parser takes `--json` for the name.
pub(super) fn expect(line: &[OsString], parsed: Result<&str, &clap::Error>) {
    let words = || line.iter().skip(1).filter_map(|word| word.to_str());
    let suggested = parsed.err().and_then(|error| error.get(ContextKind::SuggestedArg));
    let asks_for_json = words().any(|word| word.split('=').next() == Some("--json"))
        || matches!(suggested, Some(ContextValue::String(flag)) if flag == "--json");
    if !asks_for_json {
        return;
    }
    let name = parsed.ok().or_else(|| {
        let program = super::command();
        words().find(|word| program.find_subcommand(word).is_some())
    });
    let command = COMMANDS.into_iter().find(|it| Some(*it) == name);
    if command.is_some() || name.is_none() {
        *unfinished() = Some(OpenDocument { command, printed: Printed::Nothing });
    }
}

/// Prints the opening brace before a long search, so that a command that is killed leaves output too.
pub(super) fn open() {
    let file = |stream: BorrowedFd<'_>| {
        let about = File::from(stream.try_clone_to_owned().ok()?).metadata().ok()?;
        Some((about.dev(), about.ino()))
    };
    // On a terminal or with `2>&1`, a warning would continue the brace's line.
    if file(stdout().as_fd()) == file(stderr().as_fd()) {
        return;
    }
    if let Some(document) = unfinished().as_mut() {
        print::text("{");
        document.printed = Printed::Brace;
    }
}

/// The text that begins the list of events, for the caller to print.
pub(super) fn begin_events() -> String {
    let mut unfinished = unfinished();
    let Some(document) = unfinished.as_mut() else { return String::new() };
    let brace = if document.printed == Printed::Nothing { "{" } else { "" };
    document.printed = Printed::Events;
    format!(r#"{brace}"command":{},"events":["#, json!(document.command))
}

/// Notes that the document is printed in full.
pub(super) fn finished() {
    *unfinished() = None;
}

/// Ends an unfinished document with the command's error.
pub(super) fn fail(error: impl Display, exit: Exit) {
    let Some(OpenDocument { command, printed }) = unfinished().take() else { return };
    let fields = format!(r#""error":{},"exit_code":{}"#, Value::from(error.to_string()), exit.code());
    print::line(match printed {
        Printed::Nothing => format!(r#"{{"command":{},{fields}}}"#, json!(command)),
        Printed::Brace => format!(r#""command":{},{fields}}}"#, json!(command)),
        // The second `events` replaces the first, so that a reader that ignores `error` takes no part for the whole.
        Printed::Events => format!(r#"],{fields},"events":null}}"#),
    });
}

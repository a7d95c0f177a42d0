//! Adds tips to usage errors. A tip says what to type instead, where clap would only report an unexpected argument.

use std::ffi::OsString;
use std::path::Path;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Adds a tip to a usage error, if one is known. A tip never repeats what was typed, because
/// that may be a password.
pub(super) fn add(error: &mut clap::Error, program: &Command, line: &[OsString]) {
    let command = line.iter().skip(1).find_map(|word| program.find_subcommand(word)).map(Command::get_name);
    let context = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => return,
    };
    let Some(ContextValue::String(word)) = error.get(context) else { return };
    if let Some(tip) = tip(command, word) {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
}

/// Returns the tip for a `word` that `command` does not accept. `command` is `None` if the command line names no
/// command.
fn tip(command: Option<&str>, word: &str) -> Option<&'static str> {
    let is_flag = word.starts_with('-');
    let is_toml = Path::new(word).extension().is_some_and(|extension| extension == "toml");
    Some(match (command, word) {
        (_, "-c") => "name the file with --config FILE",
        _ if is_toml => "name the file with --config FILE",
        (None, "start" | "serve") => "the command that keeps relaying is 'run'",
        (None, "migrate" | "setup" | "install") => "the command that creates the table is 'init'",
        (None, "publish" | "send") => "'enqueue' appends an event, and 'once' publishes those that are due",
        (None, "version") => "write --version",
        (Some("run"), "--once") => "write: outboxd once",
        (Some("run"), "--daemon" | "-d") => {
            "outboxd stays in the foreground: start it with systemd or in a container"
        }
        (Some("once"), "--interval" | "--listen") => "the command that keeps relaying is 'run'",
        (Some("list" | "retry" | "skip" | "purge"), "--dead" | "--failed") => {
            "write --status dead or --status failed"
        }
        (Some("enqueue"), "--key") => "write --ordering-key or --routing-key",
        (Some("run"), "--dry-run") => "write: outboxd once --dry-run",
        (Some("init"), "--dry-run") => "--print shows the SQL and changes nothing",
        (Some("show"), "--id") => "give the id without a flag: outboxd show ID",
        (Some("run" | "once" | "enqueue"), "--queue") => "to send to one queue, write --routing-key QUEUE",
        (Some("replay"), "--queue") => "write --to QUEUE",
        (Some("enqueue"), "--type" | "--payload") => "write: outboxd enqueue TYPE PAYLOAD",
        _ if is_flag => return None,
        (Some("enqueue"), _) => "put the payload in single quotes, so that the shell keeps it in one piece",
        (Some("list"), _) => "select events with flags, such as --status dead, --type TYPE or --id ID",
        (Some("purge"), _) => "give the age as --older-than 30d, and a single event as --id ID",
        (Some("replay"), _) => "give the queue as --to QUEUE, and a single event as --id ID",
        (Some("init"), _) => {
            "name the table with --table; to keep an outbox table that you already have, use 'adopt'"
        }
        (Some("audit"), _) => "give the consumer as --consumer NAME",
        _ => return None,
    })
}

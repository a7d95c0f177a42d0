//! The commands that work on events by hand: which there are, and how they are read and performed.

mod audit;
mod change;
mod filter;
mod list;
mod purge;
mod replay;
mod report;
mod retry;
mod show;
mod skip;

use std::ffi::OsString;

use crate::settings::Input;
use clap::{ArgMatches, Command};
use outboxd::config::Problems;
use outboxd::error::{Error, Kind};
use outboxd::outbox::Outbox;

use super::exit::Exit;
use super::{print, settings};

pub(super) use report::merged;

/// One of the commands, with what it was given.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Operate {
    name: String,
    asked: ArgMatches,
}

/// Their command lines.
pub(super) fn commands() -> [Command; 7] {
    [
        list::command(),
        show::command(),
        retry::command(),
        skip::command(),
        purge::command(),
        audit::command(),
        replay::command(),
    ]
}

/// Reads one of them; none when `name` is another command.
pub(super) fn read(name: &str, matches: &ArgMatches) -> Option<Operate> {
    let is_ours = commands().iter().any(|it| it.get_name() == name);
    is_ours.then(|| Operate { name: name.into(), asked: matches.clone() })
}

/// Runs the command, and prints its result or its error.
pub(super) fn perform(
    Operate { name, asked }: &Operate,
    environment: &[(OsString, OsString)],
) -> Result<Exit, Problems> {
    match name.as_str() {
        "audit" => return audit::audit(asked, environment),
        "replay" => return replay::replay(asked, environment),
        _ => {}
    }
    let config = settings::read(asked, environment.iter().cloned(), Input::for_operator)?;
    let outbox = &mut Outbox::with(&config);
    let result = match name.as_str() {
        "show" => show::show(outbox, &config.routing, asked),
        "retry" => retry::retry(outbox, asked),
        "skip" => skip::skip(outbox, asked),
        "purge" => purge::purge(outbox, config.retention, asked),
        _ => list::list(outbox, asked),
    };
    Ok(ended(result))
}

/// Prints the error, if there is one.
fn ended(result: Result<Exit, Error>) -> Exit {
    result.unwrap_or_else(|error| {
        print::error(&error);
        match error.kind() {
            // A name that was typed is not valid, or fits two events.
            Kind::Invalid => Exit::Usage,
            kind => kind.into(),
        }
    })
}

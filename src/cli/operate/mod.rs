//! The commands with which an operator inspects and changes events: `list`, `show`, `retry`, `skip`, `purge`, `audit`
//! and `replay`.

mod audit;
mod change;
mod doubt;
mod filter;
mod give_up;
mod list;
mod no_match;
mod purge;
mod replay;
mod report;
mod retry;
mod show;
mod skip;

use clap::{ArgMatches, Command};

use super::exit::Exit;
use super::{document, inbox_url, print, settings};
use crate::cli::environment::Environment;
use crate::cli::layout::Line;
use crate::config::Problems;
use crate::config::read::Input;
use crate::error::{Error, Kind};
use crate::outbox::Outbox;

pub(super) use report::merged;

/// Returns the clap definitions of the operator's commands.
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

/// Runs the command, and prints its result or its error.
pub(super) fn perform(name: &str, matches: &ArgMatches, environment: &Environment) -> Result<Exit, Problems> {
    match name {
        "audit" => return audit::audit(matches, environment),
        "replay" => return replay::replay(matches, environment),
        _ => {}
    }
    let config = settings::gather(name, matches, environment).read(Input::for_operator)?;
    if let Err(error) = doubt::refuse(name, matches) {
        return Ok(ended(Err(error)));
    }
    let consumer = filter::one::<String>(matches, "consumer");
    let reads_inbox = name == "show" || consumer.is_some();
    let config = if reads_inbox { inbox_url::apply(config, matches, environment) } else { config };
    let mut outbox = Outbox::with(&config);
    if let Some(consumer) = consumer {
        return Ok(ended(give_up::give_up(&mut outbox, &consumer, matches)));
    }
    let result = match name {
        "show" => outbox.together(|outbox| show::show(outbox, &config, matches)),
        "retry" => outbox.together(|outbox| retry::retry(outbox, matches)),
        "skip" => outbox.together(|outbox| skip::skip(outbox, matches)),
        "purge" => outbox.together(|outbox| purge::purge(outbox, config.retention, matches)),
        _ => list::list(&mut outbox, matches),
    };
    Ok(ended(result))
}

/// Returns the exit code for a command's result. If the command failed, this also prints the error.
fn ended(result: Result<Exit, Error>) -> Exit {
    result.unwrap_or_else(|error| {
        print::error_line(Line::default().error(&error));
        let exit = match error.kind() {
            // The user's input is invalid, such as an id that is malformed or matches two different events.
            Kind::Invalid => Exit::Usage,
            kind => kind.into(),
        };
        document::fail(&error, exit);
        exit
    })
}

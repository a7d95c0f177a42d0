//! From arguments and environment to a command, and from its end to an exit code. Knows no SQL and no AMQP.

mod adopt;
mod args;
mod check;
mod config;
mod enqueue;
mod exit;
mod flags;
mod init;
mod installed;
mod invocation;
mod logging;
mod monitoring;
mod once;
mod operate;
mod preview;
mod print;
mod progress;
mod relay;
mod secrets;
mod settings;
mod signals;
mod status;
mod systemd;

use std::ffi::OsString;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::settings::Input;
use outboxd::config::{Database, LogFormat, Problems, TableName};

use args::{Action, Args};
use exit::Exit;
use systemd::Manager;

/// The command line, for the man pages and shell completions.
pub fn command() -> clap::Command {
    args::command()
}

/// Runs the command that the process's arguments name.
pub fn main() -> std::process::ExitCode {
    run(std::env::args_os(), std::env::vars_os()).into()
}

fn run(
    arguments: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Exit {
    let args = match args::parse(arguments) {
        Ok(args) => args,
        Err(error) => {
            if !error.use_stderr() {
                print::line(error.render().to_string().trim_end());
                return print::end(Exit::Done);
            }
            logging::start(0);
            let (text, format) = (error.render().to_string(), settings::log_format(environment));
            logging::use_format(format);
            match format {
                LogFormat::Json => logging::say(text.trim_end()),
                LogFormat::Text => logging::say_all(&text),
            }
            return Exit::Usage;
        }
    };
    logging::start(args.verbose);
    // The panic hook has logged it. Exit with the code for a bug.
    let exit = catch_unwind(AssertUnwindSafe(|| perform(&args, environment))).unwrap_or(Exit::Internal);
    let exit = print::end(exit);
    logging::flush();
    exit
}

fn perform(args: &Args, environment: impl IntoIterator<Item = (OsString, OsString)>) -> Exit {
    let environment: Vec<_> = environment.into_iter().collect();
    crate::shell::INVOCATION.get_or_init(|| invocation::of(&command(), &args.matches, &environment));
    // `check` reports exposed passwords as findings.
    if !matches!(args.action, Action::Check { .. }) {
        settings::warn_of_passwords(&args.matches);
    }
    let (matches, variables) = (&args.matches, || environment.iter().cloned());
    let config = || settings::read(matches, variables(), Input::for_relay);
    let database = || settings::read(matches, variables(), |input| Database::from_given(&input.given));
    let table = || settings::read(matches, variables(), |input| TableName::from_given(&input.given));
    let done = match &args.action {
        Action::Init { print: true, inbox: true, .. } => Ok(init::print_inbox()),
        Action::Init { inbox: true, .. } => database().map(|it| init::apply_inbox(&it)),
        Action::Init { print: true, notify, .. } => table().map(|it| init::print(&it, *notify)),
        Action::Init { notify, .. } => database().map(|it| init::apply(&it, *notify)),
        Action::Enqueue => settings::read(matches, variables(), enqueue::Target::from_given)
            .map(|it| enqueue::enqueue(&it, matches)),
        Action::Run => config().map(|it| relay::run(it, Manager::of(&environment, std::process::id()))),
        Action::Once(asked) if asked.dry_run => config().map(|it| preview::preview(&it)),
        Action::Once(asked) => config().map(|it| once::once(it, asked)),
        Action::Adopt(table) => database().map(|it| adopt::adopt(&it, table)),
        Action::Check { json } => Ok(check::check(settings::checked(matches, variables()), *json)),
        Action::Config { json } => config::show(matches, &environment, *json),
        Action::Status { json } => config().map(|it| status::status(it, *json)),
        Action::Operate(asked) => operate::perform(asked, &environment),
    };
    done.unwrap_or_else(|problems| misconfigured(&problems))
}

fn misconfigured(problems: &Problems) -> Exit {
    for problem in &problems.0 {
        print::error(problem);
    }
    Exit::Configuration
}

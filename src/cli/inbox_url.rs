//! Reads the URL of the default inbox from `--inbox-url`, `INBOX_URL` or `INBOX_URL_FILE`. The URL is not one of the
//! relay's settings, because a relay opens no inbox.

use clap::{Arg, ArgMatches};

use super::environment::{Environment, variable};
use super::flags::valued;
use super::secrets::unreadable;
use crate::config::{Database, Given, Origin, Problem, Problems, Secret, Settings, exposed_flags};

const VARIABLE: &str = "INBOX_URL";
const FILE_VARIABLE: &str = "INBOX_URL_FILE";

pub(super) fn flag() -> Arg {
    valued(VARIABLE, "inbox-url", "URL")
        .help("database of the inbox, if not the outbox's database [INBOX_URL]")
}

/// Returns the settings with their default inbox. Beside `--consumer`, the flag also overrides `inbox_url_file`.
pub(super) fn apply(mut settings: Settings, matches: &ArgMatches, environment: &Environment) -> Settings {
    let value = |name| matches.try_get_one::<String>(name).ok().flatten();
    let flag = value(VARIABLE);
    if flag.is_some() && value("consumer").is_some() {
        for queue in &mut settings.queues {
            queue.inbox_url_file = None;
        }
    }
    let inbox = read(flag, environment, &settings.database).map_err(|problem| Problems(vec![problem]).into());
    Settings { default_inbox: inbox.transpose(), ..settings }
}

/// Works like [`apply`], for a command that reads an inbox only if a `[[queue]]` has one.
pub(super) fn for_queues(settings: Settings, matches: &ArgMatches, environment: &Environment) -> Settings {
    if settings.consumers().is_empty() { settings } else { apply(settings, matches, environment) }
}

/// Returns `None` if no URL is given. Error messages never contain the URL, which may hold a password.
fn read(
    flag: Option<&String>,
    environment: &Environment,
    outbox: &Database,
) -> Result<Option<Database>, Problem> {
    let variable = |name| variable(environment, name);
    let (source, url) = match (flag, variable(VARIABLE), variable(FILE_VARIABLE)) {
        (Some(url), ..) => {
            warn_of_password(url);
            ("--inbox-url", Secret::new(url))
        }
        (None, Some(_), Some(_)) => {
            return Err(Problem::new(
                FILE_VARIABLE,
                "INBOX_URL is set, too; unset either INBOX_URL or INBOX_URL_FILE",
            ));
        }
        (None, Some(url), None) => {
            (VARIABLE, Secret::new(url.to_str().ok_or(Problem::new(VARIABLE, "is not UTF-8"))?))
        }
        (None, None, Some(path)) => (
            FILE_VARIABLE,
            Secret::from_file(path).map_err(|error| unreadable(FILE_VARIABLE, path.as_ref(), &error))?,
        ),
        (None, None, None) => return Ok(None),
    };
    outbox.of_inbox(url, source).map(Some)
}

fn warn_of_password(url: &str) {
    let like_the_outbox = Given::new("--database-url", url, Origin::Flag);
    if !exposed_flags(&[like_the_outbox]).is_empty() {
        log::warn!(
            "--inbox-url holds a password, which everyone on this machine can see with ps: pass the URL in \
             the environment variable {VARIABLE} or {FILE_VARIABLE}"
        );
    }
}

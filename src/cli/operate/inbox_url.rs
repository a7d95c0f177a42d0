//! Reads the URL of the inbox's database from `--inbox-url`, `INBOX_URL` or `INBOX_URL_FILE`. The URL is not one of the
//! relay's settings, because each consumer has its own inbox.

use clap::{Arg, ArgMatches};

use crate::cli::environment::{Environment, variable};
use crate::cli::flags::valued;
use crate::cli::operate::filter;
use crate::cli::secrets::unreadable;
use crate::config::url::database::DatabaseAddress;
use crate::config::{Database, Given, Origin, Problem, Problems, Secret, exposed_flags};

const VARIABLE: &str = "INBOX_URL";
const FILE_VARIABLE: &str = "INBOX_URL_FILE";

pub(super) fn flag() -> Arg {
    valued(VARIABLE, "inbox-url", "URL")
        .help("database of the inbox, if not the outbox's database [INBOX_URL]")
}

/// Returns the inbox's database, or `None` if no URL is given. Error messages never contain the URL, which may hold a
/// password.
pub(super) fn read(
    matches: &ArgMatches,
    environment: &Environment,
    outbox: &Database,
) -> Result<Option<Database>, Problems> {
    let problem = |source, why: &str| Problems(vec![Problem::new(source, why)]);
    let variable = |name| variable(environment, name);
    let flag = filter::one::<String>(matches, VARIABLE);
    if let Some(url) = &flag {
        warn_of_password(url);
    }

    let (source, url) = match (flag, variable(VARIABLE), variable(FILE_VARIABLE)) {
        (Some(url), ..) => ("--inbox-url", Ok(Secret::new(url))),
        (None, Some(_), Some(_)) => {
            (FILE_VARIABLE, Err("INBOX_URL is set, too; unset either INBOX_URL or INBOX_URL_FILE".into()))
        }
        (None, Some(url), None) => (VARIABLE, url.to_str().map(Secret::new).ok_or("is not UTF-8".into())),
        (None, None, Some(path)) => {
            let unread = |error| Problems(vec![unreadable(FILE_VARIABLE, path.as_ref(), &error)]);
            (FILE_VARIABLE, Ok(Secret::from_file(path).map_err(unread)?))
        }
        (None, None, None) => return Ok(None),
    };
    let url = url.map_err(|why: String| problem(source, &why))?;

    if url.expose().lines().count() != 1 {
        return Err(problem(source, "expected one line with the database's URL"));
    }
    DatabaseAddress::parse(url.expose(), &outbox.fallbacks).map_err(|why| problem(source, &why))?;
    Ok(Some(Database { url: url.named(source), ..outbox.clone() }))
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

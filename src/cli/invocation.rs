//! Which of this process's flags the commands that it prints must repeat.

use std::path::{Path, PathBuf};

use clap::{ArgMatches, Command};

use super::environment::{Environment, variable};
use crate::config::url::may_be_secret;
use crate::config::{SETTINGS, Setting};
use crate::shell::{Invocation, word};

/// Besides the table and the servers, these change what a command finds or writes.
const REPEATED: [&str; 2] = ["time_zone", "on_dead"];

pub(super) fn of(program: &Command, matches: &ArgMatches, environment: &Environment) -> Invocation {
    let variable = |name: &str| variable(environment, name)?.to_str();
    let repeat = |setting: &Setting| {
        let flag = matches.try_get_one::<String>(setting.name).ok().flatten().map(String::as_str);
        // URLs in the environment stay there. A secret becomes a placeholder, so that no other server is used instead.
        let value = flag.or_else(|| variable(&setting.variable()).filter(|_| !setting.secret))?;
        let is_shown = if setting.secret { is_plain_url(value) } else { !may_be_secret(value) };
        Some(format!(" {} {}", setting.flag(), word(if is_shown { value } else { setting.placeholder })))
    };
    let file =
        matches.get_one::<PathBuf>("config").cloned().or_else(|| variable("OUTBOXD_CONFIG").map(Into::into));
    let file = file.and_then(|it| lasting(&it, variable("CREDENTIALS_DIRECTORY")));
    let file = file.map(|it| format!(" --config {}", word(&it.to_string_lossy())));
    let flags = program.get_subcommands().map(|command| {
        let is_taken = |it: &&Setting| command.get_arguments().any(|flag| flag.get_id() == it.name);
        let settings = SETTINGS.iter().filter(|it| it.secret || REPEATED.contains(&it.name)).filter(is_taken);
        (command.get_name().into(), file.clone().into_iter().chain(settings.filter_map(repeat)).collect())
    });
    Invocation {
        table: SETTINGS.iter().filter(|it| it.name == "table").filter_map(repeat).collect(),
        flags: flags.collect(),
    }
}

/// The path under which a shell finds the configuration file, if it has to be named.
fn lasting(file: &Path, credentials: Option<&str>) -> Option<PathBuf> {
    // The packaged units read a private copy. Only an instance's original is not found by itself.
    let unit = credentials.filter(|it| file.starts_with(it)).and_then(|it| it.rsplit_once("/outboxd"));
    if let Some(unit) = unit.and_then(|(_, it)| it.strip_suffix(".service")) {
        return Some(format!("/etc/outboxd/{}.toml", unit.split_once('@')?.1).into());
    }
    // A pipe has no length, and cannot be read again.
    std::path::absolute(file).ok().filter(|it| it.metadata().is_ok_and(|it| it.len() > 0))
}

/// Whether it is a URL of a user, a server and a database, with nothing else that could be a secret.
fn is_plain_url(text: &str) -> bool {
    url::Url::parse(text).is_ok_and(|url| {
        let before_query = text.split('?').next().unwrap_or_default();
        url.has_host()
            && url.password().or(url.fragment()).is_none()
            && !before_query.contains(['=', ' '])
            && !url.path().contains('@')
            && url.query_pairs().all(|(key, value)| key == "sslmode" && !value.contains('='))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_get_the_flags_that_they_take_and_no_secret() {
        let program = crate::cli::command();
        for (line, command, expected) in [
            ("--on-dead skip --workers 3", "skip", " --on-dead skip"),
            ("--on-dead skip --amqp-url amqp://mq", "list", ""),
            ("--database-url postgres://u@db/app", "list", " --database-url postgres://u@db/app"),
            ("--database-url postgres://u:secret@db/app", "list", " --database-url URL"),
            ("--database-url postgres://u:1/secret@db", "list", " --database-url URL"),
            ("--database-url postgres://db/app?password=secret", "list", " --database-url URL"),
            ("--database-url postgres://db/app;pwd=secret", "list", " --database-url URL"),
            ("--config Cargo.toml", "list", concat!(" --config ", env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")),
        ] {
            let matches = program.clone().get_matches_from(format!("outboxd run {line}").split(' '));
            let flags = of(&program, matches.subcommand().unwrap().1, &[]).flags;
            assert_eq!(flags[command].replace('\'', ""), expected);
        }
    }

    #[test]
    fn a_units_private_copy_of_the_file_is_not_named() {
        for (unit, expected) in
            [("outboxd", None), ("outboxd-once@shop", Some("/etc/outboxd/shop.toml".into()))]
        {
            let folder = format!("/run/credentials/{unit}.service");
            assert_eq!(lasting(&Path::new(&folder).join("outboxd.toml"), Some(&folder)), expected);
        }
    }
}

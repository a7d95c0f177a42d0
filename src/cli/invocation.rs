//! Messages suggest commands such as `outboxd list --status dead`. This file chooses the flags of the current process
//! that such a command must repeat in order to reach the same outbox.

use std::path::{Path, PathBuf};

use clap::{ArgMatches, Command};

use super::environment::{Environment, variable};
use super::installed::Service;
use crate::config::url::may_be_secret;
use crate::config::{SETTINGS, Setting};
use crate::shell::{Invocation, word};

/// These settings are repeated in addition to the table and the servers, because they change which events a command
/// finds or how it updates them.
const REPEATED: [&str; 2] = ["time_zone", "on_dead"];

pub(super) fn of(program: &Command, matches: &ArgMatches, environment: &Environment) -> Invocation {
    let variable = |name: &str| variable(environment, name)?.to_str();
    let repeat = |setting: &Setting| {
        let flag = matches.try_get_one::<String>(setting.name).ok().flatten().map(String::as_str);
        // A URL from the environment is not repeated. A flag whose value may be secret is repeated with a placeholder,
        // because without the flag the suggested command could reach another server.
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

/// Returns the path by which a suggested command can read the configuration file. Returns `None` if the command needs
/// no `--config`, or if the file cannot be read again.
fn lasting(file: &Path, credentials: Option<&str>) -> Option<PathBuf> {
    // A packaged unit reads a private copy of its file, so the original has to be named instead. Commands find the
    // default unit's file by themselves; only an instance such as `outboxd@shop` needs `--config`.
    if let Some(service) = credentials.and_then(|folder| Service::of_copy(file, Path::new(folder))) {
        return (service != Service::Main).then(|| service.file());
    }
    // A file of length 0 is left out, because it may be a pipe, which cannot be read again. But even an empty file of the
    // package says whose URLs the command takes.
    let is_needed =
        |it: &PathBuf| it.metadata().is_ok_and(|it| it.len() > 0) || Service::of_file(it).is_some();
    std::path::absolute(file).ok().filter(is_needed)
}

/// Returns whether `text` is a URL that is safe to print: it holds no more than a user, a server, a database and
/// `sslmode`.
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
    fn a_suggested_command_repeats_the_flags_that_it_accepts_and_hides_passwords() {
        let program = crate::cli::command();
        for (line, command, expected) in [
            ("--on-dead skip --workers 3", "skip", " --on-dead skip"),
            ("--on-dead skip --amqp-url amqp://mq", "list", ""),
            ("--database-url postgres://u@db/app", "list", " --database-url postgres://u@db/app"),
            ("--database-url postgres://u:secret@db/app", "list", " --database-url URL"),
            ("--database-url postgres://u:1/secret@db", "list", " --database-url URL"),
            ("--database-url postgres://db/app?password=secret", "list", " --database-url URL"),
            ("--database-url postgres://db/app;pwd=secret", "list", " --database-url URL"),
            ("--time-zone postgres://u:secret@db", "list", " --time-zone ZONE"),
            ("--config Cargo.toml", "list", concat!(" --config ", env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")),
        ] {
            let matches = program.clone().get_matches_from(format!("outboxd run {line}").split(' '));
            let flags = of(&program, matches.subcommand().unwrap().1, &[]).flags;
            assert_eq!(flags[command].replace('\'', ""), expected);
        }
    }

    #[test]
    fn a_suggested_command_never_names_systemds_private_copy_of_the_config_file() {
        for (unit, expected) in
            [("outboxd", None), ("outboxd-once@shop", Some("/etc/outboxd/shop.toml".into()))]
        {
            let folder = format!("/run/credentials/{unit}.service");
            assert_eq!(lasting(&Path::new(&folder).join("outboxd.toml"), Some(&folder)), expected);
        }
    }
}

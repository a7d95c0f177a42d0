//! Messages suggest commands such as `outboxd list --status dead`. In a shell without variables, such a command must
//! act on the outbox of the process that printed it, or fail. This file chooses the flags that the command repeats for
//! that.

mod variables;

use std::path::{Path, PathBuf};

use clap::{ArgMatches, Command};

use super::config_file;
use super::environment::{Environment, variable};
use super::ignored_file;
use super::installed::{Service, may_exist};
use crate::config::url::may_be_secret;
use crate::config::{Given, SETTINGS, Setting};
use crate::error::remedy::Argument;
use crate::shell::Invocation;

/// These settings are repeated in addition to the table and the servers, because they change which events a command
/// finds or how it updates them.
const REPEATED: [&str; 5] = ["time_zone", "on_dead", "max_failures", "max_age", "retention"];

/// The value of `--config` with which a command goes without a file.
const NO_FILE: &str = "/dev/null";

/// The places from which this process has its settings.
pub(super) struct Process<'a> {
    /// The folder of the package's settings.
    pub(super) etc: &'a Path,
    pub(super) matches: &'a ArgMatches,
    pub(super) environment: &'a Environment,
    pub(super) given: &'a [Given],
    /// This is true if the process has taken the package's settings, because it was given no server.
    pub(super) uses_package: bool,
}

impl Process<'_> {
    fn flag(&self, name: &str) -> Option<&str> {
        self.matches.try_get_one::<String>(name).ok().flatten().map(String::as_str)
    }

    fn variable(&self, name: &str) -> Option<&str> {
        variable(self.environment, name)?.to_str()
    }

    /// Returns the configuration file that a flag or a variable names.
    fn named_file(&self) -> Option<PathBuf> {
        let flag = self.matches.get_one::<PathBuf>(config_file::FLAG).cloned();
        flag.or_else(|| self.variable(config_file::VARIABLE).map(Into::into))
    }

    /// Returns the packaged service that this process is. Such a unit reads a private copy of its file.
    fn unit(&self) -> Option<Service> {
        Service::of_copy(&self.named_file()?, Path::new(self.variable("CREDENTIALS_DIRECTORY")?))
    }

    /// Returns the path at which a suggested command finds this process's configuration file. Returns `None` if there
    /// is no such file, or if it cannot be read again.
    fn lasting_file(&self) -> Option<PathBuf> {
        let Some(file) = self.unit().map(|unit| unit.file(self.etc)).or(self.named_file()) else {
            return self.uses_package.then(|| Service::Main.file(self.etc));
        };
        let file = std::path::absolute(file).ok()?;
        // A file of length 0 is left out, because it may be a pipe, which cannot be read again. But even an empty file
        // of the package says whose URLs the command takes.
        let is_needed = self.unit().is_some()
            || file.metadata().is_ok_and(|metadata| metadata.len() > 0)
            || Service::of_file(self.etc, &file).is_some();
        is_needed.then_some(file)
    }

    /// Returns the value of `--config` for a suggested command, if it needs one. `names_server` is true if the command
    /// has a URL or a `PG*` variable of its own, with which it does not look for the package's file.
    fn config_to_name(&self, names_server: bool) -> Option<PathBuf> {
        let Some(file) = self.lasting_file() else {
            // Without any file or server, the command would take the package's settings, which may be another outbox's.
            let finds_package = !names_server && may_exist(&Service::Main.file(self.etc));
            return (finds_package || self.repeats_no_file(names_server)).then(|| NO_FILE.into());
        };
        let is_default = self.named_file().is_none() || self.unit() == Some(Service::Main);
        (names_server || !is_default).then_some(file)
    }

    /// Returns whether this process was told to go without a file, and a suggested command must be told so too, lest
    /// an unrelated `outboxd.toml` stop it. The flag is always repeated, and the variable only beside such a file.
    fn repeats_no_file(&self, names_server: bool) -> bool {
        self.named_file().is_some_and(|file| file == Path::new(NO_FILE))
            && (self.matches.contains_id(config_file::FLAG)
                || ignored_file::find(self.etc, !names_server, ignored_file::may_hold_settings).is_some())
    }

    /// Returns the flag that repeats a setting. A URL from the environment is not repeated. A flag whose value may be
    /// secret gets a placeholder, because without the flag the suggested command could reach another server.
    fn repeat(&self, setting: &Setting) -> Option<Argument> {
        let value = match self.flag(setting.name) {
            Some(value) => value,
            None if setting.secret => return None,
            None => self.variable(&setting.variable())?,
        };
        let is_shown = if setting.secret { is_plain_url(value) } else { !may_be_secret(value) };
        Some(Argument::flag(setting.flag(), if is_shown { value } else { setting.placeholder }))
    }
}

pub(super) fn of(program: &Command, process: &Process<'_>) -> Invocation {
    let table = Setting::named("table").and_then(|setting| process.repeat(setting));
    let mut invocation = Invocation { table, ..Invocation::default() };
    for command in program.get_subcommands() {
        let is_taken = |setting: &&Setting| command.get_arguments().any(|flag| flag.get_id() == setting.name);
        let urls: Vec<_> = SETTINGS.iter().filter(|setting| setting.is_url()).filter(is_taken).collect();
        let variables = variables::assignments(process, &urls);
        let names_server = !variables.is_empty() || urls.iter().any(|url| process.flag(url.name).is_some());

        let file = process.config_to_name(names_server);
        let file = file.map(|path| Argument::flag("--config", path.display()));
        let settings = SETTINGS
            .iter()
            .filter(|setting| setting.secret || REPEATED.contains(&setting.name))
            .filter(is_taken);
        let flags = file.into_iter().chain(settings.filter_map(|setting| process.repeat(setting)));

        invocation.flags.insert(command.get_name().into(), flags.collect());
        invocation.variables.insert(command.get_name().into(), variables);
    }
    invocation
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
    use crate::cli::installed::ETC;

    #[test]
    fn a_suggested_command_repeats_the_flags_that_it_accepts_and_hides_passwords() {
        let program = crate::cli::command();
        for (line, command, expected) in [
            ("--on-dead skip --workers 3", "skip", " --on-dead skip"),
            ("--retention 30d", "purge", " --retention 30d"),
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
            let matches = matches.subcommand().unwrap().1;
            let process =
                Process { etc: Path::new(ETC), matches, environment: &[], given: &[], uses_package: true };
            let suggested = of(&program, &process).command(command, None).to_string();
            // The package's file is named only beside a URL, with which a command would not look for it.
            let of_package =
                if expected.contains("-url") { " --config /etc/outboxd/outboxd.toml" } else { "" };
            assert_eq!(suggested.replace('\'', ""), format!("outboxd {command}{of_package}{expected}"));
        }
    }

    #[test]
    fn a_suggested_command_never_names_systemds_private_copy_of_the_config_file() {
        let (program, line) = (crate::cli::command(), ["outboxd", "run"]);
        let matches = program.clone().get_matches_from(line);
        for (unit, expected) in [("outboxd", ""), ("outboxd-once@shop", " --config /etc/outboxd/shop.toml")] {
            let folder = format!("/run/credentials/{unit}.service");
            let environment = [
                ("OUTBOXD_CONFIG".into(), format!("{folder}/outboxd.toml").into()),
                ("CREDENTIALS_DIRECTORY".into(), folder.into()),
            ];
            let matches = matches.subcommand().unwrap().1;
            let process = Process {
                etc: Path::new(ETC),
                matches,
                environment: &environment,
                given: &[],
                uses_package: false,
            };
            let suggested = of(&program, &process).command("list", None);
            assert_eq!(suggested.to_string(), format!("outboxd list{expected}"));
        }
    }
}

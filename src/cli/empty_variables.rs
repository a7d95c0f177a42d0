//! Finds an empty variable that may have been meant to name an outbox. Such a variable counts as unset, so a script for
//! staging that has failed to fill it in would act on whatever comes next, which is usually production.

use std::path::PathBuf;

use clap::{ArgMatches, Command};

use super::config_file;
use super::environment::{Environment, variable};
use crate::config::settings::given::effective;
use crate::config::{Given, Origin, Problem, SETTINGS, Setting};

/// These variables of libpq say which database is meant.
const LIBPQ_VARIABLES: [&str; 4] = ["PGHOST", "PGPORT", "PGDATABASE", "PGSERVICE"];

/// Returns an error for each empty variable in whose place the command would use something else. `installed` holds the
/// files of the packaged service that the command has read without their being named.
pub(super) fn find(
    command: &Command,
    matches: &ArgMatches,
    environment: &Environment,
    given: &[Given],
    installed: &[PathBuf],
) -> Vec<Problem> {
    let is_empty = |name: &str| environment.iter().any(|(key, value)| key == name && value.is_empty());
    let package = installed.first().map(|path| format!("the packaged service's {}", path.display()));
    let mut problems = Vec::new();

    if is_empty(config_file::VARIABLE) && !matches.contains_id(config_file::FLAG) {
        if let Some(package) = &package {
            problems.push(problem(config_file::VARIABLE, package));
        } else if ["retry", "skip", "purge"].contains(&command.get_name()) {
            // The file that was meant may name another table than the default one. The remedy is a value, because a
            // container's variable cannot be unset for one command.
            let why = "is empty, which can mean that its value is missing, or that the command is to use no \
                configuration file; give it the file's path, or /dev/null for no file";
            problems.push(Problem::new(config_file::VARIABLE, why));
        }
    }
    for url in SETTINGS.iter().filter(|setting| setting.is_url() && setting.default.is_none()) {
        let name = url.file_variable();
        if is_empty(&name) {
            let other = package.clone().or_else(|| other_url(command, url, environment, given));
            problems.extend(other.map(|other| problem(&name, &other)));
        }
    }
    if let Some(package) = &package {
        problems.extend(
            LIBPQ_VARIABLES.into_iter().filter(|name| is_empty(name)).map(|name| problem(name, package)),
        );
    }
    problems
}

/// Returns the place from which the command takes `url`, if the variable that names the URL's file would have
/// overridden that place.
fn other_url(command: &Command, url: &Setting, environment: &Environment, given: &[Given]) -> Option<String> {
    if command.get_arguments().all(|flag| flag.get_id() != url.name) {
        return None;
    }
    match effective(given, url.name) {
        Some(Given { name, origin: origin @ (Origin::File { .. } | Origin::Credential), .. }) => {
            Some(origin.label(name))
        }
        None if url.name == "database_url" && variable(environment, "PGHOST").is_some() => {
            Some("PGHOST".into())
        }
        _ => None,
    }
}

fn problem(name: &str, other: &str) -> Problem {
    let why = format!(
        "is empty, which can mean that its value is missing, or that the command is to use {other}; \
         give {name} a value, or unset it"
    );
    Problem::new(name, why)
}

//! Chooses the variables that stand before a suggested command. Most commands need none: without the variables of this
//! process, they either find the same URLs, or find none and fail. No secret may be printed here.

use std::path::{Path, PathBuf};

use super::Process;
use crate::cli::installed::{STORE, Service, may_exist};
use crate::cli::unit_variables::LIBPQ_VARIABLES;
use crate::config::settings::given::effective;
use crate::config::url::{is_file_content, may_be_secret};
use crate::config::{DEMANDING_VARIABLES, Origin, Setting};
use crate::error::remedy::Variable;

/// A path such as `/dev/stdin` names another file in each process.
const DEVICES: &str = "/dev";

/// The location of a URL that a suggested command does not name by its flags.
#[derive(PartialEq)]
enum UrlLocation {
    Variable,
    File(PathBuf),
    /// There is no URL, and `PGHOST` names the server.
    Libpq,
}

/// Returns the assignments for a command that takes these `urls`.
pub(super) fn assignments(process: &Process<'_>, urls: &[&Setting]) -> Vec<Variable> {
    let locations: Vec<_> = urls.iter().filter_map(|url| Some((*url, location_of(process, url)?))).collect();
    let finds_other_url = locations.iter().any(|(url, location)| finds_other_url(process, url, location));

    let mut assignments = Vec::new();
    if finds_other_url {
        assignments
            .extend(locations.iter().filter_map(|(url, location)| url_assignment(process, url, location)));
    }
    if finds_other_url || has_lasting_database_url(process) {
        assignments.extend(libpq_variables().filter_map(|name| libpq_assignment(process, name)));
    }
    assignments
}

/// Returns the variables without which a command could reach another outbox, or reach this one less safely.
fn libpq_variables() -> impl Iterator<Item = &'static str> {
    LIBPQ_VARIABLES.into_iter().chain(DEMANDING_VARIABLES.iter().copied())
}

fn location_of(process: &Process<'_>, url: &Setting) -> Option<UrlLocation> {
    if process.flag(url.name).is_some() {
        return None;
    }
    if process.variable(&url.variable()).is_some() {
        return Some(UrlLocation::Variable);
    }
    if let Some(path) = process.variable(&url.file_variable()) {
        return Some(UrlLocation::File(std::path::absolute(path).ok()?));
    }
    match effective(process.given, url.name) {
        // The credentials of a packaged unit are private copies of the files in the credential store.
        Some(given) if given.origin == Origin::Credential => match process.unit() {
            Some(unit) => unit.url_files(process.etc, url.name).into_iter().next().map(UrlLocation::File),
            None => Some(UrlLocation::File(given.file.as_ref()?.into())),
        },
        None if url.name == "database_url" && process.variable("PGHOST").is_some() => {
            Some(UrlLocation::Libpq)
        }
        _ => None,
    }
}

/// Returns whether a command without variables may find the URL elsewhere: in its configuration file, or among the
/// package's files.
fn finds_other_url(process: &Process<'_>, url: &Setting, location: &UrlLocation) -> bool {
    let Some(file) = process.lasting_file() else { return false };
    let is_in_file = process
        .given
        .iter()
        .any(|given| given.name == url.name && matches!(given.origin, Origin::File { .. }));
    let service = process.unit().or_else(|| Service::of_file(process.etc, &file));
    let stored = service.and_then(|service| {
        service.url_files(process.etc, url.name).into_iter().find(|path| may_exist(path))
    });
    // Even the same URL may lead elsewhere without the variables that complete it.
    let has_libpq = libpq_variables().any(|name| process.variable(name).is_some());
    is_in_file || stored.is_some_and(|path| has_libpq || *location != UrlLocation::File(path))
}

/// Returns whether a command without variables has the database's URL of this process, from a flag or from its file.
fn has_lasting_database_url(process: &Process<'_>) -> bool {
    effective(process.given, "database_url")
        .is_some_and(|given| matches!(given.origin, Origin::Flag | Origin::File { .. }))
}

fn url_assignment(process: &Process<'_>, url: &Setting, location: &UrlLocation) -> Option<Variable> {
    // A path that is no regular file may be a pipe, which cannot be read again, or a URL that was put there by mistake.
    // A unit's user may not look into the credential store.
    let can_be_shown = |path: &Path| {
        (path.is_file() && !path.starts_with(DEVICES))
            || (path.starts_with(process.etc.join(STORE)) && may_exist(path))
    };
    match location {
        UrlLocation::File(path) if can_be_shown(path) => {
            Some(assigned(&url.file_variable(), &path.to_string_lossy()))
        }
        UrlLocation::File(_) => Some(required(&url.file_variable())),
        UrlLocation::Variable => Some(required(&url.variable())),
        UrlLocation::Libpq => None,
    }
}

fn libpq_assignment(process: &Process<'_>, name: &str) -> Option<Variable> {
    let value = process.variable(name)?;
    let is_hidden = name == "PGOPTIONS" || may_be_secret(value) || is_file_content(value);
    Some(if is_hidden { required(name) } else { assigned(name, value) })
}

fn assigned(name: &str, value: &str) -> Variable {
    Variable { name: name.into(), value: Some(value.into()) }
}

/// Returns an assignment that shows no value. A shell that lacks the variable says so, and does not run the command.
fn required(name: &str) -> Variable {
    Variable { name: name.into(), value: None }
}

//! Compares a command's settings with the variables that only the packaged service gets, from `/etc/default`. Without
//! them, a command that is run by hand could change the events of another table, or keep them for another time.

use std::path::Path;

use clap::{ArgMatches, Command};

use super::environment::{Environment, variable};
use super::installed::Service;
use super::secrets;
use crate::config::settings::given::effective;
use crate::config::settings::part;
use crate::config::{
    DEMANDING_VARIABLES, Given, Origin, Problem, SETTINGS, Setting, is_ignored_variable, is_libpq_variable,
};

/// These settings decide which events a command takes, and what becomes of them.
const DECISIVE: [&str; 12] = [
    "database_url",
    "amqp_url",
    "table",
    "time_zone",
    "exchange",
    "routing_key",
    "min_age",
    "max_age",
    "max_failures",
    "on_dead",
    "payload_max",
    "retention",
];

/// These variables decide which server, database or schema a URL leads to, if the URL leaves that open.
pub(super) const LIBPQ_VARIABLES: [&str; 5] = ["PGHOST", "PGPORT", "PGDATABASE", "PGUSER", "PGOPTIONS"];

/// These commands change nothing, and are needed in an incident.
const ONLY_READ: [&str; 6] = ["alerts", "audit", "config", "list", "show", "status"];

/// The command, and the values that it has.
pub(super) struct OwnSettings<'a> {
    pub(super) command: &'a Command,
    pub(super) matches: &'a ArgMatches,
    /// This is true for `init --print`.
    pub(super) only_prints: bool,
    pub(super) environment: &'a Environment,
    pub(super) given: &'a [Given],
}

/// Returns the error for a command that would change other events with the service's variables. Any other difference
/// is logged as a warning.
pub(super) fn compare(service: &Service, etc: &Path, own: &OwnSettings<'_>) -> Option<Problem> {
    let mut variables = service.variables(etc);
    variables.retain(|name, value| own.lacks(name, value));
    if variables.is_empty() {
        return None;
    }

    let is_decisive = variables.iter().any(|(name, value)| own.is_decisive(name, value));
    let why = format!(
        "the service gets {} from this file, which this command does not read; move the settings to {}, and PG \
         variables into the database's URL",
        Vec::from_iter(variables.into_keys()).join(", "),
        service.file(etc).display()
    );
    let problem = Problem::new(service.variables_file(etc).display(), why);
    if !is_decisive || ONLY_READ.contains(&own.command.get_name()) {
        log::warn!("{problem}");
        return None;
    }
    Some(problem)
}

fn setting_of(variable: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.variable() == variable.trim_end_matches("_FILE"))
}

impl OwnSettings<'_> {
    /// Returns whether the command would have another value if it got this variable too.
    fn lacks(&self, name: &str, value: &str) -> bool {
        if value.is_empty() || variable(self.environment, name).is_some() {
            return false;
        }
        let Some(setting) = setting_of(name) else {
            let is_known =
                name.starts_with("OUTBOXD_") || is_libpq_variable(name) || is_ignored_variable(name);
            return is_known && !self.only_prints;
        };

        let is_needless = self.only_prints && !part::PRINTED_SQL.contains(&setting.name);
        if is_needless || !secrets::uses(self.command, setting) || self.overrides(setting.name) {
            return false;
        }
        match effective(self.given, setting.name) {
            Some(own) => own.value != value && own.file.as_deref() != Some(value),
            None => setting.default != Some(value),
        }
    }

    /// Returns whether the user has given the command its own value of a setting.
    fn overrides(&self, setting: &str) -> bool {
        if setting == "retention"
            && self.command.get_name() == "purge"
            && self.matches.contains_id("filter_older_than")
        {
            return true;
        }
        let origin = effective(self.given, setting).map(|own| &own.origin);
        matches!(origin, Some(Origin::Flag | Origin::Environment | Origin::VariableFile))
    }

    /// Returns whether a variable decides which events the command changes, or how safely it reaches them.
    fn is_decisive(&self, name: &str, value: &str) -> bool {
        match setting_of(name) {
            Some(setting) => DECISIVE.contains(&setting.name),
            None if name == "PGOPTIONS" => value.contains("search_path"),
            // A user who gives a URL, such as that of the table's owner, has chosen the server and the role.
            None if self.overrides("database_url") => false,
            None if DEMANDING_VARIABLES.contains(&name) => !["disable", "allow", "prefer"].contains(&value),
            None => name == "PGHOSTADDR" || LIBPQ_VARIABLES.contains(&name),
        }
    }
}

//! Compares a command's settings with the variables that only the packaged service gets, from `/etc/default`. Without
//! them, a command that is run by hand could change the events of another table, or keep them for another time.

use std::path::Path;

use clap::Command;

use super::environment::{Environment, variable};
use super::installed::Service;
use super::secrets;
use crate::config::settings::given::effective;
use crate::config::settings::part;
use crate::config::{Given, Origin, Problem, Setting};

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
    /// This is true for `init --print`.
    pub(super) only_prints: bool,
    pub(super) environment: &'a Environment,
    pub(super) given: &'a [Given],
}

/// Returns the error for a command whose settings the service's variables would change. A command that only reads logs
/// it as a warning instead.
pub(super) fn compare(service: &Service, etc: &Path, own: &OwnSettings<'_>) -> Option<Problem> {
    let mut variables = service.variables(etc);
    variables.retain(|name, value| own.would_change(name, value));
    if variables.is_empty() {
        return None;
    }

    let why = format!(
        "the service gets {} from this file, which this command does not read; move the settings to {}, and PG \
         variables into the database's URL",
        Vec::from_iter(variables.into_keys()).join(", "),
        service.file(etc).display()
    );
    let problem = Problem::new(service.variables_file(etc).display(), why);
    if ONLY_READ.contains(&own.command.get_name()) {
        log::warn!("{problem}");
        return None;
    }
    Some(problem)
}

impl OwnSettings<'_> {
    /// Returns whether the command would act differently if it got this variable too.
    fn would_change(&self, name: &str, value: &str) -> bool {
        if value.is_empty() || variable(self.environment, name).is_some() {
            return false;
        }
        if LIBPQ_VARIABLES.contains(&name) {
            return !self.only_prints;
        }

        let decisive = if self.only_prints { part::PRINTED_SQL } else { &DECISIVE };
        let mut settings = decisive.iter().filter_map(|setting| Setting::named(setting));
        let Some(setting) = settings.find(|setting| setting.variable() == name.trim_end_matches("_FILE"))
        else {
            return false;
        };
        if !secrets::uses(self.command, setting) {
            return false;
        }
        match effective(self.given, setting.name) {
            Some(Given { origin: Origin::Flag | Origin::Environment | Origin::VariableFile, .. }) => false,
            Some(own) => own.value != value && own.file.as_deref() != Some(value),
            None => setting.default != Some(value),
        }
    }
}

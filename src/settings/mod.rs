//! From flags, environment and file to the values of [`crate::config`]. **To add or change a setting, open `table.rs`.**
//!
//! Pure. The binary collects the texts (`cli/settings.rs`) and passes them in as [`Given`] values. This file has the
//! constructors; each takes the sections that its commands use.

mod file;
mod form;
mod given;
mod listing;
mod pasted;
mod read;
mod setting;
mod sources;
mod table;

use crate::config::{Config, Database, LogFormat, Operator, Parts, TableName};

pub use file::parse_toml;
pub use form::parse_duration;
pub use given::{Given, GivenRoute, Origin, Problem, Problems, exposed_flags, origins};
pub use listing::InEffect;
use read::Values;
pub use setting::{Group, RouteKey, Setting};
pub use table::{ROUTE_KEYS, SETTINGS};

impl Config {
    /// The defaults, for an application that runs the relay inside itself.
    ///
    /// # Errors
    /// What is wrong with the URLs, without repeating them.
    pub fn new(database_url: &str, amqp_url: &str) -> Result<Self, Problems> {
        let given =
            |name: &str, value: &str| Given { name: name.into(), value: value.into(), origin: Origin::Code };
        Self::from_given(&[given("database_url", database_url), given("amqp_url", amqp_url)], &[])
    }

    /// Reads every setting: code wins over flag, environment, file and default, in that order. Only the value that wins
    /// is checked, but an unknown name is always reported.
    ///
    /// # Errors
    /// All problems at once.
    pub fn from_given(given: &[Given], routes: &[GivenRoute]) -> Result<Self, Problems> {
        let values = Values::read(given, routes);
        checked(values.problems, |problems| Self {
            database: values.database.take(problems),
            claim: values.claim.take(problems),
            broker: values.broker.take(problems),
            routing: values.routing.take(problems),
            retry: values.retry.take(problems),
            interval: values.interval.take(problems),
            grace: values.grace.take(problems),
            retention: values.retention.take(problems),
            listen: values.listen.take(problems),
            listen_url: values.listen_url.take(problems),
            metrics: values.metrics.take(problems),
        })
    }

    /// Gives both copies of `max_failures`, and both of `payload_max`, one value. The claim's copy counts only while the
    /// other is at its default.
    pub(crate) fn reconciled(mut self) -> Self {
        let defaults = Values::read(&[], &[]);
        if defaults.retry.valid().is_some_and(|it| it.max_failures == self.retry.max_failures) {
            self.retry.max_failures = self.claim.max_failures;
        }
        if defaults.routing.valid().is_some_and(|it| it.payload_max == self.routing.payload_max) {
            self.routing.payload_max = self.claim.payload_max;
        }
        self.claim.max_failures = self.retry.max_failures;
        self.claim.payload_max = self.routing.payload_max;
        self
    }
}

impl Database {
    /// Like [`Config::from_given`], and checks only the database's settings.
    ///
    /// # Errors
    /// All problems at once.
    pub fn from_given(given: &[Given]) -> Result<Self, Problems> {
        let values = Values::read(given, &[]);
        checked(values.problems, |problems| values.database.take(problems))
    }
}

impl TableName {
    /// Like [`Config::from_given`], for a command that only prints SQL.
    #[doc(hidden)]
    pub fn from_given(given: &[Given]) -> Result<Self, Problems> {
        let values = Values::read(given, &[]);
        checked(values.problems, |problems| values.table.take(problems))
    }
}

impl Operator {
    /// Like [`Config::from_given`], without the settings that only a relay needs.
    pub fn from_given(given: &[Given], routes: &[GivenRoute]) -> Result<Self, Problems> {
        let mut values = Values::read(given, routes);
        // `min_age` depends on it.
        values.listen.take(&mut values.problems);
        checked(values.problems, |problems| Self {
            database: values.database.take(problems),
            claim: values.claim.take(problems),
            routing: values.routing.take(problems),
            retention: values.retention.take(problems),
        })
    }
}

impl LogFormat {
    /// The given format, or the default if that is invalid. The other constructors report the problem.
    pub fn from_given(given: &[Given]) -> Self {
        Values::read(given, &[]).log_format.valid().unwrap_or_default()
    }
}

impl Parts {
    /// Like [`Config::from_given`], but leaves out the invalid parts.
    pub fn from_given(given: &[Given], routes: &[GivenRoute]) -> Self {
        let values = Values::read(given, routes);
        Self {
            database: values.database.valid(),
            claim: values.claim.valid().or_else(|| Values::read(&[], &[]).claim.valid()),
            broker: values.broker.valid(),
            routing: values.routing.valid(),
            interval: values.interval.valid(),
            retention: values.retention.valid().flatten(),
            listen: values.listen_url.valid().filter(|_| values.listen.valid() == Some(true)),
            is_table_known: true,
        }
    }

    /// For when a source could not be read. It may hold routes and the table's name, so their defaults are not trusted.
    #[must_use]
    pub fn half_read(self, given: &[Given]) -> Self {
        Self { routing: None, is_table_known: given::effective(given, "table").is_some(), ..self }
    }
}

impl From<Config> for Parts {
    fn from(config: Config) -> Self {
        let config = config.reconciled();
        Self {
            database: Some(config.database),
            claim: Some(config.claim),
            broker: Some(config.broker),
            routing: Some(config.routing),
            interval: Some(config.interval),
            retention: config.retention,
            listen: config.listen.then_some(config.listen_url),
            is_table_known: true,
        }
    }
}

/// What `build` makes, unless there are problems before or after it.
fn checked<T>(mut problems: Vec<Problem>, build: impl FnOnce(&mut Vec<Problem>) -> T) -> Result<T, Problems> {
    let value = build(&mut problems);
    if problems.is_empty() { Ok(value) } else { Err(Problems::first_of(problems)) }
}

#[cfg(test)]
mod tests;

//! Provides the released API for running the checks of `outboxd check`.

use crate::config::Parts;
use crate::config::Settings;
use crate::diagnosis::{self, Subject};
pub use crate::diagnosis::{Report, Routed, Seen};
use crate::error::Result;
pub use crate::error::finding::{Finding, State};

/// Checks the parts of the configuration that are present in `parts`, and skips the others.
pub fn check(parts: &Parts) -> Report {
    let mut settings = Settings::defaults();
    if let Some(claim) = &parts.claim {
        settings = claim.over(settings);
    }
    if let Some(broker) = &parts.broker {
        settings = broker.over(settings);
    }

    diagnosis::check(&Subject {
        has_database: parts.database.is_some() && parts.claim.is_some(),
        has_table: parts.is_table_known,
        has_broker: parts.broker.is_some(),
        has_routing: parts.routing.is_some(),
        has_interval: parts.interval.is_some(),
        settings: Settings {
            database: parts.database.clone().unwrap_or(settings.database),
            routing: parts.routing.clone().map_or(settings.routing, Into::into),
            interval: parts.interval.unwrap_or_default(),
            retention: parts.retention,
            listen: parts.listen.is_some(),
            listen_url: parts.listen.clone().flatten(),
            ..settings
        },
    })
}

/// One suggested improvement to the outbox table.
// This struct must not gain a field, because released programs may list all of its fields.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suggestion {
    /// The name under which `outboxd check` lists the finding, such as `time_zone`, `status` or `indexes`.
    pub about: &'static str,
    /// A description of the problem.
    pub what: String,
    /// The action that the operator should take.
    pub remedy: String,
}

impl std::fmt::Display for Suggestion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.what, self.remedy)
    }
}

impl crate::outbox::Inspector {
    /// Returns the problems of the outbox table, like [`advice`](crate::outbox::advice), but with the description and
    /// the remedy in separate fields.
    ///
    /// # Errors
    /// The database cannot be reached, or rejects a query.
    pub fn suggestions(&mut self) -> Result<Vec<Suggestion>> {
        let suggestions = self.full_table_findings()?.into_iter().map(|finding| Suggestion {
            about: finding.item,
            what: finding.text,
            remedy: finding.remedy.unwrap_or_default(),
        });
        Ok(suggestions.collect())
    }
}

//! Asks in one round trip whether the table is still without unfinished events, so that an idle poll needs no claim. This
//! file locks no rows, and leaves no transaction open.

use postgres::Client;
use postgres::error::Severity;

use crate::error::Result;
use crate::outbox::connect::failure::{failure, outdated};
use crate::outbox::sql::{self, Statements, Step};

use super::queries::WHAT;

/// The facts about one session that decide which statements its idle polls need.
#[derive(Clone, Copy, Default)]
pub(in crate::outbox) struct IdlePolls {
    /// True if the session's transactions are SERIALIZABLE by default.
    pub(in crate::outbox) is_serializable: bool,
    /// True once an idle poll has shown that the session may update the table. Sessions end regularly, so an idle relay
    /// still notices a standby or a lost privilege.
    pub(in crate::outbox) may_update: bool,
}

impl IdlePolls {
    /// Returns true if no event is unfinished. Returns false if the server fails a statement, so that a claim follows. That
    /// claim has more time, and reports the error if it remains.
    ///
    /// # Errors
    /// Fails if the session is unusable.
    pub(super) fn is_idle(&mut self, client: &mut Client, sql: &Statements) -> Result<bool> {
        match sql.prepared.run_together(client, self.steps(sql)) {
            Ok(rows) => {
                self.may_update = true;
                // The rows of EXPLAIN have no such column.
                Ok(rows.iter().all(|row| row.try_get("id").is_err()))
            }
            Err(error) => match outdated(WHAT, &error, &sql.prepared) {
                Some(outdated) => Err(outdated),
                None if leaves_session_open(&error) => Ok(false),
                None => Err(failure(WHAT, &error)),
            },
        }
    }

    fn steps(self, sql: &Statements) -> Vec<Step> {
        let mut steps = Vec::new();
        // Only a unique index on id makes sure that some index returns the order of the ids.
        if !self.may_update || self.is_serializable || sql.fit.loose_ids {
            steps.push(Step::Text(sql::idle::GUARDS.into()));
        }
        steps.push(Step::Text(sql::idle::SETTINGS.into()));
        if !self.may_update {
            steps.push(Step::Explain(sql.of("{empty_update}")));
        }
        steps.push(Step::OfEachPoll(sql.of(sql::idle::FIRST_ID)));
        steps
    }
}

fn leaves_session_open(error: &postgres::Error) -> bool {
    error.as_db_error().is_some_and(|it| it.parsed_severity() == Some(Severity::Error))
}

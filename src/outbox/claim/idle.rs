//! Asks in one round trip whether an event could be due, so that an idle poll needs no claim.
//! This file locks no rows, and leaves no transaction open.

use postgres::Client;
use postgres::error::Severity;

use crate::config::{Database, Settings};
use crate::error::Result;
use crate::outbox::connect::failure::{failure, outdated};
use crate::outbox::sql::{self, Capabilities, Prepared, Statements, Step};

use super::WHAT;
use super::batch::Expected;

/// Returns the query that finds a row if the table no longer holds only the `expected` events.
pub(super) fn question(sql: &Statements, config: &Settings, expected: Expected) -> String {
    let question = match expected {
        Expected::FewScheduled => sql::idle::COULD_BE_DUE_AMONG_FEW,
        Expected::ManyScheduled if sql.capabilities.has_due_indexes => sql::idle::COULD_BE_DUE_AMONG_MANY,
        _ => return sql.of(sql::idle::HAS_UNFINISHED),
    };
    sql.of(question.with("counts_attempted", config.max_age.is_some()))
}

/// The facts about one session that decide which statements its idle polls need.
#[derive(Clone, Copy, Default)]
pub(in crate::outbox) struct IdlePolls {
    /// True if every poll sends `sql::idle::GUARDS`, and not only the first.
    needs_guards: bool,
    /// True once an idle poll has shown that the session may update the table. Each check of the table resets this, so
    /// an idle relay still notices a lost privilege.
    may_update: bool,
}

impl IdlePolls {
    pub(in crate::outbox) fn new(database: &Database, capabilities: Capabilities) -> Self {
        // Without a unique index on id, the plan may need the disabled sort, whose high cost causes JIT compilation.
        let may_cause_jit = capabilities.loose_ids;
        // A question and a row security policy may compare times, and must see the same rows as a claim.
        let has_time_zone = database.time_zone.is_some();
        Self { needs_guards: may_cause_jit || has_time_zone, may_update: false }
    }

    /// Returns true if the `question` finds no row. A statement that fails yields false, so that the relay tries a
    /// claim. A claim has a longer timeout than this check, and reports the error if it occurs again.
    ///
    /// # Errors
    /// Fails if the session is unusable.
    pub(super) fn is_idle(
        &mut self,
        client: &mut Client,
        prepared: &mut Prepared,
        sql: &Statements,
        question: String,
    ) -> Result<bool> {
        match prepared.run_together(client, self.steps(sql, question)) {
            Ok(rows) => {
                self.may_update = true;
                // The rows of EXPLAIN have no such column.
                Ok(rows.iter().all(|row| row.try_get("found").is_err()))
            }
            Err(error) => match outdated(WHAT, &error, prepared) {
                Some(outdated) => Err(outdated),
                None if leaves_session_open(&error) => Ok(false),
                None => Err(failure(WHAT, &error)),
            },
        }
    }

    fn steps(self, sql: &Statements, question: String) -> Vec<Step> {
        let mut steps = vec![Step::Text(sql::idle::SETTINGS.into())];
        if !self.may_update || self.needs_guards {
            steps.push(Step::Text(sql.of(sql::idle::GUARDS)));
        }
        if !self.may_update {
            steps.push(Step::Explain(sql.of(sql::parts::EMPTY_UPDATE)));
        }
        steps.push(Step::OfEachPoll(question));
        steps
    }
}

fn leaves_session_open(error: &postgres::Error) -> bool {
    error.as_db_error().is_some_and(|db| db.parsed_severity() == Some(Severity::Error))
}

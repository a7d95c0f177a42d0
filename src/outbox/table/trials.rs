//! Runs many statements that may fail, and that each return one value, in few round trips. This file only reads.

use std::collections::{BTreeMap, BTreeSet};

use postgres::error::SqlState;

use super::{QueryResult, attempt};
use crate::outbox::connect::connection::Connection;
use crate::outbox::sql::{self, values};

/// A set has at most this many trials. A table with many partitions can need thousands, and one that fails costs a
/// round trip for each trial of its set.
const SET_MAX: usize = 50;

/// The outcome of each trial, by its statement: the value as text, or the code of the error.
pub(super) struct Trials(BTreeMap<String, Result<Option<String>, Option<SqlState>>>);

impl Trials {
    /// Runs the statements as sets. An error does not say which statement has caused it, so the statements of a set
    /// that fails are then run singly.
    pub(super) fn run<'a>(
        connection: &mut Connection<'_>,
        statements: impl IntoIterator<Item = &'a str>,
    ) -> QueryResult<Self> {
        let statements = Vec::from_iter(BTreeSet::from_iter(statements));
        let mut outcomes = BTreeMap::new();
        let mut sets = Vec::from_iter(statements.chunks(SET_MAX));
        while let Some(set) = sets.pop() {
            let trials = Vec::from_iter(set.iter().map(|statement| format!("({statement})"))).join(",\n");
            let question = sql::check::SET.with("trials", &trials).text();
            match (attempt(connection, "", &question, values![])?, set) {
                (Ok(rows), _) => {
                    for (&statement, row) in set.iter().zip(rows) {
                        outcomes.insert(statement.into(), Ok(row.try_get("value")?));
                    }
                }
                (Err(error), &[statement]) => {
                    outcomes.insert(statement.into(), Err(error.code().cloned()));
                }
                (Err(_), _) => sets.extend(set.chunks(1)),
            }
        }
        Ok(Self(outcomes))
    }

    /// Returns whether the statement has run without an error, and has returned true.
    pub(super) fn is_true(&self, statement: &str) -> bool {
        matches!(self.0.get(statement), Some(Ok(Some(value))) if value == "true")
    }

    /// Returns the code of the statement's error, if it has failed.
    pub(super) fn error(&self, statement: &str) -> Option<&SqlState> {
        self.0.get(statement)?.as_ref().err()?.as_ref()
    }
}

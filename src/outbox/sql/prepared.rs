//! Prepares the statements that a session runs often. Planning a small claim takes longer than running it.
//!
//! A prepared statement belongs to one session of the server, so nothing is prepared behind a pooler.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use postgres::error::SqlState;
use postgres::types::{ToSql, Type};
use postgres::{Client, RowIter, Statement};

/// A statement is prepared when its session has run it this many times. Preparing costs a round trip, which is not
/// worthwhile for a session that takes only a few large claims.
const RUNS_BEFORE_PREPARING: u32 = 24;

/// True once an error has shown that a prepared statement was sent to a different server session, which means that
/// there is an undetected pooler. New sessions would fail in the same way, so the process prepares nothing after that.
static HAS_MET_POOLER: AtomicBool = AtomicBool::new(false);

/// The statements that one session has run, by their text. The map stays small, because these statements take their
/// values as parameters. It is `None` until [`Prepared::allow`] is called.
#[derive(Debug, Default)]
pub(crate) struct Prepared(Mutex<Option<HashMap<String, Use>>>);

#[derive(Debug, Default)]
struct Use {
    runs: u32,
    statement: Option<Statement>,
}

impl Prepared {
    /// Allows preparing, once the session is known to reach the server directly.
    pub(crate) fn allow(&self) {
        if !HAS_MET_POOLER.load(Ordering::Relaxed) {
            self.uses().get_or_insert_default();
        }
    }

    /// Runs a statement with numbered parameters.
    pub(crate) fn query<'a>(
        &self,
        client: &'a mut Client,
        text: &str,
        parameters: Vec<(&(dyn ToSql + Sync), Type)>,
    ) -> Result<RowIter<'a>, postgres::Error> {
        match self.statement(client, text, &parameters)? {
            Some(statement) => client.query_raw(&statement, parameters.into_iter().map(|(value, _)| value)),
            None => client.query_typed_raw(text, parameters),
        }
    }

    fn statement(
        &self,
        client: &mut Client,
        text: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Option<Statement>, postgres::Error> {
        let mut uses = self.uses();
        let Some(uses) = uses.as_mut() else { return Ok(None) };
        let known = uses.entry(text.into()).or_default();
        known.runs = known.runs.saturating_add(1);
        if known.runs > RUNS_BEFORE_PREPARING && known.statement.is_none() {
            let types: Vec<Type> = parameters.iter().map(|(_, kind)| kind.clone()).collect();
            known.statement = Some(client.prepare_typed(text, &types)?);
        }
        Ok(known.statement.clone())
    }

    /// Returns whether `error` may come from a prepared statement that no longer works. A migration may have changed
    /// the type of a column that it returns, or a pooler was not recognised. The work then succeeds on a new session.
    pub(crate) fn is_outdated(&self, error: &postgres::Error) -> bool {
        let has_prepared = self.uses().iter().flatten().any(|(_, known)| known.runs > RUNS_BEFORE_PREPARING);
        let Some(code) = error.code().filter(|_| has_prepared) else { return false };
        let of_pooler = [
            SqlState::INVALID_SQL_STATEMENT_NAME,
            SqlState::DUPLICATE_PSTATEMENT,
            SqlState::PROTOCOL_VIOLATION,
        ];
        HAS_MET_POOLER.fetch_or(of_pooler.contains(code), Ordering::Relaxed);
        of_pooler.contains(code) || *code == SqlState::FEATURE_NOT_SUPPORTED
    }

    fn uses(&self) -> MutexGuard<'_, Option<HashMap<String, Use>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

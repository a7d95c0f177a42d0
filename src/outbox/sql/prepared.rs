//! Prepares the statements that a session runs often. Planning a small claim takes longer than running it.
//!
//! The server plans a prepared statement again after a migration of its tables, and looks their names up again. So the
//! statement does what its text would do.
//!
//! A prepared statement belongs to one session of the server, so nothing is prepared behind a pooler.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicBool, Ordering};

use postgres::error::SqlState;
use postgres::fallible_iterator::FallibleIterator;
use postgres::types::{ToSql, Type};
use postgres::{Client, Row, RowIter, SimpleQueryMessage, SimpleQueryRow, Statement};
use ulid::Ulid;

use super::{Values, session};

/// A statement is prepared when its session has run it this many times. Preparing costs a round trip, which is not
/// worthwhile for a session that takes only a few large claims.
const RUNS_BEFORE_PREPARING: u32 = 24;

/// A statement that each poll repeats is prepared after only this many runs. A session may end after 30 seconds, so
/// at one poll a second it would otherwise plan that statement for most of its life.
const POLLS_BEFORE_PREPARING: u32 = 2;

/// A session that is meant to be kept prepares each statement at its second run, until it has seen this many
/// statements. Each prepared statement takes memory on the server, and each of a thousand tenants has its own.
const PREPARED_EARLY_MAX: usize = 64;

/// True once an error has shown that a prepared statement was sent to a different server session, which means that
/// there is an undetected pooler. New sessions would fail in the same way, so the process prepares nothing after that.
static HAS_MET_POOLER: AtomicBool = AtomicBool::new(false);

/// The statements that one session has run, by a hash of their text, because each of a thousand tenants may have long
/// statements of its own. No value is part of a text. The map is `None` until [`Prepared::allow`] is called.
///
/// The session's thread owns this value, and lends it to one call at a time. So no caller can keep a prepared
/// statement, and run it on another session.
#[derive(Debug, Default)]
pub(crate) struct Prepared {
    uses: Option<HashMap<u64, Use>>,
    is_for_long: bool,
}

#[derive(Debug, Default)]
struct Use {
    runs: u32,
    /// The statement as the protocol has prepared it, for [`Prepared::query`].
    statement: Option<Statement>,
    /// The name under which PREPARE has prepared the statement, for [`Prepared::run_together`].
    name: Option<String>,
}

/// A statement without parameters, which can share a round trip with others.
pub(crate) enum Step {
    /// The text is sent as it is, and may consist of several statements.
    Text(String),
    /// The statement is prepared once it has run often.
    Frequent(String),
    /// The statement is prepared in the same way, but is only explained.
    Explain(String),
    /// The statement is prepared after a few runs, because each poll repeats it.
    OfEachPoll(String),
}

impl Prepared {
    /// Allows preparing, once the session is known to reach the server directly.
    pub(crate) fn allow(&mut self) {
        if !HAS_MET_POOLER.load(Ordering::Relaxed) {
            self.uses.get_or_insert_default();
        }
    }

    /// Works like [`Prepared::allow`], for a session that is meant to be kept for many minutes.
    pub(crate) fn allow_for_long(&mut self) {
        self.allow();
        self.is_for_long = self.uses.is_some();
    }

    pub(crate) fn is_for_long(&self) -> bool {
        self.is_for_long
    }

    /// Returns after how many runs a statement is prepared, for which `usual` is the number in other sessions.
    fn runs_before(&self, usual: u32) -> u32 {
        let has_room = self.uses.as_ref().is_some_and(|uses| uses.len() < PREPARED_EARLY_MAX);
        if self.is_for_long && has_room { 1 } else { usual }
    }

    /// Removes all statements from the session, which then prepares nothing until [`Prepared::allow`] is called again.
    pub(crate) fn deallocate(&mut self, client: &mut Client) -> Result<(), postgres::Error> {
        // The client closes a statement of the protocol when that statement is dropped.
        let uses = std::mem::take(self).uses.unwrap_or_default();
        let names = uses.into_values().filter_map(|known| known.name);
        let statements: Vec<_> = names.map(|name| format!("deallocate {name}")).collect();
        client.batch_execute(&statements.join(";\n"))
    }

    /// Runs a statement with numbered parameters. `is_of_each_poll` is true for a statement that each poll repeats.
    pub(crate) fn query<'a>(
        &mut self,
        client: &'a mut Client,
        text: &str,
        parameters: Vec<(&(dyn ToSql + Sync), Type)>,
        is_of_each_poll: bool,
    ) -> Result<RowIter<'a>, postgres::Error> {
        let runs_before = if is_of_each_poll { POLLS_BEFORE_PREPARING } else { RUNS_BEFORE_PREPARING };
        match self.statement(client, text, &parameters, runs_before)? {
            Some(statement) => client.query_raw(&statement, parameters.into_iter().map(|(value, _)| value)),
            None => client.query_typed_raw(text, parameters),
        }
    }

    /// Runs a statement with named parameters, and collects its rows.
    pub(crate) fn rows(
        &mut self,
        client: &mut Client,
        statement: &str,
        values: Values<'_>,
    ) -> Result<Vec<Row>, postgres::Error> {
        let (text, parameters) = values.bind(statement);
        self.query(client, &text, parameters, false)?.collect()
    }

    fn statement(
        &mut self,
        client: &mut Client,
        text: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
        runs_before: u32,
    ) -> Result<Option<Statement>, postgres::Error> {
        let runs_before = self.runs_before(runs_before);
        let Some(uses) = self.uses.as_mut() else { return Ok(None) };
        let known = uses.entry(hash(text)).or_default();
        known.runs = known.runs.saturating_add(1);
        if known.runs > runs_before && known.statement.is_none() {
            let types: Vec<Type> = parameters.iter().map(|(_, kind)| kind.clone()).collect();
            known.statement = Some(client.prepare_typed(text, &types)?);
        }
        Ok(known.statement.clone())
    }

    /// Runs all `steps` in one round trip, and returns the rows of all of them.
    pub(crate) fn run_together(
        &mut self,
        client: &mut Client,
        steps: impl IntoIterator<Item = Step>,
    ) -> Result<Vec<SimpleQueryRow>, postgres::Error> {
        let mut statements = Vec::new();
        let mut new_names = Vec::new();
        for step in steps {
            let (is_explained, runs_before, text) = match step {
                Step::Text(text) => {
                    statements.push(text);
                    continue;
                }
                Step::Frequent(text) => (false, RUNS_BEFORE_PREPARING, text),
                Step::Explain(text) => (true, RUNS_BEFORE_PREPARING, text),
                Step::OfEachPoll(text) => (false, POLLS_BEFORE_PREPARING, text),
            };
            let (mut name, is_due) = self.count_run(&text, runs_before);
            if is_due {
                let name = name.insert(new_name(&text, is_explained));
                statements.push(session::PREPARE.with("name", name.as_str()).with("statement", &text).text());
                new_names.push((hash(&text), name.clone()));
            }
            let statement = name.map_or(text, |name| format!("execute {name}"));
            statements.push(if is_explained {
                format!("explain (costs off) {statement}")
            } else {
                statement
            });
        }

        let messages = client.simple_query(&statements.join(";\n"))?;
        // After an error it is unknown whether PREPARE has run, so a name counts only now.
        if let Some(uses) = self.uses.as_mut() {
            for (hash, name) in new_names {
                uses.entry(hash).or_default().name = Some(name);
            }
        }

        let row = |message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        };
        Ok(messages.into_iter().filter_map(row).collect())
    }

    /// Counts a run of a [`Step`]. Returns the step's name if it is prepared, and whether to prepare it now.
    fn count_run(&mut self, text: &str, runs_before: u32) -> (Option<String>, bool) {
        let runs_before = self.runs_before(runs_before);
        let Some(uses) = self.uses.as_mut() else { return (None, false) };
        if has_moving_constant(text) {
            return (None, false);
        }
        let known = uses.entry(hash(text)).or_default();
        known.runs = known.runs.saturating_add(1);
        // A try that fails may leave a prepared statement behind, so tries are as far apart as the first one is late.
        let is_due = known.name.is_none() && known.runs % (runs_before + 1) == 0;
        (known.name.clone(), is_due)
    }

    /// Returns whether `error` may come from a prepared statement that no longer works. A migration may have changed
    /// the type of a column that it returns, or a pooler was not recognised. The work then succeeds on a new session.
    pub(crate) fn is_outdated(&self, error: &postgres::Error) -> bool {
        let may_have_prepared = self.is_for_long
            || self.uses.iter().flatten().any(|(_, known)| known.runs > POLLS_BEFORE_PREPARING);
        if !may_have_prepared {
            return false;
        }
        let Some(code) = error.code() else { return false };

        let pooler_codes = [
            SqlState::INVALID_SQL_STATEMENT_NAME,
            SqlState::DUPLICATE_PSTATEMENT,
            SqlState::PROTOCOL_VIOLATION,
        ];
        if pooler_codes.contains(code) {
            HAS_MET_POOLER.store(true, Ordering::Relaxed);
            return true;
        }
        *code == SqlState::FEATURE_NOT_SUPPORTED
    }
}

/// Returns whether the text may have a constant such as `'now'`, which the operator's SQL for a source can contain. The
/// server reads such a constant when it parses the statement, so a prepared statement would keep an old time.
fn has_moving_constant(text: &str) -> bool {
    let text = text.to_lowercase();
    ["'now", "'today", "'tomorrow", "'yesterday"].iter().any(|constant| text.contains(constant))
}

/// Returns a name for PREPARE. A random name is free even if an earlier try has left its statement behind. An explained
/// statement needs the same name in each session, because pg_stat_statements keeps an entry for each text of EXPLAIN.
fn new_name(text: &str, is_explained: bool) -> String {
    if is_explained { format!("outboxd_{:x}", hash(text)) } else { format!("outboxd_{}", Ulid::generate()) }
}

fn hash(text: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(text)
}

//! Runs a statement of an operator's command. A failure that is caused by one row is reported separately from other
//! failures, so that the caller can find that row and continue with the others.

use std::sync::Arc;
use std::time::Duration;

use postgres::Row;
use postgres::error::SqlState;
use postgres::types::FromSql;

use crate::error::remedy::Remedy;
use crate::error::{Error, Kind, Result};
use crate::outbox::Outbox;
use crate::outbox::bisect::Bisect;
use crate::outbox::connect::cause::Cause;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{self, ClientExt, Statement, Values, claim_values, values};

/// A statement and its own parameters. The parameters of the shared SQL parts come from the outbox's settings.
pub(crate) struct Query {
    what: &'static str,
    statement: Statement,
    parameters: Values<'static>,
    /// The statements that run before `statement`, in the same transaction.
    setup: Vec<Statement>,
    keeps_to_index: bool,
    changes: bool,
    deletes: bool,
    undone_if: Option<Arc<ResultTest>>,
}

type ResultTest = dyn Fn(&[Fields]) -> bool + Send + Sync;

/// One row of a result, whose columns are read by name.
pub(crate) struct Fields(pub(crate) Row);

/// The failure of a statement that was caused by a value in one of its rows.
pub(crate) struct BadValue {
    /// The reason in our own words, because the server's message may quote a payload.
    pub(super) why: &'static str,
    pub(super) error: Error,
}

impl Query {
    /// Creates a query that only reads, and keeps to its index, as `sql/indexes.sql` describes. `what` names the
    /// operation in error messages.
    pub(crate) fn new(what: &'static str, statement: Statement, parameters: Values<'static>) -> Self {
        Self {
            what,
            statement,
            parameters,
            setup: Vec::new(),
            keeps_to_index: true,
            changes: false,
            deletes: false,
            undone_if: None,
        }
    }

    /// Makes `setup` run before the query, in the same transaction.
    pub(super) fn after(mut self, setup: Statement) -> Self {
        self.setup.push(setup);
        self
    }

    /// Leaves the choice of a plan to the server, for a query that reads the whole table.
    pub(super) fn scanning(self) -> Self {
        Self { keeps_to_index: false, ..self }
    }

    /// Gives the query a transaction of its own, in which it may write or lock rows.
    pub(super) fn changing(self) -> Self {
        Self { changes: true, ..self }
    }

    /// Marks the query as a delete, so that a row which a constraint or a trigger protects is reported as a
    /// [`BadValue`].
    pub(super) fn deleting(self) -> Self {
        Self { deletes: true, ..self.changing().after(sql::operate::CHECK_AT_ONCE) }
    }

    /// Makes the query roll its changes back if `test` is true of its result. The result is returned all the same.
    pub(super) fn undone_if(self, test: impl Fn(&[Fields]) -> bool + Send + Sync + 'static) -> Self {
        Self { undone_if: Some(Arc::new(test)), ..self }
    }

    pub(crate) fn rows(self, outbox: &mut Outbox) -> Result<Vec<Fields>> {
        self.attempt(outbox)?.map_err(|bad| bad.error)
    }

    /// Runs a statement that always returns a row, and returns that row.
    pub(crate) fn row(self, outbox: &mut Outbox) -> Result<Fields> {
        let missing = Error::new(Kind::Internal, format!("{} returned no row", self.what));
        self.rows(outbox)?.pop().ok_or(missing)
    }

    /// Runs the query. The inner error means that a row was at fault; the session stays usable, so the caller can look
    /// for the row.
    pub(super) fn attempt(self, outbox: &mut Outbox) -> Result<std::result::Result<Vec<Fields>, BadValue>> {
        let mut parameters = self.parameters;
        if !outbox.knows_max_failures {
            parameters = parameters.or(&values![max_failures = i32::MAX]);
        }
        let parameters = parameters.or(&claim_values(&outbox.config));
        let mut setup = Vec::new();
        if self.keeps_to_index {
            setup.push(sql::session::BY_INDEX.text());
        }
        setup.extend(self.setup.iter().map(Statement::text));

        let Self { what, changes, deletes, .. } = self;
        outbox.with_session(|pooled| {
            let text = pooled.statements.of(self.statement.clone());
            let setup = setup.join(";\n");
            let parameters = parameters.clone();
            let undone_if = self.undone_if.clone();
            let run = move |client: &mut postgres::Client| {
                let rows: Vec<_> = client.rows(&text, parameters)?.into_iter().map(Fields).collect();
                if undone_if.is_some_and(|test| test(&rows)) {
                    client.batch_execute(&sql::operate::UNDO.text())?;
                }
                Ok(rows)
            };
            pooled.session.on_connection(what, move |connection| {
                match if changes { connection.change(&setup, run) } else { connection.ask(&setup, run) } {
                    Ok(rows) => Ok(Ok(rows)),
                    Err(error) => {
                        BadValue::of(what, &error, deletes).map(Err).ok_or_else(|| failure(what, &error))
                    }
                }
            })
        })
    }
}

/// Runs a statement that reads no table and returns one row. It waits for no migration and has only one plan, so it is
/// sent without the dozen settings of a [`Query`]. The session's deadline for a call still bounds the wait.
pub(super) fn read_fact(
    outbox: &mut Outbox,
    what: &'static str,
    statement: Statement,
    parameters: Values<'static>,
) -> Result<Fields> {
    outbox.with_session(|pooled| {
        let text = statement.text();
        let parameters = parameters.clone();
        pooled.session.on_connection(what, move |connection| {
            let row = connection.ask_fact(|client| client.row(text, parameters));
            row.map(Fields).map_err(|error| failure(what, &error))
        })
    })
}

/// Reads the rows with the ids `rows`. A row with an unreadable value is found by bisecting and does not stop the
/// others; `instead` returns the result to use for that row, if any.
pub(crate) fn read_rows<T>(
    outbox: &mut Outbox,
    rows: &[i64],
    query: impl Fn(Vec<i64>) -> Query,
    mut read: impl FnMut(&Fields) -> Result<T>,
    mut instead: impl FnMut(&mut Outbox, i64, BadValue) -> Result<Option<T>>,
) -> Result<Vec<T>> {
    let mut parts = Bisect::new(rows);
    let mut all = Vec::new();
    while let Some(part) = parts.next() {
        match query(part.to_vec()).attempt(outbox)? {
            Ok(found) => {
                for fields in &found {
                    all.push(read(fields)?);
                }
            }
            Err(bad) => {
                if let Some(&row) = parts.split(part) {
                    all.extend(instead(outbox, row, bad)?);
                }
            }
        }
    }
    Ok(all)
}

/// Replaces the remedy of a "permission denied" error with `remedy`, because the default remedy is written for a
/// relay's role.
pub(super) fn if_denied(error: Error, remedy: Option<impl Into<Remedy>>) -> Error {
    match (error.kind(), remedy) {
        (Kind::Denied(_), Some(remedy)) => error.with_remedy(remedy),
        _ => error,
    }
}

impl BadValue {
    fn of(what: &str, error: &postgres::Error, deletes: bool) -> Option<Self> {
        let why = match Cause::of(error) {
            Cause::Damaged => "the stored value is damaged",
            Cause::Encoding if error.code() == Some(&SqlState::UNTRANSLATABLE_CHARACTER) => {
                "it holds bytes that cannot be converted to UTF-8"
            }
            Cause::Encoding => "it holds bytes that are not UTF-8",
            Cause::Constraint if deletes => "a constraint or a trigger prevents its deletion",
            _ => return None,
        };
        Some(Self { why, error: failure(what, error) })
    }
}

impl Fields {
    pub(crate) fn get<'a, T: FromSql<'a>>(&'a self, name: &str) -> Result<T> {
        self.0.try_get(name).map_err(|error| failure("reading the database's answer", &error))
    }

    pub(crate) fn count(&self, name: &str) -> Result<u64> {
        Ok(u64::try_from(self.get::<i64>(name)?).unwrap_or(0))
    }

    /// Reads a column of seconds as a duration. Returns `None` if the value is null or negative.
    pub(crate) fn duration(&self, name: &str) -> Result<Option<Duration>> {
        Ok(self.get::<Option<f64>>(name)?.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()))
    }
}

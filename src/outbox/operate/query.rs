//! Runs an operator's statement in a transaction of its own, and tells a value that cannot be read from other failures.

use std::time::Duration;

use postgres::Row;
use postgres::error::SqlState;
use postgres::types::FromSql;

use crate::error::{Error, Kind, Result};
use crate::outbox::Outbox;
use crate::outbox::bisect::Bisect;
use crate::outbox::connect::cause::Cause;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{self, Run, Values, claim_values};

/// A statement with its own parameters. Those of its parts come from the outbox's configuration.
pub(crate) struct Query {
    what: &'static str,
    text: String,
    parameters: Values<'static>,
    /// Statements that go before it in its transaction.
    setup: Vec<&'static str>,
}

/// A row of a result, read by the names of its columns.
pub(crate) struct Fields(pub(crate) Row);

/// A statement failed because of a value in some row.
pub(crate) struct BadValue {
    /// In our words: the server's may quote a payload.
    pub(super) why: &'static str,
    pub(super) error: Error,
}

impl Query {
    /// `what` says in an error what was being done.
    pub(crate) fn new(what: &'static str, text: impl Into<String>, parameters: Values<'static>) -> Self {
        Self { what, text: text.into(), parameters, setup: Vec::new() }
    }

    /// Runs this statement first, in the same transaction.
    pub(super) fn after(mut self, setup: &'static str) -> Self {
        self.setup.push(setup);
        self
    }

    /// Makes it follow an index, whatever the statistics say.
    pub(crate) fn by_index(self) -> Self {
        self.after(sql::session::BY_INDEX)
    }

    /// Lets it write, whatever the role's default is.
    pub(super) fn writing(self) -> Self {
        self.after(sql::session::READ_WRITE)
    }

    /// Makes a row that a constraint or a trigger protects a [`BadValue`].
    pub(super) fn deleting(self) -> Self {
        self.after(sql::operate::CHECK_AT_ONCE)
    }

    pub(crate) fn rows(self, outbox: &mut Outbox) -> Result<Vec<Fields>> {
        self.attempt(outbox)?.map_err(|bad| bad.error)
    }

    /// For a statement that always returns a row.
    pub(crate) fn row(self, outbox: &mut Outbox) -> Result<Fields> {
        let missing = Error::new(Kind::Internal, format!("{} returned no row", self.what));
        self.rows(outbox)?.pop().ok_or(missing)
    }

    /// The inner error leaves the session usable, so the caller can look for the row.
    pub(super) fn attempt(self, outbox: &mut Outbox) -> Result<std::result::Result<Vec<Fields>, BadValue>> {
        let parameters = self.parameters.or(&claim_values(&outbox.config));
        outbox.with_session(|pooled| {
            // Only a replay fetches events here, and `max_age` does not apply to it.
            let (what, text) = (self.what, pooled.statements.with(&self.text, &[("over_max_age", "false")]));
            let deletes = self.setup.contains(&sql::operate::CHECK_AT_ONCE);
            let (setup, parameters) = (self.setup.clone(), parameters.clone());
            pooled.session.within_limits(what, move |client| {
                setup.iter().try_for_each(|it| client.batch_execute(it))?;
                match client.rows(&text, parameters) {
                    Ok(rows) => Ok(Ok(rows.into_iter().map(Fields).collect())),
                    // The COMMIT that follows rolls the failed transaction back.
                    Err(error) => BadValue::of(what, &error, deletes).map(Err).ok_or(error),
                }
            })
        })
    }
}

/// Reads these rows in their order. A row with a bad value stops no other: `instead` says what stands for it.
pub(crate) fn read_rows<T>(
    outbox: &mut Outbox,
    rows: &[i64],
    query: impl Fn(Vec<i64>) -> Query,
    mut read: impl FnMut(&Fields) -> Result<T>,
    mut instead: impl FnMut(&mut Outbox, i64, BadValue) -> Result<Option<T>>,
) -> Result<Vec<T>> {
    let (mut parts, mut all) = (Bisect::new(rows), Vec::new());
    while let Some(part) = parts.next() {
        match query(part.to_vec()).by_index().attempt(outbox)? {
            Ok(found) => all.extend(found.iter().map(&mut read).collect::<Result<Vec<_>>>()?),
            Err(bad) => all.extend(parts.split(part).map_or(Ok(None), |row| instead(outbox, *row, bad))?),
        }
    }
    Ok(all)
}

/// Gives a missing privilege this remedy, in place of the one for a relay.
pub(super) fn if_denied(error: Error, remedy: Option<&str>) -> Error {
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
            Cause::Constraint if deletes => "a constraint or a trigger protects it",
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

    /// Reads seconds. None if they are null or negative.
    pub(crate) fn duration(&self, name: &str) -> Result<Option<Duration>> {
        Ok(self.get::<Option<f64>>(name)?.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()))
    }
}

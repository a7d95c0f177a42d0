//! Says why a transaction on a source was rolled back: because of a row, the table, or the session. This file does no
//! I/O.

use postgres::error::{ErrorPosition, SqlState};

use crate::error::remedy::Remedy;
use crate::error::{Error, Kind};
use crate::outbox::connect::cause::Cause;
use crate::outbox::connect::failure::{failure, function_frame, waited_for_table};
use crate::outbox::connect::words::{is_inside, words};

/// The result of a transaction on a source.
pub(super) type SourceResult<T> = Result<T, Fault>;

#[derive(Clone)]
pub(super) enum Fault {
    /// These row versions cannot be moved, each for the given reason.
    Rows(Vec<(String, Error)>),
    /// A row cannot be moved, and the server does not say which.
    SomeRow(Error),
    /// Another relay is moving rows of this table.
    OtherRelay,
    /// The source or the outbox is locked, as during a migration.
    Locked(Error),
    /// No row can be moved, because of a problem with the table, the settings or the server.
    Table(Error),
    /// The session is unusable.
    Session(Error),
}

impl Fault {
    /// Returns the error to report for this source, or `None` if another relay is moving its rows.
    ///
    /// # Errors
    /// Fails if the session is unusable, which affects all sources.
    pub(super) fn outage(self) -> Result<Option<Error>, Error> {
        match self {
            Self::Session(error) => Err(error),
            Self::OtherRelay => Ok(None),
            Self::Rows(rows) => Ok(rows.into_iter().next().map(|(_, error)| error)),
            Self::SomeRow(error) | Self::Locked(error) | Self::Table(error) => Ok(Some(error)),
        }
    }
}

impl From<postgres::Error> for Fault {
    fn from(error: postgres::Error) -> Self {
        let general = failure("reading or moving rows", &error);
        let Some(db) = error.as_db_error() else { return Self::Session(general) };
        // An error that points at a position in the statement was raised before any row was read. Its message is safe
        // to show, because it cannot quote a row.
        let is_placed = matches!(db.position(), Some(ErrorPosition::Original(_)));
        let message = if is_placed { db.message().into() } else { words(db) };
        let context = function_frame(db).map(|frame| format!(", in {frame}")).unwrap_or_default();
        let text = format!("{message} (SQLSTATE {}){context}", db.code().code());
        let advising = |remedy| {
            problem(&text, if is_inside(db) { SEE_CONTEXT } else { remedy }).with_sqlstate(db.code().code())
        };
        let of_row = Self::SomeRow(advising("fix the row, the table or the [[source]]"));
        let of_settings = Self::Table(advising(FIX_SQL));
        let is_lock_timeout = *db.code() == SqlState::LOCK_NOT_AVAILABLE;
        match Cause::of(&error) {
            // A trigger or a policy has rejected a row. The SQLSTATE cannot show that: RAISE may use any code, and a
            // policy uses the code of a missing privilege. So the server's routine is tested instead.
            _ if matches!(db.routine(), Some("exec_stmt_raise" | "ExecWithCheckOptions")) => of_row,
            // The row refers to a large object that no longer exists.
            _ if *db.code() == SqlState::UNDEFINED_OBJECT && db.routine() == Some("inv_open") => of_row,
            Cause::Contention if is_lock_timeout && waited_for_table(db) => Self::Locked(general),
            Cause::Contention if is_lock_timeout => Self::SomeRow(general),
            Cause::Environment if is_inside(db) => Self::Table(advising(SEE_CONTEXT).of_kind(general.kind())),
            Cause::ReplicaIdentity | Cause::Environment | Cause::Resources | Cause::Interrupted => {
                Self::Table(general)
            }
            Cause::Unsupported | Cause::Definition => of_settings,
            _ if is_placed => of_settings,
            _ => of_row,
        }
    }
}

/// The remedy for an error that has a context. The row and the `[[source]]` may both be sound then.
const SEE_CONTEXT: &str =
    "the database's log has the whole error, with any trigger or function that raised it";

pub(super) const FIX_SQL: &str = "correct the SQL in the [[source]] to fit the table's columns; in SQL, \
    a text needs single quotes, and a name that has capitals or is a reserved word needs double quotes";

pub(super) const FIX_ROW: &str =
    "fix the row or the [[source]], or mark the row as done so that it is never sent";

/// Returns an error that lasts until the operator fixes it, by changing the `[[source]]`, the table or a row.
pub(super) fn problem(what: impl Into<String>, remedy: impl Into<Remedy>) -> Error {
    Error::new(Kind::Configuration, what).with_remedy(remedy)
}

//! Defines the crate's error type, which says what failed, on which object, why, and what to do about it.
//!
//! An error's text contains no URL and no password. It contains a payload only if a trigger quotes that payload in a
//! message of its own.

// Code that creates an error must pass only text that an operator may see. The result of publishing one event is an
// `Outcome`, and never an error.

pub(crate) mod finding;
pub(crate) mod item;
pub(crate) mod remedy;

use std::fmt;

use postgres::error::DbError;

use crate::text::escaped;
use remedy::Remedy;

/// The category of an error's cause. It determines the exit code of the `outboxd` program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A server cannot be reached, has closed the connection, or accepts no work at the moment. A later attempt may
    /// succeed.
    Unavailable(Server),
    /// A server rejected the login, or the user lacks a privilege (PostgreSQL) or a permission (RabbitMQ).
    Denied(Server),
    /// The configuration is invalid, or does not match the table's schema or the servers.
    Configuration,
    /// An event could never be sent, its table rejects it, or an argument is invalid. An example is an empty event
    /// type.
    Invalid,
    /// A thread could not be started or has panicked, a transaction had already failed, or outboxd has a bug.
    Internal,
    /// A [flush](crate::relay::RelayHandle::flush) has left events in the outbox, or a
    /// [drain](crate::relay::Relay::drain) has left rows in a source, without an outage to explain that.
    Unpublished,
    /// PostgreSQL has aborted the application's transaction because of another transaction, with a deadlock (SQLSTATE
    /// 40P01) or a serialization failure (40001). Roll the transaction back, and run it again from its start.
    Conflict,
    /// A [retry](crate::Outbox::retry) or a [skip](crate::Outbox::skip) has left some of the selected events unchanged.
    Unchanged,
}

/// One of the two servers that a relay connects to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Server {
    /// The PostgreSQL database.
    Database,
    /// The RabbitMQ broker.
    Broker,
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Database => "database",
            Self::Broker => "broker",
        })
    }
}

/// The error of a failed operation, with its [`Kind`], a one-line description, and a remedy if one is known.
#[derive(Clone, PartialEq, Eq)]
pub struct Error {
    kind: Kind,
    what: String,
    /// The text of `steps`, which [`Error::remedy`] lends out.
    remedy: Option<String>,
    steps: Remedy,
    /// The server that this error makes unusable. That is the database unless the kind or the publisher names the
    /// broker.
    server: Server,
    /// The code of the error, if PostgreSQL has reported it.
    sqlstate: Option<Box<str>>,
    /// This is true if a login has failed at a connection limit. Some proxies report that with another SQLSTATE.
    lacks_free_connection: bool,
    /// This is true if nothing has failed, but a request to stop has ended the wait for the server.
    is_stop: bool,
    /// The server's report of a [`Kind::Conflict`]. No other report is kept, because its detail may quote a row.
    conflict: Option<Box<DbError>>,
}

/// The result of an operation that can fail with an [`Error`].
// `E` is a parameter because `use outboxd::*` hides the prelude's `Result`, and `Result<T, E>` must still compile
// there.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// Creates an error. `what` says in one lower-case line what failed on which object, and why. Control characters
    /// are escaped, so that a server's message can neither add a line nor move the terminal's cursor.
    pub(crate) fn new(kind: Kind, what: impl Into<String>) -> Self {
        let what = without_controls(&what.into());
        let server = match kind {
            Kind::Unavailable(server) | Kind::Denied(server) => server,
            Kind::Configuration
            | Kind::Invalid
            | Kind::Internal
            | Kind::Unpublished
            | Kind::Conflict
            | Kind::Unchanged => Server::Database,
        };
        Self {
            kind,
            what,
            remedy: None,
            steps: Remedy::default(),
            server,
            sqlstate: None,
            lacks_free_connection: false,
            is_stop: false,
            conflict: None,
        }
    }

    /// Creates the error for a wait for `server` that a request to stop has ended.
    pub(crate) fn stopped(server: Server, what: &str) -> Self {
        Self { is_stop: true, ..Self::new(Kind::Unavailable(server), what) }
    }

    pub(crate) fn of_server(self, server: Server) -> Self {
        Self { server, ..self }
    }

    pub(crate) fn with_sqlstate(self, code: &str) -> Self {
        Self { sqlstate: Some(code.into()), ..self }
    }

    pub(crate) fn into_conflict(self, report: &DbError) -> Self {
        Self { kind: Kind::Conflict, conflict: Some(Box::new(report.clone())), ..self }
    }

    pub(crate) fn at_connection_limit(self, lacks_free_connection: bool) -> Self {
        Self { lacks_free_connection, ..self }
    }

    /// Sets the action that the operator should take.
    pub(crate) fn with_remedy(self, remedy: impl Into<Remedy>) -> Self {
        let steps = remedy.into();
        Self { remedy: text_of(&steps), steps, ..self }
    }

    /// Replaces the error's description, and removes its remedy. Everything else stays, such as the SQLSTATE.
    pub(crate) fn reworded(self, what: &str) -> Self {
        Self { what: without_controls(what), ..self.with_remedy("") }
    }

    /// Puts `words` and a colon in front of the error's description.
    pub(crate) fn after(self, words: &str) -> Self {
        Self { what: format!("{words}: {}", self.what), ..self }
    }

    /// Puts a semicolon and `words` behind the error's description.
    pub(crate) fn and(self, words: &str) -> Self {
        let words = without_controls(words);
        Self { what: format!("{}; {words}", self.what), ..self }
    }

    /// Returns the same error with another kind.
    pub(crate) fn of_kind(mut self, kind: Kind) -> Self {
        self.kind = kind;
        self
    }

    /// Returns whether a problem with the table may have caused the error, so that inspecting the table may explain it.
    pub(crate) fn may_be_of_table(&self) -> bool {
        self.server == Server::Database && !matches!(self.kind, Kind::Unavailable(_) | Kind::Denied(_))
    }

    pub(crate) fn server(&self) -> Server {
        self.server
    }

    /// Returns whether a login failed because the server, the database or the role has reached its connection limit.
    pub(crate) fn lacks_free_connection(&self) -> bool {
        self.lacks_free_connection
    }

    /// Returns whether this error was made by [`Error::stopped`] for `server`.
    pub(crate) fn is_stop_at(&self, server: Server) -> bool {
        self.is_stop && self.server == server
    }

    /// Returns the category of the error's cause.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the description of the failure, without the remedy.
    pub fn what(&self) -> &str {
        &self.what
    }

    /// Returns the action that the operator should take, if one is known.
    pub fn remedy(&self) -> Option<&str> {
        self.remedy.as_deref()
    }

    /// Returns the remedy with its commands. It is empty if none is known.
    pub(crate) fn steps(&self) -> &Remedy {
        &self.steps
    }

    /// Returns the SQLSTATE, if the error was reported by PostgreSQL or by a pooler. For example, `40P01` is a
    /// deadlock, `40001` a serialization failure, and `23505` a duplicate value, such as an event id.
    ///
    /// There is no code if outboxd itself has refused something, such as an event with an empty type. A lost session
    /// has none either, unless the server has said why it ends that session, as with `57P01`.
    pub fn sqlstate(&self) -> Option<&str> {
        self.sqlstate.as_deref()
    }

    /// Returns whether the error may go away without an operator's action. A running relay tries again after other
    /// errors too, but less often.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, Kind::Unavailable(_) | Kind::Conflict)
    }
}

/// Returns a remedy as one line, or `None` if it is empty.
fn text_of(remedy: &Remedy) -> Option<String> {
    (!remedy.is_empty()).then(|| without_controls(&remedy.to_string()))
}

fn without_controls(text: &str) -> String {
    escaped(text, char::is_control, char::escape_default)
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        match &self.remedy {
            Some(remedy) => write!(f, ": {remedy}"),
            None => Ok(()),
        }
    }
}

/// `main` and `unwrap` show an error through `Debug`, so this prints the same text as `Display`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The source of a [`Kind::Conflict`] is the server's [`DbError`], whose detail names the sessions of a deadlock. Other
/// errors have no source, because the server's report may quote a payload.
impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self.conflict.as_deref()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_an_error_are_escaped_so_that_it_stays_one_line() {
        let error = Error::new(Kind::Configuration, "settling failed: né\n2026 level=error \u{1b}[31m");
        assert_eq!(error.to_string(), "settling failed: né\\n2026 level=error \\u{1b}[31m");
        assert_eq!(error.with_remedy("init").to_string().lines().count(), 1);
    }
}

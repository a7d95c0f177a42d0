//! The one error type: what failed, on what, why, and what to do about it.
//!
//! What happens to one event is an [`Outcome`](crate::event::Outcome), never an error. No text in here holds a
//! URL, a password or a payload: who builds an error passes only what an operator may see.

pub(crate) mod finding;

use std::fmt;

use crate::text::escaped;

/// Which side of the relay an error comes from, and who can fix it. Decides the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A server cannot be reached, went away, or does not take work now. It may pass by itself.
    Unavailable(Server),
    /// Credentials or permissions were refused.
    Denied(Server),
    /// Something the configuration or the schema says does not fit what is there.
    Configuration,
    /// An event that could never be sent, or that its table does not take, such as a payload that is no JSON.
    Invalid,
    /// The relay itself is wrong: a bug.
    Internal,
}

impl Kind {
    /// Which server cannot be used because of it: a table that is missing or does not fit is the database's.
    pub(crate) fn server(self) -> Server {
        match self {
            Self::Unavailable(server) | Self::Denied(server) => server,
            Self::Configuration | Self::Invalid | Self::Internal => Server::Database,
        }
    }
}

/// One of the two servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Server {
    /// PostgreSQL.
    Database,
    /// RabbitMQ.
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

/// An operation that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    kind: Kind,
    what: String,
    remedy: Option<String>,
}

/// The result of an operation that can fail with an [`Error`].
// `E` is a parameter because `use outboxd::*` hides the prelude's `Result`, and `Result<T, E>` must still compile there.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// An error of this kind; `what` says in one lower-case line what failed on which object, and why. Where a server's
    /// words are more than a line, or hold what moves a cursor, they are written as escapes.
    pub(crate) fn new(kind: Kind, what: impl Into<String>) -> Self {
        Self { kind, what: escaped(&what.into(), char::is_control, char::escape_default), remedy: None }
    }

    /// Adds what the operator can do.
    pub(crate) fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }

    /// Puts words in front of what failed.
    pub(crate) fn after(self, words: &str) -> Self {
        Self { what: format!("{words}: {}", self.what), ..self }
    }

    /// Changes its kind.
    pub(crate) fn of_kind(mut self, kind: Kind) -> Self {
        self.kind = kind;
        self
    }

    /// Whether the servers answer, so that a look at the table may explain it.
    pub(crate) fn may_be_of_table(&self) -> bool {
        !matches!(self.kind, Kind::Unavailable(_) | Kind::Denied(_))
    }

    /// Whose fault it is.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// What failed, without what can be done about it.
    pub fn what(&self) -> &str {
        &self.what
    }

    /// What the operator can do, where that is known.
    pub fn remedy(&self) -> Option<&str> {
        self.remedy.as_deref()
    }

    /// Whether waiting may fix it: a daemon tries again, slowly when this is false.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, Kind::Unavailable(_))
    }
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

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_one_line_whatever_a_server_says() {
        let error = Error::new(Kind::Configuration, "settling failed: né\n2026 level=error \u{1b}[31m");
        assert_eq!(error.to_string(), "settling failed: né\\n2026 level=error \\u{1b}[31m");
        assert_eq!(error.with_remedy("init").to_string().lines().count(), 1);
    }
}

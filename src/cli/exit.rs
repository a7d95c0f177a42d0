//! The program's exit codes. They follow `sysexits.h`, so that cron and systemd can act on them.

use crate::error::Kind;

/// The result of a command. Each variant's value is the process's exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The command succeeded. A run that finds no due event also succeeds.
    Done = 0,
    /// The command line was not understood.
    Usage = 64,
    /// An event that the user asked for does not exist.
    Missing = 66,
    /// A server is unreachable, the broker blocks publishers, or `once` did not finish within `grace`.
    Unavailable = 69,
    /// The command failed because of a bug in outboxd.
    Internal = 70,
    /// The command did its work, but could not write all of its output.
    Lost = 74,
    /// The command ran, but left work: events were refused, are still due, or were never handled by a consumer. A relay
    /// that does not stop within `grace` exits with this code too.
    Incomplete = 75,
    /// A server rejected the login, or the user lacks a privilege or permission.
    Denied = 77,
    /// The configuration or the table's schema is invalid, or the table rejected an event.
    Configuration = 78,
}

impl Exit {
    pub(crate) fn code(self) -> u8 {
        self as u8
    }
}

impl From<Kind> for Exit {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Unavailable(_) | Kind::Conflict => Self::Unavailable,
            Kind::Denied(_) => Self::Denied,
            Kind::Configuration | Kind::Invalid => Self::Configuration,
            // This arm covers `Kind::Internal` and any kind that is added later.
            _ => Self::Internal,
        }
    }
}

//! The exit codes: sysexits' numbers, so that cron and systemd can act on them.

use crate::error::Kind;

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Done, also when nothing was due.
    Done = 0,
    /// The command line was not understood.
    Usage = 64,
    /// What was asked for is not there.
    Missing = 66,
    /// A server cannot be reached, or the broker blocks; or a run was not done within `grace`.
    Unavailable = 69,
    /// A bug.
    Internal = 70,
    /// Done, but what it printed was not written in full.
    Lost = 74,
    /// Ran, but events were refused, remain due, or were never handled.
    Incomplete = 75,
    /// Credentials or permissions were refused.
    Denied = 77,
    /// Configuration or schema, or an event that the table does not take.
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
            Kind::Unavailable(_) => Self::Unavailable,
            Kind::Denied(_) => Self::Denied,
            Kind::Configuration | Kind::Invalid => Self::Configuration,
            // `Internal`, and what a later version may add.
            _ => Self::Internal,
        }
    }
}

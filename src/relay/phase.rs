//! The two phases of a drain, and the ways in which a drain ends. This file does no I/O.

use std::time::Instant;

use crate::clock;
use crate::error::Error;

/// A drain starts out running. Once it winds down, it never runs again.
pub(super) enum DrainPhase {
    /// The drain claims and sends, with at most `claims_max` open claims.
    Running { claims_max: usize },
    /// A server is lost or a stop is requested, so nothing more is claimed or sent. The drain waits for outstanding
    /// confirms until `deadline`, settles its open claims, and then returns `error` if there is one.
    WindingDown { deadline: Instant, error: Option<Error> },
}

/// The reason why a drain ended without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DrainEnd {
    NothingDue,
    /// A stop was requested. More events may be due.
    Stopped,
    /// The drain reached its own time limit, or the caller's limit on time or events. More events may be due.
    LimitReached,
}

impl DrainPhase {
    pub(super) fn is_running(&self) -> bool {
        matches!(self, Self::Running { .. })
    }

    /// Switches to `WindingDown`. If this is called several times, the earliest deadline and the first error are kept.
    pub(super) fn wind_down(&mut self, new_deadline: Instant, new_error: Option<Error>) {
        match self {
            Self::Running { .. } => *self = Self::WindingDown { deadline: new_deadline, error: new_error },
            Self::WindingDown { deadline, error } => {
                *deadline = new_deadline.min(*deadline);
                *error = error.take().or(new_error);
            }
        }
    }

    /// Returns whether the drain is winding down and its deadline for outstanding confirms has passed.
    pub(super) fn is_overdue(&self) -> bool {
        matches!(self, Self::WindingDown { deadline, .. } if clock::now() > *deadline)
    }

    pub(super) fn error(&self) -> Option<&Error> {
        match self {
            Self::Running { .. } => None,
            Self::WindingDown { error, .. } => error.as_ref(),
        }
    }
}

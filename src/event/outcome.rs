//! Defines how one attempt to publish an event has ended. This file does no I/O.

use crate::confirm::Receipt;
use crate::event::Reason;
use crate::event::last_error::{self, MissingConfirm};

/// The result of one attempt to publish an event. `policy` decides from this result what is written to the row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The broker confirmed the message.
    Confirmed(Receipt),
    /// The attempt failed for a reason that may go away or be fixed: for example, the message is unroutable, or exceeds
    /// a configured limit.
    Refused(Reason, String),
    /// The broker nacked the message, which is how it applies back-pressure.
    Nacked {
        /// This is true if the nack took seconds, as that of a quorum queue without a leader does.
        is_slow: bool,
    },
    /// The event can never be sent over AMQP unless its row is changed.
    Invalid(String),
    /// The message was sent, but the connection ended or the deadline passed before the confirm. The broker may or may
    /// not have the message.
    Unknown {
        why: MissingConfirm,
        /// This is true if the cause may lie outside this message: other messages were in flight too when the
        /// connection was lost, or the message's destination confirms nothing at all.
        is_shared: bool,
    },
    /// The message was not sent, because its deadline passed while it waited in the publisher.
    Expired,
    /// The message was not sent.
    Unsent,
}

impl Outcome {
    pub(crate) fn refused(reason: Reason, text: impl Into<String>) -> Self {
        Self::Refused(reason, text.into())
    }

    /// Returns the outcome of a message that may itself be the reason why its confirm is missing.
    pub(crate) fn unknown(why: MissingConfirm) -> Self {
        Self::Unknown { why, is_shared: false }
    }

    /// Returns the reason for the failure, or `None` if the event was confirmed or not sent.
    pub(crate) fn reason(&self) -> Option<Reason> {
        match self {
            Self::Refused(reason, _) => Some(*reason),
            Self::Nacked { .. } => Some(Reason::Nacked),
            Self::Invalid(_) => Some(Reason::Invalid),
            Self::Unknown { why, .. } => Some(why.reason()),
            Self::Confirmed(_) | Self::Expired | Self::Unsent => None,
        }
    }

    /// Returns why the broker's answer is missing or came too late, if it is or did.
    pub(crate) fn missing_confirm(&self) -> Option<&MissingConfirm> {
        match self {
            Self::Unknown { why, .. } => Some(why),
            Self::Nacked { is_slow: true } => Some(&MissingConfirm::Overdue),
            _ => None,
        }
    }

    /// Returns the text that says why the attempt failed. The text is empty if the event was confirmed or not sent.
    pub(crate) fn into_text(self) -> String {
        match self {
            Self::Refused(_, why) | Self::Invalid(why) => why,
            Self::Nacked { .. } => last_error::nacked(),
            Self::Unknown { why, .. } => why.text(),
            Self::Confirmed(_) | Self::Expired | Self::Unsent => String::new(),
        }
    }
}

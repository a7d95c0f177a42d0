//! Explains in words why an event is or is not due. The SQL part `state` makes the decision. This file does no I/O.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::filter::Status;
use super::list::Listed;
use crate::config::{OnDead, TableName};
use crate::error::remedy::Remedy;
use crate::event::real_key;
use crate::{shell, text};

/// The reason why an event can or cannot be sent now.
#[derive(Debug, Clone, PartialEq)]
pub enum Standing {
    /// The event is due, and a relay's next poll or its sweep will claim it.
    Due,
    /// Another session has locked the event's row, normally a relay that is sending the event.
    Sending,
    /// The event is WAITING and younger than `min_age`.
    Young(Moment),
    /// The last attempt to send the event failed, and the next attempt is not due yet.
    BackingOff(Moment),
    /// The event's `available_at` is in the future.
    Scheduled(Moment),
    /// The event waits for an earlier event with the same ordering key.
    HeldBack {
        /// The row id of the earlier event.
        id: i64,
        /// The status of the earlier event, as it is stored.
        status: String,
        /// The reason why the earlier event has not been published yet.
        because: Box<Standing>,
    },
    /// The event will not be sent, and the next poll will mark it as EXPIRED or DEAD.
    Ending {
        /// The status that the event will get.
        status: Status,
        /// The reason for the new status, such as `it is older than max_age`.
        because: String,
    },
    /// The event is DEAD, and waits for an operator to retry or skip it.
    Dead {
        /// The event's row id, which is shown in the suggested `retry` and `skip` commands.
        id: i64,
        /// This is true if the event holds back the later events with the same ordering key.
        blocks_key: bool,
    },
    /// The event is PUBLISHED, EXPIRED or SKIPPED.
    Finished(Status),
    /// The event has a status that outboxd does not know, so relays ignore it.
    Foreign(String),
}

/// The future time at which an event becomes due.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Moment {
    /// The time in UTC.
    pub at: String,
    /// The time that remains until `at`, or `None` if that time never comes.
    pub left: Option<Duration>,
}

impl Standing {
    /// Derives the standing from the event's status and from the `state` that the SQL part of that name computes.
    pub(super) fn of(event: &Listed, state: &str, due: Moment, on_dead: OnDead) -> Self {
        let ending = |status, because: &str| Self::Ending { status, because: because.into() };
        let blocks_key = real_key(event.ordering_key.as_ref()).is_some() && on_dead == OnDead::Block;
        match Status::ALL.into_iter().find(|status| status.name() == event.status) {
            None => Self::Foreign(event.status.clone()),
            Some(Status::Dead) => Self::Dead { id: event.id, blocks_key },
            Some(Status::Waiting | Status::Failed) => match state {
                "expired" => ending(Status::Expired, "its expired_at has passed"),
                "over_max_age" => ending(Status::Expired, "it is older than max_age"),
                "at_limit" => ending(Status::Dead, "it has reached this command's max_failures"),
                "backing_off" | "tried" => Self::BackingOff(due),
                "scheduled" => Self::Scheduled(due),
                "young" => Self::Young(due),
                _ => Self::Due,
            },
            Some(finished) => Self::Finished(finished),
        }
    }

    /// Returns true if a relay will claim the event, now or later.
    pub(super) fn awaits_claim(&self) -> bool {
        !matches!(self, Self::Finished(_) | Self::Foreign(_) | Self::Dead { .. } | Self::Sending)
    }

    /// Returns true if the event may be sent now.
    pub fn is_due(&self) -> bool {
        matches!(self, Self::Due)
    }

    /// Returns true if the event holds back the later events with the same ordering key, until it becomes due or an
    /// operator retries or skips it.
    pub fn blocks_key(&self) -> bool {
        matches!(self, Self::BackingOff(_) | Self::Scheduled(_) | Self::Dead { blocks_key: true, .. })
    }

    /// Returns the variant's name for machine-readable output, such as `backing_off`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Due => "due",
            Self::Sending => "sending",
            Self::Young(_) => "young",
            Self::BackingOff(_) => "backing_off",
            Self::Scheduled(_) => "scheduled",
            Self::HeldBack { .. } => "held_back",
            Self::Ending { .. } => "ending",
            Self::Dead { .. } => "dead",
            Self::Finished(_) => "finished",
            Self::Foreign(_) => "foreign",
        }
    }

    /// Returns the row of the DEAD event that this standing is about: the event itself, or the one that holds it back.
    pub(crate) fn dead_row(&self) -> Option<i64> {
        match self {
            Self::Dead { id, .. } => Some(*id),
            Self::HeldBack { because, .. } => because.dead_row(),
            _ => None,
        }
    }

    /// Explains the standing, with the commands that change it. They act on `table`, or else on this process's table.
    pub(crate) fn explanation(&self, table: Option<&TableName>) -> Remedy {
        self.explanation_beside(table, &BTreeSet::new())
    }

    /// Works like [`Self::explanation`], but suggests no retry of the `erased` rows.
    pub(crate) fn explanation_beside(&self, table: Option<&TableName>, erased: &BTreeSet<i64>) -> Remedy {
        let on_row = |command, id: &i64| shell::command(command, table).flag("--id", shell::row(*id));
        match self {
            Self::Due => "due now: a running relay will send it at its next poll; beside many events that \
                cannot be sent, it may wait for the relay's slow sweep over the table"
                .into(),
            Self::Sending => "locked by another session, which may be a relay that is sending it".into(),
            Self::Young(moment) => format!("not due: younger than min_age, due {moment}").into(),
            Self::BackingOff(moment) => {
                format!("not due: waiting to be retried after a failed attempt, due {moment}").into()
            }
            Self::Scheduled(moment) => {
                format!("not due: its available_at is in the future, due {moment}").into()
            }
            Self::HeldBack { id, status, because } => {
                let held_back = because.explanation_beside(table, erased).after(&format!(
                    "held back by an earlier event with the same ordering key (row {id}, {status}); that \
                     event is "
                ));
                if !matches!(**because, Self::Scheduled(_)) || status != Status::Waiting.name() {
                    return held_back;
                }
                held_back.then_step("to release the key, give that event up with:", on_row("skip", id))
            }
            Self::Ending { status, because } => {
                format!("will not be sent: {because}; a running relay will mark it {status}").into()
            }
            Self::Dead { id, blocks_key } => {
                let blocks =
                    if *blocks_key { " and blocks all later events with its ordering key" } else { "" };
                if erased.contains(id) {
                    let lead =
                        format!("dead{blocks}: its secret payload has been erased, so give it up with:");
                    return Remedy::step(lead, on_row("skip", id));
                }
                Remedy::step(format!("dead{blocks}: fix the cause, then run:"), on_row("retry", id))
                    .then_step("or to give it up, run:", on_row("skip", id))
            }
            Self::Finished(status) => format!("finished: {status}").into(),
            Self::Foreign(status) if status.is_empty() => {
                "ignored: it has no status; set its status to WAITING to have it sent".into()
            }
            Self::Foreign(status) => format!("ignored: its status {status:?} is unknown to outboxd").into(),
        }
    }
}

impl fmt::Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.explanation(None).fmt(f)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.left {
            Some(left) => write!(f, "at {} (in {})", self.at, text::age(left)),
            None => write!(f, "at {}", self.at),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_explanation_of_an_event_says_why_it_is_or_is_not_due() {
        let standing = |status: &str, state, key: Option<&str>, on_dead| {
            let event = Listed {
                id: 7,
                status: status.into(),
                ordering_key: key.map(Into::into),
                ..Listed::default()
            };
            let due = Moment { at: "T".into(), left: Some(Duration::from_millis(90_500)) };
            Standing::of(&event, state, due, on_dead)
        };
        for (status, state, expected) in [
            ("WAITING", "due", "due now"),
            ("WAITING", "young", "younger than min_age, due at T (in 1m 30s)"),
            ("FAILED", "backing_off", "waiting to be retried after a failed attempt, due at T"),
            ("FAILED", "scheduled", "its available_at is in the future"),
            ("FAILED", "expired", "a running relay will mark it EXPIRED"),
            ("WAITING", "over_max_age", "older than max_age; a running relay will mark it EXPIRED"),
            ("FAILED", "at_limit", "a running relay will mark it DEAD"),
            ("DEAD", "due", "dead: fix the cause, then run: outboxd retry --id row:7 --table t;"),
            ("PUBLISHED", "expired", "finished: PUBLISHED"),
            ("waiting", "due", "is unknown to outboxd"),
            ("", "due", "it has no status"),
        ] {
            let sentence = standing(status, state, None, OnDead::Block)
                .explanation(TableName::parse("t").as_ref())
                .to_string();
            assert!(sentence.contains(expected), "{status} {state}: {sentence}");
        }
        assert!(standing("DEAD", "due", Some("k"), OnDead::Block).blocks_key());
        assert!(!standing("DEAD", "due", Some("k"), OnDead::Skip).blocks_key());
    }
}

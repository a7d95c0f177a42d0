//! Why an event is or is not due, in words. the part `due` decides it. Pure.

use std::fmt;
use std::time::Duration;

use super::filter::Status;
use super::list::Listed;
use crate::config::OnDead;
use crate::text;

/// What keeps an event from being sent now, if anything does.
#[derive(Debug, Clone, PartialEq)]
pub enum Standing {
    /// Nothing: the next poll takes it.
    Due,
    /// Another session holds its row.
    Sending,
    /// WAITING, and younger than `min_age`.
    Young(Moment),
    /// Its last attempt failed, and the next is due later.
    BackingOff(Moment),
    /// Its due time is to come.
    Scheduled(Moment),
    /// An event of its key comes first.
    HeldBack {
        /// That event's row.
        id: i64,
        /// Its status, as stored.
        status: String,
        /// Why it is not sent itself.
        because: Box<Standing>,
    },
    /// It is not sent any more; the next poll says so in its row.
    Ending {
        /// What it becomes.
        status: Status,
        /// Why.
        because: String,
    },
    /// DEAD: a person decides.
    Dead {
        /// The row, for the commands to type.
        id: i64,
        /// Whether it holds its key back.
        blocks_key: bool,
    },
    /// PUBLISHED, EXPIRED or SKIPPED.
    Finished(Status),
    /// A status that is none of ours: it is left alone.
    Foreign(String),
}

/// A moment to come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Moment {
    /// In UTC.
    pub at: String,
    /// How long until then; none when it never comes.
    pub left: Option<Duration>,
}

impl Standing {
    /// From an event's status and the `state` that the database has found for it.
    pub(super) fn of(event: &Listed, state: &str, due: Moment, on_dead: OnDead) -> Self {
        let ending = |status, because: &str| Self::Ending { status, because: because.into() };
        let blocks_key = event.ordering_key.is_some() && on_dead == OnDead::Block;
        match Status::ALL.into_iter().find(|status| status.name() == event.status) {
            None => Self::Foreign(event.status.clone()),
            Some(Status::Dead) => Self::Dead { id: event.id, blocks_key },
            Some(Status::Waiting | Status::Failed) => match state {
                "expired" => ending(Status::Expired, "its expired_at has passed"),
                "over_max_age" => ending(Status::Expired, "it is older than max_age"),
                "at_limit" => ending(Status::Dead, "it was refused max_failures times"),
                "backing_off" | "tried" => Self::BackingOff(due),
                "scheduled" => Self::Scheduled(due),
                "young" => Self::Young(due),
                _ => Self::Due,
            },
            Some(finished) => Self::Finished(finished),
        }
    }

    /// Whether a relay will claim it, now or later.
    pub(super) fn awaits_claim(&self) -> bool {
        !matches!(self, Self::Finished(_) | Self::Foreign(_) | Self::Dead { .. } | Self::Sending)
    }

    /// Whether it may be sent now.
    pub fn is_due(&self) -> bool {
        matches!(self, Self::Due)
    }

    /// Whether it keeps the events of its key that follow from being sent, until its time comes or a person decides.
    pub fn blocks_key(&self) -> bool {
        matches!(self, Self::BackingOff(_) | Self::Scheduled(_) | Self::Dead { blocks_key: true, .. })
    }

    /// One word for programs.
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

    /// The sentence for people. `at_table` follows each command in it, as [`crate::shell::at`] makes it.
    #[doc(hidden)]
    pub fn sentence(&self, at_table: &str) -> String {
        match self {
            Self::Due => "due now: the next poll takes it, if a relay runs".into(),
            Self::Sending => "being sent right now: another session holds its row".into(),
            Self::Young(moment) => format!("not due: younger than min_age, due {moment}"),
            Self::BackingOff(moment) => format!("not due: backs off after its last attempt, due {moment}"),
            Self::Scheduled(moment) => format!("not due: its available_at is to come, due {moment}"),
            Self::HeldBack { id, status, because } => format!(
                "held back by event {id} of its key ({status}), which is {}",
                because.sentence(at_table)
            ),
            Self::Ending { status, because } => {
                format!("not sent any more: {because}; the next poll marks it {status}")
            }
            Self::Dead { id, blocks_key } => {
                let blocks = if *blocks_key { " and holds its key back" } else { "" };
                let it = format!("--id row:{id}{at_table}");
                format!(
                    "dead{blocks}: fix the cause, then outboxd retry {it}, or outboxd skip {it} to give it up"
                )
            }
            Self::Finished(status) => format!("finished: {status}"),
            Self::Foreign(status) if status.is_empty() => {
                "left alone: it has no status; WAITING sends it".into()
            }
            Self::Foreign(status) => format!("left alone: its status {status:?} is none of outboxd's"),
        }
    }
}

impl fmt::Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence(""))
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
    fn every_case_has_its_sentence() {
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
            ("FAILED", "backing_off", "backs off after its last attempt, due at T"),
            ("FAILED", "scheduled", "its available_at is to come"),
            ("FAILED", "expired", "the next poll marks it EXPIRED"),
            ("WAITING", "over_max_age", "older than max_age; the next poll marks it EXPIRED"),
            ("FAILED", "at_limit", "the next poll marks it DEAD"),
            ("DEAD", "due", "dead: fix the cause, then outboxd retry --id row:7 --table t,"),
            ("PUBLISHED", "expired", "finished: PUBLISHED"),
            ("waiting", "due", "none of outboxd's"),
            ("", "due", "it has no status"),
        ] {
            let sentence = standing(status, state, None, OnDead::Block).sentence(" --table t");
            assert!(sentence.contains(expected), "{status} {state}: {sentence}");
        }
        assert!(standing("DEAD", "due", Some("k"), OnDead::Block).blocks_key());
        assert!(!standing("DEAD", "due", Some("k"), OnDead::Skip).blocks_key());
    }
}

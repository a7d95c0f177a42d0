//! Which events an operator means.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::event::last_error::{MARKS, reason_named};
use crate::route::Pattern;

use crate::outbox::sql::{Values, seconds, values};

/// An event's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Status {
    Waiting,
    Failed,
    Published,
    Dead,
    Expired,
    Skipped,
}

impl Status {
    /// All of them.
    pub const ALL: [Self; 6] =
        [Self::Waiting, Self::Failed, Self::Published, Self::Dead, Self::Expired, Self::Skipped];

    /// Reads a status, in upper or lower case. `None` is any other text.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|status| status.name().eq_ignore_ascii_case(text))
    }

    /// As the table holds it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "WAITING",
            Self::Failed => "FAILED",
            Self::Published => "PUBLISHED",
            Self::Dead => "DEAD",
            Self::Expired => "EXPIRED",
            Self::Skipped => "SKIPPED",
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// One event, as an operator names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reference {
    /// The row's number.
    Row(i64),
    /// The event id.
    Event(String),
}

impl Reference {
    /// Reads a row's number, which is digits only and within 64 bits; anything else is an event id. (A ULID of
    /// digits alone has 26 of them.)
    pub fn parse(text: &str) -> Self {
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        match text.parse() {
            Ok(id) if digits => Self::Row(id),
            _ => Self::Event(text.into()),
        }
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Row(id) => id.fmt(f),
            Self::Event(id) => id.fmt(f),
        }
    }
}

/// A moment in the past, as an operator names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// So long before the command begins, by the database's clock.
    Ago(Duration),
    /// This moment.
    At(SystemTime),
}

impl When {
    /// In seconds since 1970. `now` is the database's time, from [`Outbox::now`](crate::outbox::Outbox::now).
    pub fn epoch(self, now: f64) -> f64 {
        match self {
            Self::Ago(ago) => now - seconds(ago),
            Self::At(at) => at.duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64()),
        }
    }
}

/// An event matches if it meets all conditions. The default matches every event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// One of these events; none means any.
    pub events: Vec<Reference>,
    /// Its type matches one of these; none means any.
    pub event_types: Vec<Pattern>,
    /// It has this ordering key.
    pub ordering_key: Option<String>,
    /// It has one of these statuses; none means any, or what a command says.
    pub statuses: Vec<Status>,
    /// It was created at least so long ago, by the database's clock.
    pub older_than: Option<Duration>,
    /// It was created at most so long ago.
    pub newer_than: Option<Duration>,
    /// It was published then or later.
    pub published_since: Option<When>,
    /// It was published then or earlier.
    pub published_until: Option<When>,
    /// Its `last_error` contains this text, in which the case of ASCII letters is ignored; or it has the
    /// [`Reason`](crate::event::Reason) that this text names, such as `unroutable`.
    pub error: Option<String>,
}

impl Filter {
    /// Whether it means every event.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// This filter with only the statuses that a command takes; with its `usual` ones if the filter names none.
    pub(super) fn within(&self, taken: &[Status], usual: &[Status]) -> Self {
        let asked = if self.statuses.is_empty() { usual } else { &self.statuses };
        Self { statuses: asked.iter().copied().filter(|it| taken.contains(it)).collect(), ..self.clone() }
    }

    /// The smallest index that holds all matching rows, as `sql::operate::PAGE` names it.
    pub(super) fn index(&self) -> &'static str {
        let only =
            |among: &[Status]| !self.statuses.is_empty() && self.statuses.iter().all(|it| among.contains(it));
        match self.ordering_key {
            Some(_) if only(&[Status::Waiting, Status::Failed, Status::Dead]) => "keys",
            _ if only(&[Status::Failed, Status::Dead]) => "refused",
            _ if only(&[Status::Waiting, Status::Failed]) => "unfinished",
            _ => "primary",
        }
    }

    pub(super) fn status_names(&self) -> Option<Vec<&'static str>> {
        (!self.statuses.is_empty()).then(|| self.statuses.iter().map(|status| status.name()).collect())
    }

    /// Its parameters of `sql::operate::PAGE`. `rows` are the rows of its events; `now` is in seconds since 1970.
    pub(super) fn parameters(&self, rows: Vec<i64>, now: f64) -> Values<'static> {
        let patterns: Vec<String> = self.event_types.iter().map(like).collect();
        values![
            ids = (!self.events.is_empty()).then_some(rows),
            types = (!patterns.is_empty()).then_some(patterns),
            key = self.ordering_key.clone(),
            statuses = self.status_names(),
            older_than = self.older_than.map(seconds),
            newer_than = self.newer_than.map(seconds),
            published_since = self.published_since.map(|when| when.epoch(now)),
            published_until = self.published_until.map(|when| when.epoch(now)),
            error = self.error.clone(),
            error_reason = self.error.as_deref().and_then(reason_named).map(|reason| reason.as_str()),
            marks = MARKS.map(|(mark, _)| mark).to_vec(),
            mark_reasons = MARKS.map(|(_, reason)| reason.as_str()).to_vec()
        ]
    }
}

/// A pattern of event types as a LIKE pattern. Only `*` is special.
fn like(pattern: &Pattern) -> String {
    pattern.to_string().replace('\\', r"\\").replace('%', r"\%").replace('_', r"\_").replace('*', "%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_the_same_to_the_database() {
        for (pattern, expected) in
            [("order.*", "order.%"), ("a_b%", r"a\_b\%"), (r"a\*", r"a\\%"), ("*", "%"), ("plain", "plain")]
        {
            assert_eq!(like(&Pattern::parse(pattern).unwrap()), expected);
        }
    }

    #[test]
    fn rows_are_told_from_events() {
        for (text, expected) in [
            ("7", Reference::Row(7)),
            ("9223372036854775807", Reference::Row(i64::MAX)),
            ("9223372036854775808", Reference::Event("9223372036854775808".into())),
            ("+7", Reference::Event("+7".into())),
            ("-7", Reference::Event("-7".into())),
            ("", Reference::Event(String::new())),
            ("01JD0000000000000000000000", Reference::Event("01JD0000000000000000000000".into())),
        ] {
            assert_eq!(Reference::parse(text), expected);
        }
    }

    #[test]
    fn only_what_an_index_holds_is_looked_for_there() {
        use Status::{Dead, Failed, Published, Waiting};
        let cases: [(&[Status], bool, &str); 6] = [
            (&[], false, "primary"),
            (&[], true, "primary"),
            (&[Waiting, Failed], false, "unfinished"),
            (&[Failed], true, "keys"),
            (&[Failed, Dead], false, "refused"),
            (&[Dead, Published], true, "primary"),
        ];
        for (statuses, keyed, expected) in cases {
            let filter = Filter {
                statuses: statuses.into(),
                ordering_key: keyed.then(|| "k".into()),
                ..Filter::default()
            };
            assert_eq!(filter.index(), expected, "{filter:?}");
        }
    }
}

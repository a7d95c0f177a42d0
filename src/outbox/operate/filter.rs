//! The conditions with which an operator selects events.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::config::Source;
use crate::event::Reason;
use crate::event::last_error::{MARKS, RESENT, RETRIED, UNCONFIRMED, reason_named};
use crate::route::Pattern;
use crate::text::quote_literal;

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
    /// The list of all statuses.
    pub const ALL: [Self; 6] =
        [Self::Waiting, Self::Failed, Self::Published, Self::Dead, Self::Expired, Self::Skipped];

    /// Parses a status name, ignoring letter case. Returns `None` for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|status| status.name().eq_ignore_ascii_case(text))
    }

    /// Returns the status as it is stored in the table, such as `WAITING`.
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

/// Identifies an event by its row id or by its event id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reference {
    /// The value of the column `id`.
    Row(i64),
    /// The value of the column `event_id`.
    Event(String),
}

impl Reference {
    /// Parses `text` as a row id if it has only digits and fits into an `i64`, and otherwise as an event id. A ULID
    /// that happens to have only digits is normally too large for a row id, because it has 26 of them.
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

/// A time in the past, given either as an age or as an absolute time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// The time that lies this long before the start of the command, by the database's clock.
    Ago(Duration),
    /// An absolute time.
    At(SystemTime),
}

impl When {
    /// Returns the time in seconds since 1970. `now` is the database's time, from
    /// [`Outbox::now`](crate::outbox::Outbox::now).
    pub fn epoch(self, now: f64) -> f64 {
        match self {
            Self::Ago(ago) => now - seconds(ago),
            Self::At(at) => at.duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64()),
        }
    }
}

/// The index by which `sql::operate::PAGE` reads a page of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PageIndex {
    /// The primary key has all rows.
    Primary,
    /// This index has the WAITING and FAILED rows.
    Unfinished,
    /// This index has the FAILED and DEAD rows.
    Refused,
    /// This index has the WAITING, FAILED and DEAD rows of each ordering key.
    Keys,
}

impl PageIndex {
    /// Returns the value of the statement's parameter `$index`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Unfinished => "unfinished",
            Self::Refused => "refused",
            Self::Keys => "keys",
        }
    }
}

/// Selects events. An event matches if it meets all conditions that are set. The default filter matches every event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// The event must be one of these. An empty list allows any event.
    pub events: Vec<Reference>,
    /// The event's type must match one of these patterns. An empty list allows any type.
    pub event_types: Vec<Pattern>,
    /// The event must have this ordering key.
    pub ordering_key: Option<String>,
    /// The event must have one of these statuses. An empty list allows any status, except that [`Retry`](super::Retry),
    /// [`Skip`](super::Skip) and [`Purge`](super::Purge) then use their own defaults.
    pub statuses: Vec<Status>,
    /// The event must have been created at least this long ago, by the database's clock. The age of a WAITING event
    /// that was scheduled for later counts from its due time.
    pub older_than: Option<Duration>,
    /// The event must have been created at most this long ago, by the database's clock. The age of an EXPIRED event
    /// counts from its expiry.
    pub newer_than: Option<Duration>,
    /// The event must have been published at or after this time.
    pub published_since: Option<When>,
    /// The event must have been published at or before this time.
    pub published_until: Option<When>,
    /// The event's last attempt must have failed for this reason.
    pub cause: Option<Reason>,
    /// The event's `last_error` must contain this text, ignoring the case of ASCII letters. If the text is the name of
    /// a [`Reason`], such as `unroutable`, the events that failed for that reason match too. A name is also searched as
    /// a text, but with its case, so `route` matches an unroutable event whose error says "route the type to an
    /// exchange". Only a retry searches the earlier error that the note of a previous retry quotes.
    pub error: Option<String>,
}

impl Filter {
    /// Returns true if the filter has no condition, and so matches every event.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns true if a retry with this filter would send published events again each time that it runs, because the
    /// filter has neither their ids nor a period with a fixed end.
    pub(crate) fn lacks_bounds(&self) -> bool {
        let has_period = self.published_since.is_some() && matches!(self.published_until, Some(When::At(_)));
        self.statuses.contains(&Status::Published) && self.events.is_empty() && !has_period
    }

    /// Returns a copy of this filter that keeps only the statuses in `taken`. If the filter names no status, the copy
    /// gets the command's default statuses, `usual`. Returns `None` if no status remains, so that no event can match.
    pub(super) fn within(&self, taken: &[Status], usual: &[Status]) -> Option<Self> {
        let requested = if self.statuses.is_empty() { usual } else { &self.statuses };
        let statuses: Vec<_> = requested.iter().copied().filter(|status| taken.contains(status)).collect();
        (!statuses.is_empty()).then(|| Self { statuses, ..self.clone() })
    }

    /// Returns a copy of `source` in which a row is pending only if its event would have this filter's key and type.
    pub(crate) fn narrow(&self, source: &Source) -> Source {
        // The line break ends a comment in the user's SQL.
        let sql = |key| format!("({}\n)", source.get(key).unwrap_or("null"));
        let mut conditions = vec![sql("pending")];
        if let Some(key) = &self.ordering_key {
            conditions.push(format!("{}::text = {}", sql("ordering_key"), quote_literal(key)));
        }
        if !self.event_types.is_empty() {
            let patterns =
                Vec::from_iter(self.event_types.iter().map(|pattern| quote_literal(&like(pattern))));
            conditions.push(format!(
                r#"{}::text collate "C" like any(array[{}])"#,
                sql("event_type"),
                patterns.join(", ")
            ));
        }
        source.clone().pending(conditions.join(" and "))
    }

    /// Returns true if every matching event has one of these statuses.
    pub(super) fn has_only(&self, statuses: &[Status]) -> bool {
        !self.statuses.is_empty() && self.statuses.iter().all(|status| statuses.contains(status))
    }

    /// Returns the smallest index by id that covers all matching rows.
    pub(super) fn index(&self) -> PageIndex {
        match self.ordering_key {
            Some(_) if self.has_only(&[Status::Waiting, Status::Failed, Status::Dead]) => PageIndex::Keys,
            _ if self.has_only(&[Status::Failed, Status::Dead]) => PageIndex::Refused,
            _ if self.has_only(&[Status::Waiting, Status::Failed]) => PageIndex::Unfinished,
            _ => PageIndex::Primary,
        }
    }

    pub(super) fn status_names(&self) -> Option<Vec<&'static str>> {
        (!self.statuses.is_empty()).then(|| self.statuses.iter().map(|status| status.name()).collect())
    }

    /// Returns the filter as parameters of `sql::operate::PAGE`. `rows` are the row ids that `self.events` refers to,
    /// and `now` is the database's time in seconds since 1970.
    pub(super) fn parameters(&self, rows: Vec<i64>, now: f64) -> Values<'static> {
        let patterns: Vec<String> = self.event_types.iter().map(like).collect();
        values![
            ids = (!self.events.is_empty()).then_some(rows),
            types = (!patterns.is_empty()).then_some(patterns),
            key = self.ordering_key.clone(),
            statuses = self.status_names(),
            began = now,
            older_than = self.older_than.map(seconds),
            newer_than = self.newer_than.map(seconds),
            published_since = self.published_since.map(|when| when.epoch(now)),
            published_until = self.published_until.map(|when| when.epoch(now)),
            error = self.error.clone(),
            error_reason = self.error.as_deref().and_then(reason_named).map(|reason| reason.as_str()),
            cause = self.cause.map(Reason::as_str),
            unconfirmed = UNCONFIRMED,
            retried = RETRIED,
            resent = RESENT,
            marks = MARKS.map(|(mark, _)| mark).to_vec(),
            mark_reasons = MARKS.map(|(_, reason)| reason.as_str()).to_vec()
        ]
    }
}

/// Converts a pattern of event types to an SQL LIKE pattern. `*` becomes `%`, and LIKE's special characters are
/// escaped.
fn like(pattern: &Pattern) -> String {
    pattern.to_string().replace('\\', r"\\").replace('%', r"\%").replace('_', r"\_").replace('*', "%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_pattern_becomes_an_escaped_like_pattern() {
        for (pattern, expected) in
            [("order.*", "order.%"), ("a_b%", r"a\_b\%"), (r"a\*", r"a\\%"), ("*", "%"), ("plain", "plain")]
        {
            assert_eq!(like(&Pattern::parse(pattern).unwrap()), expected);
        }
    }

    #[test]
    fn only_digits_that_fit_an_i64_are_parsed_as_a_row_id() {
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
    fn a_filter_uses_the_smallest_index_that_covers_its_statuses() {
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
            assert_eq!(filter.index().name(), expected, "{filter:?}");
        }
    }
}

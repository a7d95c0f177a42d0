//! Groups the DEAD and FAILED events by status, type and cause of the error. This file only reads.
//!
//! A group consists of the events that its filter matches, so `retry` with that filter selects exactly the group.
//! `--type` is a pattern and `--error` a substring, so one group's filter may match all events of another group. Two
//! such groups are merged into one. The command has `--cause` instead of `--error` if both select the same events.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::filter::Status;
use super::query::{Fields, Query};
use crate::config::TableName;
use crate::error::Result;
use crate::error::remedy::ShellCommand;
use crate::event::Reason;
use crate::event::last_error::{self, RESENT, RETRIED, UNCONFIRMED};
use crate::outbox::Outbox;
use crate::outbox::sql::{self, bigint, values};
use crate::route::Pattern;
use crate::{shell, text};

/// At most this many events are read, the oldest first.
const EVENTS_MAX: u64 = 50_000;

/// At most this many groups are described.
const GROUPS_MAX: usize = 10;

/// The SQL statement truncates an event type to this many characters, or bytes in a SQL_ASCII database.
const TYPE_MAX: usize = 256;

/// A summary of the DEAD and FAILED events.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Refusals {
    /// The largest groups, in descending size.
    pub(crate) groups: Vec<RefusalGroup>,
    /// The number of events that are in none of these groups.
    pub(crate) others: u64,
    /// This is true if the query reached `EVENTS_MAX`, so each count is only a lower bound.
    pub(crate) more: bool,
    /// The number of FAILED events whose last attempt the broker has nacked, whether or not they are in a group.
    pub(crate) nacked: u64,
}

/// A group of DEAD or FAILED events that one `retry` command selects.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RefusalGroup {
    pub(crate) filter: GroupFilter,
    /// The reason with which `--cause` selects the same events as the filter's text, if there is such a reason.
    exact_reason: Option<Reason>,
    pub(crate) count: u64,
    /// The number of events whose deadline has passed. `retry` skips these events unless it changes their deadline.
    pub(crate) past_deadline: u64,
    /// The number of events whose secret payload has been erased. `past_deadline` does not count these events.
    pub(crate) erased: u64,
    /// The last error of the group's oldest event.
    pub(crate) last_error: Option<String>,
    /// This is true if some event of the group has a different last error than `last_error`.
    pub(crate) errors_differ: bool,
}

/// The conditions that select a group. They hold only characters that can be printed and pasted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupFilter {
    pub(crate) is_dead: bool,
    /// The pattern that the event type must match. An empty pattern allows any type.
    pub(crate) event_type: String,
    /// The text that `last_error` must contain. An empty text allows any error.
    pub(crate) cause: String,
}

/// The number of events that have the same status, type and last error.
struct Counted {
    is_dead: bool,
    event_type: Option<String>,
    last_error: Option<String>,
    events: u64,
    past_deadline: u64,
    erased: u64,
}

pub(crate) fn refusals(outbox: &mut Outbox) -> Result<Refusals> {
    let parameters = values![rows_max = bigint(EVENTS_MAX), retried = RETRIED, resent = RESENT];
    let query = Query::new("grouping dead and refused events", sql::status::REFUSALS, parameters);
    let rows = query.rows(outbox)?;
    let counted = rows.iter().map(Counted::read).collect::<Result<Vec<_>>>()?;
    Ok(grouped(&counted))
}

fn grouped(rows: &[Counted]) -> Refusals {
    let mut sizes = BTreeMap::<GroupFilter, u64>::new();
    for row in rows {
        *sizes.entry(GroupFilter::of(row)).or_default() += row.events;
    }
    let mut filters: Vec<_> = sizes.into_iter().collect();
    filters.sort_by_key(|(_, size)| Reverse(*size));
    filters.truncate(GROUPS_MAX);

    let more = rows.iter().map(|row| row.events).sum::<u64>() >= EVENTS_MAX;
    let mut candidates: Vec<_> =
        filters.into_iter().map(|(filter, _)| RefusalGroup::of(filter, rows, more)).collect();
    candidates.sort_by_key(|group| Reverse(group.count));
    let mut groups = Vec::new();
    let mut ungrouped: Vec<_> = rows.iter().collect();
    for group in candidates {
        let before = ungrouped.len();
        ungrouped.retain(|row| !group.filter.matches(row));
        if ungrouped.len() < before {
            groups.push(group);
        }
    }

    let nacked = rows.iter().filter(|row| !row.is_dead && row.reason() == Some(Reason::Nacked));
    Refusals {
        groups,
        others: ungrouped.iter().map(|row| row.events).sum(),
        more,
        nacked: nacked.map(|row| row.events).sum(),
    }
}

impl Counted {
    fn read(row: &Fields) -> Result<Self> {
        let text = |name| -> Result<_> {
            Ok(row.get::<Option<&[u8]>>(name)?.map(|bytes| String::from_utf8_lossy(bytes).into_owned()))
        };
        Ok(Self {
            is_dead: row.get("is_dead")?,
            event_type: text("event_type")?,
            last_error: text("last_error")?,
            events: row.count("events")?,
            past_deadline: row.count("past_deadline")?,
            erased: row.count("erased")?,
        })
    }

    /// Returns the reason of the last error. The result must agree with the SQL part `has_cause`.
    fn reason(&self) -> Option<Reason> {
        let text = self.last_error.as_deref()?;
        let reason = last_error::reason(text);
        Some(if text.contains(UNCONFIRMED) && reason != Reason::Connection {
            Reason::NoConfirm
        } else {
            reason
        })
    }
}

impl RefusalGroup {
    /// Returns the group of the `rows` that match `filter`. `more` is true if the table has further refused events.
    fn of(filter: GroupFilter, rows: &[Counted], more: bool) -> Self {
        let members: Vec<_> = rows.iter().filter(|row| filter.matches(row)).collect();
        let last_error = members.first().and_then(|row| row.last_error.clone());
        Self {
            // The events that were not read may have the same reason, but another cause.
            exact_reason: if more { None } else { filter.exact_reason(rows) },
            filter,
            count: members.iter().map(|row| row.events).sum(),
            past_deadline: members.iter().map(|row| row.past_deadline).sum(),
            erased: members.iter().map(|row| row.erased).sum(),
            errors_differ: members.iter().any(|row| row.last_error != last_error),
            last_error,
        }
    }

    pub(crate) fn status(&self) -> Status {
        if self.filter.is_dead { Status::Dead } else { Status::Failed }
    }

    /// Returns the group's pattern of event types, in which `*` matches any text.
    pub(crate) fn event_type(&self) -> &str {
        if self.filter.event_type.is_empty() { "*" } else { &self.filter.event_type }
    }

    /// Returns the group's last error for display. If the events have different errors, the text says that it is an
    /// example.
    pub(crate) fn reason(&self) -> String {
        let example = self.last_error.as_deref().unwrap_or("no reason given");
        if self.errors_differ { format!("for example {example}") } else { example.into() }
    }

    /// Returns a hint for each kind of the group's events that `retry` would leave.
    pub(crate) fn notes(&self) -> Vec<String> {
        let notes = [
            (
                self.past_deadline,
                "past the deadline: to retry those too, add --expires-in TIME or --no-deadline",
            ),
            (self.erased, "erased: the secret payload is gone, so those can only be skipped"),
        ];
        notes.iter().filter(|(count, _)| *count > 0).map(|(count, note)| format!("{count} {note}")).collect()
    }

    pub(crate) fn can_be_retried(&self) -> bool {
        self.erased < self.count
    }

    /// Returns the command that retries the group's events, or that skips them if all are erased.
    pub(crate) fn command(&self, table: &TableName) -> ShellCommand {
        let verb = if self.can_be_retried() { "retry" } else { "skip" };
        let mut command = shell::outboxd(verb, table).flag("--status", self.status().name().to_lowercase());
        if !self.filter.event_type.is_empty() {
            command = command.flag("--type", &self.filter.event_type);
        }
        match self.exact_reason {
            _ if self.filter.cause.is_empty() => command,
            Some(reason) => command.flag("--cause", reason.as_str()),
            None => command.flag("--error", &self.filter.cause),
        }
    }
}

impl GroupFilter {
    fn of(row: &Counted) -> Self {
        let stored_type = row.event_type.as_deref().unwrap_or_default();
        let mut event_type = text::escaped(stored_type, is_unprintable, |_| '*');
        if stored_type.len() >= TYPE_MAX {
            event_type.push('*');
        }
        let pieces = last_error::cause(row.last_error.as_deref().unwrap_or_default()).split(is_unprintable);
        let mut cause = pieces.max_by_key(|piece| piece.len()).unwrap_or_default().trim();
        // `retry` refuses the name of a reason as `--error`.
        if last_error::reason_named(cause).is_some() {
            cause = "";
        }
        Self { is_dead: row.is_dead, event_type, cause: cause.into() }
    }

    /// Returns true if the events in `row` match this filter. The result must agree with `sql::operate::PAGE`.
    fn matches(&self, row: &Counted) -> bool {
        self.has_status_and_type_of(row) && self.has_cause_of(row)
    }

    fn has_status_and_type_of(&self, row: &Counted) -> bool {
        let has_type = || match Pattern::parse(&self.event_type) {
            Ok(pattern) => row.event_type.as_deref().is_some_and(|stored| pattern.matches(stored)),
            Err(_) => true,
        };
        self.is_dead == row.is_dead && has_type()
    }

    fn has_cause_of(&self, row: &Counted) -> bool {
        match &row.last_error {
            Some(text) => last_error::matches(text, &self.cause),
            None => self.cause.is_empty(),
        }
    }

    /// Returns the reason that selects the same `rows` as this filter's text. `Other` does not count, because the text
    /// tells a reader more.
    fn exact_reason(&self, rows: &[Counted]) -> Option<Reason> {
        let reason = rows.iter().find(|row| self.matches(row))?.reason()?;
        let agrees = |row: &Counted| {
            // Whether an event with the mark of a retry has a reason depends on columns that were not read.
            let is_certain = !last_error::was_retried(row.last_error.as_deref());
            is_certain && self.has_cause_of(row) == (row.reason() == Some(reason))
        };
        let is_exact = rows.iter().filter(|row| self.has_status_and_type_of(row)).all(agrees);
        (is_exact && reason != Reason::Other).then_some(reason)
    }
}

/// Returns true if `c` would be printed as an escape sequence, or replaces bytes that are not UTF-8.
fn is_unprintable(c: char) -> bool {
    text::is_hidden(c) || c == char::REPLACEMENT_CHARACTER
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exact_reason(last_error: &str, events: u64) -> Option<Reason> {
        let (event_type, last_error) = (Some("t".into()), Some(last_error.into()));
        let row = Counted { is_dead: true, event_type, last_error, events, past_deadline: 0, erased: 0 };
        grouped(&[row]).groups.remove(0).exact_reason
    }

    #[test]
    fn no_reason_stands_for_a_group_if_events_were_not_read_or_have_the_mark_of_a_retry() {
        assert_eq!(exact_reason("NO_ROUTE", EVENTS_MAX - 1), Some(Reason::Unroutable));
        assert_eq!(exact_reason("NO_ROUTE", EVENTS_MAX), None);
        assert_eq!(exact_reason("retried by hand: NO_ROUTE", 1), None);
    }
}

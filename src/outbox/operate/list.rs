//! Lists events, without their payloads. This file only reads.

use std::cmp::Reverse;
use std::time::Duration;

use super::filter::Filter;
use super::query::{Fields, Query, read_rows};
use super::walk::{FilterCursor, Selection};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, values};

/// These columns may hold unreadable values. `list` reads the columns in `LISTED`, and `show` also reads those in
/// `SHOWN`.
const LISTED: [&str; 5] = ["event_id", "event_type", "ordering_key", "status", "last_error"];
const SHOWN: [&str; 4] = ["exchange", "routing_key", "headers", "payload"];

/// This text is shown in place of a value that cannot be read. It contains U+FFFD, the character that also replaces
/// bytes that are not UTF-8.
const UNREADABLE: &str = "\u{FFFD}(unreadable)";

/// The arguments of [`Outbox::list`].
#[derive(Debug, Clone)]
pub struct List {
    /// Selects the events to list.
    pub filter: Filter,
    /// The maximum number of events to return.
    pub limit: u64,
    /// If this is true, the events with the highest ids come first.
    pub newest: bool,
    /// The list starts after the row with this id, in the order that `newest` chooses. To get the next page, pass the
    /// [`Listing::next_after`] of the previous page.
    pub after: Option<i64>,
}

/// One event in a [`Listing`]. In its texts, U+FFFD marks a value or bytes that cannot be read.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Listed {
    /// The row id.
    pub id: i64,
    /// The event id, which is published as the message id. It is truncated to 256 characters.
    pub event_id: String,
    /// The event type, truncated to 256 characters.
    pub event_type: String,
    /// The ordering key, if the event has one.
    pub ordering_key: Option<String>,
    /// The status as it is stored, or an empty string if it is null.
    pub status: String,
    /// The number of failed attempts that count towards `max_failures`.
    pub fail_count: u64,
    /// The time at which the event was created, in UTC.
    pub created_at: Option<String>,
    /// The time since the event was created, by the database's clock. It is `None` if `created_at` is in the future.
    pub age: Option<Duration>,
    /// The time until which the event was scheduled or made to back off, if any, in UTC. For a SKIPPED or EXPIRED
    /// event, this is the time at which it got that status.
    pub available_at: Option<String>,
    /// The reason why the last attempt was not confirmed, or the note of a retry, a skip or an expiry, truncated to
    /// 1,000 characters.
    pub last_error: Option<String>,
    /// This is true if `last_error` has the mark of a skip or a cancel.
    pub(crate) is_given_up: bool,
}

/// The result of [`Outbox::list`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Listing {
    /// The matching events, in the requested order.
    pub events: Vec<Listed>,
    /// The value of [`List::after`] for the next page, if this list reached its limit. It is `None` if the table ended
    /// first.
    pub next_after: Option<i64>,
}

/// A header that an event must have. The value is compared with the text of the header's string, number or boolean.
#[derive(Debug, Clone)]
pub(crate) struct Header {
    pub(crate) name: String,
    pub(crate) value: String,
}

pub(super) fn list(outbox: &mut Outbox, list: &List, header: Option<Header>) -> Result<Listing> {
    let mut pages = Pages::open(outbox, list, header)?;
    let events = pages.read(outbox, usize::MAX, drop)?;
    Ok(Listing { events, next_after: pages.next_after() })
}

/// Returns whether any event matches the filter. Returns `None` if none of the newest `rows_max` rows does, and the
/// table has more.
pub(crate) fn has_match(outbox: &mut Outbox, filter: Filter, rows_max: u64) -> Result<Option<bool>> {
    let mut cursor = Pages::open(outbox, &List { filter, limit: 1, newest: true, after: None }, None)?.cursor;
    while cursor.examined < rows_max {
        let Some(rows) = cursor.next(outbox)? else { return Ok(Some(false)) };
        if !rows.is_empty() {
            return Ok(Some(true));
        }
    }
    Ok(None)
}

/// A list that is read piece by piece. All pieces count the filter's relative times from the same moment.
pub(crate) struct Pages {
    cursor: FilterCursor,
    newest: bool,
}

impl Pages {
    pub(crate) fn open(outbox: &mut Outbox, list: &List, header: Option<Header>) -> Result<Self> {
        let List { filter, limit, newest, after } = list.clone();
        let mut selection = Selection {
            what: "listing events",
            filter,
            after,
            limit: Some(limit),
            newest,
            ..Selection::default()
        };
        if let Some(Header { name, value }) = header {
            selection.reads_headers = true;
            selection.applies = Some(sql::parts::HAS_HEADER);
            selection.own = values![header_name = name, header_value = value];
        }
        let now = outbox.now()?;
        Ok(Self { cursor: FilterCursor::open(outbox, selection, now)?, newest })
    }

    /// Reads the next events, until it has at least `events_min` or the list has ended. `on_page` gets the number of
    /// rows in each page that is searched.
    pub(crate) fn read(
        &mut self,
        outbox: &mut Outbox,
        events_min: usize,
        mut on_page: impl FnMut(u64),
    ) -> Result<Vec<Listed>> {
        let mut events = Vec::new();
        while events.len() < events_min {
            let examined = self.cursor.examined;
            let Some(rows) = self.cursor.next(outbox)? else { break };
            on_page(self.cursor.examined - examined);
            events.extend(listed(outbox, &rows)?);
        }
        if self.newest {
            events.sort_by_key(|event| Reverse(event.id));
        }
        Ok(events)
    }

    /// Returns the [`Listing::next_after`] of a list that has been read to its end.
    pub(crate) fn next_after(&self) -> Option<i64> {
        if self.cursor.left == 0 { self.cursor.after } else { None }
    }
}

/// Reads the events with the ids `rows`. If those ids ascend, the events come in the same order.
pub(crate) fn listed(outbox: &mut Outbox, rows: &[i64]) -> Result<Vec<Listed>> {
    let query = |ids, unreadable| Query::new("listing events", sql::show::LIST, values![ids, unreadable]);
    let read_partly = |outbox: &mut Outbox, row, _| {
        let failures = try_columns(outbox, row, &LISTED)?;
        let unreadable: Vec<_> = failures.into_iter().map(|(column, _)| column).collect();
        let found = query(vec![row], unreadable.clone()).rows(outbox)?;
        found.first().map(|row| Listed::read(row, &unreadable)).transpose()
    };
    read_rows(outbox, rows, |ids| query(ids, Vec::new()), |row| Listed::read(row, &[]), read_partly)
}

pub(super) fn unreadable(outbox: &mut Outbox, row: i64) -> Result<Vec<(&'static str, &'static str)>> {
    try_columns(outbox, row, &[&LISTED[..], &SHOWN].concat())
}

fn try_columns(
    outbox: &mut Outbox,
    row: i64,
    columns: &[&'static str],
) -> Result<Vec<(&'static str, &'static str)>> {
    let mut unreadable = Vec::new();
    for column in columns {
        let statement = sql::show::READ_COLUMN.with("columns", *column);
        let query = Query::new("reading an event", statement, values![id = row]);
        if let Err(bad) = query.attempt(outbox)? {
            unreadable.push((*column, bad.why));
        }
    }
    Ok(unreadable)
}

impl Listed {
    /// Builds an event from a result row with the columns of the SQL part `listed`. `unreadable` names the columns that
    /// could not be read.
    pub(super) fn read(row: &Fields, unreadable: &[&str]) -> Result<Self> {
        let text = |name, most| text(row, name, most, unreadable);
        Ok(Self {
            id: row.get("id")?,
            event_id: text("event_id", 256)?.unwrap_or_default(),
            event_type: text("event_type", 256)?.unwrap_or_default(),
            ordering_key: text("ordering_key", 1024)?,
            status: text("status", 256)?.unwrap_or_default(),
            fail_count: row.count("fail_count")?,
            created_at: row.get("created_at")?,
            age: row.duration("age")?,
            available_at: row.get("available_at")?,
            last_error: text("last_error", 1000)?,
            is_given_up: row.get("is_given_up")?,
        })
    }
}

/// Returns the first `most` characters of the column `name`, which the SQL part `text` has selected as bytes. Returns
/// [`UNREADABLE`] if the column is listed in `unreadable`.
pub(crate) fn text(row: &Fields, name: &str, most: usize, unreadable: &[&str]) -> Result<Option<String>> {
    let bytes = if unreadable.contains(&name) { Some(UNREADABLE.as_bytes()) } else { row.get(name)? };
    Ok(bytes.map(|bytes| String::from_utf8_lossy(bytes).chars().take(most).collect()))
}

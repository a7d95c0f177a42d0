//! Listing events, without their payloads. Reads only.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::filter::{Filter, Status};
use super::query::{Fields, Query, read_rows};
use super::walk::{FilterCursor, Selection};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, filled, values};

/// The columns whose values may be unreadable: those of a list, and those that only `show` reads.
const LISTED: [&str; 5] = ["event_id", "event_type", "ordering_key", "status", "last_error"];
const SHOWN: [&str; 4] = ["exchange", "routing_key", "headers", "payload"];

/// Stands for a text that cannot be read. Like a text with bytes that are not UTF-8, it holds U+FFFD.
const UNREADABLE: &str = "\u{FFFD}(unreadable)";

/// Which events to list.
#[derive(Debug, Clone)]
pub struct List {
    /// Which.
    pub filter: Filter,
    /// At most so many.
    pub limit: u64,
    /// The highest ids first.
    pub newest: bool,
    /// Only rows after this one (before it, where the highest ids come first): [`Listing::next_after`] of the list before.
    pub after: Option<i64>,
}

/// An event in a list. U+FFFD in a text marks what cannot be read.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Listed {
    /// The row's number.
    pub id: i64,
    /// The message id.
    pub event_id: String,
    /// What happened.
    pub event_type: String,
    /// What it belongs to.
    pub ordering_key: Option<String>,
    /// As stored; empty for null.
    pub status: String,
    /// How often it was refused.
    pub fail_count: u64,
    /// When it was created, in UTC.
    pub created_at: Option<String>,
    /// How long ago that was, by the database's clock; none when it is to come.
    pub age: Option<Duration>,
    /// When it is due, in UTC; when it was given up, of a SKIPPED or EXPIRED one.
    pub available_at: Option<String>,
    /// Why its last attempt did not end in a confirm; at most 1,000 characters.
    pub last_error: Option<String>,
}

/// Events in the order that was asked for.
#[derive(Debug, Clone, PartialEq)]
pub struct Listing {
    /// The events.
    pub events: Vec<Listed>,
    /// Where the next list goes on, when the limit and not the table's end stopped this one.
    pub next_after: Option<i64>,
}

pub(super) fn list(outbox: &mut Outbox, list: &List) -> Result<Listing> {
    let List { filter, limit, newest, after } = list.clone();
    let (what, limit) = ("listing events", Some(limit));
    let selection = Selection { what, filter, after, limit, newest, ..Selection::default() };
    let now = outbox.now()?;
    let mut cursor = FilterCursor::open(outbox, selection, now)?;
    let mut events = Vec::new();
    while let Some(rows) = cursor.next(outbox)? {
        events.extend(listed(outbox, &rows)?);
    }
    Ok(Listing { events, next_after: cursor.after.filter(|_| cursor.left == 0) })
}

/// Returns the matching event with the highest id. Reads one page of the table at least, and begins none after `until`.
pub(crate) fn newest_match(outbox: &mut Outbox, filter: Filter, until: Instant) -> Result<Option<Listed>> {
    let selection = Selection {
        what: "looking for events",
        filter,
        limit: Some(1),
        newest: true,
        ..Selection::default()
    };
    let now = outbox.now()?;
    let mut cursor = FilterCursor::open(outbox, selection, now)?;
    while let Some(rows) = cursor.next(outbox)? {
        if !rows.is_empty() {
            return Ok(listed(outbox, &rows)?.pop());
        }
        if Instant::now() >= until {
            break;
        }
    }
    Ok(None)
}

/// Reads these rows, in this order.
pub(crate) fn listed(outbox: &mut Outbox, rows: &[i64]) -> Result<Vec<Listed>> {
    let query = |ids, unreadable| Query::new("listing events", sql::show::LIST, values![ids, unreadable]);
    let partly = |outbox: &mut Outbox, row, _| {
        let unreadable = Vec::from_iter(try_columns(outbox, row, &LISTED)?.iter().map(|it| it.0));
        let found = query(vec![row], unreadable.clone()).by_index().rows(outbox)?;
        found.first().map(|row| Listed::read(row, &unreadable)).transpose()
    };
    read_rows(outbox, rows, |ids| query(ids, Vec::new()), |row| Listed::read(row, &[]), partly)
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
        let text = filled(sql::show::READ_COLUMN, &[("column", column)]);
        let query = Query::new("reading an event", text, values![id = row]);
        unreadable.extend(query.attempt(outbox)?.err().map(|bad| (*column, bad.why)));
    }
    Ok(unreadable)
}

impl Listed {
    /// Reads the columns of the part `listed`.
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
        })
    }
}

/// Reads at most so many characters of a column of the part `text`.
pub(crate) fn text(row: &Fields, name: &str, most: usize, unreadable: &[&str]) -> Result<Option<String>> {
    let bytes = if unreadable.contains(&name) { Some(UNREADABLE.as_bytes()) } else { row.get(name)? };
    Ok(bytes.map(|bytes| String::from_utf8_lossy(bytes).chars().take(most).collect()))
}

/// Returns the status of each of these rows. A row that is gone, or has none of our statuses, is left out.
pub(crate) fn statuses(outbox: &mut Outbox, ids: &[i64]) -> Result<HashMap<i64, Status>> {
    let mut statuses = HashMap::new();
    if ids.is_empty() {
        return Ok(statuses);
    }
    let query = Query::new("looking at events", sql::show::STATUSES, values![ids = ids.to_vec()]);
    for row in query.by_index().rows(outbox)? {
        if let Some(status) = row.get::<Option<&str>>("status")?.and_then(Status::parse) {
            statuses.insert(row.get("id")?, status);
        }
    }
    Ok(statuses)
}

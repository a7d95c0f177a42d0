//! Listing events, without their payloads. Reads only.

use std::time::Duration;

use super::filter::Filter;
use super::query::{Fields, Query};
use super::walk::{Cursor, Selection};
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

impl Outbox {
    /// Lists events in id order, or in the opposite one. Walks along the primary key, or an index that leads to what the
    /// filter means.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn list(&mut self, list: &List) -> Result<Listing> {
        let List { filter, limit, newest, after } = list.clone();
        let selection = Selection {
            what: "listing events",
            filter,
            after,
            limit: Some(limit),
            newest,
            ..Selection::default()
        };
        let now = self.now()?;
        let mut cursor = Cursor::open(self, &selection, now)?;
        let mut events = Vec::new();
        while !cursor.is_done() {
            let page = cursor.next(self)?;
            events.extend(self.listed(&page.rows)?);
        }
        Ok(Listing { events, next_after: cursor.after.filter(|_| cursor.left == 0) })
    }

    /// Reads these rows, in this order. One with a value that cannot be read is found by halving.
    pub(super) fn listed(&mut self, rows: &[i64]) -> Result<Vec<Listed>> {
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let query = |unreadable: Vec<&'static str>| {
            Query::new("listing events", sql::show::LIST, values![ids = rows.to_vec(), unreadable]).by_index()
        };
        let (found, unreadable) = match (query(Vec::new()).attempt(self)?, rows) {
            (Ok(found), _) => (found, Vec::new()),
            (Err(_), [row]) => {
                let unreadable: Vec<_> = self.try_columns(*row, &LISTED)?.iter().map(|it| it.0).collect();
                (query(unreadable.clone()).rows(self)?, unreadable)
            }
            (Err(_), _) => {
                let (first, second) = rows.split_at(rows.len() / 2);
                return Ok([self.listed(first)?, self.listed(second)?].concat());
            }
        };
        found.iter().map(|row| Listed::read(row, &unreadable)).collect()
    }

    /// The columns of a row that cannot be read, each with the reason.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn unreadable(&mut self, row: i64) -> Result<Vec<(&'static str, &'static str)>> {
        self.try_columns(row, &[&LISTED[..], &SHOWN].concat())
    }

    fn try_columns(
        &mut self,
        row: i64,
        columns: &[&'static str],
    ) -> Result<Vec<(&'static str, &'static str)>> {
        let mut unreadable = Vec::new();
        for column in columns {
            let text = filled(sql::show::READ_COLUMN, &[("column", column)]);
            let query = Query::new("reading an event", text, values![id = row]);
            unreadable.extend(query.attempt(self)?.err().map(|bad| (*column, bad.why)));
        }
        Ok(unreadable)
    }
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
pub(super) fn text(row: &Fields, name: &str, most: usize, unreadable: &[&str]) -> Result<Option<String>> {
    let bytes = if unreadable.contains(&name) { Some(UNREADABLE.as_bytes()) } else { row.get(name)? };
    Ok(bytes.map(|bytes| String::from_utf8_lossy(bytes).chars().take(most).collect()))
}

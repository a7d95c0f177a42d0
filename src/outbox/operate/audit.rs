//! Audit: compares the PUBLISHED events with a consumer's inbox, page by page. Reads only.

mod horizon;
mod reader;

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::filter::Filter;
use super::list::text;
use super::published::Span;
use super::query::{Fields, Query};
use crate::config::Database;
use crate::error::{Error, Kind, Result};
use crate::outbox::Outbox;
use crate::outbox::sql::{self, seconds, values};
use horizon::{Horizon, KEPT_SECONDS, Publication};
use reader::InboxReader;

const WHAT: &str = "auditing events";

/// The most types that are taken from the inbox.
const TYPES_MAX: usize = 10_000;

/// The end of the year 9999, in seconds since 1970.
const TIME_MAX: f64 = 253_402_300_799.0;

/// Which events to look for in whose inbox. Start with [`Audit::new`], then set fields.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Audit {
    /// The name that the consumer gives to [`first_time`](crate::inbox::first_time).
    pub consumer: String,
    /// The events that are meant for it. Without types, the types of which it has handled some. Statuses are ignored.
    pub filter: Filter,
    /// The inbox's database, if it is not the outbox's. Its `table` is ignored.
    pub inbox: Option<Database>,
    /// An event that was published within this time is still on its way. One minute by default.
    pub grace: Duration,
    /// Only rows after this one: [`Audited::next_after`] of an audit that ended early.
    pub after: Option<i64>,
    /// Ends after so many missing events.
    pub limit: Option<u64>,
}

/// What an audit has found. Each row that was checked is handled, missing, on its way or not known.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Audited {
    /// The filter's patterns, or the types of which the consumer has handled some.
    pub types: Vec<String>,
    /// In the inbox.
    pub handled: u64,
    /// Not in the inbox, although they should be.
    pub missing: u64,
    /// Those of the missing that are past their deadline.
    pub expired: u64,
    /// Not in the inbox, and published within the grace.
    pub on_their_way: u64,
    /// Not in the inbox, and from before [`known_since`](Self::known_since); or without a readable id or time.
    pub not_known: u64,
    /// Those of the missing from before the inbox's oldest row. An unrecorded purge may have taken their rows.
    pub maybe_purged: u64,
    /// Those of the not known that are missing unless the inbox was purged without a record. They count as missing if
    /// the filter's `published_since` reaches back to them.
    pub maybe_missing: u64,
    /// How far back the inbox reaches, by the outbox's clock.
    pub known_since: Option<SystemTime>,
    /// The outbox's lowest row id. Nothing is known about events that were purged from it.
    pub first_row: Option<i64>,
    /// Where to go on; none once the audit has reached its end.
    pub next_after: Option<i64>,
}

/// An event that was published and never handled.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Missing {
    /// The row's number.
    pub id: i64,
    /// The message id.
    pub event_id: String,
    /// What happened.
    pub event_type: String,
    /// What it belongs to.
    pub ordering_key: Option<String>,
    /// When it was published.
    pub published_at: Option<SystemTime>,
    /// Whether its deadline has passed.
    pub expired: bool,
}

impl Audit {
    /// An audit of this consumer, with the defaults.
    pub fn new(consumer: impl Into<String>) -> Self {
        let (consumer, grace) = (consumer.into(), Duration::from_secs(60));
        Self { consumer, filter: Filter::default(), inbox: None, grace, after: None, limit: None }
    }

    /// A name that is the same whenever this audit is repeated, whatever it finds.
    pub fn selection(&self) -> String {
        self.filter.selection(self.consumer.bytes().chain(self.after.into_iter().flat_map(i64::to_le_bytes)))
    }
}

impl Audited {
    /// How many rows were checked.
    pub fn checked(&self) -> u64 {
        self.handled + self.missing + self.on_their_way + self.not_known
    }
}

impl Outbox {
    /// Finds the PUBLISHED events that a consumer's [inbox](crate::inbox) does not have, in id order. It locks no row.
    ///
    /// After each page, `go_on` gets that page's missing events, at most 1,000, and the counts so far. It may end the audit.
    ///
    /// # Errors
    /// A database cannot be reached, refuses, or lacks its table. [`Kind::Configuration`] if the inbox has no row of the
    /// consumer, or if no types are given and none can be found.
    pub fn audit(
        &mut self,
        audit: &Audit,
        mut go_on: impl FnMut(&[Missing], &Audited) -> bool,
    ) -> Result<Audited> {
        let range = self.id_range()?;
        let mut inbox = InboxReader::open(audit, self)?;
        let began = self.now()?;
        let (mut horizon, types) = self.survey(&mut inbox, audit, began)?;
        let patterns = audit.filter.event_types.iter().map(ToString::to_string);
        let mut audited = Audited {
            types: patterns.chain(types.iter().cloned()).collect(),
            known_since: time(horizon.since()),
            first_row: range.as_ref().map(|it| *it.start()),
            ..Audited::default()
        };
        let Some(range) = range else { return Ok(audited) };
        let span = Span { began, after: audit.after, last: *range.end() };
        let is_complete = self.walk_published(&audit.filter, span, |outbox, ids, page_last| {
            let mut rows = outbox.audited_rows(ids, &mut audited.not_known)?;
            rows.retain(|(event, _)| types.is_empty() || types.contains(&event.event_type));
            let handled = inbox.handled(rows.iter().map(|(event, _)| event.event_id.clone()).collect())?;
            if handled.len() < rows.len() {
                // A purge may have run since the last page.
                horizon.purged = inbox.purged()?;
                audited.known_since = time(horizon.since());
            }
            let (mut missing, mut limited_at) = (Vec::new(), None);
            for (event, publication) in rows {
                let in_doubt = u64::from(publication.is_some_and(|it| horizon.doubts(&it)));
                match publication.filter(|it| horizon.covers(it)) {
                    _ if handled.contains(&event.event_id) => audited.handled += 1,
                    None => {
                        audited.not_known += 1;
                        audited.maybe_missing += in_doubt;
                    }
                    Some(it) if it.published > began - seconds(audit.grace) => audited.on_their_way += 1,
                    Some(it) => {
                        audited.missing += 1;
                        audited.maybe_purged += in_doubt;
                        audited.expired += u64::from(event.expired);
                        missing.push(event);
                        if audit.limit.is_some_and(|limit| audited.missing >= limit) {
                            limited_at = Some(it.id);
                            break;
                        }
                    }
                }
            }
            audited.next_after = limited_at.or(page_last);
            Ok(go_on(&missing, &audited) && limited_at.is_none())
        })?;
        Ok(Audited { next_after: audited.next_after.filter(|_| !is_complete), ..audited })
    }

    /// Goes through the consumer's inbox once: how far back it reaches, and its types if the audit names none.
    fn survey(
        &mut self,
        inbox: &mut InboxReader,
        audit: &Audit,
        now: f64,
    ) -> Result<(Horizon, BTreeSet<String>)> {
        let by_ids = |text, ids: Vec<String>| Query::new(WHAT, text, values![event_ids = ids]).by_index();
        let untyped = |why: &str| {
            Error::new(Kind::Configuration, format!("consumer {:?} has handled {why}", audit.consumer))
                .with_remedy("say which types are meant for it, with --type")
        };
        let (needs_types, mut types) = (audit.filter.event_types.is_empty(), BTreeSet::new());
        let (oldest, oldest_ids) = inbox.walk(needs_types, |ids| {
            for row in by_ids(sql::audit::TYPES, ids).rows(self)? {
                types.extend(text(&row, "event_type", 256, &[])?);
            }
            if types.len() > TYPES_MAX { Err(untyped(&format!("over {TYPES_MAX} types"))) } else { Ok(()) }
        })?;
        if needs_types && types.is_empty() {
            return Err(untyped(&format!("no event that is still in {}", self.table())));
        }
        let first = match by_ids(sql::audit::FIRST, oldest_ids).rows(self)?.pop() {
            Some(row) => Some((row.get("id")?, row.get("published")?)),
            None => None,
        };
        // Who names a beginning vouches for the inbox from then on. The walk leaves out what came earlier.
        let kept_since =
            if audit.filter.published_since.is_some() { f64::NEG_INFINITY } else { now - KEPT_SECONDS };
        Ok((Horizon { oldest, first, purged: inbox.purged()?, kept_since }, types))
    }

    /// Reads these rows. One with a damaged value is found by halving, and counted as `unreadable`.
    fn audited_rows(
        &mut self,
        ids: &[i64],
        unreadable: &mut u64,
    ) -> Result<Vec<(Missing, Option<Publication>)>> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let parameters = values![ids = ids.to_vec()];
        if let Ok(rows) = Query::new(WHAT, sql::audit::ROWS, parameters).by_index().attempt(self)? {
            return rows.iter().map(read).collect();
        }
        if ids.len() == 1 {
            *unreadable += 1;
            return Ok(Vec::new());
        }
        let (first, second) = ids.split_at(ids.len() / 2);
        Ok([self.audited_rows(first, unreadable)?, self.audited_rows(second, unreadable)?].concat())
    }
}

/// A row without a usable event id or time has no [`Publication`].
fn read(row: &Fields) -> Result<(Missing, Option<Publication>)> {
    let (id, published, created): (_, Option<f64>, Option<f64>) =
        (row.get("id")?, row.get("published")?, row.get("created")?);
    let event_id = row.get::<Option<Vec<u8>>>("event_id")?.and_then(|it| String::from_utf8(it).ok());
    let event = Missing {
        id,
        event_id: event_id.unwrap_or_default(),
        event_type: text(row, "event_type", 256, &[])?.unwrap_or_default(),
        ordering_key: text(row, "ordering_key", 1024, &[])?,
        published_at: published.and_then(time),
        expired: row.get("expired")?,
    };
    let published = published.filter(|it| it.is_finite() && !event.event_id.is_empty());
    Ok((
        event,
        published.map(|published| Publication { id, published, created: created.unwrap_or(published) }),
    ))
}

fn time(epoch: f64) -> Option<SystemTime> {
    (0.0..TIME_MAX).contains(&epoch).then(|| UNIX_EPOCH + Duration::from_micros((epoch * 1e6).round() as u64))
}

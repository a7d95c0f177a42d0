//! Audit: compares the PUBLISHED events with a consumer's inbox, page by page. Reads only.

mod evidence;
mod reader;

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::config::Database;
use crate::error::{Error, Kind, Result};
use crate::event::Event;
use crate::outbox::operate::filter::{Filter, Reference};
use crate::outbox::operate::list::text;
use crate::outbox::operate::named::rows_of;
use crate::outbox::operate::published::{self, Span, id_range};
use crate::outbox::operate::query::{Fields, Query, read_rows};
use crate::outbox::sql::{self, seconds, values};
use crate::outbox::{Outbox, row_security};
use crate::route::RouteTable;
use evidence::{DESTINATIONS_MAX, Evidence, KEPT_SECONDS, Publication};
use reader::{InboxReader, report_hidden};

const WHAT: &str = "auditing events";

/// How many types and routing keys of other events are named.
const EXAMPLES: usize = 3;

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
    /// The routing keys that are meant for it; `*` stands for anything, `#` for any number of words. Without any, those
    /// of the events that it has handled. An event's routing key comes from the routes, so audit through [`Outbox::with`]
    /// or [`Relay::outbox`](crate::relay::Relay::outbox); an outbox from [`Outbox::new`] does not know them.
    pub routing_keys: Vec<String>,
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
    /// Not in the inbox, and from before [`known_since`](Self::known_since) or the first handled event of their type and
    /// destination; or without a readable id or time.
    pub not_known: u64,
    /// Not checked, because the consumer has handled no event of their type and destination.
    pub other: u64,
    /// Those of the others that are probably missing, because the consumer seems to be bound with a wildcard.
    pub(crate) new_keys: u64,
    pub(crate) other_examples: BTreeSet<String>,
    /// Those of the missing that follow no handled event of their type and destination.
    pub(crate) unproven: u64,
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
        let (filter, routing_keys) = Default::default();
        Self { consumer, filter, routing_keys, inbox: None, grace, after: None, limit: None }
    }

    /// A name that is the same whenever this audit is repeated, whatever it finds.
    pub fn selection(&self) -> String {
        let after = self.after.into_iter().flat_map(i64::to_le_bytes);
        let keys = self.routing_keys.iter().flat_map(|key| [0].into_iter().chain(key.bytes()));
        self.filter.selection(self.consumer.bytes().chain(after).chain(keys))
    }

    fn refusal(&self, handled: &str, flags: &str) -> Error {
        Error::new(Kind::Configuration, format!("consumer {:?} has handled {handled}", self.consumer))
            .with_remedy(format!("say which events are meant for this consumer, with {flags}"))
    }
}

impl Audited {
    /// How many rows were checked.
    pub fn checked(&self) -> u64 {
        self.handled + self.missing + self.on_their_way + self.not_known
    }

    /// Returns whether the event is missing.
    fn count_unhandled(&mut self, event: &Publication, evidence: &Evidence, grace_began: f64) -> bool {
        if !evidence.is_routed_here(event) {
            self.other += 1;
            self.new_keys += u64::from(event.published <= grace_began && evidence.may_be_routed_here(event));
            if self.other_examples.len() < EXAMPLES {
                self.other_examples.insert(format!("{:?} to {:?}", event.event_type, event.destination.1));
            }
        } else if !evidence.covers(event) {
            self.not_known += 1;
            self.maybe_missing += u64::from(evidence.doubts(event));
        } else if event.published > grace_began {
            self.on_their_way += 1;
        } else {
            self.missing += 1;
            self.maybe_purged += u64::from(evidence.doubts(event));
            self.unproven += u64::from(!evidence.proves(event));
            return true;
        }
        false
    }
}

impl Outbox {
    /// Finds the PUBLISHED events that a consumer's [inbox](crate::inbox) does not have, in id order. It locks no row.
    ///
    /// After each page, `go_on` gets that page's missing events, at most 1,000, and the counts so far. It may end the audit.
    ///
    /// # Errors
    /// A database cannot be reached, refuses, or lacks its table. `Kind::Configuration` if the inbox has no row of the
    /// consumer, if no types are given and none can be found, or if `retention` is zero in this outbox's settings.
    /// `Kind::Denied` if row security hides all rows.
    pub fn audit(
        &mut self,
        audit: &Audit,
        go_on: impl FnMut(&[Missing], &Audited) -> bool,
    ) -> Result<Audited> {
        run(self, audit, go_on)
    }
}

fn run(
    outbox: &mut Outbox,
    audit: &Audit,
    mut go_on: impl FnMut(&[Missing], &Audited) -> bool,
) -> Result<Audited> {
    published::require_history(&outbox.config)?;
    let range = id_range(outbox)?;
    let table = outbox.table().clone();
    let hidden = outbox.with_session(|pooled| {
        let table = table.clone();
        pooled.session.within_limits(WHAT, move |client| row_security::hidden(client, &table))
    })?;
    report_hidden(hidden, "missing events would be overlooked")?;
    let mut inbox = InboxReader::open(audit, outbox)?;
    let began = outbox.now()?;
    let mut evidence = survey(outbox, &mut inbox, audit, began)?;
    let mut audited = Audited {
        types: audit.filter.event_types.iter().map(ToString::to_string).collect(),
        known_since: time(evidence.since()),
        first_row: range.as_ref().map(|it| *it.start()),
        ..Audited::default()
    };
    if audited.types.is_empty() {
        let untyped = || audit.refusal(&format!("no event that is still in {}", outbox.table()), "--type");
        audited.types.extend(evidence.handled_types().ok_or_else(untyped)?);
    }
    let Some(range) = range else { return Ok(audited) };
    let span = Span { began, after: audit.after, last: *range.end() };
    let mut cursor = published::walk(outbox, &audit.filter, span)?;
    while let Some(ids) = cursor.next(outbox)? {
        let mut rows = publications(outbox, &ids, &mut audited.not_known)?;
        rows.retain(|(_, it)| evidence.is_asked_for(it));
        let handled = inbox.handled(rows.iter().map(|(event, _)| event.event_id.clone()).collect())?;
        if handled.len() < rows.len() {
            // A purge may have run since the last page.
            evidence.purged = inbox.purged()?;
            audited.known_since = time(evidence.since());
        }
        let (mut missing, mut limited_at) = (Vec::new(), None);
        for (event, it) in rows {
            if handled.contains(&event.event_id) {
                audited.handled += 1;
            } else if audited.count_unhandled(&it, &evidence, began - seconds(audit.grace)) {
                audited.expired += u64::from(event.expired);
                missing.push(event);
                if audit.limit.is_some_and(|limit| audited.missing >= limit) {
                    limited_at = Some(it.id);
                    break;
                }
            }
        }
        audited.next_after = limited_at.or(cursor.after.min(Some(span.last)));
        if !go_on(&missing, &audited) || limited_at.is_some() {
            return Ok(audited);
        }
    }
    Ok(Audited { next_after: None, ..audited })
}

/// Goes through the consumer's inbox once, and looks its events up in the outbox.
fn survey(outbox: &mut Outbox, inbox: &mut InboxReader, audit: &Audit, now: f64) -> Result<Evidence> {
    let kept_since = audit.filter.published_since.is_none().then_some(now - KEPT_SECONDS);
    let mut evidence = Evidence::new(&audit.filter.event_types, &audit.routing_keys, kept_since);
    evidence.purged = inbox.purged()?;
    loop {
        let page = inbox.next_page()?;
        if page.is_empty() {
            return Ok(evidence);
        }
        evidence.oldest = page.values().copied().fold(evidence.oldest, f64::min);
        let ids = rows_of(outbox, &Vec::from_iter(page.keys().cloned().map(Reference::Event)))?.concat();
        for (event, it) in publications(outbox, &ids, &mut 0)? {
            if page.get(&event.event_id).is_some_and(|received| !evidence.add(&it, *received)) {
                let many = format!("over {DESTINATIONS_MAX} types and routing keys");
                return Err(audit.refusal(&many, "--type and --routing-key"));
            }
        }
    }
}

/// Reads these rows. One with a damaged value is counted as `unreadable`.
fn publications(
    outbox: &mut Outbox,
    ids: &[i64],
    unreadable: &mut u64,
) -> Result<Vec<(Missing, Publication)>> {
    let (config, query) = (outbox.config.clone(), |ids| Query::new(WHAT, sql::audit::ROWS, values![ids]));
    let count = |_: &mut Outbox, _, _| {
        *unreadable += 1;
        Ok(None)
    };
    read_rows(outbox, ids, query, |row| read(row, &config.routing), count)
}

fn read(row: &Fields, routing: &RouteTable) -> Result<(Missing, Publication)> {
    let (id, published): (_, Option<f64>) = (row.get("id")?, row.get("published")?);
    let event_id = row.get::<Option<Vec<u8>>>("event_id")?.and_then(|it| String::from_utf8(it).ok());
    let missing = Missing {
        id,
        event_id: event_id.unwrap_or_default(),
        event_type: text(row, "event_type", 256, &[])?.unwrap_or_default(),
        ordering_key: text(row, "ordering_key", 1024, &[])?,
        published_at: published.and_then(time),
        expired: row.get("expired")?,
    };
    let (exchange, routing_key) = (text(row, "exchange", 256, &[])?, text(row, "routing_key", 256, &[])?);
    let (event_type, ordering_key) = (missing.event_type.clone(), missing.ordering_key.clone());
    // No binding depends on an event id, so all events get the same one here.
    let event = Event { exchange, routing_key, ordering_key, ..Event::new(id, "0".repeat(26), &event_type) };
    let route = routing.route(&event_type);
    let destination = route.address(&event).unwrap_or_default();
    let is_routed_by_type = route.overrides(&event) == (None, None)
        && event.ordering_key.is_none_or(|key| !destination.1.replace(&event_type, "").contains(&key));
    let published =
        published.filter(|it| it.is_finite() && !missing.event_id.is_empty()).unwrap_or(f64::INFINITY);
    let created = row.get::<Option<f64>>("created")?.unwrap_or(published);
    Ok((missing, Publication { id, event_type, destination, is_routed_by_type, created, published }))
}

fn time(epoch: f64) -> Option<SystemTime> {
    (0.0..TIME_MAX).contains(&epoch).then(|| UNIX_EPOCH + Duration::from_micros((epoch * 1e6).round() as u64))
}

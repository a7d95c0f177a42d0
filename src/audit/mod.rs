//! The audit compares the PUBLISHED events with a consumer's inbox, page by page. It never writes to either table.
//! `records.rs` asks the other way round, for one event and all consumers, and `lag.rs` judges a sample for an alert.
//! Only `give_up.rs` writes, and only to an inbox.

mod evidence;
mod expected;
pub(crate) mod give_up;
mod lag;
mod overtaken;
mod reader;
mod records;
mod rows;
mod survey;

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::config::{Database, Settings};
use crate::error::{Error, Kind, Result};
use crate::outbox::Outbox;
use crate::outbox::operate::filter::Filter;
use crate::outbox::operate::published::{self, Span, id_range};
use crate::outbox::sql::seconds;
use crate::outbox::table::row_security;
use evidence::{Evidence, Publication, Unhandled};
use expected::{Expectation, Expected};
use overtaken::Gaps;
use reader::{InboxReader, report_hidden};
use rows::PublishedRow;
use survey::survey;

pub(crate) use lag::{Lag, LateQueue, lag};
pub(crate) use overtaken::OvertakenKeys;
pub(crate) use records::{InboxRow, Record, Records, Wanted, records};

const WHAT: &str = "auditing events";

/// An audit keeps at most this many examples of the type and routing key of undecided events.
const EXAMPLES: usize = 3;

/// An audit lists at most this many types of the handled events.
const TYPES_MAX: usize = 1_000;

/// The caller is given at most this many missing events at a time.
const MISSING_MAX: usize = 1_000;

/// The end of the year 9999, in seconds since 1970.
const TIME_MAX: f64 = 253_402_300_799.0;

/// The options of an audit: the consumer, and the events to look for in its inbox. Start with [`Audit::new`], then set
/// fields.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Audit {
    /// The consumer's name, as it passes it to [`first_time`](crate::inbox::first_time).
    pub consumer: String,
    /// Narrows the audit. If the settings have no [queue](crate::config::NewQueue) of the consumer, the filter must
    /// name the consumer's event types, unless `routing_keys` are given. `published_since` spares the audit the older
    /// rows of both tables, and also makes it expect the events before the consumer's first. The filter's statuses are
    /// ignored.
    pub filter: Filter,
    /// The routing keys that the consumer should receive; `*` matches any text, and `#` any number of words. Without
    /// them or a queue, an unhandled event is [undecided](Audited::undecided) if its type does not decide where it
    /// goes. An event's routing key comes from the routes, so give [`Outbox::with`] the relay's settings.
    pub routing_keys: Vec<String>,
    /// The inbox's database, if it is not the outbox's. Its `table` is ignored.
    pub(crate) inbox: Option<Database>,
    /// An unhandled event that was published this recently counts as on its way, not as missing. The default is one
    /// minute.
    pub grace: Duration,
    /// If this is true, the `max_wait` of an event's queue takes the place of `grace`.
    pub(crate) waits_as_queues_say: bool,
    /// This is true in an audit of all consumers. Its period is not chosen for this consumer, so it only narrows the
    /// audit.
    pub(crate) is_one_of_all: bool,
    /// If set, only rows with a higher id are checked. To continue an audit that ended early, set this to its
    /// [`Audited::next_after`].
    pub after: Option<i64>,
    /// If set, the audit ends once it has found this many missing events.
    pub limit: Option<u64>,
}

/// The result of an audit. Each event that was checked counts as handled, missing, on its way or not known.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Audited {
    /// The event types that were audited: the filter's patterns, or else the types that the consumer has handled.
    pub types: Vec<String>,
    /// The number of events that are in the inbox.
    pub handled: u64,
    /// The number of events that should be in the inbox but are not.
    pub missing: u64,
    /// The number of missing events whose deadline has passed.
    pub expired: u64,
    /// The number of events that are not in the inbox yet, but were published within [`Audit::grace`].
    pub on_their_way: u64,
    /// The number of events that the audit cannot judge. Such an event is not in the inbox, but is older than
    /// [`known_since`](Self::known_since) or than the consumer's first event. Events whose id
    /// or time cannot be read count here too, and so do those whose inbox row is over a day older than they are.
    pub not_known: u64,
    /// The number of events that were not checked, because nothing shows that they were meant for this consumer.
    pub other: u64,
    /// The number of events in `other` that are missing if the consumer's queue was bound for them.
    pub(crate) maybe_expected: u64,
    pub(crate) maybe_expected_examples: BTreeSet<String>,
    /// The number of events in `not_known` whose id or time cannot be read, and the first of their rows.
    pub(crate) unreadable: u64,
    pub(crate) first_unreadable: Option<i64>,
    /// The number of events in `not_known` that have the id of an earlier, handled event, and the first of their rows.
    pub(crate) reused: u64,
    pub(crate) first_reused: Option<i64>,
    /// The number of events in `not_known` that reach a queue of the consumer today, but precede its first event.
    pub(crate) before_start: u64,
    /// The `since` that would leave the events of `before_start` out, in seconds since 1970.
    pub(crate) start: f64,
    /// The number of missing events that may have been handled, if a purge has deleted their inbox rows. They are older
    /// than the inbox's oldest row, or were written before the inbox's cutoff and were due after it.
    pub maybe_purged: u64,
    /// The number of events in `not_known` that may be missing. They are older than the inbox's oldest row, so either
    /// they were never handled, or a purge deleted their inbox rows and left no record. They are counted in `missing`
    /// instead if the filter's `published_since` reaches back to them.
    pub maybe_missing: u64,
    /// The number of ordering keys of which the consumer has handled a later event than a missing one. A replay would
    /// deliver an old state of such a key last, unless it [leaves those keys](crate::replay::Replay::leave_overtaken).
    /// This is counted only at the audit's end or at its limit.
    pub overtaken: u64,
    /// Up to 1,000 of those keys.
    pub overtaken_keys: BTreeSet<String>,
    /// The time from which the inbox shows whether an event was handled, by the clock of the outbox's database. If the
    /// audit has not needed the whole inbox, that may reach further back.
    pub known_since: Option<SystemTime>,
    /// The outbox's lowest row id. Nothing is known about events that were purged from it.
    pub first_row: Option<i64>,
    /// The value for [`Audit::after`] that continues this audit, or `None` if the audit has reached its end.
    pub next_after: Option<i64>,
}

/// An event that was published and never handled.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Missing {
    /// The id of the event's row in the outbox table.
    pub id: i64,
    /// The event id, which is also the AMQP message id.
    pub event_id: String,
    /// The event's type, such as `order.paid`.
    pub event_type: String,
    /// The event's ordering key, if it has one.
    pub ordering_key: Option<String>,
    /// When the event was published, or `None` if its row has no valid time.
    pub published_at: Option<SystemTime>,
    /// Whether the event's deadline has passed.
    pub expired: bool,
}

impl Audit {
    /// Returns an audit of this consumer, with default options.
    pub fn new(consumer: impl Into<String>) -> Self {
        Self {
            consumer: consumer.into(),
            filter: Filter::default(),
            routing_keys: Vec::new(),
            inbox: None,
            grace: Duration::from_secs(60),
            waits_as_queues_say: false,
            is_one_of_all: false,
            after: None,
            limit: None,
        }
    }

    /// Looks for the inbox in the database of these settings, instead of the outbox's database or that of the queue's
    /// `inbox_url_file`.
    #[must_use]
    pub fn with_inbox(self, settings: &Settings) -> Self {
        Self { inbox: Some(settings.database.clone()), ..self }
    }

    /// Returns a name for the events that this audit selects. The name depends only on the options, not on what the
    /// audit finds, so a replay can use it to find its checkpoint again.
    pub fn selection(&self) -> String {
        let after = self.after.into_iter().flat_map(i64::to_le_bytes);
        let keys = self.routing_keys.iter().flat_map(|key| [0].into_iter().chain(key.bytes()));
        self.filter.selection(self.consumer.bytes().chain(after).chain(keys))
    }

    /// Returns the error for an audit that cannot know which events to expect.
    fn lacks_expectation(&self) -> Error {
        let what = format!("nothing says which events consumer {:?} should get", self.consumer);
        let remedy = format!(
            "name the relay's configuration with --config, and give it the consumer's queue, as in: [[queue]] \
             name = {:?} bindings = [{{ exchange = \"EXCHANGE\", routing_key = \"KEY\" }}], on three lines \
             (docs/queues.md); or select the events with --type or --routing-key",
            self.consumer
        );
        Error::new(Kind::Configuration, what).with_remedy(remedy)
    }

    /// Returns whether an unhandled event was published so recently that it may still be on its way.
    fn is_in_grace(&self, event: &Publication, expectation: &Expectation, began: f64) -> bool {
        let of_queues = if self.waits_as_queues_say { expectation.max_wait(event) } else { None };
        event.published > began - seconds(of_queues.unwrap_or(self.grace))
    }
}

impl Audited {
    /// Returns the number of events that were checked.
    pub fn checked(&self) -> u64 {
        self.handled + self.missing + self.on_their_way + self.not_known
    }

    /// Returns the number of events in `other` and `not_known` that may be missing. They precede the consumer's first
    /// event and their binding has no `since`, or only the bindings of a queue that the settings lack could tell
    /// whether they were meant for the consumer. Or they cannot be read, have the id of an earlier event, or are
    /// [`maybe_missing`](Self::maybe_missing).
    pub fn undecided(&self) -> u64 {
        self.before_start + self.maybe_expected + self.maybe_missing + self.unreadable + self.reused
    }

    /// Returns whether the audit has reached its end, and has found no event that is missing or undecided.
    pub fn is_clean(&self) -> bool {
        self.next_after.is_none() && self.missing + self.undecided() == 0
    }

    pub(crate) fn overtaken_keys(&self) -> OvertakenKeys {
        OvertakenKeys { count: self.overtaken, named: self.overtaken_keys.clone() }
    }

    fn count_unreadable(&mut self, row: i64) {
        self.not_known += 1;
        self.unreadable += 1;
        self.first_unreadable = Some(self.first_unreadable.map_or(row, |first| first.min(row)));
    }

    /// Counts an event whose id the inbox has had since `received`.
    fn count_in_inbox(&mut self, event: &Publication, received: f64) {
        if event.reuses_id(received) {
            self.not_known += 1;
            self.reused += 1;
            self.first_reused.get_or_insert(event.id);
        } else {
            self.handled += 1;
        }
    }

    /// Adds the type of a handled event to `types`, which stay sorted.
    fn add_type(&mut self, event_type: &String) {
        if let (Err(index), true) = (self.types.binary_search(event_type), self.types.len() < TYPES_MAX) {
            self.types.insert(index, event_type.clone());
        }
    }

    fn count_destination_in_doubt(&mut self, event: &Publication) {
        self.maybe_expected += 1;
        if self.maybe_expected_examples.len() < EXAMPLES {
            let Publication { event_type, destination, .. } = event;
            let mut example = format!("{event_type:?} to {:?}", destination.routing_key);
            if event.has_own_exchange {
                example += &format!(" on exchange {:?}", destination.exchange);
            }
            self.maybe_expected_examples.insert(example);
        }
    }

    /// Adds an event that is not in the inbox to the counts, and returns whether it counts as missing.
    fn count_unhandled(&mut self, event: &Publication, evidence: &Evidence, is_in_grace: bool) -> bool {
        match evidence.judge(event) {
            _ if !event.published.is_finite() => self.count_unreadable(event.id),
            Unhandled::ForOthers => self.other += 1,
            Unhandled::DestinationInDoubt => {
                self.other += 1;
                if !is_in_grace {
                    self.count_destination_in_doubt(event);
                }
            }
            // Without a queue, the operator has no binding in which to write `since`.
            Unhandled::BeforeStart if evidence.expectation.has_queues() => {
                self.not_known += 1;
                self.before_start += u64::from(!is_in_grace);
                // The printed `since` has whole milliseconds, and must follow this event. A filter may hide further
                // such events, so `since` must not precede the consumer's first handled event either.
                self.start = self.start.max(event.published + 0.001).max(evidence.start().unwrap_or(0.0));
            }
            Unhandled::BeforeStart | Unhandled::BeforeCutoff => self.not_known += 1,
            Unhandled::MaybePurged | Unhandled::Missing if is_in_grace => self.on_their_way += 1,
            Unhandled::MaybePurged => {
                self.not_known += 1;
                self.maybe_missing += 1;
            }
            Unhandled::Missing => {
                self.missing += 1;
                self.maybe_purged += u64::from(evidence.may_have_had_row(event));
                return true;
            }
        }
        false
    }
}

impl Outbox {
    /// Finds the PUBLISHED events that a consumer's [inbox](crate::inbox) does not have, in id order. It locks no row.
    ///
    /// At least once for each page of the table, `should_continue` is called with the next missing events (at most
    /// 1,000) and the counts so far. If it returns false, the audit ends.
    ///
    /// That no event is listed does not mean that none is lost, so check [`Audited::is_clean`].
    ///
    /// # Errors
    /// Fails if a database cannot be reached, rejects a query, or lacks its table. The error is `Kind::Configuration`
    /// if `retention` is zero in this outbox's settings. It is the same for a consumer without a
    /// [queue](crate::config::NewQueue) in those settings, if the audit names neither types nor routing keys, or if the
    /// inbox has no row of that consumer. It is `Kind::Denied` if row security hides all rows.
    pub fn audit(
        &mut self,
        audit: &Audit,
        should_continue: impl FnMut(&[Missing], &Audited) -> bool,
    ) -> Result<Audited> {
        run(self, audit, should_continue)
    }
}

fn run(
    outbox: &mut Outbox,
    audit: &Audit,
    mut should_continue: impl FnMut(&[Missing], &Audited) -> bool,
) -> Result<Audited> {
    published::require_history(&outbox.config)?;
    let expectation = Expectation::of(audit, &outbox.config).ok_or_else(|| audit.lacks_expectation())?;
    let table = outbox.table().clone();
    // Each shared transaction ends before the inbox is read, because a pooler may have only one session for both.
    let (range, hidden) = outbox.together(|outbox| -> Result<_> {
        let range = id_range(outbox)?;
        Ok((range, outbox.ask(WHAT, move |client| row_security::hidden(client, &table))?))
    })?;
    report_hidden(hidden, "the audit may overlook missing events")?;

    let mut inbox = InboxReader::open(audit, outbox)?;
    let began = outbox.now()?;
    let mut evidence = survey(outbox, &mut inbox, audit, expectation, began)?;
    let mut audited = Audited {
        types: audit.filter.event_types.iter().map(ToString::to_string).collect(),
        known_since: time(evidence.since()),
        first_row: range.as_ref().map(|range| *range.start()),
        ..Audited::default()
    };

    let Some(range) = range else { return Ok(audited) };
    let span = Span { began, after: audit.after, last: *range.end() };
    let mut cursor = published::walk(outbox, &audit.filter, span)?;
    let mut gaps = Gaps::default();
    loop {
        let types = &audit.filter.event_types;
        let page = rows::next_page(outbox, &mut cursor, types, |row| audited.count_unreadable(row))?;
        let Some(mut rows) = page else {
            audited.next_after = None;
            break;
        };
        rows.retain(|row| evidence.expectation.selects(&row.publication));
        let Handled { by_consumer, by_another } =
            inbox.together(|inbox| look_up(inbox, &rows, &mut evidence))?;
        audited.known_since = time(evidence.since());

        let mut missing = Vec::new();
        let mut limited_at = None;
        for PublishedRow { event, publication } in rows {
            let is_in_grace = audit.is_in_grace(&publication, &evidence.expectation, began);
            if let Some(received) = by_consumer.get(&event.event_id) {
                audited.count_in_inbox(&publication, *received);
                if types.is_empty() {
                    audited.add_type(&event.event_type);
                }
            } else if by_another
                .get(&event.event_id)
                .is_some_and(|received| !publication.reuses_id(*received))
            {
                audited.other += 1;
            } else if audited.count_unhandled(&publication, &evidence, is_in_grace) {
                audited.expired += u64::from(event.expired);
                gaps.add(&event);
                missing.push(event);
                if audit.limit.is_some_and(|limit| audited.missing >= limit) {
                    limited_at = Some(publication.id);
                    break;
                }
                if missing.len() == MISSING_MAX {
                    audited.next_after = Some(publication.id);
                    if !should_continue(&std::mem::take(&mut missing), &audited) {
                        return Ok(audited);
                    }
                }
            }
        }

        audited.next_after = limited_at.or(cursor.after.min(Some(span.last)));
        if !should_continue(&missing, &audited) {
            return Ok(audited);
        }
        if limited_at.is_some() {
            break;
        }
    }

    count_overtaken(outbox, &mut inbox, gaps, &mut audited)?;
    Ok(audited)
}

/// The times at which the events of a page were handled, by event id.
struct Handled {
    by_consumer: HashMap<String, f64>,
    /// Other consumers are asked only about the events that went to a single queue, which may have been theirs.
    by_another: HashMap<String, f64>,
}

fn look_up(inbox: &mut InboxReader, rows: &[PublishedRow], evidence: &mut Evidence) -> Result<Handled> {
    let by_consumer = inbox.handled(rows.iter().map(|row| row.event.event_id.clone()).collect())?;
    let mut of_one_queue = Vec::new();
    for PublishedRow { event, publication } in rows {
        if !by_consumer.contains_key(&event.event_id)
            && evidence.expectation.expects(publication) == Expected::UnlessAnotherHasIt
        {
            of_one_queue.push(event.event_id.clone());
        }
    }
    let by_another = inbox.handled_by_any(of_one_queue)?;
    if by_consumer.len() < rows.len() {
        // The inbox may have been purged since the last page, which would make handled events look missing.
        evidence.purged = inbox.purged()?;
    }
    Ok(Handled { by_consumer, by_another })
}

/// Reads the table again from the first missing event with a key, because a later event of that key may be one that the
/// filter or the limit leaves out. That includes `published_since`, if the missing event was retried.
fn count_overtaken(
    outbox: &mut Outbox,
    inbox: &mut InboxReader,
    mut gaps: Gaps,
    audited: &mut Audited,
) -> Result<()> {
    let Some(first) = gaps.lowest_id() else { return Ok(()) };
    let mut cursor = published::walk_keyed(outbox, first)?;
    while !gaps.is_empty() {
        let Some(mut rows) = rows::next_page(outbox, &mut cursor, &[], drop)? else { break };
        rows.retain(|row| gaps.has_one_before(&row.event));
        let handled = inbox.handled(rows.iter().map(|row| row.event.event_id.clone()).collect())?;
        for PublishedRow { event, publication } in rows {
            if handled.get(&event.event_id).is_some_and(|received| !publication.reuses_id(*received)) {
                gaps.compare(event, audited);
            }
        }
    }
    Ok(())
}

pub(crate) fn time(epoch: f64) -> Option<SystemTime> {
    (0.0..TIME_MAX).contains(&epoch).then(|| UNIX_EPOCH + Duration::from_micros((epoch * 1e6).round() as u64))
}

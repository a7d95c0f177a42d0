//! Finds the consumers that have not handled recent events in time, for the alert `unhandled`. It judges a sample of
//! events by the audit's rules, in a few round trips. This file only reads.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use super::evidence::{Evidence, KEPT_SECONDS, Unhandled};
use super::expected::Expectation;
use super::reader::{Access, read_inbox};
use super::rows::{PublishedRow, publications};
use crate::config::queue::Queue;
use crate::config::{Database, Settings};
use crate::error::{Error, Kind, Result};
use crate::outbox::Outbox;
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::connect::session::DatabaseSession;
use crate::outbox::operate::backlog::Wait;
use crate::outbox::operate::filter::Reference;
use crate::outbox::operate::named::rows_of;
use crate::outbox::operate::query::{Fields, Query};
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{self, ClientExt, seconds, values};

/// The sample is taken from this many of an hour's newest events.
const ROWS_MAX: i64 = 100_000;

/// The sample has this many events of each type and destination, and `SAMPLE_MAX` in all.
const KIND_MAX: i32 = 100;
const SAMPLE_MAX: i64 = 5_000;

/// The search for a consumer's beginning covers this many of its inbox rows.
const INBOX_ROWS_MAX: i64 = 1_000;

/// What the inboxes say about the recent events.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    pub(crate) late: Vec<LateQueue>,
    /// The consumers that have no row in their inbox, although an event has waited for them for `max_wait`.
    pub(crate) without_rows: Vec<String>,
    /// The queues with a binding whose `since` is over an hour ahead. Its author may have written a local time as UTC.
    pub(crate) bound_later: Vec<String>,
    /// The consumers of each inbox that could not be read, with the error.
    pub(crate) unread: Vec<(Vec<String>, Error)>,
    /// This is true if nothing was read, because the table lacks the index on `published_at`.
    pub(crate) lacks_index: bool,
}

/// A queue whose consumer has not handled events within `max_wait`.
#[derive(Debug)]
pub(crate) struct LateQueue {
    pub(crate) queue: String,
    pub(crate) consumer: String,
    /// The number of unhandled events in the sample.
    pub(crate) events: u64,
    /// The time since the oldest of the unhandled events was published.
    pub(crate) oldest: Wait,
}

/// What an inbox says about one consumer. Times are on the clock of the outbox's database.
struct Receipts {
    handled: HashSet<String>,
    /// The event id and the time of the oldest row that was read.
    oldest: Option<(String, f64)>,
    cutoff: Option<f64>,
}

/// Compares the recent events with the inboxes. `max_wait` applies to the queues that have none of their own.
pub(crate) fn lag(outbox: &mut Outbox, max_wait: Duration) -> Result<Lag> {
    let config = outbox.config.clone();
    let mut lag = Lag::default();
    if config.consumers().is_empty() || config.deletes_confirmed() {
        return Ok(lag);
    }
    if !outbox.capabilities()?.has_published_index {
        return Ok(Lag { lacks_index: true, ..lag });
    }

    let now = outbox.now()?;
    let is_bound_later =
        |queue: &&Queue| queue.bindings.iter().any(|binding| binding.since > Some(now + 3600.0));
    lag.bound_later.extend(config.queues.iter().filter(is_bound_later).map(|queue| queue.name.clone()));
    let wait_of = |queue: &Queue| seconds(queue.max_wait.unwrap_or(max_wait));
    let events =
        sample(outbox, config.queues.iter().filter(|queue| queue.consumer.is_some()).map(wait_of), now)?;
    // The sample has an hour of events for each `max_wait`, so a queue must pick the events of its own hour.
    let overdue = |queue: &Queue| {
        let hour = now - wait_of(queue) - 3600.0..=now - wait_of(queue);
        let is_overdue = |PublishedRow { publication, .. }: &&PublishedRow| {
            hour.contains(&publication.published)
                && queue.was_reached(&publication.destination, publication.published)
        };
        Vec::from_iter(events.iter().filter(is_overdue))
    };
    let event_ids = |consumer: &str| {
        let rows = config.queues_of(consumer).flat_map(overdue);
        Vec::from_iter(HashSet::<_>::from_iter(rows.map(|row| row.event.event_id.clone())))
    };
    let receipts = read_inboxes(outbox, &event_ids, &mut lag.unread)?;

    let mut suspects = Vec::new();
    for queue in &config.queues {
        let Some((consumer, receipts)) =
            queue.consumer.as_ref().and_then(|name| receipts.get_key_value(name))
        else {
            continue;
        };
        let mut evidence = Evidence::new(Expectation::of_queue(queue), Some(now - KEPT_SECONDS));
        evidence.purged = receipts.cutoff;
        evidence.oldest = receipts.oldest.as_ref().map_or(f64::INFINITY, |(_, time)| *time);
        let mut unhandled = overdue(queue);
        unhandled.retain(|row| !receipts.handled.contains(&row.event.event_id));
        suspects.push(Suspect { queue, consumer, receipts, evidence, unhandled });
    }
    add_first_events(outbox, &mut suspects)?;

    for suspect in &suspects {
        lag.late.extend(suspect.late(now));
        if suspect.receipts.oldest.is_none()
            && suspect.has_earlier_events()
            && !lag.without_rows.contains(suspect.consumer)
        {
            lag.without_rows.push(suspect.consumer.clone());
        }
    }
    Ok(lag)
}

/// A queue with the overdue events that its consumer has not handled.
struct Suspect<'a> {
    queue: &'a Queue,
    consumer: &'a String,
    receipts: &'a Receipts,
    evidence: Evidence,
    unhandled: Vec<&'a PublishedRow>,
}

impl Suspect<'_> {
    /// Returns whether any unhandled event seems to precede the consumer's beginning, or its oldest row.
    fn has_earlier_events(&self) -> bool {
        let mut judged = self.unhandled.iter().map(|row| self.evidence.judge(&row.publication));
        judged.any(|unhandled| matches!(unhandled, Unhandled::BeforeStart | Unhandled::MaybePurged))
    }

    fn late(&self, now: f64) -> Option<LateQueue> {
        let rows = self.unhandled.iter().map(|row| &row.publication);
        let missing = Vec::from_iter(rows.filter(|event| self.evidence.judge(event) == Unhandled::Missing));
        let oldest = missing.iter().min_by(|a, b| a.published.total_cmp(&b.published))?;
        Some(LateQueue {
            queue: self.queue.name.clone(),
            consumer: self.consumer.clone(),
            events: missing.len() as u64,
            oldest: Wait { time: Duration::from_secs_f64(now - oldest.published), row: oldest.id },
        })
    }
}

fn sample(outbox: &mut Outbox, waits: impl Iterator<Item = f64>, now: f64) -> Result<Vec<PublishedRow>> {
    let mut waits = Vec::from_iter(waits);
    waits.sort_by(f64::total_cmp);
    waits.dedup();
    let parameters = values![waits, now, rows_max = ROWS_MAX, kind_max = KIND_MAX, sample_max = SAMPLE_MAX];
    let query = Query::new("looking for recent events", sql::unhandled::SAMPLE, parameters);
    let ids: Vec<i64> = query.row(outbox)?.get("ids")?;
    if ids.is_empty() { Ok(Vec::new()) } else { publications(outbox, &ids, &[], drop) }
}

/// Looks up when the first handled events were published. A consumer that began with a backlog has got events from long
/// before its oldest inbox row.
fn add_first_events(outbox: &mut Outbox, suspects: &mut [Suspect<'_>]) -> Result<()> {
    let in_doubt = suspects.iter().filter(|suspect| suspect.has_earlier_events());
    let first_ids = in_doubt.filter_map(|suspect| suspect.receipts.oldest.as_ref());
    let rows =
        rows_of(outbox, &Vec::from_iter(first_ids.map(|(id, _)| Reference::Event(id.clone()))))?.concat();
    if rows.is_empty() {
        return Ok(());
    }
    for row in publications(outbox, &rows, &[], drop)? {
        for suspect in suspects.iter_mut() {
            if let Some((_, received)) =
                suspect.receipts.oldest.as_ref().filter(|(id, _)| *id == row.event.event_id)
            {
                suspect.evidence.add(&row.publication, *received);
            }
        }
    }
    Ok(())
}

/// Asks each inbox about the `event_ids` of its consumers, and returns the answers by consumer. The inboxes in other
/// databases are asked at the same time, so that one which does not answer costs its timeout only once.
fn read_inboxes(
    outbox: &mut Outbox,
    event_ids: &dyn Fn(&str) -> Vec<String>,
    unread: &mut Vec<(Vec<String>, Error)>,
) -> Result<HashMap<String, Receipts>> {
    let config = outbox.config.clone();
    let now = outbox.now()?;
    let clock = OutboxClock { now, read: Instant::now() };
    let inboxes = config.inboxes();
    let wanted =
        |consumers: &[&str]| Vec::from_iter(consumers.iter().map(|name| (name.to_string(), event_ids(name))));

    let answers = thread::scope(|scope| {
        let mut answers = Vec::new();
        let mut threads = Vec::new();
        for (file, consumers) in &inboxes {
            let wanted = wanted(consumers);
            if file.is_none() && config.default_inbox.is_none() {
                let ask = |pooled: &mut PooledSession| Ok(ask(&mut pooled.session, None, &wanted, None));
                answers.push((consumers, outbox.with_session(ask).and_then(|answer| answer)));
            } else {
                let config = &config;
                let ask = move || ask_other_database(config, *file, &wanted, clock);
                threads.push((
                    consumers,
                    thread::Builder::new().name("outboxd-inbox".into()).spawn_scoped(scope, ask),
                ));
            }
        }
        if !threads.is_empty() {
            // Waiting for the threads may outlast the limit for an idle transaction. A pooler may also have only one
            // session for the outbox and an inbox.
            outbox.end_shared_transaction();
        }
        for (consumers, thread) in threads {
            let failed = || Error::new(Kind::Internal, "the thread that reads the inbox has failed");
            answers.push((
                consumers,
                thread.ok().and_then(|thread| thread.join().ok()).unwrap_or_else(|| Err(failed())),
            ));
        }
        answers
    });

    let mut receipts = HashMap::new();
    for (consumers, answer) in answers {
        let consumers = consumers.iter().map(ToString::to_string);
        match answer {
            Ok(of_consumers) => receipts.extend(consumers.zip(of_consumers)),
            Err(error) => unread.push((consumers.collect(), error)),
        }
    }
    Ok(receipts)
}

/// The time of the outbox's database, and the moment at which it was read.
#[derive(Clone, Copy)]
struct OutboxClock {
    now: f64,
    read: Instant,
}

fn ask_other_database(
    config: &Settings,
    file: Option<&Path>,
    wanted: &[(String, Vec<String>)],
    clock: OutboxClock,
) -> Result<Vec<Receipts>> {
    let inbox = config.inbox_at(file)?;
    let mut session = SessionOpener::default().open(inbox.as_ref().unwrap_or(&config.database))?;
    session.is_sharing = true;
    let receipts = ask(&mut session, inbox.as_ref(), wanted, Some(clock));
    // The transaction has only read, and its results are here, so an error in ending it does not matter.
    let _ = session.stop_sharing();
    receipts
}

/// Returns the receipts of each consumer in `wanted`, in the same order. `clock` is needed for an inbox in another
/// database, whose clock may differ.
fn ask(
    session: &mut DatabaseSession,
    inbox: Option<&Database>,
    wanted: &[(String, Vec<String>)],
    clock: Option<OutboxClock>,
) -> Result<Vec<Receipts>> {
    let access = Access::read(session, inbox)?;
    let statement = access.adapt(sql::unhandled::RECEIPTS.with("cutoff", access.cutoff()));
    let mut event_ids = Vec::new();
    let mut ends = Vec::new();
    for (_, of_consumer) in wanted {
        event_ids.extend_from_slice(of_consumer);
        ends.push(i32::try_from(event_ids.len()).unwrap_or(i32::MAX));
    }
    let consumers = Vec::from_iter(wanted.iter().map(|(consumer, _)| consumer.clone()));
    let parameters = values![consumers, event_ids, ends, rows_max = INBOX_ROWS_MAX];
    let rows = read_inbox(session, inbox, move |client| client.rows(statement, parameters))?;

    let mut all = Vec::new();
    for row in rows.into_iter().map(Fields) {
        // The inbox's clock was read first, so the skew may be too high. That can hide an event only at a consumer's
        // start.
        let theirs: f64 = row.get("clock")?;
        let skew = clock.map_or(0.0, |clock| clock.now + clock.read.elapsed().as_secs_f64() - theirs);
        let time = |name| row.get::<Option<f64>>(name).map(|time| time.map(|time| time + skew));
        let ids: Vec<String> = row.get("ids")?;
        all.push(Receipts {
            handled: ids.into_iter().collect(),
            oldest: row.get::<Option<String>>("oldest_id")?.zip(time("oldest_time")?),
            cutoff: time("cutoff")?,
        });
    }
    Ok(all)
}

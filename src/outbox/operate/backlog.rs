//! Counts events by status, and measures the backlog of unfinished events. This file only reads.

use std::time::Duration;

use super::list::listed;
use super::query::Query;
use super::standing::Moment;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, Statement, Values, bigint, values};

/// The number of events that have one status.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StatusCount {
    /// The status as it is stored, or `(null)` for events without a status.
    pub status: String,
    /// The number of rows with this status.
    pub count: u64,
}

/// The numbers of WAITING, FAILED and DEAD events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unfinished {
    /// The number of WAITING events.
    pub waiting: u64,
    /// The number of FAILED events.
    pub failed: u64,
    /// The number of DEAD events.
    pub dead: u64,
}

impl Unfinished {
    /// With these counts there is no backlog, no blocked key and no late event to look for.
    pub(crate) const NONE: Self = Self { waiting: 0, failed: 0, dead: 0 };

    /// Returns true if each counted event is scheduled for later. No key is blocked then, and no event is late.
    pub(crate) fn are_scheduled_in(self, backlog: Option<&Backlog>) -> bool {
        self == Self { waiting: backlog.map_or(0, |backlog| backlog.scheduled), ..Self::NONE }
    }
}

/// The unfinished events, counted by the reason why they are still waiting.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct Backlog {
    /// The number of events that may be sent now, including the events that a relay is sending.
    pub due: u64,
    /// The number of WAITING events that are younger than `min_age`.
    pub young: u64,
    /// The number of events that are backing off after an attempt.
    pub backing_off: u64,
    /// The number of events for which the application or `retry` has set a due time in the future.
    pub scheduled: u64,
    /// The number of due events that wait behind an earlier event with the same ordering key, which is DEAD or not due.
    pub held_back: u64,
    /// How long the oldest due event has been due, or `None` if no event is due. The time for which the event's key was
    /// blocked does not count.
    pub oldest_due: Option<Duration>,
    /// The age of the oldest event that has failed or backed off, and will be tried again.
    pub oldest_refused: Option<Duration>,
    pub(crate) backoff_end: Option<BackoffEnd>,
    /// This is true if a sample has left events out, so each count and each age is only a lower bound.
    pub(crate) more: bool,
}

/// A running relay without a backlog sends a due event within `POLLS` poll intervals or within `DUE_MIN`, whichever is
/// longer.
const POLLS: u32 = 5;
pub(super) const DUE_MIN: Duration = Duration::from_secs(60);

impl Backlog {
    /// Returns true if an event has been due for so long that no relay seems to be sending. The threshold is five times
    /// the poll `interval`, and at least 60 seconds.
    pub fn is_left_lying(&self, interval: Duration) -> bool {
        self.oldest_due.is_some_and(|oldest| oldest > usual_wait_max(interval))
    }
}

/// Returns the longest time for which a relay with this poll `interval` and without a backlog leaves an event due.
pub(crate) fn usual_wait_max(interval: Duration) -> Duration {
    interval.saturating_mul(POLLS).max(DUE_MIN)
}

/// A sample reads at most this many of the oldest unfinished events, and as many of the newest.
const SAMPLE_END_ROWS: i64 = 100_000;

/// Beside many scheduled events, fewer than this many other events are listed by id. A sample would leave out a part of
/// a longer list anyway.
pub(crate) const UNSCHEDULED_MAX: i64 = 2 * SAMPLE_END_ROWS;

/// The search for the finished event that blocked a key covers this many rows before the key's first unfinished event.
pub(super) const HEAD_BEFORE_ROWS: i64 = 250_000;

/// The search for another key that has been due for longer covers this many rows after the first unfinished event of
/// the key that seems oldest.
const HEAD_AFTER_ROWS: i64 = 10_000;

/// The search for events that have outlived the retention covers this many of the table's oldest rows.
const OLDEST_ROWS: i64 = 1_000;

/// The time for which the event with the id `row` has waited. Waits are ordered by their time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Wait {
    pub(crate) time: Duration,
    pub(crate) row: i64,
}

/// The version of the PostgreSQL server, and whether it accepts writes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerInfo {
    /// The server's version, such as `15.18`.
    pub version: String,
    /// This is true if the server is a standby, or if the whole database or server has
    /// `default_transaction_read_only`. A read-only role or URL does not count, because the relay may have another.
    pub read_only: bool,
}

pub(super) fn counts(outbox: &mut Outbox) -> Result<Vec<StatusCount>> {
    read_counts(outbox, sql::status::COUNTS, values![])
}

/// Returns the counts of a table that has at most `rows_max` rows. Of a larger table, no further row is read.
pub(crate) fn counts_if_small(outbox: &mut Outbox, rows_max: u64) -> Result<Option<Vec<StatusCount>>> {
    let statement = sql::status::COUNTS.with("counted_rows", sql::parts::SOME_COUNTED_ROWS);
    let counts = read_counts(outbox, statement, values![rows_max = bigint(rows_max + 1)])?;
    let rows: u64 = counts.iter().map(|status| status.count).sum();
    Ok((rows <= rows_max).then_some(counts))
}

fn read_counts(
    outbox: &mut Outbox,
    statement: Statement,
    parameters: Values<'static>,
) -> Result<Vec<StatusCount>> {
    let mut counts: Vec<StatusCount> = Vec::new();
    for row in Query::new("counting events", statement, parameters).scanning().rows(outbox)? {
        let status = match row.get("status")? {
            Some(ours) => Some(ours),
            None => listed(outbox, &[row.get("example")?])?.pop().map(|event| event.status),
        };
        let status = status.filter(|status| !status.is_empty()).unwrap_or_else(|| "(null)".into());
        let count = row.count("events")?;
        // All unreadable statuses are shown as the same text, so their counts are added up.
        match counts.iter_mut().find(|entry| entry.status == status) {
            Some(same) => same.count += count,
            None => counts.push(StatusCount { status, count }),
        }
    }
    Ok(counts)
}

pub(super) fn unfinished(outbox: &mut Outbox) -> Result<Unfinished> {
    let what = "counting unfinished events";
    let row = Query::new(what, sql::status::UNFINISHED_COUNTS, values![]).row(outbox)?;
    Ok(Unfinished { waiting: row.count("waiting")?, failed: row.count("failed")?, dead: row.count("dead")? })
}

/// The events that are certainly scheduled, as a count, and all other unfinished events, by their ids.
struct BesideScheduled {
    scheduled: u64,
    ids: Vec<i64>,
}

impl BesideScheduled {
    /// Returns `None` if few events are scheduled, if the other events are too many, or if the table lacks the indexes.
    fn read(outbox: &mut Outbox) -> Result<Option<Self>> {
        if !outbox.capabilities()?.has_due_indexes {
            return Ok(None);
        }
        let parameters = values![ids_max = UNSCHEDULED_MAX];
        let query = Query::new("counting scheduled events", sql::scheduled::COUNTED, parameters);
        let Some(row) = query.rows(outbox)?.pop() else { return Ok(None) };
        Ok(Some(Self { scheduled: row.count("scheduled")?, ids: row.get("ids")? }))
    }
}

/// Measures the backlog. Of a large backlog, only the oldest and the newest `SAMPLE_END_ROWS` events are read.
pub(crate) fn sample_backlog(outbox: &mut Outbox) -> Result<Backlog> {
    let beside_scheduled = BesideScheduled::read(outbox)?;
    read_backlog(outbox, Some(SAMPLE_END_ROWS), beside_scheduled)
}

/// Works like [`sample_backlog`] with one statement less, for a caller who knows that few events are scheduled.
pub(crate) fn sample_backlog_beside_few(outbox: &mut Outbox) -> Result<Backlog> {
    read_backlog(outbox, Some(SAMPLE_END_ROWS), None)
}

pub(super) fn whole_backlog(outbox: &mut Outbox) -> Result<Backlog> {
    let beside_scheduled = BesideScheduled::read(outbox)?;
    read_backlog(outbox, None, beside_scheduled)
}

fn read_backlog(
    outbox: &mut Outbox,
    rows_max: Option<i64>,
    beside_scheduled: Option<BesideScheduled>,
) -> Result<Backlog> {
    let (scheduled, ids) = beside_scheduled.map_or((0, None), |beside| (beside.scheduled, Some(beside.ids)));
    let query = |by_key: bool| {
        Query::new(
            "looking at the backlog",
            sql::status::BACKLOG,
            values![by_key, rows_max, ids = ids.clone()],
        )
    };
    // A damaged ordering key makes the query fail. It is then repeated without comparing keys, so events that are held
    // back count as due.
    let groups = query(true).attempt(outbox)?.or_else(|_| query(false).rows(outbox))?;

    let mut backlog = Backlog { scheduled, ..Backlog::default() };
    let mut oldest_head = None;
    for group in groups {
        let events = group.count("events")?;
        match group.get("state")? {
            "young" => backlog.young += events,
            "backing_off" | "tried" => {
                backlog.backing_off += events;
                if let Some(at) = group.get("next_due_at")? {
                    let first = Moment { at, left: group.duration("next_due_in")? };
                    backlog.backoff_end = Some(BackoffEnd { first, has_failed: group.get("has_failed")? });
                }
            }
            "scheduled" => backlog.scheduled += events,
            _ if group.get("held")? => backlog.held_back += events,
            _ => {
                backlog.due += events;
                backlog.oldest_due = backlog.oldest_due.max(group.duration("due_for")?);
                let head = group.duration("head_due_for")?.zip(group.get::<Option<i64>>("head")?);
                oldest_head = oldest_head.max(head);
            }
        }
        backlog.oldest_refused = backlog.oldest_refused.max(group.duration("refused_age")?);
        backlog.more = group.get("more")?;
    }

    if let Some((mut age, head)) = oldest_head.filter(|(age, _)| Some(*age) > backlog.oldest_due) {
        // `age` includes the time for which the key was blocked. Subtracting that time needs a read of finished rows,
        // which is done only if the age is high enough to cause a warning.
        if age > DUE_MIN {
            if let Some(wait) = heads_due_for(outbox, head, HEAD_BEFORE_ROWS, HEAD_AFTER_ROWS)? {
                age = wait.time;
            }
        }
        backlog.oldest_due = backlog.oldest_due.max(Some(age));
    }
    Ok(backlog)
}

/// Returns the longest time for which the first event of a key has been due, not counting the time for which its key
/// was blocked. The search reads `before_max` rows before the row `head`, and `after_max` rows from there on. Returns
/// `None` if a damaged key makes the query fail.
pub(super) fn heads_due_for(
    outbox: &mut Outbox,
    head: i64,
    before_max: i64,
    after_max: i64,
) -> Result<Option<Wait>> {
    let parameters = values![head, before_max, after_max];
    let query = Query::new("looking at the backlog", sql::status::HEADS_DUE_FOR, parameters);
    match query.attempt(outbox)?.as_deref() {
        Ok([row, ..]) => {
            Ok(Some(Wait { time: row.duration("due_for")?.unwrap_or_default(), row: row.get("id")? }))
        }
        // A relay has sent these events meanwhile.
        Ok([]) => Ok(Some(Wait { time: Duration::ZERO, row: head })),
        Err(_) => Ok(None),
    }
}

/// The earliest time at which an event's back-off ends.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct BackoffEnd {
    pub(crate) first: Moment,
    /// This is true if any event that is backing off is FAILED, and can therefore be retried by hand.
    pub(crate) has_failed: bool,
}

pub(super) fn has_due(outbox: &mut Outbox) -> Result<bool> {
    let parameters = values![keys_max = i32::MAX];
    let query = Query::new("looking for a due event", sql::status::HAS_DUE, parameters);
    match query.attempt(outbox)? {
        Ok(found) => Ok(!found.is_empty()),
        Err(_) => Ok(outbox.backlog()?.due > 0),
    }
}

/// Returns true if enough events are scheduled or backing off that claims use an index to skip them.
/// [`Outbox::backlog`] would count all of those events.
pub(crate) fn are_many_scheduled(outbox: &mut Outbox) -> Result<bool> {
    let query = Query::new("looking for scheduled events", sql::scheduled::ARE_MANY, values![]);
    let is_indexed = outbox.capabilities()?.has_due_indexes;
    Ok(is_indexed && query.row(outbox)?.get("are_many")?)
}

/// Returns true if the indexes show that every unfinished event is scheduled for later, and that no event is DEAD.
pub(crate) fn are_all_scheduled(outbox: &mut Outbox) -> Result<bool> {
    let statement = sql::scheduled::ARE_ALL.with("counts_attempted", true);
    let query = Query::new("looking for scheduled events", statement, values![]);
    let is_indexed = outbox.capabilities()?.has_due_indexes;
    Ok(is_indexed && query.row(outbox)?.get("are_all")?)
}

/// Returns true if one of the table's oldest rows was published, expired or skipped at least `age` ago.
pub(crate) fn has_finished_before(outbox: &mut Outbox, age: Duration) -> Result<bool> {
    let parameters = values![age = sql::seconds(age), began = outbox.now()?, rows_max = OLDEST_ROWS];
    Query::new("looking for old events", sql::status::HAS_OLD, parameters).row(outbox)?.get("has_old")
}

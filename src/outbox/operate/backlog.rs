//! What the table and its server have to tell an operator. Reads only.

use std::time::Duration;

use super::list::listed;
use super::query::Query;
use super::standing::Moment;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, values};

/// How many events have one status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusCount {
    /// As stored; `(null)` for events without a status.
    pub status: String,
    /// Rows.
    pub count: u64,
}

/// How many events are WAITING, FAILED or DEAD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unfinished {
    /// WAITING.
    pub waiting: u64,
    /// FAILED.
    pub failed: u64,
    /// DEAD.
    pub dead: u64,
}

/// What the unfinished events wait for.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Backlog {
    /// May be sent now, those that another relay is sending included.
    pub due: u64,
    /// WAITING and younger than `min_age`.
    pub young: u64,
    /// Backing off after an attempt.
    pub backing_off: u64,
    /// With a due time to come, set by the application or by `retry`.
    pub scheduled: u64,
    /// Due, but behind an event of their key that is dead or not due.
    pub held_back: u64,
    /// How long the oldest due event has been due; none when nothing is. The time for which its key was blocked does not
    /// count.
    pub oldest_due: Option<Duration>,
    /// The age of the oldest refused event that will be tried again.
    pub oldest_refused: Option<Duration>,
}

/// A running relay without a backlog sends a due event within so many polls, or within this time.
const POLLS: u32 = 5;
const DUE_MIN: Duration = Duration::from_secs(60);

impl Backlog {
    /// Whether events have been due for so long that nobody seems to send them.
    pub fn is_left_lying(&self, interval: Duration) -> bool {
        self.oldest_due.is_some_and(|oldest| oldest > interval.saturating_mul(POLLS).max(DUE_MIN))
    }
}

/// A [`Backlog`] for which a bounded number of events may have been read.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct BacklogSample {
    pub(crate) backlog: Backlog,
    /// Whether events were left unread, which makes each count and each age a lower bound.
    pub(crate) more: bool,
}

/// A sample reads at most this many of the oldest unfinished events, and as many of the newest.
const SAMPLE_END_ROWS: i64 = 100_000;

/// This many rows before a key's first event are searched for the finished event that held it back.
const HEAD_BEFORE_ROWS: i64 = 250_000;

/// This many rows after that event are searched for the first event of another key that has been due for longer.
const HEAD_AFTER_ROWS: i64 = 10_000;

/// What the server says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerInfo {
    /// Such as `15.18`.
    pub version: String,
    /// Whether it takes no writes: a standby. A read-only default does not stop the relay.
    pub read_only: bool,
}

pub(super) fn counts(outbox: &mut Outbox) -> Result<Vec<StatusCount>> {
    let mut counts: Vec<StatusCount> = Vec::new();
    for row in Query::new("counting events", sql::status::COUNTS, values![]).rows(outbox)? {
        let status = match row.get("status")? {
            Some(ours) => Some(ours),
            None => listed(outbox, &[row.get("example")?])?.pop().map(|it| it.status),
        };
        let status = status.filter(|it| !it.is_empty()).unwrap_or_else(|| "(null)".into());
        let count = row.count("events")?;
        // Statuses that cannot be read look alike.
        match counts.iter_mut().find(|it| it.status == status) {
            Some(same) => same.count += count,
            None => counts.push(StatusCount { status, count }),
        }
    }
    Ok(counts)
}

pub(super) fn unfinished(outbox: &mut Outbox) -> Result<Unfinished> {
    let what = "counting unfinished events";
    let query = Query::new(what, sql::status::UNFINISHED_COUNTS, values![]);
    let row = query.after(sql::status::NO_WORKERS).row(outbox)?;
    Ok(Unfinished { waiting: row.count("waiting")?, failed: row.count("failed")?, dead: row.count("dead")? })
}

pub(super) fn backlog(outbox: &mut Outbox) -> Result<Backlog> {
    Ok(read_backlog(outbox, None)?.backlog)
}

/// Reads the backlog, or only its two ends if it is large.
pub(crate) fn sample_backlog(outbox: &mut Outbox) -> Result<BacklogSample> {
    read_backlog(outbox, Some(SAMPLE_END_ROWS))
}

fn read_backlog(outbox: &mut Outbox, rows_max: Option<i64>) -> Result<BacklogSample> {
    let query = |by_key: bool| {
        Query::new("looking at the backlog", sql::status::BACKLOG, values![by_key, rows_max])
            .by_index()
            .after(sql::status::NO_WORKERS)
    };
    // A damaged key cannot be compared with others. Then events that are held back count as due.
    let groups = query(true).attempt(outbox)?.or_else(|_| query(false).rows(outbox))?;
    let (mut backlog, mut more, mut oldest_head) = (Backlog::default(), false, None);
    for group in groups {
        let events = group.count("events")?;
        match group.get("state")? {
            "young" => backlog.young += events,
            "backing_off" | "tried" => backlog.backing_off += events,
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
        more = group.get("more")?;
    }
    if let Some((age, head)) = oldest_head.filter(|(age, _)| Some(*age) > backlog.oldest_due) {
        // A short age raises no warning, so correcting it is not worth a read of finished rows.
        let age = if age > DUE_MIN { heads_due_for(outbox, head)?.unwrap_or(age) } else { age };
        backlog.oldest_due = backlog.oldest_due.max(Some(age));
    }
    Ok(BacklogSample { backlog, more })
}

/// Returns how long the first events of keys have been due, from the row `head` on, without the time for which their
/// keys were blocked. Returns `None` if a damaged key keeps the rows from being read.
fn heads_due_for(outbox: &mut Outbox, head: i64) -> Result<Option<Duration>> {
    let parameters = values![head, before_max = HEAD_BEFORE_ROWS, after_max = HEAD_AFTER_ROWS];
    let query = Query::new("looking at the backlog", sql::status::HEADS_DUE_FOR, parameters);
    match query.by_index().after(sql::status::NO_WORKERS).attempt(outbox)?.as_deref() {
        Ok([row, ..]) => row.duration("due_for"),
        // A relay has sent these events meanwhile.
        Ok([]) => Ok(Some(Duration::ZERO)),
        Err(_) => Ok(None),
    }
}

/// The end of the back-off that ends first.
#[derive(Debug, Clone)]
pub(crate) struct BackoffEnd {
    pub(crate) first: Moment,
    /// Whether any event that backs off is FAILED, and can therefore be retried by hand.
    pub(crate) has_failed: bool,
}

/// Returns `None` if no event backs off. It reads all unfinished events, unless `backlog` already says so.
pub(crate) fn backoff_end(outbox: &mut Outbox, backlog: &Backlog) -> Result<Option<BackoffEnd>> {
    if backlog.backing_off == 0 {
        return Ok(None);
    }
    let query = Query::new("looking at back-offs", sql::status::BACKOFF_END, values![]);
    let row = query.after(sql::status::NO_WORKERS).row(outbox)?;
    let Some(at) = row.get("due_at")? else { return Ok(None) };
    let first = Moment { at, left: row.duration("due_in")? };
    Ok(Some(BackoffEnd { first, has_failed: row.get("has_failed")? }))
}

pub(super) fn has_due(outbox: &mut Outbox) -> Result<bool> {
    let parameters = values![keys_max = i32::MAX];
    let query = Query::new("looking for a due event", sql::status::HAS_DUE, parameters);
    match query.by_index().attempt(outbox)? {
        Ok(found) => Ok(!found.is_empty()),
        Err(_) => Ok(outbox.backlog()?.due > 0),
    }
}

/// Whether so many events are scheduled or back off that claims skip them. [`backlog`] would read them all.
pub(crate) fn are_many_scheduled(outbox: &mut Outbox) -> Result<bool> {
    let query = Query::new("looking for scheduled events", sql::scheduled::ARE_MANY, values![]).by_index();
    let is_indexed = outbox.with_session(|pooled| Ok(pooled.statements.fit.has_due_indexes))?;
    Ok(is_indexed && query.row(outbox)?.get("are_many")?)
}

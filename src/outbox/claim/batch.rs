//! The types that describe a claim's request and its result. This file does no I/O.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::event::{Identity, Row};

/// Tells a claim where to look for due events, how many to take, and which rows to leave out.
#[derive(Debug, Clone)]
pub(crate) struct ClaimRequest {
    pub(crate) scope: ClaimScope,
    pub(crate) rows_max: usize,
    /// The time at which the relay began its current drain of the table. An event that was attempted after this time is
    /// left for the next drain, so that one drain does not keep retrying it.
    pub(crate) drain_began: Instant,
    pub(crate) excluded: ExcludedRows,
    pub(crate) paused: PausedDestinations,
    pub(crate) test_update: TestUpdate,
    pub(super) purpose: Purpose,
}

/// Says what becomes of the claimed events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The events are sent, and their outcomes are written.
    Send,
    /// The claim is rolled back, so it may also run in a session that is read-only by default.
    Preview,
}

/// Says whether a claim runs the test update before its events are sent. The test marks a row as published and rolls
/// that back, to check that the table accepts such updates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TestUpdate {
    /// The claim does not test whether the table accepts updates.
    None,
    /// The claim tests whether the table accepts updates (see `settle/test_update.rs`). A test update that times out
    /// counts as accepted, because the real update is allowed more time.
    Lenient,
    /// The claim tests whether the table accepts updates, and a test update that times out counts as rejected. The
    /// relay asks for this after it has failed to mark many confirmed events as published.
    Strict,
}

impl ClaimRequest {
    pub(crate) fn new(scope: ClaimScope, rows_max: usize, drain_began: Instant) -> Self {
        Self {
            scope,
            rows_max,
            drain_began,
            excluded: ExcludedRows::default(),
            paused: PausedDestinations::default(),
            test_update: TestUpdate::None,
            purpose: Purpose::Send,
        }
    }

    /// Marks the request as that of a dry run, which must give the claim back.
    pub(crate) fn for_preview(self) -> Self {
        Self { purpose: Purpose::Preview, ..self }
    }
}

/// The part of the table in which a claim looks for due events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClaimScope {
    /// The claim reads the next unfinished rows in id order.
    Span {
        scan: ScanKind,
        /// The claim looks only at ids above this one. `i64::MIN` means that it starts at the first row.
        after: i64,
        /// The number of rows to read.
        rows: usize,
        /// False if the claim continues an earlier one that did not reach the table's end.
        is_first: bool,
        /// This is [`Expected::Unknown`] unless the span starts at the first row.
        expected: Expected,
    },
    /// The claim locks the due rows with ids above `after` and up to `last`, without first checking which keys are
    /// blocked.
    Range { scan: ScanKind, after: i64, last: i64 },
    /// The claim reads up to `rows` rows that became due no longer ago than `within`.
    DueTimes { within: Duration, rows: usize },
    /// The claim takes the newest due events, so that new events overtake a backlog.
    Newest,
    /// The claim takes the next due events of these ordering keys.
    Keys(Vec<String>),
    /// The claim takes only these heads, if they are due.
    Heads(Vec<Head>),
    /// The claim takes the events that have these event ids. An application uses this scope to publish its own events
    /// right after its commit (stage 1).
    Events(Vec<String>),
    /// The claim takes up to [`FEW_EVENTS`] of the first events of each key, as long as they are WAITING and have one
    /// of the given types. Stage 1 uses this scope for the keys that have held its callers back.
    HeldKeys {
        keys: Vec<String>,
        event_types: Vec<String>,
        /// The claim leaves a key alone if its first [`FEW_EVENTS`] events are all older than this, or if such an
        /// old event has another type.
        backlog_age: Duration,
    },
}

/// The unfinished events that the table probably holds. The fewer a claim expects, the cheaper is its first statement
/// (`steps.rs`). A wrong guess costs only time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expected {
    Nothing,
    /// Each event waits for its due time, and there are so few that a claim reads them all.
    FewScheduled,
    /// Each event waits for its due time, and there are so many that a claim skips them by an index.
    ManyScheduled,
    /// The table holds at most a few events, which can all be sent.
    Few,
    Unknown,
}

/// An event that waits for no other event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Head {
    /// The event is the first unfinished or DEAD one of this ordering key, whichever row that is by now.
    OfKey(String),
    /// The event has no ordering key, and is in the row with this id.
    Row(i64),
}

/// Says which search in id order a claim belongs to: a pass (`relay/walk/passes.rs`) or a sweep (`sweeps.rs`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScanKind {
    Pass,
    Sweep,
}

/// A claim reads at most this many rows to find its events, unless its own limit on events is higher.
pub(crate) const SPAN_MAX: usize = 5000;

/// A claim counts as small if it returns fewer events than this, or names fewer keys.
pub(crate) const FEW_EVENTS: usize = 64;

/// A search of the whole table that takes less than this is cheap enough for every poll. The time matters while an old
/// snapshot keeps vacuum from removing finished rows from the index.
pub(crate) const CHEAP_TIME: Duration = Duration::from_millis(20);

impl Head {
    pub(in crate::outbox) fn of(id: i64, key: Option<String>) -> Self {
        key.map_or(Self::Row(id), Self::OfKey)
    }
}

/// A summary of a claim's span, which is the rows that the claim read to find its events.
#[derive(Debug, Clone, Default)]
pub(crate) struct SpanSummary {
    pub(crate) rows: usize,
    /// The number of those rows that are scheduled or in back-off.
    pub(crate) scheduled_rows: usize,
    /// True if the claim has looked up the due rows first, and has left the many scheduled ones out of its span.
    pub(crate) skips_scheduled: bool,
    pub(crate) last_id: Option<i64>,
    /// The first row that is younger than `min_age`, or was tried during this drain. Such a row will become due later,
    /// but a search by due time will not find it.
    pub(crate) first_early: Option<i64>,
    /// The span's due rows without a key, and the due heads of its keys, each with its row id. The head of a key may
    /// lie before the span. The claim empties this list when it fills [`Batch::missed`].
    pub(crate) heads: Vec<(i64, Head)>,
    /// An estimate of the server's time for the claim's queries, which is their duration minus the round trips.
    pub(crate) took: Duration,
}

/// Rows that a claim must not take, because the relay has not yet been able to write their last outcome to the table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ExcludedRows {
    /// The ids of all excluded rows.
    pub(crate) rows: Vec<i64>,
    /// The excluded rows whose events the broker has confirmed. These rows do not block later events of their key.
    pub(crate) confirmed: Vec<i64>,
    /// Records by row id which event each row held when it was excluded from claims. A restore or a failover can give
    /// the id to another event, and that new event must not stay excluded.
    pub(crate) identities: HashMap<i64, Identity>,
}

impl ExcludedRows {
    /// Stops excluding the rows that are finished, DEAD or deleted, or hold another event by now, and returns those
    /// rows.
    /// `unfinished` has the current identity of each excluded row that is still unfinished.
    pub(crate) fn drop_stale(&mut self, unfinished: &HashMap<i64, Identity>) -> HashMap<i64, Identity> {
        let mut stale = std::mem::take(&mut self.identities);
        stale.retain(|row, identity| unfinished.get(row) != Some(identity));
        self.rows.retain(|row| !stale.contains_key(row));
        self.confirmed.retain(|row| !stale.contains_key(row));
        stale
    }
}

/// The destinations whose events a claim leaves out, except for events that will become EXPIRED or DEAD without being
/// sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PausedDestinations {
    /// An event is left out if its [`DestinationText`](super::destination::DestinationText) begins with one
    /// of these texts.
    pub(crate) beginnings: Vec<String>,
    /// An event is claimed all the same if its whole text is one of these.
    pub(crate) exceptions: Vec<String>,
}

/// The events that a claim took, and the facts that the relay needs to plan its next claims.
#[derive(Debug, Clone, Default)]
pub(crate) struct Batch {
    /// The claimed events, in id order.
    pub(crate) events: Vec<Row>,
    /// The rows that the request excluded from the claim, but that have since been finished, deleted or reused for
    /// another event. The relay can stop excluding these rows.
    pub(crate) stale: HashMap<i64, Identity>,
    /// The claimed events that have an ordering key, grouped by key.
    pub(crate) chains: Vec<Chain>,
    /// The keys of which the claim has locked rows, but not the key's head, which is the event that must be sent first.
    /// That event is locked by another claim, not yet due, or DEAD.
    pub(crate) blocked_keys: Vec<String>,
    /// The due heads that the claim has met and not taken. Another relay is probably sending them.
    pub(crate) missed: Vec<Head>,
    /// The requested keys or event ids that did not fit into the claim's limits on rows and bytes. The caller has to
    /// request them again.
    pub(crate) overflow: Vec<String>,
    /// The events that were requested by their event ids, and that the claim did not take.
    pub(crate) left: Vec<LeftEvent>,
    /// The id of the last row that the claim looked at, if a limit stopped the claim before the end of the table.
    pub(crate) more_after: Option<i64>,
    /// True if the claim has ended with its question, which has shown that no event can be due.
    pub(crate) was_idle: bool,
    pub(crate) span: SpanSummary,
    /// The number of rows that the claim read and could not take. This is zero for a claim that is full.
    pub(crate) wasted_rows: usize,
    /// An estimate of how many rows the next claim can take within `batch_bytes`.
    pub(crate) rows_fitting: usize,
}

/// The events of one ordering key that a claim may send. Each is sent after the confirm of the event before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    /// The ordering key that the events share.
    pub(crate) key: String,
    /// The row ids of the events, in ascending order.
    pub(crate) ids: Vec<i64>,
    /// True if the key has more unfinished or DEAD events after the ones in `ids`.
    pub(crate) more: bool,
}

/// An event that was requested by its event id, and that a claim did not take.
#[derive(Debug, Clone)]
pub(crate) struct LeftEvent {
    pub(crate) event_id: String,
    /// This is `None` if the event is missing, DEAD or unreadable.
    pub(crate) event_type: Option<String>,
    pub(crate) reason: NotClaimedReason,
}

/// The reason why a claim did not take an event that was requested by its event id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NotClaimedReason {
    /// No event has the requested event id.
    NotFound,
    /// The event is finished or DEAD, and will not be sent. The value is its status.
    Finished(String),
    /// The event's `available_at` is in the future.
    Later,
    /// An earlier event with the same ordering key is unfinished or DEAD, and blocks the key. The value is that key.
    Held(String),
    /// Another claim has locked the event. The value is the event's ordering key, if it has one.
    Locked(Option<String>),
}

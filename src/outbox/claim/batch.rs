//! What a claim is asked for, and what it brings. No I/O.

use std::collections::HashMap;
use std::time::Instant;

use crate::event::{Identity, Row};

/// What to claim.
#[derive(Debug, Clone)]
pub(crate) struct ClaimRequest {
    pub(crate) scope: ClaimScope,
    pub(crate) rows_max: usize,
    /// Events that were tried since then are left for the next drain.
    pub(crate) drain_began: Instant,
    pub(crate) excluded: ExcludedRows,
    pub(crate) write_probe: WriteProbe,
}

/// How a claim makes sure that its events can be marked, before they are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteProbe {
    None,
    /// See `settle/probe.rs`.
    Probe,
    /// The same, but a row that takes long counts as refused: the table has refused many confirms already.
    Strict,
}

impl ClaimRequest {
    pub(crate) fn new(scope: ClaimScope, rows_max: usize, drain_began: Instant) -> Self {
        Self {
            scope,
            rows_max,
            drain_began,
            excluded: ExcludedRows::default(),
            write_probe: WriteProbe::None,
        }
    }
}

/// Where a claim looks for due events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClaimScope {
    /// Along the table in id order.
    Walk {
        /// After this row. `i64::MIN` means from the first row on.
        after: i64,
        /// Whether this is a walk's first claim, which also looks for keys that are held back.
        fresh: bool,
        /// Keys to leave out.
        blocked_keys: Vec<String>,
    },
    /// From the newest end, without these keys.
    Newest { blocked_keys: Vec<String> },
    /// The next events of these keys.
    Keys(Vec<String>),
    /// These events, by their event ids.
    Events(Vec<String>),
}

impl ClaimScope {
    /// The lowest id that a walk looks at.
    pub(super) fn first_id(&self) -> Option<i64> {
        let Self::Walk { after, .. } = self else { return None };
        Some(if *after == i64::MIN { *after } else { after.saturating_add(1) })
    }
}

/// Rows that a claim leaves alone, because the table does not hold their last outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ExcludedRows {
    pub(crate) rows: Vec<i64>,
    /// The confirmed ones among them. They do not hold their key back.
    pub(crate) free: Vec<i64>,
    /// Those among them that are left alone only while they hold this event, unfinished.
    pub(crate) identities: HashMap<i64, Identity>,
}

impl ExcludedRows {
    /// Drops the rows that are not `unfinished` with the same identity, and returns them.
    pub(crate) fn drop_stale(&mut self, unfinished: &HashMap<i64, Identity>) -> HashMap<i64, Identity> {
        let mut stale = std::mem::take(&mut self.identities);
        stale.retain(|row, identity| unfinished.get(row) != Some(identity));
        self.rows.retain(|row| !stale.contains_key(row));
        self.free.retain(|row| !stale.contains_key(row));
        stale
    }
}

/// What a claim took, and what it learned on the way.
#[derive(Debug, Clone, Default)]
pub(crate) struct Batch {
    /// In id order.
    pub(crate) events: Vec<Row>,
    /// See [`ExcludedRows::drop_stale`].
    pub(crate) stale: HashMap<i64, Identity>,
    /// The events that have a key.
    pub(crate) chains: Vec<Chain>,
    /// The first row that is locked but may not be sent. Its key cannot go on until this claim ends.
    pub(crate) withheld: Option<i64>,
    /// Keys whose first event is locked elsewhere, not due, or DEAD.
    pub(crate) blocked_keys: Vec<String>,
    /// Keys or event ids of the area for which the bounds left no room.
    pub(crate) overflow: Vec<String>,
    /// Event ids of the area that were not taken, and why.
    pub(crate) left: Vec<(String, Left)>,
    /// The last row that was looked at, if a bound stopped the claim before the table's end.
    pub(crate) more_after: Option<i64>,
    /// How many rows are likely to fit into `batch_bytes` next time.
    pub(crate) rows_fitting: usize,
}

/// The events of one key that a claim may send, one after the other.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "KeyQueue")]
pub struct Chain {
    /// Their ordering key.
    pub key: String,
    /// Their rows, in id order.
    pub ids: Vec<i64>,
    /// Whether the key has further unfinished events.
    pub more: bool,
}

/// Why a claim did not take an event that it was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "NotClaimedReason")]
pub enum Left {
    /// No event has this id.
    NotFound,
    /// It is not to be sent any more: its status.
    Finished(String),
    /// Its `available_at` is to come.
    Later,
    /// An earlier event of this key is unfinished.
    Held(String),
    /// Another claim has it; its key.
    Locked(Option<String>),
}

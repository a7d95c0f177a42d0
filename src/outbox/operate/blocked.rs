//! Finds the ordering keys whose first event cannot be sent, and therefore blocks the later ones. This file only reads.

use std::collections::HashSet;
use std::time::Duration;

use super::list::listed;
use super::query::Query;
use crate::error::Result;
use crate::event::last_error;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, bigint, integer, values};

/// The search for blocked keys reads at most this many keys, and at most this many FAILED or DEAD events.
pub(crate) const KEYS_MAX: u64 = 5_000;

/// [`BlockedKeys::heads`] describes at most this many blocked keys.
const DESCRIBED: i64 = 20;

/// The events behind a blocking event are counted exactly up to this number.
pub(crate) const DEPTH_MAX: u64 = 1_000;

/// The ordering keys that are blocked, because their first event is DEAD, backing off or scheduled.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct BlockedKeys {
    /// The number of blocked keys that were found within the search's limit of 5,000 keys.
    pub count: u64,
    /// This is true if the search reached its limit, so there may be more blocked keys than `count`.
    pub more: bool,
    /// The first 20 blocked keys. Keys with a DEAD or FAILED event come before keys with a WAITING event, and within
    /// each part the highest [`BlockedKey::age`] comes first.
    pub heads: Vec<BlockedKey>,
}

/// A blocked key, and the event that blocks it.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct BlockedKey {
    /// The ordering key.
    pub key: String,
    /// The row id of the blocking event.
    pub id: i64,
    /// The event id of the blocking event.
    pub event_id: String,
    /// The type of the blocking event.
    pub event_type: String,
    /// The status of the blocking event: DEAD, FAILED or WAITING.
    pub status: String,
    /// The last error of the blocking event, or `None` if the event was never tried.
    pub last_error: Option<String>,
    /// The due time of the blocking event in UTC, or `None` if the event is DEAD.
    pub due_at: Option<String>,
    /// The time since the last attempt to send the blocking event, or since its creation if it was never tried.
    pub age: Option<Duration>,
    /// The number of unfinished events behind the blocking event. Counting stops at 1,001.
    pub depth: u64,
}

impl BlockedKey {
    /// Returns for how long the event has had its status. A FAILED event shows only its last attempt, and not its
    /// first.
    pub(crate) fn time_in_status(&self) -> Option<Duration> {
        if self.status == "FAILED" { None } else { self.age }
    }
}

pub(super) fn blocked_keys(outbox: &mut Outbox) -> Result<BlockedKeys> {
    let parameters =
        values![keys_max = integer(KEYS_MAX), heads_max = DESCRIBED, depth_max = bigint(DEPTH_MAX + 1)];
    let query = Query::new("looking for blocked keys", sql::status::BLOCKED_KEYS, parameters);
    let rows = query.rows(outbox)?;
    let ids = rows.iter().filter_map(|row| row.get::<Option<i64>>("id").transpose());
    let heads = listed(outbox, &ids.collect::<Result<Vec<_>>>()?)?;

    let mut keys = BlockedKeys { count: 0, more: false, heads: Vec::new() };
    for row in rows {
        keys.count = row.count("blocked")?;
        keys.more = row.get("more")?;
        let id: Option<i64> = row.get("id")?;
        let Some(head) = heads.iter().find(|head| Some(head.id) == id).cloned() else { continue };
        keys.heads.push(BlockedKey {
            key: head.ordering_key.unwrap_or_default(),
            id: head.id,
            event_id: head.event_id,
            event_type: head.event_type,
            due_at: if head.status == "DEAD" { None } else { head.available_at },
            status: head.status,
            last_error: head.last_error,
            age: age(row.get("age")?),
            depth: row.count("depth")?,
        });
    }
    Ok(keys)
}

/// Pairs each key with a flag that is false if an earlier key in `heads` has an error with the same cause. Callers use
/// the flag to show each cause only once.
pub(crate) fn with_new_causes(heads: &[BlockedKey]) -> impl Iterator<Item = (&BlockedKey, bool)> {
    let mut seen = HashSet::new();
    heads.iter().map(move |head| {
        let is_new = match &head.last_error {
            Some(text) => seen.insert(last_error::cause(text)),
            None => true,
        };
        (head, is_new)
    })
}

pub(super) fn age(seconds: Option<f64>) -> Option<Duration> {
    seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds.max(0.0)).ok())
}

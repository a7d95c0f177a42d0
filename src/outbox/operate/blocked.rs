//! Ordering keys that their first event blocks. Reads only.

use std::collections::HashSet;
use std::time::Duration;

use super::list::listed;
use super::query::Query;
use crate::error::Result;
use crate::event::last_error;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, bigint, integer, values};

/// The search for blocked keys looks at this many keys, and at this many refused events.
pub const KEYS_MAX: u64 = 5_000;

/// Most blocked keys that are described.
const DESCRIBED: i64 = 20;

/// Most events that are counted behind one.
pub const DEPTH_MAX: u64 = 1_000;

/// Keys whose first unfinished event cannot be sent now.
#[derive(Debug, Clone, PartialEq)]
pub struct BlockedKeys {
    /// How many were found within the limit of [`KEYS_MAX`].
    pub count: u64,
    /// Whether there may be more than were looked at.
    pub more: bool,
    /// The first twenty: those of refused events before those of scheduled ones, the longest blocked first.
    pub heads: Vec<BlockedKey>,
}

/// A blocked key, and the event that blocks it.
#[derive(Debug, Clone, PartialEq)]
pub struct BlockedKey {
    /// The ordering key.
    pub key: String,
    /// The event's row.
    pub id: i64,
    /// Its event id.
    pub event_id: String,
    /// Its type.
    pub event_type: String,
    /// DEAD, FAILED (it backs off) or WAITING (it is scheduled).
    pub status: String,
    /// Its last error; none when it was never tried.
    pub last_error: Option<String>,
    /// Its due time in UTC, unless it is DEAD.
    pub due_at: Option<String>,
    /// How long ago its last attempt was, or its creation when there was none.
    pub age: Option<Duration>,
    /// Unfinished events behind it, counted up to [`DEPTH_MAX`] + 1.
    pub depth: u64,
}

pub(super) fn blocked_keys(outbox: &mut Outbox) -> Result<BlockedKeys> {
    let parameters =
        values![keys_max = integer(KEYS_MAX), heads_max = DESCRIBED, depth_max = bigint(DEPTH_MAX + 1)];
    let query = Query::new("looking for blocked keys", sql::status::BLOCKED_KEYS, parameters);
    let rows = query.by_index().rows(outbox)?;
    let ids = rows.iter().filter_map(|row| row.get::<Option<i64>>("id").transpose());
    let heads = listed(outbox, &ids.collect::<Result<Vec<_>>>()?)?;
    let mut keys = BlockedKeys { count: 0, more: false, heads: Vec::new() };
    for row in rows {
        (keys.count, keys.more) = (row.count("blocked")?, row.get("more")?);
        let id: Option<i64> = row.get("id")?;
        let Some(head) = heads.iter().find(|it| Some(it.id) == id).cloned() else { continue };
        keys.heads.push(BlockedKey {
            key: head.ordering_key.unwrap_or_default(),
            id: head.id,
            event_id: head.event_id,
            event_type: head.event_type,
            due_at: head.available_at.filter(|_| head.status != "DEAD"),
            status: head.status,
            last_error: head.last_error,
            age: age(row.get("age")?),
            depth: row.count("depth")?,
        });
    }
    Ok(keys)
}

/// Pairs each key with whether its cause is new in the list, so that a reason is shown only once.
pub(crate) fn with_new_causes(heads: &[BlockedKey]) -> impl Iterator<Item = (&BlockedKey, bool)> {
    let mut seen = HashSet::new();
    heads.iter().map(move |head| {
        (head, head.last_error.as_deref().is_none_or(|text| seen.insert(last_error::cause(text))))
    })
}

pub(super) fn age(seconds: Option<f64>) -> Option<Duration> {
    seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds.max(0.0)).ok())
}

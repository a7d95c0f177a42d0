//! Finding rows for a claim where the first try does not do: rows over the byte bound, and keys that are held back.

use std::collections::HashSet;

use crate::config::Settings;
use crate::error::{Error, Kind, Result};
use crate::event::Row;

use super::batch::{Batch, ClaimRequest, ClaimScope, Left};
use super::order::{self, Locked, Sendable};

/// Most keys that a walk leaves out. Rows of further keys are locked, found not to be ours, and given back.
pub(crate) const BLOCKED_KEYS_MAX: usize = 5000;

/// Beyond this many rows, a claim aims at a third of `batch_bytes`.
const MANY_ROWS: usize = 256;

/// How often one claim tries again when it has locked only rows of keys that are held back.
const TRIES_MAX: usize = 4;

/// How many rows it scans after that, without locks, for the next one worth a try.
pub(crate) const SPAN_ROWS: i64 = 20_000;

/// The statements of a claim. `queries.rs` sends them to PostgreSQL; the simulation has a model of them.
pub(crate) trait ClaimQueries {
    /// Opens the transaction.
    fn begin(&mut self) -> Result<()>;
    /// Opens the transaction, and lists the keys that are held back for a while.
    fn begin_walk(&mut self) -> Result<Vec<String>>;
    fn rollback(&mut self) -> Result<()>;
    /// Locks the next due rows of the area.
    fn lock(&mut self, scope: &ClaimScope, rows_max: usize) -> Result<Vec<Locked>>;
    /// The first unfinished rows of each key, one more than are locked: the key's place, and the row's id.
    fn list_unfinished(&mut self, keys: &[String], locked_counts: &[i64]) -> Result<Vec<(usize, i64)>>;
    /// Fetches locked rows. Both lists are in id order.
    fn fetch(&mut self, ids: &[i64]) -> Result<Vec<Row>>;
    /// Why these events were not taken.
    fn why_not_claimed(&mut self, event_ids: &[String]) -> Result<Vec<(String, Left)>>;
    /// How far a walk may skip ahead from `last`; none at the table's end.
    fn skip_ahead(&mut self, last: i64) -> Result<Option<i64>>;
}

/// The steps of a claim. The transaction stays open if the batch has events, and is rolled back if not.
pub(in crate::outbox) fn take(queries: &mut impl ClaimQueries, mut search: Search) -> Result<Batch> {
    search.begin(queries)?;
    loop {
        // `sql::claim::WALK`: for no key update skip locked, within the bounds on rows and bytes.
        let locked = search.lock(queries)?;
        // `sql::order::UNFINISHED`: of each key, only the events that no other unfinished event comes before.
        let (keys, counts) = order::keys(&locked);
        let unfinished =
            if keys.is_empty() { Vec::new() } else { queries.list_unfinished(&keys, &counts)? };
        let sendable = order::pick_sendable(&locked, keys, &unfinished);
        if !sendable.ids.is_empty() {
            let fetched = queries.fetch(&sendable.ids)?;
            return search.into_batch(queries, sendable, fetched);
        }
        if !search.should_retry(queries, sendable.blocked_keys)? {
            return Ok(search.batch);
        }
    }
}

/// One claim's search for rows.
#[derive(Clone)]
pub(crate) struct Search {
    scope: ClaimScope,
    pub(super) rows_max: usize,
    bytes_max: usize,
    tries: usize,
    batch: Batch,
}

impl Search {
    pub(crate) fn new(request: &ClaimRequest, config: &Settings, rows_fitting: usize) -> Self {
        Self {
            scope: request.scope.clone(),
            rows_max: request.rows_max,
            bytes_max: config.batch_bytes,
            tries: 0,
            batch: Batch { rows_fitting, ..Batch::default() },
        }
    }

    fn begin(&mut self, queries: &mut impl ClaimQueries) -> Result<()> {
        let ClaimScope::Walk { fresh: true, blocked_keys, .. } = &mut self.scope else {
            return queries.begin();
        };
        self.batch.blocked_keys = queries.begin_walk()?;
        blocked_keys.extend(self.batch.blocked_keys.iter().cloned());
        Ok(())
    }

    /// Locks as many of the next due rows as fit into the byte bound. Sorted by id.
    fn lock(&mut self, queries: &mut impl ClaimQueries) -> Result<Vec<Locked>> {
        loop {
            let asked = self.rows_max.min(self.batch.rows_fitting);
            if let ClaimScope::Keys(names) | ClaimScope::Events(names) = &mut self.scope {
                self.batch.overflow.extend(names.drain(asked.min(names.len())..));
            }
            let mut rows = queries.lock(&self.scope, asked)?;
            rows.sort_by_key(|row| row.id);
            let (fit, bytes) = count_fitting(&rows, self.bytes_max);
            // One event id may name several rows, and less than one cannot be asked for.
            if fit == rows.len() || asked <= 1 {
                rows.truncate(fit);
                self.batch.rows_fitting = self.rows_fitting(fit, bytes);
                self.batch.more_after = rows.last().map(|row| row.id).filter(|_| rows.len() >= asked);
                return Ok(rows);
            }
            // The rows over the bound are locked too, so other claims would skip them. Give all back, and ask for fewer.
            self.batch.rows_fitting = fit.min(asked - 1);
            queries.rollback()?;
            queries.begin()?;
        }
    }

    /// How many rows of this size to ask for next. Many rows gain nothing by using all of the byte bound, and each session's
    /// thread keeps the memory of its largest claim.
    fn rows_fitting(&self, rows: usize, bytes: usize) -> usize {
        let Some(fitting) = self.bytes_max.saturating_mul(rows).checked_div(bytes) else { return usize::MAX };
        fitting.min(MANY_ROWS.max(fitting / 3)).max(1)
    }

    /// The batch of these events.
    fn into_batch(
        mut self,
        queries: &mut impl ClaimQueries,
        sendable: Sendable,
        fetched: Vec<Row>,
    ) -> Result<Batch> {
        if fetched.len() != sendable.ids.len() {
            let text =
                format!("claiming events fetched {} of {} locked rows", fetched.len(), sendable.ids.len());
            return Err(Error::new(Kind::Internal, text));
        }
        self.batch.events = fetched;
        self.batch.blocked_keys.extend(sendable.blocked_keys);
        self.explain_left(queries)?;
        Ok(Batch { chains: sendable.chains, withheld: sendable.withheld, ..self.batch })
    }

    /// Gives the locked rows back, since none is ours. Returns whether to try again, without the `blocked_keys` keys.
    fn should_retry(&mut self, queries: &mut impl ClaimQueries, blocked_keys: Vec<String>) -> Result<bool> {
        self.batch.blocked_keys.extend(blocked_keys.iter().cloned());
        self.explain_left(queries)?;
        queries.rollback()?;
        let (ClaimScope::Walk { after, blocked_keys: known, .. }, Some(last)) =
            (&mut self.scope, self.batch.more_after)
        else {
            return Ok(false);
        };
        self.tries += 1;
        queries.begin()?;
        if self.tries >= TRIES_MAX {
            self.batch.more_after = queries.skip_ahead(last)?;
            queries.rollback()?;
            return Ok(false);
        }
        if known.len() + blocked_keys.len() <= BLOCKED_KEYS_MAX {
            known.extend(blocked_keys);
        } else {
            *after = last;
        }
        Ok(true)
    }

    /// Stage 1 tells its callers why their events were not taken.
    fn explain_left(&mut self, queries: &mut impl ClaimQueries) -> Result<()> {
        let ClaimScope::Events(event_ids) = &self.scope else { return Ok(()) };
        let taken: HashSet<&String> = self.batch.events.iter().map(|event| &event.event_id).collect();
        let others: Vec<String> = event_ids.iter().filter(|id| !taken.contains(id)).cloned().collect();
        if !others.is_empty() {
            self.batch.left = queries.why_not_claimed(&others)?;
        }
        Ok(())
    }
}

/// How many rows fit into the byte bound, and their bytes. The first row always fits.
fn count_fitting(rows: &[Locked], bytes_max: usize) -> (usize, usize) {
    let mut bytes = 0_usize;
    for (place, row) in rows.iter().enumerate() {
        let size = usize::try_from(row.bytes).unwrap_or(usize::MAX);
        if bytes.saturating_add(size) > bytes_max && place > 0 {
            return (place, bytes);
        }
        bytes = bytes.saturating_add(size);
    }
    (rows.len(), bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_stays_within_batch_bytes_unless_it_has_a_single_event() {
        let cases: &[(&[i64], usize)] = &[
            (&[], 0),
            (&[50, 50, 1], 2),
            (&[101, 1], 1),
            (&[99, 2, 1], 1),
            (&[0, 100, 0], 3),
            (&[50, i64::MAX, 50], 1),
        ];
        for (sizes, expected) in cases {
            let rows: Vec<_> =
                (1..).zip(*sizes).map(|(id, bytes)| Locked { id, bytes: *bytes, key: None }).collect();
            assert_eq!(count_fitting(&rows, 100).0, *expected, "{sizes:?}");
        }
    }
}

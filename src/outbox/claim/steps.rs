//! The steps of a claim: lock rows, check the order of their keys, and fetch the sendable rows.
//!
//! A claim finds its rows with a search, whose planning costs the server more than all else that an ordinary poll does.
//! So a claim that expects few events lists the first unfinished ids as it begins. An empty list ends the claim, and
//! the rows of a short list are locked directly. The later steps are the same, so the list has no say in what may be
//! sent. A claim that expects no due event asks whether there could be one before it even opens its transaction.
//!
//! This file reaches the database only through [`ClaimQueries`], so the simulation runs the same steps on its model.

use std::collections::HashSet;

use crate::clock::Timed;
use crate::config::Settings;
use crate::error::{Error, Kind, Result};
use crate::event::Row;

use super::batch::{
    Batch, CHEAP_TIME, ClaimRequest, ClaimScope, Expected, FEW_EVENTS, LeftEvent, ScanKind, SpanSummary,
};
use super::order::{self, KeyCounts, Locked, Sendable, UnfinishedRow};

/// A claim grows beyond this number of rows only as far as its rows are expected to fit into a third of `batch_bytes`.
/// A larger claim would use more memory without being faster.
const MANY_ROWS: usize = 256;

/// The statements that a claim runs. `queries.rs` sends them to PostgreSQL, and the simulation answers them from its
/// model.
pub(crate) trait ClaimQueries {
    /// Returns true if no event can be due, without opening a transaction. The `expected` events choose the question.
    /// The time is the server's, without the round trip.
    fn is_idle(&mut self, expected: Expected) -> Result<Timed<bool>>;
    /// Opens the claim's transaction.
    fn begin(&mut self) -> Result<()>;
    /// Opens the claim's transaction, and in the same round trip lists the first [`FEW_EVENTS`] unfinished ids in their
    /// order. The time is the server's for both.
    fn begin_and_list(&mut self) -> Result<Timed<Vec<i64>>>;
    fn rollback(&mut self) -> Result<()>;
    /// Ends a transaction that has locked no row, so that an idle poll does not count as a rollback.
    fn commit_empty(&mut self) -> Result<()>;
    /// Locks up to `rows_max` of the next due rows in `scope`. Rows that other transactions have locked are skipped.
    fn lock(&mut self, scope: &ClaimScope, rows_max: usize) -> Result<LockedRows<Locked>>;
    /// Lists the oldest unfinished or DEAD rows of each ordering key, so that the caller can see whether it has missed
    /// an earlier event. If the claim has locked three rows of a key (`locked_counts`), up to four are listed; the
    /// fourth shows that more follow.
    fn list_unfinished(&mut self, keys: &[String], locked_counts: &[i64]) -> Result<Vec<UnfinishedRow>>;
    /// Fetches rows that the claim has locked. `ids` must be in ascending order, and the result is in the same order.
    fn fetch(&mut self, ids: &[i64]) -> Result<Vec<Row>>;
    /// Returns for each of `event_ids` the reason why the claim did not take the event.
    fn why_not_claimed(&mut self, event_ids: &[String]) -> Result<Vec<LeftEvent>>;
}

/// The result of a locking statement.
pub(crate) struct LockedRows<T> {
    pub(crate) rows: Vec<T>,
    /// The summary is empty unless the scope is a span of rows. For held keys, it lists only their heads.
    pub(crate) span: SpanSummary,
}

impl<T> LockedRows<T> {
    /// Returns the result of a statement that has locked its rows without reading a span.
    pub(super) fn without_span(rows: Vec<T>) -> Self {
        Self { rows, span: SpanSummary::default() }
    }
}

/// Runs the steps of a claim. The transaction stays open if the batch has events, and ends if it has none.
pub(in crate::outbox) fn take(queries: &mut impl ClaimQueries, mut search: Search) -> Result<Batch> {
    if search.finds_table_idle(queries)? {
        return Ok(Batch { was_idle: true, ..search.batch });
    }

    // Lock due rows with `for no key update skip locked`, within the row and byte limits. See `sql::claim::SEARCH`.
    let locked = match search.begin(queries)? {
        Some(few) => search.lock_few(queries, &few)?,
        None => search.lock(queries)?,
    };

    // Keep an event only if all earlier unfinished events of its key are locked too. This needs a second statement,
    // whose snapshot shows what other relays committed while the rows were being locked. See `sql::order::UNFINISHED`.
    let KeyCounts { keys, counts } = order::count_keys(&locked);
    let unfinished = if keys.is_empty() { Vec::new() } else { queries.list_unfinished(&keys, &counts)? };
    let sendable = order::pick_sendable(&locked, keys, &unfinished);

    let fetched = if sendable.ids.is_empty() { Vec::new() } else { queries.fetch(&sendable.ids)? };
    let batch = search.into_batch(queries, sendable, fetched)?;
    if locked.is_empty() {
        queries.commit_empty()?;
    } else if batch.events.is_empty() {
        queries.rollback()?;
    }
    Ok(batch)
}

/// The state of one claim while it looks for rows: its scope, its limits, and the batch that it has built so far.
#[derive(Clone)]
pub(crate) struct Search {
    scope: ClaimScope,
    pub(super) rows_max: usize,
    bytes_max: usize,
    batch: Batch,
}

impl Search {
    pub(crate) fn new(request: &ClaimRequest, config: &Settings, rows_fitting: usize) -> Self {
        Self {
            scope: request.scope.clone(),
            rows_max: request.rows_max,
            bytes_max: config.batch_bytes,
            batch: Batch { rows_fitting, ..Batch::default() },
        }
    }

    /// Returns true if the claim expects no due event, and the server quickly confirms that.
    fn finds_table_idle(&self, queries: &mut impl ClaimQueries) -> Result<bool> {
        let ClaimScope::Span { expected, .. } = self.scope else { return Ok(false) };
        if matches!(expected, Expected::Few | Expected::Unknown) {
            return Ok(false);
        }
        let Timed { value: is_idle, took } = queries.is_idle(expected)?;
        // A slow answer may have stepped over many dead rows. Only a search tells the relay to skip those at
        // its next polls.
        Ok(is_idle && took < CHEAP_TIME)
    }

    /// Opens the claim's transaction. Returns the ids of all unfinished rows, if the claim expects few and finds few.
    fn begin(&self, queries: &mut impl ClaimQueries) -> Result<Option<Vec<i64>>> {
        if !matches!(self.scope, ClaimScope::Span { expected: Expected::Nothing | Expected::Few, .. }) {
            return queries.begin().map(|()| None);
        }
        let Timed { value: ids, took } = queries.begin_and_list()?;
        // A slow answer may have waited for a lock or a pooler, or have stepped over many dead rows. The
        // search shows which.
        Ok((ids.len() < FEW_EVENTS && took < CHEAP_TIME).then_some(ids))
    }

    /// Locks the due rows among the `unfinished` ones without a search, and reports on them as a search would.
    fn lock_few(&mut self, queries: &mut impl ClaimQueries, unfinished: &[i64]) -> Result<Vec<Locked>> {
        let (Some(first), Some(last)) = (unfinished.first(), unfinished.last()) else {
            return Ok(Vec::new());
        };
        // The range goes beyond the list, so that an event which was committed meanwhile need not wait for
        // the next poll.
        let after = first.saturating_sub(1);
        let last = last.saturating_add_unsigned(FEW_EVENTS as u64);
        self.scope = ClaimScope::Range { scan: ScanKind::Pass, after, last };
        let locked = self.lock(queries)?;

        let left = Vec::from_iter(unfinished.iter().filter(|id| locked.iter().all(|row| row.id != **id)));
        self.batch.span = SpanSummary {
            rows: locked.len() + left.len(),
            last_id: unfinished.last().copied(),
            // The claim does not know why it has left a row, so the next pass must not skip that row.
            first_early: left.first().map(|id| **id),
            ..SpanSummary::default()
        };
        // Unless the claim is full, it has seen the whole table.
        self.batch.more_after.take_if(|more_after| *more_after == after);
        Ok(locked)
    }

    /// Locks as many of the next due rows as fit into `batch_bytes`, and returns them in id order.
    fn lock(&mut self, queries: &mut impl ClaimQueries) -> Result<Vec<Locked>> {
        loop {
            let requested = self.rows_max.min(self.batch.rows_fitting);
            if let ClaimScope::Keys(names)
            | ClaimScope::Events(names)
            | ClaimScope::HeldKeys { keys: names, .. } = &mut self.scope
            {
                self.batch.overflow.extend(names.drain(requested.min(names.len())..));
            }
            let LockedRows { mut rows, span } = queries.lock(&self.scope, requested)?;
            rows.sort_by_key(|row| row.id);

            let fitting = count_fitting(&rows, self.bytes_max);
            // Stop if all rows fit into the byte limit. Also stop if only one row was asked for, because the request
            // cannot get any smaller. Such a request can still return too much, since one event id may match several
            // rows.
            if fitting.rows == rows.len() || requested <= 1 {
                rows.truncate(fitting.rows);
                self.batch.rows_fitting = self.rows_fitting(fitting.rows, fitting.bytes);
                self.batch.span = span;
                self.note_end(&rows, requested);
                self.note_missed(&rows);
                return Ok(rows);
            }

            // The rows beyond the byte limit are locked too, so other claims would skip them. Release all rows, and
            // lock fewer.
            self.batch.rows_fitting = fitting.rows.min(requested - 1);
            queries.rollback()?;
            queries.begin()?;
        }
    }

    /// Records where the next claim should continue. That is after the last locked row if this claim is full, and
    /// otherwise after the end of its span.
    fn note_end(&mut self, locked: &[Locked], requested: usize) {
        let span = &self.batch.span;
        if locked.len() >= requested {
            self.batch.more_after = locked.last().map(|row| row.id);
            return;
        }

        self.batch.wasted_rows = span.rows.saturating_sub(locked.len());
        self.batch.more_after = match self.scope {
            ClaimScope::Span { rows, .. } | ClaimScope::DueTimes { rows, .. } => {
                span.last_id.filter(|_| span.rows >= rows)
            }
            // A claim by range does not see the rows that it could not lock, so the next claim has to read the same
            // range.
            ClaimScope::Range { after, .. } => Some(after),
            _ => None,
        };
    }

    /// Records the due heads that the claim has not locked, except those that the next claim of its search will reach.
    fn note_missed(&mut self, locked: &[Locked]) {
        let continues_after = self.batch.more_after.filter(|_| !matches!(self.scope, ClaimScope::Heads(_)));
        let is_passed = |id: i64| continues_after.is_none_or(|last| id <= last);
        let is_locked = |id: i64| locked.binary_search_by_key(&id, |row| row.id).is_ok();
        let missed = self.batch.span.heads.drain(..).filter(|(id, _)| is_passed(*id) && !is_locked(*id));
        self.batch.missed = missed.map(|(_, head)| head).collect();
    }

    /// Returns how many rows the next claim should ask for, given that `rows` rows took `bytes` bytes.
    ///
    /// A claim of many rows aims at a third of the byte limit. Using all of the limit would not be faster, and each
    /// session's thread keeps the memory of its largest claim.
    fn rows_fitting(&self, rows: usize, bytes: usize) -> usize {
        let Some(fitting) = self.bytes_max.saturating_mul(rows).checked_div(bytes) else { return usize::MAX };
        fitting.min(MANY_ROWS.max(fitting / 3)).max(1)
    }

    /// Completes the batch with the fetched events. Fails if a locked row is missing from `fetched`.
    fn into_batch(
        mut self,
        queries: &mut impl ClaimQueries,
        sendable: Sendable,
        fetched: Vec<Row>,
    ) -> Result<Batch> {
        if fetched.len() != sendable.ids.len() {
            let text = format!(
                "claiming events failed: fetched {} rows, but had locked {}",
                fetched.len(),
                sendable.ids.len()
            );
            return Err(Error::new(Kind::Internal, text));
        }

        self.batch.events = fetched;
        self.batch.blocked_keys = sendable.blocked_keys;
        self.explain_left(queries)?;
        Ok(Batch { chains: sendable.chains, ..self.batch })
    }

    /// Records why events that were requested by event id were not taken. An application that publishes its own events
    /// (stage 1) gets these reasons back.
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

/// The number and the total size of the rows that fit into a claim.
struct Fitting {
    rows: usize,
    bytes: usize,
}

/// Counts how many of the first `rows` fit into `bytes_max`. The first row always counts as fitting, or an oversized
/// event could never be claimed.
fn count_fitting(rows: &[Locked], bytes_max: usize) -> Fitting {
    let mut bytes = 0_usize;
    for (index, row) in rows.iter().enumerate() {
        let size = usize::try_from(row.bytes).unwrap_or(usize::MAX);
        if bytes.saturating_add(size) > bytes_max && index > 0 {
            return Fitting { rows: index, bytes };
        }
        bytes = bytes.saturating_add(size);
    }
    Fitting { rows: rows.len(), bytes }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::event::Event;
    use crate::outbox::claim::Head;

    /// A table whose rows are all due. The rows with the ids 2 and 3 have the ordering key `k`.
    #[derive(Default)]
    struct Table {
        ids: Vec<i64>,
        /// The row that another relay has locked.
        busy: Option<i64>,
        /// The row that can be locked, but that a fetch does not find.
        hidden: Option<i64>,
        /// The server's time for listing the ids.
        listing: Duration,
        /// The statements that the claim has run to find its events.
        statements: Vec<&'static str>,
    }

    impl Table {
        fn of(rows: usize) -> Self {
            Self { ids: (1..).take(rows).collect(), ..Self::default() }
        }

        fn claim(&mut self, scope: ClaimScope, rows_max: usize) -> Result<Batch> {
            let request = ClaimRequest::new(scope, rows_max, crate::clock::now());
            let config = Settings::builder("postgres://h/d", "amqp://h").build().unwrap();
            take(self, Search::new(&request, &config, usize::MAX))
        }
    }

    impl ClaimQueries for Table {
        fn is_idle(&mut self, _: Expected) -> Result<Timed<bool>> {
            self.statements.push("ask");
            Ok(Timed { value: self.ids.is_empty(), took: self.listing })
        }

        fn begin(&mut self) -> Result<()> {
            Ok(())
        }

        fn begin_and_list(&mut self) -> Result<Timed<Vec<i64>>> {
            self.statements.push("list");
            Ok(Timed { value: self.ids.clone(), took: self.listing })
        }

        fn rollback(&mut self) -> Result<()> {
            Ok(())
        }

        fn commit_empty(&mut self) -> Result<()> {
            Ok(())
        }

        fn lock(&mut self, scope: &ClaimScope, rows_max: usize) -> Result<LockedRows<Locked>> {
            let key = |id| matches!(id, 2 | 3).then(|| "k".into());
            let mut ids = self.ids.clone();
            let mut span = SpanSummary::default();
            if let ClaimScope::Range { after, last, .. } = scope {
                self.statements.push("lock");
                ids.retain(|id| after < id && id <= last);
            } else {
                self.statements.push("search");
                if let ClaimScope::Span { rows, .. } = scope {
                    ids.truncate(*rows);
                }
                let heads =
                    ids.iter().filter(|id| **id != 3).map(|id| (*id, Head::of(*id, key(*id)))).collect();
                span = SpanSummary { rows: ids.len(), last_id: ids.last().copied(), heads, ..span };
            }

            ids.retain(|id| Some(*id) != self.busy);
            ids.truncate(rows_max);
            // Some statements return their rows in another order than by id.
            let rows = ids.into_iter().rev().map(|id| Locked { id, bytes: 1, key: key(id) }).collect();
            Ok(LockedRows { rows, span })
        }

        fn list_unfinished(&mut self, _: &[String], _: &[i64]) -> Result<Vec<UnfinishedRow>> {
            Ok([2, 3].map(|id| UnfinishedRow { key_index: 0, id }).into())
        }

        fn fetch(&mut self, ids: &[i64]) -> Result<Vec<Row>> {
            let found = ids.iter().filter(|id| Some(**id) != self.hidden);
            Ok(found.map(|id| Event::new(*id, "01", "t").into()).collect())
        }

        fn why_not_claimed(&mut self, _: &[String]) -> Result<Vec<LeftEvent>> {
            Ok(Vec::new())
        }
    }

    fn span(rows: usize, expected: Expected) -> ClaimScope {
        ClaimScope::Span { scan: ScanKind::Pass, after: i64::MIN, rows, is_first: true, expected }
    }

    /// Runs the first claim of a poll on a table with `rows` rows. Returns the claim's statements and its batch.
    fn poll(expected: Expected, rows: usize, listing: Duration) -> (Vec<&'static str>, Batch) {
        let mut table = Table { listing, ..Table::of(rows) };
        let batch = table.claim(span(100, expected), 100).unwrap();
        (table.statements, batch)
    }

    #[test]
    fn a_claim_that_expects_few_events_searches_only_after_a_long_or_slow_list() {
        let quick = CHEAP_TIME - Duration::from_millis(1);
        for (name, expected, rows, listing, wanted) in [
            ("no event", Expected::Few, 0, quick, &["list"][..]),
            ("one event", Expected::Few, 1, quick, &["list", "lock"]),
            ("few events", Expected::Few, FEW_EVENTS - 1, quick, &["list", "lock"]),
            ("a long list", Expected::Few, FEW_EVENTS, quick, &["list", "search"]),
            ("a slow list", Expected::Few, 0, CHEAP_TIME, &["list", "search"]),
            ("many are expected", Expected::Unknown, 1, quick, &["search"]),
            ("still idle", Expected::Nothing, 0, quick, &["ask"]),
            ("no longer idle", Expected::Nothing, 1, quick, &["ask", "list", "lock"]),
            ("idle among dead rows", Expected::Nothing, 0, CHEAP_TIME, &["ask", "list", "search"]),
            ("still scheduled", Expected::FewScheduled, 0, quick, &["ask"]),
            ("due among few", Expected::FewScheduled, 1, quick, &["ask", "search"]),
            ("due among many", Expected::ManyScheduled, 1, quick, &["ask", "search"]),
            ("scheduled among dead rows", Expected::ManyScheduled, 0, CHEAP_TIME, &["ask", "search"]),
        ] {
            let (statements, batch) = poll(expected, rows, listing);
            assert_eq!(statements, wanted, "{name}");
            assert_eq!((batch.events.len(), batch.was_idle), (rows, wanted == ["ask"]), "{name}");
        }
    }

    /// With any other report, the relay's next claim would be a search.
    #[test]
    fn a_claim_without_a_search_reports_a_cheap_read_of_the_whole_table() {
        for (expected, rows) in
            [(Expected::Nothing, 0), (Expected::Few, 0), (Expected::Few, 1), (Expected::Few, 3)]
        {
            let (_, batch) = poll(expected, rows, Duration::ZERO);
            assert_eq!((batch.span.rows, batch.wasted_rows, batch.more_after), (rows, 0, None));
            assert!(batch.span.took < CHEAP_TIME && !batch.span.skips_scheduled, "{batch:?}");
        }
    }

    /// The table has six due rows, and another relay has locked row 4.
    #[test]
    fn a_claim_reports_where_to_continue_and_which_rows_it_has_passed_without_taking_them() {
        let search = |rows| span(rows, Expected::Unknown);
        let range = ClaimScope::Range { scan: ScanKind::Pass, after: 0, last: 5 };
        for (name, scope, rows_max, more_after, wasted_rows, missed) in [
            ("full before the row", search(9), 3, Some(3), 0, &[][..]),
            ("full after the row", search(9), 4, Some(5), 0, &[4]),
            ("the span ends", search(4), 9, Some(4), 1, &[4]),
            ("the table ends", search(9), 9, None, 1, &[4]),
            ("a range", range, 9, Some(0), 0, &[]),
            ("few events", span(9, Expected::Few), 9, None, 0, &[]),
            ("few events fill the claim", span(9, Expected::Few), 3, Some(3), 0, &[]),
            ("heads fill the claim", ClaimScope::Heads(Vec::new()), 3, Some(3), 0, &[4, 5, 6]),
        ] {
            let batch = Table { busy: Some(4), ..Table::of(6) }.claim(scope, rows_max).unwrap();
            assert_eq!((batch.more_after, batch.wasted_rows), (more_after, wasted_rows), "{name}");
            assert_eq!(batch.missed, Vec::from_iter(missed.iter().copied().map(Head::Row)), "{name}");
        }
    }

    /// A large event has limited this claim to one row. That limit must not last until a restart.
    #[test]
    fn a_claim_of_small_events_lets_the_next_claim_grow_again() {
        let request = ClaimRequest::new(span(9, Expected::Unknown), 9, crate::clock::now());
        let config = Settings::builder("postgres://h/d", "amqp://h").build().unwrap();
        let batch = take(&mut Table::of(5), Search::new(&request, &config, 1)).unwrap();
        assert_eq!(batch.events.len(), 1);
        assert!(batch.rows_fitting >= MANY_ROWS, "{batch:?}");
    }

    /// Rows 2 and 3 share a key. If the claim went on without row 2, it would send row 3 out of order.
    #[test]
    fn a_claim_fails_if_it_cannot_fetch_a_row_that_it_has_locked() {
        let error =
            Table { hidden: Some(2), ..Table::of(3) }.claim(span(9, Expected::Unknown), 9).unwrap_err();
        assert!(error.to_string().contains("fetched 2 rows, but had locked 3"), "{error}");
    }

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
            assert_eq!(count_fitting(&rows, 100).rows, *expected, "{sizes:?}");
        }
    }
}

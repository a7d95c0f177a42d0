//! Finds the rows that match a filter, by reading the table page by page. The operator's commands share this search.

use super::by_time;
use super::filter::{Filter, PageIndex};
use super::named::rows_of;
use super::query::Query;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, Filling, Statement, Values, bigint, values};

/// One statement examines at most this many rows, which form a page.
const PAGE_ROWS: u64 = 5_000;

/// One page returns at most this many matching rows, unless the selection has whole pages.
const BATCH_ROWS: u64 = 1_000;

/// Looking a row up by its id costs about as much as reading this many rows in turn, and more with partitions.
const ROWS_PER_LOOKUP: u64 = 10;

/// The rows that a command searches for, and the order and limits of the search.
#[derive(Clone, Default)]
pub(super) struct Selection {
    /// The name of the operation in error messages, such as `listing events`.
    pub(super) what: &'static str,
    pub(super) filter: Filter,
    /// If this is true, an event that was just retried still matches by its earlier error.
    pub(super) finds_retried: bool,
    /// If this is true, `applies` and `note` may read the column `is_erased`.
    pub(super) finds_erased: bool,
    /// If this is true, `applies` may read the column `headers`.
    pub(super) reads_headers: bool,
    pub(super) after: Option<i64>,
    /// The search ends at the row with this id, even if the table keeps growing.
    pub(super) last: Option<i64>,
    pub(super) limit: Option<u64>,
    /// If this is true, the search goes from the highest id to the lowest.
    pub(super) newest: bool,
    /// If this is true, a page returns all its matches. That saves round trips for a command that locks no row.
    pub(super) has_whole_pages: bool,
    /// An SQL condition that a row must meet in addition to `filter`.
    pub(super) applies: Option<Statement>,
    /// An SQL condition that ends the search early. The search ends at a full page that has no match and whose rows all
    /// meet this condition.
    pub(super) ends: Option<Statement>,
    /// An SQL expression that yields the name of a matching row's [`Note`], or null.
    pub(super) note: Option<Statement>,
    pub(super) own: Values<'static>,
}

/// A row that matches a [`Selection`].
#[derive(Clone, Copy)]
pub(super) struct Match {
    pub(super) id: i64,
    pub(super) note: Option<Note>,
}

/// The reason why a command treats a matching row differently from the others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Note {
    /// A retry leaves the row, because its deadline has passed.
    Overdue,
    /// A retry leaves the row, because an earlier retry has scheduled it.
    Scheduled,
    /// A retry leaves the row, because its secret payload has been erased.
    Erased,
    /// A retry leaves the row, because the application has cancelled it.
    Cancelled,
    /// A skip leaves the row to its second pass, because the later events of its ordering key wait for it.
    Ordered,
}

impl Match {
    fn new((id, note): (i64, Option<&str>)) -> Self {
        let note = match note {
            Some("overdue") => Some(Note::Overdue),
            Some("scheduled") => Some(Note::Scheduled),
            Some("erased") => Some(Note::Erased),
            Some("cancelled") => Some(Note::Cancelled),
            Some("ordered") => Some(Note::Ordered),
            _ => None,
        };
        Self { id, note }
    }

    /// Returns true if the command only reports this row. Such a row does not count towards the limit, or the same rows
    /// would use up the limit of every run.
    pub(super) fn is_left(&self) -> bool {
        matches!(self.note, Some(Note::Overdue | Note::Scheduled | Note::Erased | Note::Cancelled))
    }
}

/// Returns the ids of the matches that have this note.
pub(super) fn ids_with(note: Option<Note>, matches: &[Match]) -> Vec<i64> {
    matches.iter().filter(|row| row.note == note).map(|row| row.id).collect()
}

/// The rows that a search still has to examine, beyond its position.
#[derive(Default)]
enum Rest {
    /// An index by time may narrow the search, but has not been asked yet.
    #[default]
    NotNarrowed,
    All,
    /// Only the rows with these ascending ids can match.
    Ids(Vec<i64>),
}

/// The position of a search through the table.
#[derive(Default)]
pub(crate) struct FilterCursor {
    selection: Selection,
    filter: Values<'static>,
    page_rows: u64,
    /// The id of the last row that was examined.
    pub(crate) after: Option<i64>,
    /// The number of matches that may still be returned before the limit is reached.
    pub(super) left: u64,
    /// The number of rows in the pages so far.
    pub(super) examined: u64,
    /// This is true if an index by time would have listed only a few rows of the last page.
    is_sparse: bool,
    rest: Rest,
    is_at_end: bool,
}

impl FilterCursor {
    /// Starts a search. `now` is the database's time, in seconds since 1970.
    pub(super) fn open(outbox: &mut Outbox, selection: Selection, now: f64) -> Result<Self> {
        let rows = rows_of(outbox, &selection.filter.events)?.concat();
        let filter = selection.filter.parameters(rows, now);
        let after = selection.after;
        let left = selection.limit.unwrap_or(u64::MAX);
        Ok(Self { selection, filter, page_rows: PAGE_ROWS, after, left, ..Self::default() })
    }

    fn batch_rows(&self) -> u64 {
        if self.selection.has_whole_pages { PAGE_ROWS } else { BATCH_ROWS }
    }

    pub(super) fn is_done(&self) -> bool {
        let has_reached = |(after, last)| if self.selection.newest { after <= last } else { after >= last };
        self.is_at_end || self.left == 0 || self.after.zip(self.selection.last).is_some_and(has_reached)
    }

    /// Returns the ids of the next page's matching rows, or `None` if the search is done.
    pub(crate) fn next(&mut self, outbox: &mut Outbox) -> Result<Option<Vec<i64>>> {
        Ok(self.next_matches(outbox)?.map(|matches| matches.iter().map(|row| row.id).collect()))
    }

    /// Returns the next page's matching rows, or `None` if the search is done. If an unreadable value makes the query
    /// fail, the page shrinks until it holds only that row, which then counts as not matching.
    pub(super) fn next_matches(&mut self, outbox: &mut Outbox) -> Result<Option<Vec<Match>>> {
        if self.is_done() {
            return Ok(None);
        }
        // Asking an index by time may read many rows, which is not worth it while it could skip only a few.
        if self.is_sparse && matches!(self.rest, Rest::NotNarrowed) {
            let Selection { what, filter, .. } = &self.selection;
            self.rest = by_time::ids(outbox, what, filter, &self.filter)?.map_or(Rest::All, Rest::Ids);
        }

        let (page, looked_up) = loop {
            let ids = self.go_to_listed();
            match self.query(self.batch_rows(), &ids).attempt(outbox)?.ok().and_then(|mut rows| rows.pop()) {
                Some(page) => break (page, ids),
                None if self.page_rows > 1 => self.page_rows = self.page_rows.div_ceil(8),
                None => break (self.query(0, &ids).row(outbox)?, ids),
            }
        };

        let mut page_last = page.get("last")?;
        let mut page_length = page.count("length")?;
        self.is_sparse = page.count("listable")? * ROWS_PER_LOOKUP < page_length;
        // A row that was deleted or changed since it was listed shortens its page, but must not end the search.
        if let Some(ids) = looked_up {
            if page_length < self.page_rows {
                page_last = if self.selection.newest { ids.first() } else { ids.last() }.copied();
                page_length = ids.len() as u64;
            }
        }

        let ids: Vec<i64> = page.get("matched")?;
        let notes: Vec<Option<&str>> = page.get("notes")?;
        let matches = self.up_to_limit(ids.into_iter().zip(notes).map(Match::new));
        self.advance(&matches, page_last, page_length, page.get("ends")?);
        Ok(Some(matches))
    }

    /// Moves the position past the rows that an index by time has not listed. Returns the ascending ids of the next
    /// page if they lie so far apart that they have to be looked up.
    fn go_to_listed(&mut self) -> Option<Vec<i64>> {
        let Rest::Ids(ids) = &self.rest else { return None };
        let page_rows = self.page_rows as usize;
        let page = if self.selection.newest {
            let (rest, _) =
                ids.split_at(ids.partition_point(|id| self.after.is_none_or(|after| *id < after)));
            rest.rchunks(page_rows).next()
        } else {
            let (_, rest) = ids.split_at(ids.partition_point(|id| Some(*id) <= self.after));
            rest.chunks(page_rows).next()
        };
        match page.unwrap_or_default() {
            page @ [lowest, .., highest]
                if highest.abs_diff(*lowest) < page.len() as u64 * ROWS_PER_LOOKUP =>
            {
                self.after =
                    if self.selection.newest { highest.checked_add(1) } else { lowest.checked_sub(1) };
                None
            }
            page => Some(page.to_vec()),
        }
    }

    /// Takes matches until the limit is used up.
    fn up_to_limit(&mut self, matches: impl Iterator<Item = Match>) -> Vec<Match> {
        let mut taken = Vec::new();
        for found in matches {
            if self.left == 0 {
                break;
            }
            self.left -= u64::from(!found.is_left());
            taken.push(found);
        }
        taken
    }

    fn query(&self, batch: u64, ids: &Option<Vec<i64>>) -> Query {
        let Selection { what, filter, newest, applies, ends, note, own, .. } = &self.selection;
        let (beyond, up_to, direction, last) =
            if *newest { ("<", ">=", "desc", "min") } else { (">", "<=", "asc", "max") };
        let part_or =
            |part: &Option<Statement>, usual: &str| part.clone().map_or(usual.into(), Filling::from);
        let mut page = sql::operate::PAGE
            .with("beyond", beyond)
            .with("up_to", up_to)
            .with("direction", direction)
            .with("last", last)
            .with("applies", part_or(applies, "true"))
            .with("note", part_or(note, "null"))
            .with("ends", part_or(ends, "false"));
        if self.selection.finds_erased {
            page = page.with("page_is_erased", sql::parts::IS_ERASED);
        }
        if self.selection.reads_headers {
            page = page.with("page_headers", "headers");
        }
        // A page of one row always uses the primary key. Reading by the index of keys compares ordering keys, which
        // fails on a damaged key, and such a page must not fail.
        let index = if self.page_rows > 1 { filter.index() } else { PageIndex::Primary };
        let mut parameters = values![
            after = self.after,
            last_id = self.selection.last,
            finds_retried = self.selection.finds_retried,
            page_rows = bigint(self.page_rows),
            matches_max = bigint(batch),
            index = index.name()
        ];
        if let Some(ids) = ids {
            parameters = parameters.or(&values![ids = ids.clone()]);
        }
        Query::new(what, page, parameters.or(&self.filter).or(own))
    }

    fn advance(&mut self, rows: &[Match], page_last: Option<i64>, page_length: u64, ends: bool) {
        let matched = rows.len() as u64;
        let is_full = matched >= self.batch_rows() || self.left == 0;
        let is_last = page_length < self.page_rows || (ends && matched == 0 && self.page_rows == PAGE_ROWS);
        self.is_at_end = is_last && !is_full;
        self.examined += page_length;
        let last_examined = if is_full { rows.last().map(|row| row.id) } else { page_last };
        self.after = last_examined.or(self.after);
        // After a full batch, the next page is only as long as a batch. If every row matches, the rest of a longer page
        // would be read twice.
        self.page_rows = if is_full { self.batch_rows() } else { PAGE_ROWS.min(self.page_rows * 8) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_stops_at_the_end_of_the_table_or_at_its_limit() {
        let cases = [
            // Each case has the limit, the page's last row id, its length, its number of matches, and the expected
            // `(is_done, after, left)`.
            (9000, None, 0, 0, (true, 0, 9000)),
            (9000, Some(7000), 5000, 3, (false, 7000, 8997)),
            (9000, Some(7000), 4999, 3, (true, 7000, 8997)),
            (9000, Some(7000), 4999, 1000, (false, 1000, 8000)),
            (5, Some(7000), 5000, 5, (true, 5, 0)),
            (5, Some(7000), 5000, 9, (true, 5, 0)),
            (5, Some(7000), 5000, 4, (false, 7000, 1)),
        ];
        for (limit, page_last, page_length, matches, expected) in cases {
            let mut cursor =
                FilterCursor { after: Some(0), left: limit, page_rows: PAGE_ROWS, ..FilterCursor::default() };
            let matches = cursor.up_to_limit((1..=matches).map(|id| Match { id, note: None }));
            cursor.advance(&matches, page_last, page_length, false);
            assert_eq!((cursor.is_done(), cursor.after.unwrap(), cursor.left), expected);
        }
    }
}

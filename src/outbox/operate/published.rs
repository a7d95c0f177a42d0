//! Finds and fetches PUBLISHED events for audit and replay. This file only reads, and locks no row.

use std::ops::RangeInclusive;
use std::time::UNIX_EPOCH;

use super::filter::{Filter, Reference, Status, When};
use super::list::listed;
use super::query::{BadValue, Fields, Query, read_rows};
use super::walk::{FilterCursor, Selection};
use crate::config::Settings;
use crate::error::{Error, Kind, Result};
use crate::event::last_error::UNREADABLE;
use crate::event::{Event, Reason, Row};
use crate::outbox::Outbox;
use crate::outbox::claim::fetch::reader;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{self, bigint, values};

const FETCHING: &str = "fetching events to replay";

/// The part of the table that an audit or a replay searches.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Span {
    /// The start of the search, in seconds since 1970. The filter's relative times are counted back from it.
    pub(crate) began: f64,
    pub(crate) after: Option<i64>,
    /// The id of the last row to search. Later rows are left out, so that the search ends even if the table keeps
    /// growing.
    pub(crate) last: i64,
}

/// Returns the range from the lowest to the highest row id, or `None` if the table is empty.
pub(crate) fn id_range(outbox: &mut Outbox) -> Result<Option<RangeInclusive<i64>>> {
    let query = Query::new("looking at the table", sql::audit::ID_RANGE, values![]);
    let row = query.row(outbox)?;
    Ok(Option::zip(row.get("first")?, row.get("last")?).map(|(first, last)| first..=last))
}

pub(crate) fn walk(outbox: &mut Outbox, filter: &Filter, span: Span) -> Result<FilterCursor> {
    let selection = Selection {
        what: "looking for published events",
        filter: Filter { statuses: vec![Status::Published], ..filter.clone() },
        after: span.after,
        last: Some(span.last),
        has_whole_pages: true,
        ..Selection::default()
    };
    FilterCursor::open(outbox, selection, span.began)
}

/// Starts a search for the events with an ordering key that follow the row `after`, whatever their status is.
pub(crate) fn walk_keyed(outbox: &mut Outbox, after: i64) -> Result<FilterCursor> {
    let selection = Selection {
        what: "looking for later events",
        after: Some(after),
        has_whole_pages: true,
        applies: Some(sql::parts::HAS_KEY),
        ..Selection::default()
    };
    // The filter has no age, so the search needs no time.
    FilterCursor::open(outbox, selection, 0.0)
}

/// Takes at least one of `rows` from their front. Returns the number of rows taken, and consecutive batches of them
/// that have at most `bytes_max` bytes. A larger row gets a batch of its own.
pub(crate) fn by_size(outbox: &mut Outbox, rows: &[i64], bytes_max: usize) -> Result<(usize, Vec<Vec<i64>>)> {
    let query =
        Query::new(FETCHING, sql::replay::SIZES, values![ids = rows.to_vec(), bytes_max = bigint(bytes_max)]);
    let Ok(sized) = query.attempt(outbox)? else {
        return Ok((rows.len(), rows.iter().map(|row| vec![*row]).collect()));
    };

    let mut batches: Vec<Vec<i64>> = Vec::new();
    let mut bytes = 0;
    for row in sized {
        let id = row.get("id")?;
        let Some(size) = row.get::<Option<i64>>("size")?.map(i64::unsigned_abs) else {
            let last_taken = batches.last().and_then(|batch| batch.last());
            return Ok((rows.partition_point(|row| Some(row) <= last_taken).max(1), batches));
        };
        bytes += size;
        match batches.last_mut() {
            Some(batch) if bytes <= bytes_max as u64 => batch.push(id),
            _ => {
                batches.push(vec![id]);
                bytes = size;
            }
        }
    }
    Ok((rows.len(), batches))
}

/// Fails if the settings make the relay delete each event as soon as it is confirmed. An audit or a replay would then
/// find no PUBLISHED event, which would look like success.
pub(crate) fn require_history(config: &Settings) -> Result<()> {
    if !config.deletes_confirmed() {
        return Ok(());
    }
    let what = "cannot know which events were published: with retention 0s, each event is deleted as \
        soon as it is confirmed";
    let remedy = "set a longer retention; or, to run this command on only the events that are still in \
        the table, add --retention none";
    Err(Error::new(Kind::Configuration, what).with_remedy(remedy))
}

/// Fetches the events among `rows` that are still PUBLISHED, in id order.
pub(crate) fn fetch(outbox: &mut Outbox, rows: &[i64]) -> Result<Vec<Row>> {
    let query = |ids| Query::new(FETCHING, sql::replay::FETCH, values![ids]);
    let unreadable = |outbox: &mut Outbox, row, bad: BadValue| {
        let Some(stored) = listed(outbox, &[row])?.pop() else { return Ok(None) };
        // The key is truncated to the same length as in the SQL part `fetched`.
        let ordering_key = stored.ordering_key.map(|key| key.chars().take(256).collect());
        let event = Event { ordering_key, ..Event::new(stored.id, stored.event_id, stored.event_type) };
        Ok(Some(Row { unreadable: Some(format!("{UNREADABLE}: {}", bad.why)), ..event.into() }))
    };
    let mut read = reader();
    let read_event = |Fields(row): &Fields| read(row).map_err(|error| failure(FETCHING, &error));
    read_rows(outbox, rows, query, read_event, unreadable)
}

impl Filter {
    /// Returns a hash of this filter's conditions and of the bytes in `extra`. Checkpoints store the hash to identify
    /// their selection of events, so it must stay the same between versions.
    pub(crate) fn selection(&self, extra: impl IntoIterator<Item = u8>) -> String {
        let to_seconds = |when| match when {
            When::Ago(ago) => -ago.as_secs_f64(),
            When::At(at) => at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64(),
        };
        let events: Vec<_> =
            self.events.iter().map(|event| (matches!(event, Reference::Row(_)), event.to_string())).collect();
        let types: Vec<_> = self.event_types.iter().map(ToString::to_string).collect();
        let ages = [self.older_than, self.newer_than].map(|bound| bound.map(|age| age.as_secs_f64()));
        let published = [self.published_since, self.published_until].map(|bound| bound.map(to_seconds));
        let conditions =
            serde_json::json!([events, types, [&self.ordering_key, &self.error], ages, published]);
        // A filter without a cause must keep the hash that stored checkpoints have.
        let cause = self.cause.map_or("", Reason::as_str);

        // The hash is FNV-1a, because the standard library's hash may change between Rust versions.
        let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        let hash = format!("{conditions}{cause}").bytes().chain(extra).fold(0xcbf2_9ce4_8422_2325, step);
        format!("{hash:016x}")
    }
}

//! Reads the outbox's rows for an audit, and works out where each was published. This file only reads.

use super::evidence::Publication;
use super::{Missing, WHAT, time};
use crate::error::Result;
use crate::event::Event;
use crate::message::Overrides;
use crate::outbox::Outbox;
use crate::outbox::operate::FilterCursor;
use crate::outbox::operate::list::text;
use crate::outbox::operate::query::{Fields, Query, read_rows};
use crate::outbox::sql::{self, values};
use crate::route::{Pattern, RouteTable};

pub(super) struct PublishedRow {
    /// The event as the audit lists it if the consumer has missed it.
    pub(super) event: Missing,
    pub(super) publication: Publication,
}

/// Reads the rows of the search's next page, as [`publications`] does. Returns `None` if the search is done.
pub(super) fn next_page(
    outbox: &mut Outbox,
    cursor: &mut FilterCursor,
    types: &[Pattern],
    unreadable: impl FnMut(i64),
) -> Result<Option<Vec<PublishedRow>>> {
    outbox.together(|outbox| match cursor.next(outbox)? {
        Some(ids) => publications(outbox, &ids, types, unreadable).map(Some),
        None => Ok(None),
    })
}

/// Reads the outbox rows with these ids, for an audit of these `types`. A row with a damaged value is left out, and its
/// id is given to `unreadable`.
pub(super) fn publications(
    outbox: &mut Outbox,
    ids: &[i64],
    types: &[Pattern],
    mut unreadable: impl FnMut(i64),
) -> Result<Vec<PublishedRow>> {
    let config = outbox.config.clone();
    let query = |ids| Query::new(WHAT, sql::audit::ROWS, values![ids]);
    let count = |_: &mut Outbox, row, _| {
        unreadable(row);
        Ok(None)
    };
    read_rows(outbox, ids, query, |row| read(row, &config.routing, types), count)
}

fn read(row: &Fields, routing: &RouteTable, types: &[Pattern]) -> Result<PublishedRow> {
    let id = row.get("id")?;
    let published: Option<f64> = row.get("published")?;
    let event_id = row.get::<Option<Vec<u8>>>("event_id")?.and_then(|bytes| String::from_utf8(bytes).ok());
    let missing = Missing {
        id,
        event_id: event_id.unwrap_or_default(),
        event_type: text(row, "event_type", 256, &[])?.unwrap_or_default(),
        ordering_key: text(row, "ordering_key", 1024, &[])?,
        published_at: published.and_then(time),
        expired: row.get("expired")?,
    };

    let exchange = text(row, "exchange", 256, &[])?;
    let routing_key = text(row, "routing_key", 256, &[])?;
    let event_type = missing.event_type.clone();
    let ordering_key = missing.ordering_key.clone();
    // All events get the same dummy event id here. A routing key may contain the event id, but no queue is bound to a
    // single id, so such keys must compare as equal.
    let event = Event { exchange, routing_key, ordering_key, ..Event::new(id, "0".repeat(26), &event_type) };
    let route = routing.route(&event_type);
    let destination = route.address(&event).unwrap_or_default();
    let overrides = route.overrides(&event);
    let goes_to_one_queue = routing.only_queue(&event, types).is_some();
    let has_own_exchange = overrides.exchange.is_some_and(|exchange| exchange != route.exchange);
    let is_routed_by_type = overrides == Overrides::NONE
        && (event.ordering_key.is_none() || !route.routing_key.uses("ordering_key"));

    let published = match published {
        Some(published) if published.is_finite() && !missing.event_id.is_empty() => published,
        _ => f64::INFINITY,
    };
    let created = row.get::<Option<f64>>("created")?.unwrap_or(published);
    let due = row.get::<Option<f64>>("due")?.unwrap_or(created).max(created);
    let publication = Publication {
        id,
        event_type,
        destination,
        is_routed_by_type,
        has_own_exchange,
        goes_to_one_queue,
        created,
        due,
        published,
    };
    Ok(PublishedRow { event: missing, publication })
}

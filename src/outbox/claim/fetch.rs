//! From a fetched row to an event.
//!
//! To claim another column:
//! 1. Select it in the part `fetched`, and name it in `backlog`, `events` and `in_doubt` of `sql/claim.sql`.
//! 2. Read it here into `Fetched`, which `unreadable.rs` also makes. `Event` is public and cannot gain a field.
//! 3. Pass it on as `identity` is: through `Search::found` into the `Batch` that `Flight::new` gets.
//!
//! A column that the table lacks also needs a file in `sql/schema` and a line in `table/shape.rs`.

use std::time::Duration;

use postgres::Row;
use postgres::row::RowIndex;
use postgres::types::{FromSql, Type};

use crate::event::{Event, Headers, Payload};
use crate::outbox::sql::columns;

use super::batch::Identity;

pub(crate) struct Fetched {
    pub(crate) event: Event,
    pub(crate) payload: Payload,
    pub(crate) identity: Identity,
}

columns!(Columns:
    id, event_id, event_type, ordering_key, headers_length, headers, exchange, routing_key, created_at,
    expires_in_ms, over_max_age, failed, fail_count, last_error, payload_length, payload, last_backoff, identity,
);

/// Reads the rows of one statement that selects `{fetched}`.
pub(crate) fn reader() -> impl FnMut(&Row) -> Result<Fetched, postgres::Error> {
    let mut columns = None;
    move |row| read(row, columns.get_or_insert_with(|| Columns::of(row)))
}

fn read(row: &Row, at: &Columns) -> Result<Fetched, postgres::Error> {
    let headers: Option<String> = row.try_get(at.headers)?;
    let headers = match (headers, row.try_get::<_, Option<i32>>(at.headers_length)?) {
        (Some(json), _) => Headers::Json(json),
        (None, Some(length)) => Headers::TooLarge(usize::try_from(length).unwrap_or(0)),
        (None, None) => Headers::None,
    };
    let payload: Option<StoredBytes> = row.try_get(at.payload)?;
    let payload = match (payload, row.try_get::<_, Option<i32>>(at.payload_length)?) {
        (Some(bytes), _) => Payload::Stored(bytes.0),
        (None, Some(length)) => Payload::TooLarge(usize::try_from(length).unwrap_or(0)),
        (None, None) => Payload::Missing,
    };
    let event = Event {
        id: row.try_get(at.id)?,
        event_id: row.try_get(at.event_id)?,
        event_type: row.try_get(at.event_type)?,
        ordering_key: lossy(row, at.ordering_key)?,
        headers,
        exchange: row.try_get(at.exchange)?,
        routing_key: row.try_get(at.routing_key)?,
        created_at: row
            .try_get::<_, Option<i64>>(at.created_at)?
            .and_then(|seconds| u64::try_from(seconds).ok()),
        expires_in: row
            .try_get::<_, Option<i64>>(at.expires_in_ms)?
            .map(|ms| Duration::from_millis(u64::try_from(ms).unwrap_or(0))),
        over_max_age: row.try_get(at.over_max_age)?,
        failed: row.try_get(at.failed)?,
        fail_count: u32::try_from(row.try_get::<_, i32>(at.fail_count)?).unwrap_or(0),
        last_error: lossy(row, at.last_error)?,
        last_backoff: Duration::try_from_secs_f64(row.try_get(at.last_backoff)?).unwrap_or_default(),
    };
    Ok(Fetched { event, payload, identity: row.try_get(at.identity)? })
}

/// A text that comes as bytes, because the server may have cut it within a character.
pub(super) fn lossy(
    row: &Row,
    column: impl RowIndex + std::fmt::Display,
) -> Result<Option<String>, postgres::Error> {
    Ok(row.try_get::<_, Option<&[u8]>>(column)?.map(|bytes| String::from_utf8_lossy(bytes).into_owned()))
}

/// The bytes of a text, json, jsonb or bytea value: no decoding, no copy through another form.
pub(crate) struct StoredBytes(pub(crate) Vec<u8>);

impl<'a> FromSql<'a> for StoredBytes {
    fn from_sql(kind: &Type, raw: &'a [u8]) -> Result<Self, Box<dyn std::error::Error + Sync + Send>> {
        // A jsonb value travels as a version number of one byte and the text (jsonb_send in PostgreSQL's source).
        let bytes = match (kind, raw) {
            (&Type::JSONB, [1, text @ ..]) => text,
            (&Type::JSONB, _) => return Err("a jsonb value of an unknown version".into()),
            _ => raw,
        };
        Ok(Self(bytes.to_vec()))
    }

    fn accepts(kind: &Type) -> bool {
        matches!(*kind, Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::JSON | Type::JSONB | Type::BYTEA)
    }
}

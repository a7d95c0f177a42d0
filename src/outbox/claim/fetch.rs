//! From a fetched row to an event.
//!
//! To claim another column:
//! 1. Select it last in `sql/part/fetched.sql`, and name it in `claim_backlog.sql`, `claim_events.sql` and
//!    `claim_in_doubt.sql`.
//! 2. Read it here into `Fetched`, which `unreadable.rs` also makes. `Event` is public and cannot gain a field.
//! 3. Pass it on as `identity` is: through `Search::found` into the `Batch` that `Flight::new` gets.
//!
//! A column that the table lacks also needs a file in `sql/schema` and a line in `table/shape.rs`.

use std::time::Duration;

use postgres::Row;
use postgres::types::{FromSql, Type};

use crate::event::{Event, Headers, Payload};

use super::batch::Identity;

pub(crate) struct Fetched {
    pub(crate) event: Event,
    pub(crate) payload: Payload,
    pub(crate) identity: Identity,
}

/// Reads the columns of `part/fetched.sql`.
pub(crate) fn read(row: &Row) -> Result<Fetched, postgres::Error> {
    let headers: Option<String> = row.try_get(5)?;
    let headers = match (headers, row.try_get::<_, Option<i32>>(4)?) {
        (Some(json), _) => Headers::Json(json),
        (None, Some(length)) => Headers::TooLarge(usize::try_from(length).unwrap_or(0)),
        (None, None) => Headers::None,
    };
    let payload: Option<StoredBytes> = row.try_get(15)?;
    let payload = match (payload, row.try_get::<_, Option<i32>>(14)?) {
        (Some(bytes), _) => Payload::Stored(bytes.0),
        (None, Some(length)) => Payload::TooLarge(usize::try_from(length).unwrap_or(0)),
        (None, None) => Payload::Missing,
    };
    let event = Event {
        id: row.try_get(0)?,
        event_id: row.try_get(1)?,
        event_type: row.try_get(2)?,
        ordering_key: lossy(row, 3)?,
        headers,
        exchange: row.try_get(6)?,
        routing_key: row.try_get(7)?,
        created_at: row.try_get::<_, Option<i64>>(8)?.and_then(|seconds| u64::try_from(seconds).ok()),
        expires_in: row
            .try_get::<_, Option<i64>>(9)?
            .map(|ms| Duration::from_millis(u64::try_from(ms).unwrap_or(0))),
        over_max_age: row.try_get(10)?,
        failed: row.try_get(11)?,
        fail_count: u32::try_from(row.try_get::<_, i32>(12)?).unwrap_or(0),
        last_error: lossy(row, 13)?,
        last_backoff: Duration::try_from_secs_f64(row.try_get(16)?).unwrap_or_default(),
    };
    Ok(Fetched { event, payload, identity: row.try_get(17)? })
}

/// A text that comes as bytes, because the server may have cut it within a character.
pub(super) fn lossy(row: &Row, column: usize) -> Result<Option<String>, postgres::Error> {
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

//! Finds out which consumers have handled one event. This file only reads, and its cost does not grow with the inbox.

use std::time::Duration;

use super::evidence::is_of_earlier_event;
use super::reader::{hidden, read_inbox};
use crate::config::Database;
use crate::error::Result;
use crate::error::finding::Finding;
use crate::outbox::Outbox;
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::connect::session::DatabaseSession;
use crate::outbox::operate::query::Fields;
use crate::outbox::sql::{self, ClientExt, Filling, values};

/// At most this many consumers are listed.
const CONSUMERS_MAX: usize = 20;

/// What the inbox says about one event.
#[derive(Default)]
pub(crate) struct Records {
    /// The consumers that have any row in the inbox, by name.
    pub(crate) consumers: Vec<Record>,
    /// This is true if the inbox has further consumers.
    pub(crate) more: bool,
    /// The time up to which the inbox was purged, if the event was written before that time.
    pub(crate) cutoff: Option<String>,
    /// The warning that row security may hide some of the inbox's rows.
    pub(crate) hidden: Option<Finding>,
}

pub(crate) struct Record {
    pub(crate) consumer: String,
    /// The time at which the consumer has handled the event, or `None` if the inbox has no record of that.
    pub(crate) handled_at: Option<String>,
    /// The time at which the consumer has handled an earlier event with the same id.
    pub(crate) earlier_event_at: Option<String>,
}

/// Reads the records of the event that was written `age` ago. `inbox` is the inbox's database, if that is not the
/// outbox's. Returns `None` if no such database is given, and the outbox's has no inbox.
pub(crate) fn records(
    outbox: &mut Outbox,
    inbox: Option<&Database>,
    event_id: &str,
    age: Option<Duration>,
) -> Result<Option<Records>> {
    match inbox {
        Some(database) => read(&mut SessionOpener::default().open(database)?, inbox, event_id, age),
        None => outbox.with_session(|pooled| read(&mut pooled.session, None, event_id, age)),
    }
}

fn read(
    session: &mut DatabaseSession,
    inbox: Option<&Database>,
    event_id: &str,
    age: Option<Duration>,
) -> Result<Option<Records>> {
    let access = Fields(read_inbox(session, inbox, |client| client.row(sql::inbox::ACCESS, values![]))?);
    // In a database that the user has named, the query below fails with the remedy for a missing inbox.
    if inbox.is_none() && !access.get::<bool>("has_inbox")? {
        return Ok(None);
    }
    let mut records = Records::default();
    if access.get("has_row_security")? {
        records.hidden = read_inbox(session, inbox, hidden)?;
        if let Some(error) = records.hidden.as_ref().and_then(Finding::to_error) {
            return Err(error);
        }
    }

    let cutoff: Filling = if access.get("has_cutoff")? { sql::inbox::CUTOFF.into() } else { "null".into() };
    let statement = sql::inbox::RECORDS.with("cutoff", cutoff);
    let parameters = values![event_id = event_id.to_owned(), consumers_max = CONSUMERS_MAX as i32 + 1];
    let rows = read_inbox(session, inbox, move |client| client.rows(statement, parameters))?;
    records.more = rows.len() > CONSUMERS_MAX;
    for row in rows.into_iter().take(CONSUMERS_MAX).map(Fields) {
        // Ages are compared, because the two databases' clocks may differ.
        let ages = row.duration("handled_age")?.zip(age);
        let is_reused = ages.is_some_and(|(of_row, of_event)| {
            is_of_earlier_event(of_row.saturating_sub(of_event).as_secs_f64())
        });
        let time = row.get("handled_at")?;
        let (handled_at, earlier_event_at) = if is_reused { (None, time) } else { (time, None) };
        records.consumers.push(Record { consumer: row.get("name")?, handled_at, earlier_event_at });
        if age > row.duration("cutoff_age")? {
            records.cutoff = row.get("cutoff")?;
        }
    }
    Ok(Some(records))
}

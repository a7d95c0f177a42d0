//! Finds out which consumers have handled one event. This file only reads, and its cost does not grow with the inbox.

use std::time::Duration;

use super::evidence::is_of_earlier_event;
use super::reader::{Access, read_inbox};
use crate::config::Database;
use crate::error::Result;
use crate::error::finding::Finding;
use crate::outbox::Outbox;
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::connect::session::DatabaseSession;
use crate::outbox::operate::query::Fields;
use crate::outbox::sql::{self, ClientExt, values};

/// At most this many consumers are listed, beside those that the configuration names.
const CONSUMERS_MAX: usize = 20;

/// What one inbox says about one event.
#[derive(Default)]
pub(crate) struct Records {
    /// A description of the inbox's database.
    pub(crate) database: String,
    /// The consumers that were named, and those that have any row in the inbox, by name.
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
    /// This is `None` if the inbox has no row for the event's id.
    pub(crate) row: Option<InboxRow>,
}

pub(crate) enum InboxRow {
    Handled {
        at: String,
    },
    GivenUp {
        at: String,
        reason: String,
    },
    /// The row stands for an earlier event with the same id.
    OfEarlierEvent {
        at: String,
    },
}

/// Says which event to look up in an inbox. The result lists these `consumers` even if the inbox has no row of them.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) event_id: &'a str,
    /// The time since the event was written.
    pub(crate) age: Option<Duration>,
    pub(crate) consumers: &'a [&'a str],
}

/// Reads the records of an event. `inbox` is the inbox's database, if that is not the outbox's. Returns `None` if
/// neither such a database nor a consumer is given, and the outbox's database has no inbox.
pub(crate) fn records(
    outbox: &mut Outbox,
    inbox: Option<&Database>,
    wanted: Wanted<'_>,
) -> Result<Option<Records>> {
    let records = match inbox {
        Some(database) => read(&mut SessionOpener::default().open(database)?, inbox, wanted)?,
        None => outbox.with_session(|pooled| read(&mut pooled.session, None, wanted))?,
    };
    let database = inbox.unwrap_or(&outbox.config.database).describe();
    Ok(records.map(|records| Records { database, ..records }))
}

fn read(
    session: &mut DatabaseSession,
    inbox: Option<&Database>,
    wanted: Wanted<'_>,
) -> Result<Option<Records>> {
    let access = Access::read(session, inbox)?;
    // If an inbox is expected here, the query below fails with the remedy for a missing one.
    if inbox.is_none() && wanted.consumers.is_empty() && !access.has_inbox {
        return Ok(None);
    }

    let statement = access.adapt(sql::inbox::RECORDS.with("cutoff", access.cutoff()));
    let parameters = values![
        event_id = wanted.event_id.to_owned(),
        named = Vec::from_iter(wanted.consumers.iter().map(ToString::to_string)),
        consumers_max = CONSUMERS_MAX as i32 + 1
    ];
    let rows = read_inbox(session, inbox, move |client| client.rows(statement, parameters))?;
    let mut records = Records { hidden: access.hidden, ..Records::default() };
    for row in rows.into_iter().map(Fields) {
        let consumer: String = row.get("name")?;
        if row.get::<Option<i32>>("number")? > Some(CONSUMERS_MAX as i32) {
            records.more = true;
            if !wanted.consumers.contains(&consumer.as_str()) {
                continue;
            }
        }
        // Ages are compared, because the two databases' clocks may differ.
        let ages = row.duration("handled_age")?.zip(wanted.age);
        let is_reused = ages.is_some_and(|(of_row, of_event)| {
            is_of_earlier_event(of_row.saturating_sub(of_event).as_secs_f64())
        });
        let reason: Option<String> = row.get("reason")?;
        let inbox_row = row.get::<Option<String>>("handled_at")?.map(|at| match reason {
            _ if is_reused => InboxRow::OfEarlierEvent { at },
            Some(reason) => InboxRow::GivenUp { at, reason },
            None => InboxRow::Handled { at },
        });
        records.consumers.push(Record { consumer, row: inbox_row });
        if wanted.age > row.duration("cutoff_age")? {
            records.cutoff = row.get("cutoff")?;
        }
    }
    Ok(Some(records))
}

//! Finds out which of the events that were committed before a moment are not published, and why. This file only reads.

use std::time::Instant;

use super::alert_facts::hidden;
use super::list::{Listed, listed};
use super::published::id_range;
use super::query::Query;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, seconds, values};

const WHAT: &str = "looking for unpublished events";

/// The highest id of an unfinished event at one moment. The events that are written later have higher ids.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TableEnd {
    last_id: Option<i64>,
    at: Instant,
}

/// The events that are unpublished for one cause, with those that wait behind them for their ordering key.
#[derive(Debug)]
pub(crate) struct Unpublished {
    pub(crate) cause: Cause,
    pub(crate) events: u64,
    /// One event that has this cause itself. It is read only for the causes that leave a `last_error`.
    pub(crate) example: Option<Listed>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A relay is sending the event, or has not reached it yet.
    Due,
    /// The event was younger than `min_age` at the moment of the [`TableEnd`].
    Young,
    /// An attempt has failed or got no confirm, and the event will be tried again.
    Failed,
    Dead,
}

pub(crate) fn table_end(outbox: &mut Outbox) -> Result<TableEnd> {
    let last_id = Query::new(WHAT, sql::flush::LAST_ID, values![]).row(outbox)?.get("last_id")?;
    Ok(TableEnd { last_id, at: Instant::now() })
}

/// Returns the unpublished events before `end`, except scheduled ones and those that were DEAD before `dead_since`.
pub(crate) fn before(outbox: &mut Outbox, end: TableEnd, dead_since: Instant) -> Result<Vec<Unpublished>> {
    let passed = end.at.elapsed();
    // Ages and attempts are judged from the moment of `end`, because otherwise further events would keep becoming due.
    let values = values![
        last_id = end.last_id,
        min_age = seconds(outbox.config.min_age.saturating_add(passed)),
        drain_age = seconds(passed),
        dead_within = seconds(dead_since.elapsed()),
    ];
    let query = Query::new(WHAT, sql::flush::UNPUBLISHED, values);

    let mut groups = Vec::new();
    for row in query.rows(outbox)? {
        let cause = match row.get("cause")? {
            // Without a `min_age`, an event is young only while its writer's clock is ahead, which is worth waiting
            // for.
            "young" if !outbox.config.min_age.is_zero() => Cause::Young,
            "failed" => Cause::Failed,
            "dead" => Cause::Dead,
            _ => Cause::Due,
        };
        let example = match (cause, row.get("example")?) {
            (Cause::Failed | Cause::Dead, Some(id)) => listed(outbox, &[id])?.pop(),
            _ => None,
        };
        groups.push(Unpublished { cause, events: row.count("events")?, example });
    }
    Ok(groups)
}

/// Fails if row security hides all rows from the role, because the table may then only look empty.
pub(crate) fn ensure_visible(outbox: &mut Outbox) -> Result<()> {
    let Some(error) = hidden(outbox)?.and_then(|finding| finding.to_error()) else { return Ok(()) };
    // The finding rests on a sample of the table, which can miss the rows of a small tenant.
    if id_range(outbox)?.is_none() {
        return Err(error);
    }
    Ok(())
}

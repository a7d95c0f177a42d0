//! Refuses a table whose rows could be moved, but whose events might then be reordered, altered or sent at the wrong
//! time. Each turn asks again, because a migration or a restore may have changed either table. This file only reads.

use postgres::SimpleQueryRow;

use super::describe::DescribedTable;
use super::fault::{Fault, SourceResult, problem};
use super::table::SourceTable;
use super::transaction;
use super::zone;
use crate::error::remedy::{Command, Remedy};
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{Step, source};
use crate::outbox::table::init_command;

const TIME_KEYS: [&str; 3] = ["created_at", "available_at", "expired_at"];

/// These keys may pass a time without a zone on as it is.
const TEXT_KEYS: [&str; 2] = ["payload", "headers"];

/// Fails if no row of the table may be moved.
pub(super) fn ensure_safe(pooled: &mut PooledSession, table: &DescribedTable) -> SourceResult<()> {
    let facts = &table.facts;
    // A restore loads the rows, then sets the sequences, and builds the indexes last. An event that is appended before
    // then gets a low id, and so overtakes the restored events or collides with one of them.
    if !facts.outbox_has_index {
        let outbox = &table.config.database.table;
        return Err(Fault::Table(problem(
            format!("the outbox {outbox} has no index, as during a restore, so no row is moved into it"),
            Remedy::step("wait for the restore to end; if none is running, run", init_command(outbox)),
        )));
    }

    let lacks_zone = table.config.database.time_zone.is_none();
    let reads_times = TIME_KEYS.iter().any(|key| table.source.get(key).is_some());
    let recodes_payloads = facts.recodes_text && !facts.outbox_takes_bytes;
    // Most sources need no types, which saves a round trip in each turn.
    let mut types = None;
    if recodes_payloads || (lacks_zone && reads_times) {
        let question = Step::Text(table.sql(source::TYPES));
        types = transaction::ask_at_once(pooled, &table.found.name, vec![question])?.pop();
    }

    if recodes_payloads && matches!(type_of(types.as_ref(), "payload"), Some("bytea" | "oid")) {
        return Err(Fault::Table(problem(
            "`payload` yields bytes, but the outbox stores text, and converting the bytes to the database's \
             encoding and back can change them",
            take_bytes(table),
        )));
    }
    if lacks_zone {
        ensure_zoned(table, types.as_ref())?;
    }
    Ok(())
}

/// Returns the steps that let the outbox store any bytes as a payload.
pub(super) fn take_bytes(table: &SourceTable) -> Remedy {
    let alter = table.sql(source::TAKE_BYTES);
    let init = init_command(&table.config.database.table);
    Remedy::step("change the outbox's payload column to bytea:", Command::Sql(alter))
        .then_step("then run:", init)
}

fn type_of<'a>(types: Option<&'a SimpleQueryRow>, key: &str) -> Option<&'a str> {
    types?.try_get(key).ok()?
}

/// Fails if the session's time zone decides when a row is pending, or a time in its event.
fn ensure_zoned(table: &DescribedTable, types: Option<&SimpleQueryRow>) -> SourceResult<()> {
    let columns = &table.facts.zoneless_columns;
    let mut keys = Vec::new();
    for key in TIME_KEYS {
        let expression = table.expression(key);
        let is_zoneless = match type_of(types, key) {
            Some("timestamp without time zone" | "date") => true,
            // A null and a constant have the type text too.
            Some("text" | "character varying" | "character") => zone::reads_text(&expression, columns),
            _ => false,
        };
        if is_zoneless || zone::converts_column(&expression, columns) {
            keys.push(key);
        }
    }
    keys.extend(TEXT_KEYS.into_iter().filter(|key| zone::casts_to_moment(&table.expression(key), columns)));
    if zone::compares_with_clock(&table.expression("pending"), columns) {
        keys.push("the condition `pending`");
    }
    if keys.is_empty() {
        return Ok(());
    }

    Err(Fault::Table(problem(
        format!(
            "times without a time zone (in {}) would be read in the database session's zone, {}, which may \
             not be the application's",
            keys.join(", "),
            table.facts.session_zone
        ),
        "set time_zone to the zone in which the application writes them, as in: time_zone = \"UTC\" (a text that \
         has an offset keeps it); or, unless the times have offsets, name the zone in the [[source]], as in: \
         COLUMN::timestamp at time zone 'UTC'",
    )))
}

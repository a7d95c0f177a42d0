//! Erases the payloads of secret events that nobody needs any more, and reads the facts that show whether this fails.
//! This file does not decide when to erase.
//!
//! Each batch commits by itself. If the process dies, the other rows keep their mark, and the next pass finds them.

use std::time::Duration;

use super::alert_facts::History;
use super::deadlines::Deadlines;
use super::query::{Query, if_denied, read_fact, read_rows};
use crate::config::TableName;
use crate::error::remedy::{Command, Remedy};
use crate::error::{Error, Kind, Result};
use crate::event::last_error::{self, IN_DOUBT_MARKS};
use crate::outbox::Outbox;
use crate::outbox::sql::{self, SecretIndex, quote_identifier, quoted_table, values};
use crate::outbox::table::init_command;

/// One transaction erases at most this many rows.
const BATCH_ROWS: i64 = 500;

/// A pass ends once the table has rejected this many rows, because each leaves errors in the server's log.
const REJECTED_MAX: usize = 8;

/// A look for events that are not erased reads at most this many rows.
const SAMPLE_ROWS: i64 = 10_000;

/// The reason why a secret event, whose row id each variant has, keeps its payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Unerased {
    NoIndex {
        row: i64,
    },
    /// The event was published, and is not late yet. The role that has looked may not erase it, but need not be the
    /// relay's.
    NoGrant {
        row: i64,
        role: String,
    },
    /// The event has waited for too long. The role that has looked need not be the relay's.
    Late {
        row: i64,
    },
}

/// Erases all events that are ready for it, or stops between two batches if `is_cancelled` returns true. Returns
/// how many it has erased. `on_expired` gets the size of each batch that it has first marked as EXPIRED.
///
/// # Errors
/// Fails if the table lacks the index, if the role lacks a privilege, or if commits hang. If the table rejects some
/// rows, the others are erased first.
pub(crate) fn erase(
    outbox: &mut Outbox,
    deadlines: &mut Deadlines,
    on_expired: impl Fn(u64),
    is_cancelled: impl Fn() -> bool,
) -> Result<u64> {
    if outbox.capabilities()?.secret_index == SecretIndex::Missing {
        let what = format!("table {} lacks the index of secret events", outbox.table());
        return Err(Error::new(Kind::Configuration, what).with_remedy(build_index(outbox.table())));
    }
    outbox.with_session(|pooled| pooled.session.ensure_writable())?;

    // A table that rejects this update must not keep the finished events from being erased.
    let expiring = match deadlines.has_one_passed(outbox) {
        Ok(true) => expire(outbox, on_expired, &is_cancelled),
        looked => looked.map(drop),
    };
    let mut erased = 0;
    let mut rejected = Vec::new();
    let mut after = i64::MIN;
    while !is_cancelled() {
        let parameters = values![after, rows_max = BATCH_ROWS];
        let found = Query::new("looking for secret events", sql::erase::ERASABLE, parameters).rows(outbox)?;
        let rows = found.iter().map(|row| row.get("id")).collect::<Result<Vec<i64>>>()?;
        erased += erase_rows(outbox, &rows, &mut rejected)?;
        match rows.last() {
            Some(&last) if sql::bigint(rows.len()) == BATCH_ROWS => after = last,
            _ => break,
        }
    }
    match rejected.first() {
        Some(&row) => Err(rejection(row)),
        None => expiring.and(Ok(erased)),
    }
}

/// Marks the secret events as EXPIRED whose deadline has passed while they wait, so that they can be erased.
fn expire(outbox: &mut Outbox, on_expired: impl Fn(u64), is_cancelled: impl Fn() -> bool) -> Result<()> {
    let reason = last_error::expired("expired_at");
    let mut after = i64::MIN;
    while !is_cancelled() {
        let parameters = values![
            after,
            rows_max = BATCH_ROWS,
            reason = reason.clone(),
            reason_in_doubt = last_error::in_doubt(&reason),
            in_doubt = IN_DOUBT_MARKS.to_vec()
        ];
        let rows =
            Query::new("updating the table", sql::erase::EXPIRE, parameters).changing().rows(outbox)?;
        if !rows.is_empty() {
            on_expired(rows.len() as u64);
        }
        if sql::bigint(rows.len()) < BATCH_ROWS {
            break;
        }
        for row in &rows {
            after = after.max(row.get("id")?);
        }
    }
    Ok(())
}

fn erase_rows(outbox: &mut Outbox, rows: &[i64], rejected: &mut Vec<i64>) -> Result<u64> {
    let query = |ids: Vec<i64>| {
        let (first_id, last_id) = (ids.first().copied(), ids.last().copied());
        let parameters = values![first_id, last_id, rows_max = BATCH_ROWS];
        // As in a delete, a row that a trigger or a constraint protects must not stop the others.
        Query::new("updating the table", sql::erase::ERASE, parameters).deleting()
    };
    let set_aside = |_: &mut Outbox, row, _| {
        rejected.push(row);
        if rejected.len() < REJECTED_MAX { Ok(None) } else { Err(rejection(row)) }
    };
    match read_rows(outbox, rows, query, |_| Ok(1), set_aside) {
        Ok(counts) => Ok(counts.iter().sum()),
        Err(error) if matches!(error.kind(), Kind::Denied(_)) => {
            let role = role_without_grant(outbox)?;
            let remedy =
                role.map(|role| Remedy::step("run:", grant(outbox.table(), &quote_identifier(&role))));
            Err(if_denied(error, remedy))
        }
        Err(error) => Err(error),
    }
}

/// Looks for a secret event that is not erased as it should be. Without the index, only the newest rows are read,
/// as far as `history` allows.
pub(crate) fn unerased(
    outbox: &mut Outbox,
    late_after: Duration,
    history: History,
) -> Result<Option<Unerased>> {
    let table = outbox.capabilities()?;
    match table.secret_index {
        SecretIndex::Unused => Ok(None),
        SecretIndex::Used => overdue(outbox, late_after),
        SecretIndex::Missing => {
            let statement =
                if history.is_read(table) { sql::erase::AMONG_NEWEST } else { sql::erase::AMONG_UNFINISHED };
            let query = Query::new("looking for secret events", statement, values![rows_max = SAMPLE_ROWS]);
            match query.row(outbox) {
                Ok(found) => Ok(found.get::<Option<i64>>("first")?.map(|row| Unerased::NoIndex { row })),
                Err(error) if error.is_transient() => Err(error),
                // Most such tables have no secret event, so their users must not need to read `headers`.
                Err(_) => Ok(None),
            }
        }
    }
}

fn overdue(outbox: &mut Outbox, late_after: Duration) -> Result<Option<Unerased>> {
    let parameters = values![rows_max = SAMPLE_ROWS, age = sql::seconds(late_after), began = outbox.now()?];
    let found = Query::new("looking for secret events", sql::erase::OVERDUE, parameters).row(outbox)?;
    if let Some(row) = found.get("late")? {
        return Ok(Some(Unerased::Late { row }));
    }
    let Some(row) = found.get("sent")? else { return Ok(None) };
    Ok(role_without_grant(outbox)?.map(|role| Unerased::NoGrant { row, role }))
}

/// Returns the name of the session's role, if that role may not erase.
fn role_without_grant(outbox: &mut Outbox) -> Result<Option<String>> {
    let table = quoted_table(outbox.table());
    let row = read_fact(outbox, "reading the role's privileges", sql::erase::PRIVILEGE, values![table])?;
    if row.get("may_erase")? { Ok(None) } else { row.get("role") }
}

/// Returns the statement that lets a role erase. The role's name must be quoted.
pub(crate) fn grant(table: &TableName, role: &str) -> Command {
    Command::Sql(format!("grant update (payload, headers) on {} to {role}", quoted_table(table)))
}

pub(crate) fn build_index(table: &TableName) -> Remedy {
    Remedy::step("as the table's owner, run:", init_command(table))
}

/// The server's own message is left out, because a trigger may quote the payload in it.
fn rejection(row: i64) -> Error {
    Error::new(Kind::Configuration, format!("the table rejects the update of row {row}"))
        .with_remedy("PostgreSQL's log names the trigger or constraint, which must allow the payload 'null'")
}

//! Writing rows that the table refuses together: a trigger, a CHECK or a rule of the application's own has something
//! against one of them. They are written in halves, and these in halves, until only that one stays as it is.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use postgres::Client;
use postgres::error::SqlState;
use postgres::types::{ToSql, Type};

use crate::error::{Error, Kind, Result};
use crate::event::Tally;
use crate::policy::Settlement;

use super::write::{WHAT, storable, write};
use crate::outbox::claim::take::count;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{Statements, filled, sql};

/// How long one call writes and makes halves: rows that are refused together after that stay together. What is under way by
/// then comes on top. It leaves what is written a chance to be committed within the default `grace` of 10 s.
pub(crate) const SETTLE_MAX: Duration = Duration::from_secs(8);

/// How long each statement of a part may take.
const PART_MAX: Duration = Duration::from_secs(2);

/// The same once one has taken all of that, for a row alone.
const HANGING_MAX: Duration = Duration::from_secs(1);

/// And for several rows: so long, and so much longer for each, but no longer than for one.
const HANGING: Duration = Duration::from_millis(250);
const HANGING_ROW: Duration = Duration::from_millis(5);

/// How long a change of no row may take.
const NOTHING_MAX: Duration = Duration::from_secs(5);

/// What an operator can do about a refusal.
const REMEDY: &str =
    "a trigger or constraint of the table refuses it: fix that, or what it has against this row";

/// The same where nothing was said.
const SILENCE_REMEDY: &str =
    "a trigger, rule or policy of the table does so: fix that, or what it has against this row";

/// The same where the server refuses to say what it has written.
const RULE_REMEDY: &str = "a rule of the table does something instead of what is asked: make it a trigger";

/// A row that the table did not let become what it should; it is as it was.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unsettled {
    /// Its id.
    pub row: i64,
    /// What it should have become.
    pub settlement: Settlement,
    /// Why not.
    pub error: Error,
    /// Whether it is the row's own fault. Otherwise there was no time to find out whose of several.
    pub alone: bool,
}

/// What is known of rows that are to be written apart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Before {
    /// Nothing: they may get through together.
    Untried,
    /// Together they were refused.
    Refused,
    /// Together they took too long.
    Hanging,
}

/// Writes rows, each as far as the table lets it, in the transaction that is open: what was written, and what not. Those
/// that are handed back need no writing.
///
/// # Errors
/// What is not the rows' fault: the server is gone, or the table takes no change at all for now. The transaction is of
/// no use then.
pub(crate) fn write_apart(
    client: &mut Client,
    statements: &Statements,
    rows: &[(i64, Settlement)],
    before: Before,
    until: Instant,
) -> Result<(Tally, Vec<Unsettled>)> {
    let (released, rows): (Vec<_>, Vec<_>) =
        rows.iter().cloned().partition(|(_, it)| *it == Settlement::Released);
    let released = u64::try_from(released.len()).unwrap_or(u64::MAX);
    let (mut tally, mut refused) = (Tally { released, ..Tally::default() }, Vec::new());
    if rows.is_empty() {
        return Ok((tally, refused));
    }
    takes_changes(client, statements)?;
    client.batch_execute(sql!("query/settle_apart")).map_err(|error| failure(WHAT, &error))?;
    let mut hangs = before == Before::Hanging;
    let mut parts = match rows.len() {
        2.. if before != Before::Untried => halves(&rows),
        _ => [rows.as_slice(), &[]],
    };
    let (mut failed, mut reason): (Vec<_>, Option<Error>) = (Vec::new(), None);
    loop {
        // Both halves before either is halved again, so that a slow refusal keeps no more than its own half from theirs.
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            let (began, limit) = (Instant::now(), limit(part.len(), hangs));
            if let Some(error) = reason.clone().filter(|_| began >= until) {
                failed.push((part, error, false));
                continue;
            }
            match attempt(client, limit, |client| write(client, statements, part))? {
                Ok(written) => tally += written,
                Err(error) => {
                    reason = Some(error.clone());
                    failed.push((part, error, true));
                }
            }
            hangs |= began.elapsed() >= limit;
        }
        let Some((part, error, was_tried)) = failed.pop() else { break };
        if part.len() > 1 && Instant::now() < until {
            parts = halves(part);
        } else {
            parts = [&[], &[]];
            // What there was no time for is nobody's fault.
            let alone = was_tried && part.len() == 1;
            // What the relay's own statements lack is known by now; this is what the row meets.
            let error = error.with_remedy(REMEDY);
            refused.extend(part.iter().map(|(row, settlement)| Unsettled {
                row: *row,
                settlement: settlement.clone(),
                error: error.clone(),
                alone,
            }));
        }
    }
    client.batch_execute(sql!("query/settle_apart_end")).map_err(|error| failure(WHAT, &error))?;
    Ok((tally, refused))
}

fn halves(part: &[(i64, Settlement)]) -> [&[(i64, Settlement)]; 2] {
    part.split_at(part.len() / 2).into()
}

/// How long each statement of a part of so many rows may take.
fn limit(rows: usize, hangs: bool) -> Duration {
    match u32::try_from(rows) {
        _ if !hangs => PART_MAX,
        Ok(rows) if rows > 1 => (HANGING + HANGING_ROW * rows.min(1000)).min(HANGING_MAX),
        _ => HANGING_MAX,
    }
}

/// Those of the rows that are not what the transaction has made of them, although nothing refused it.
///
/// # Errors
/// The server is gone.
pub(crate) fn kept_in_silence(
    client: &mut Client,
    statements: &Statements,
    rows: &[(i64, Settlement)],
    refused: &[Unsettled],
) -> Result<Vec<Unsettled>> {
    let refused: HashSet<i64> = refused.iter().map(|it| it.row).collect();
    let asked = |(row, it): &&(i64, Settlement)| *it != Settlement::Released && !refused.contains(row);
    let (mut ids, mut counts, mut notes) = (Vec::new(), Vec::new(), Vec::new());
    for (row, settlement) in rows.iter().filter(asked) {
        let (fail_count, note) = match settlement {
            Settlement::Failed { fail_count, .. } => (Some(count(*fail_count)), None),
            Settlement::Unconfirmed { reason, .. } => (None, Some(storable(reason))),
            _ => (None, None),
        };
        ids.push(*row);
        counts.push(fail_count);
        notes.push(note);
    }
    let failed = |error: postgres::Error| failure("looking for unsettled events", &error);
    let parameters: &[(&(dyn ToSql + Sync), Type)] =
        &[(&ids, Type::INT8_ARRAY), (&counts, Type::INT4_ARRAY), (&notes, Type::TEXT_ARRAY)];
    let found = client.query_typed(&statements.of(sql!("query/settle_kept")), parameters).map_err(failed)?;
    let kept = found.iter().map(|row| row.try_get(0)).collect::<std::result::Result<HashSet<i64>, _>>();
    let kept = kept.map_err(failed)?;
    let error =
        Error::new(Kind::Configuration, format!("{WHAT} failed: the row is kept as it was, without a word"))
            .with_remedy(SILENCE_REMEDY);
    let silent = rows.iter().filter(|(row, _)| kept.contains(row)).map(|(row, settlement)| Unsettled {
        row: *row,
        settlement: settlement.clone(),
        error: error.clone(),
        alone: true,
    });
    Ok(silent.collect())
}

/// Changes no row: what fails then is no row's fault, and may pass, or wants a grant or a column. Where that gets through,
/// no lock on the table can come in between.
fn takes_changes(client: &mut Client, statements: &Statements) -> Result<()> {
    let (ids, counts, backoffs, reasons): (&[i64], &[i32], &[f64], &[&str]) = (&[], &[], &[], &[]);
    let parameters: [(&(dyn ToSql + Sync), Type); 4] = [
        (&ids, Type::INT8_ARRAY),
        (&counts, Type::INT4_ARRAY),
        (&backoffs, Type::FLOAT8_ARRAY),
        (&reasons, Type::TEXT_ARRAY),
    ];
    // Together they write every column that any settle writes.
    let [ids, ..] = &parameters;
    let published = (&statements.of(sql!("query/settle_published")), std::slice::from_ref(ids));
    for (sql, parameters) in [published, (&statements.of(sql!("query/settle_failed")), &parameters)] {
        let mut is_own = false;
        let changed = attempt(client, NOTHING_MAX, |client| {
            client.query_typed(sql, parameters).map_err(|error| {
                is_own = is_of_the_statement(&error);
                let is_ruled = error.code() == Some(&SqlState::FEATURE_NOT_SUPPORTED);
                let error = failure(WHAT, &error);
                if is_own && is_ruled && !error.is_transient() {
                    return error.of_kind(Kind::Configuration).with_remedy(RULE_REMEDY);
                }
                error
            })
        })?;
        match changed {
            Err(error) if is_own || error.is_transient() || matches!(error.kind(), Kind::Denied(_)) => {
                return Err(error);
            }
            // A trigger of the statement's own refuses whatever is written: told of the rows.
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// Whether the server does not take the statement itself, rather than what a function does that it calls.
fn is_of_the_statement(error: &postgres::Error) -> bool {
    let is_own = |code: &str| code.starts_with("42") || code.starts_with("0A");
    error.as_db_error().is_some_and(|it| it.where_().is_none() && is_own(it.code().code()))
}

/// Does `write`, or leaves everything as it was, and says why. Each of its statements may take as long as `limit`.
///
/// # Errors
/// The connection has ended.
fn attempt<T>(
    client: &mut Client,
    limit: Duration,
    write: impl FnOnce(&mut Client) -> Result<T>,
) -> Result<std::result::Result<T, Error>> {
    let mark = |client: &mut Client, sql: &str| {
        client.batch_execute(sql).map_err(|error| failure("writing rows apart", &error))
    };
    mark(client, &filled(sql!("query/settle_part"), &[("milliseconds", &limit.as_millis().to_string())]))?;
    match write(client) {
        Ok(written) => mark(client, "release savepoint part").map(|()| Ok(written)),
        Err(error) => match mark(client, "rollback to savepoint part; release savepoint part") {
            Ok(()) => Ok(Err(error)),
            // What the server said as it ended the connection tells more.
            Err(_) if error.is_transient() => Err(error),
            Err(lost) => Err(lost),
        },
    }
}

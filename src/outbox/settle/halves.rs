//! Whose fault is a refused update? Tells trouble with the whole table from a bad row, and finds that row by writing in
//! halves.

use std::time::{Duration, Instant};

use postgres::error::SqlState;

use crate::error::{Error, Kind, Result};
use crate::event::Tally;
use crate::outbox::connect::failure::{failure, lacks_partition, lacks_replica_identity};
use crate::outbox::connect::words::is_inside;
use crate::outbox::sql::{self, filled};
use crate::policy::Settlement;

use super::apart::{Unsettled, failed, unsettled};
use super::others::Arrays;
use super::{Settle, WHAT};

/// After this time a settle stops halving, so that it can still commit within the default `grace` of 10 s.
pub(super) const SETTLE_MAX: Duration = Duration::from_secs(8);

/// How long each statement of a part may take.
const PART_MAX: Duration = Duration::from_secs(2);

/// The limit for a single row, once a part has timed out.
const HANGING_MAX: Duration = Duration::from_secs(1);

/// The limit for several rows then: a base, plus some time for each row, up to [`HANGING_MAX`].
const HANGING: Duration = Duration::from_millis(250);
const HANGING_ROW: Duration = Duration::from_millis(5);

/// How long an update of no row may take.
const NOTHING_MAX: Duration = Duration::from_secs(5);

/// How writing the rows together went.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Before {
    Untried,
    Refused,
    Hanging,
}

impl Settle<'_> {
    /// Writes every row that the table takes. Returns what was written, and what was refused.
    ///
    /// # Errors
    /// What is no row's fault: the server is gone, its disk is full, or the table takes no update at all.
    pub(super) fn write_in_halves(
        &mut self,
        settlements: &[(i64, Settlement)],
        before: Before,
    ) -> Result<(Tally, Vec<Unsettled>)> {
        let rows: Vec<_> =
            settlements.iter().filter(|(_, it)| *it != Settlement::Released).cloned().collect();
        let mut tally = Tally { released: (settlements.len() - rows.len()) as u64, ..Tally::default() };
        let mut refused = Vec::new();
        if rows.is_empty() {
            return Ok((tally, refused));
        }
        self.update_no_row()?;
        self.execute(sql::settle::APART)?;
        let mut hangs = before == Before::Hanging;
        let mut parts = if before == Before::Untried { [rows.as_slice(), &[]] } else { halves(&rows) };
        let (mut suspects, mut last_error) = (Vec::new(), None);
        loop {
            // Both halves are tried before either is halved again, so that a slow refusal delays only its own half.
            for part in std::mem::take(&mut parts).into_iter().filter(|part| !part.is_empty()) {
                if let Some(error) = last_error.as_ref().filter(|_| !self.has_time()) {
                    refused.extend(unsettled(part, error, false));
                    continue;
                }
                let (began, limit) = (Instant::now(), limit(part.len(), hangs));
                match self.attempt(limit, |settle| settle.write(part))? {
                    Ok(written) => tally += written,
                    Err(error) if is_of_the_database(&error) => return Err(failed(error)),
                    Err(error) => suspects.push((part, last_error.insert(refusal(&error)).clone())),
                }
                hangs |= began.elapsed() >= limit;
            }
            match suspects.pop() {
                Some((part, _)) if part.len() > 1 && self.has_time() => parts = halves(part),
                Some((part, error)) => refused.extend(unsettled(part, &error, part.len() == 1)),
                None => break,
            }
        }
        self.execute(sql::settle::LIMITS)?;
        Ok((tally, refused))
    }

    pub(super) fn has_time(&self) -> bool {
        self.began.elapsed() < SETTLE_MAX
    }

    /// What fails here is no row's fault. It also locks the table, so no wait for that lock is blamed on a row later.
    pub(super) fn update_no_row(&mut self) -> Result<()> {
        // Together these two write every column that any settle writes.
        for sql in [self.confirming(), sql::settle::FAILED] {
            let updated = self.attempt(NOTHING_MAX, |it| it.update(sql, Arrays::default().parameters()))?;
            updated.map(drop).or_else(|error| table_trouble(&error))?;
        }
        Ok(())
    }

    /// Does `write` within a savepoint, each statement within `limit`. The outer error is a lost session.
    fn attempt<T>(
        &mut self,
        limit: Duration,
        write: impl FnOnce(&mut Self) -> std::result::Result<T, postgres::Error>,
    ) -> Result<std::result::Result<T, postgres::Error>> {
        self.execute(&filled(sql::settle::PART, &[("milliseconds", &limit.as_millis().to_string())]))?;
        match write(self) {
            Ok(written) => self.execute("release savepoint part").map(|()| Ok(written)),
            Err(error) => self.undo_part(error).map(Err),
        }
    }

    /// Rolls back the part that failed with `error`, and hands that back. Fails if the session is lost.
    pub(super) fn undo_part(&mut self, error: postgres::Error) -> Result<postgres::Error> {
        match self.execute("rollback to savepoint part; release savepoint part") {
            Ok(()) => Ok(error),
            // What the server said as it ended the session tells more.
            Err(lost) => Err(Some(failed(error)).filter(Error::is_transient).unwrap_or(lost)),
        }
    }
}

/// Judges the error of an update of no row. What a statement trigger raises passes here, and is reported for the rows.
fn table_trouble(error: &postgres::Error) -> Result<()> {
    let ours = if is_unsupported(error) { refusal(error) } else { failure(WHAT, error) };
    let is_own = error.as_db_error().is_some_and(|it| !is_inside(it));
    if is_own || ours.is_transient() || matches!(ours.kind(), Kind::Denied(_)) { Err(ours) } else { Ok(()) }
}

/// Whether the server cannot run our statement on such a table.
pub(super) fn is_unsupported(error: &postgres::Error) -> bool {
    error.as_db_error().is_some_and(|it| !is_inside(it) && *it.code() == SqlState::FEATURE_NOT_SUPPORTED)
}

/// The error for a row whose update failed so, with what to do.
pub(super) fn refusal(error: &postgres::Error) -> Error {
    let ours = failure(WHAT, error);
    let kind = if is_unsupported(error) { Kind::Configuration } else { ours.kind() };
    ours.of_kind(kind).with_remedy(if is_unsupported(error) {
        "if a rule replaces the statement, make it a trigger; if Citus distributes the table, use a local one"
    } else if lacks_partition(error) {
        "create the missing partition, or a default partition"
    } else if error.code() == Some(&SqlState::DATA_CORRUPTED) {
        "a damaged value keeps the row from being marked or skipped: write that value anew, or delete the row"
    } else {
        "a trigger or constraint of the table refuses it: fix that, or the row"
    })
}

/// A full disk or memory hits whichever row comes next. Too many connections can only be a trigger's, to another server.
pub(super) fn is_of_the_database(error: &postgres::Error) -> bool {
    error.as_db_error().is_some_and(|it| {
        let lacks_room = it.code().code().starts_with("53") && *it.code() != SqlState::TOO_MANY_CONNECTIONS;
        lacks_room || (it.where_().is_none() && lacks_replica_identity(it))
    })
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

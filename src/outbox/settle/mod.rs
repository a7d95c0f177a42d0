//! Settling: what became of a claim's events is written in bulk, and the claim ends with the commit. Only where the table
//! refuses one of them are they written apart.

pub(super) mod apart;
pub(super) mod late;
mod write;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use postgres::Client;
use postgres::types::Type;

use crate::confirm::Receipt;
use crate::error::{Error, Result};
use crate::event::Tally;
use crate::policy::{self, Settlement};

use self::apart::{Before, SETTLE_MAX, Unsettled, kept_in_silence, write_apart};
use self::write::{WHAT, write};
use super::connect::failure::failure;
use super::sql::{Statements, sql};
use super::{Claim, Outbox};

/// A claim whose settle did not get through: the rows are as they were, and others may send them.
#[derive(Debug)]
pub struct LostClaim {
    /// Why.
    pub error: Error,
    /// The confirms that are not written yet; see [`Outbox::settle_late`].
    pub confirmed: Vec<(i64, Receipt)>,
}

/// What a settle has written, and what not.
#[derive(Debug, Default)]
pub struct Settled {
    /// How many became what.
    pub tally: Tally,
    /// The rows that the table did not let become it: they are as they were.
    pub refused: Vec<Unsettled>,
    /// The confirms of rows that others have taken meanwhile, which may be unwritten; see [`Outbox::settle_late`].
    pub confirmed: Vec<(i64, Receipt)>,
}

impl Outbox {
    /// Writes the settlements and commits; the claim's session goes back to rest. Rows that the table refuses do not keep
    /// the others from being written.
    ///
    /// If the process dies in here, the server commits either all of it or nothing. Nothing means that the events
    /// are sent again: what was confirmed arrives twice.
    ///
    /// # Errors
    /// The claim is lost, and its confirms are handed back: they are forgotten only after a commit that holds them.
    pub fn settle(
        &mut self,
        mut claim: Claim,
        settlements: Vec<(i64, Settlement)>,
    ) -> std::result::Result<Settled, LostClaim> {
        let confirmed = confirms(&settlements);
        let (statements, claimed) = (Arc::clone(&claim.ready.statements), claim.claimed);
        let written = claim.ready.session.call(WHAT, move |client| {
            let until = Instant::now() + SETTLE_MAX;
            match settle_together(client, &statements, &settlements, until) {
                Ok(settled) => Ok(settled),
                Err(error) if client.is_closed() => Err(error),
                Err(error) => settle_apart(client, &statements, settlements, claimed, error, until),
            }
        });
        match written {
            Ok(settled) => {
                self.resting.push(claim.ready);
                Ok(settled)
            }
            Err(error) => Err(LostClaim { error, confirmed }),
        }
    }

    /// The defect of writing what became of events whose claim was lost.
    #[cfg(feature = "mutants")]
    pub(crate) fn settle_unclaimed(&mut self, settlements: &[(i64, Settlement)]) {
        if crate::mutants::is("refusals-without-claim") {
            let _ = self.with_session(|ready| {
                let (settlements, statements) = (settlements.to_vec(), Arc::clone(&ready.statements));
                ready
                    .session
                    .call("settling unclaimed", move |client| write(client, &statements, &settlements))
            });
        }
    }
}

/// The confirms among settlements.
pub(crate) fn confirms(settlements: &[(i64, Settlement)]) -> Vec<(i64, Receipt)> {
    settlements.iter().filter_map(|(id, it)| Some((*id, it.receipt()?.clone()))).collect()
}

pub(super) fn commit(client: &mut Client) -> Result<()> {
    client.batch_execute("commit").map_err(|error| failure("the commit of settled events", &error))
}

/// Settles all rows of a claim in the claim's own transaction, as almost every claim is settled.
fn settle_together(
    client: &mut Client,
    statements: &Statements,
    settlements: &[(i64, Settlement)],
    until: Instant,
) -> Result<Settled> {
    let tally = write(client, statements, settlements)?;
    finish(client, statements, settlements, tally, Vec::new(), until)
}

/// Settles rows which the table does not let settle together, and whose locks are gone with that. Confirms of rows that
/// someone else has taken meanwhile are handed back. `why` they could not be settled together is not told: it is asked
/// again, of each row.
fn settle_apart(
    client: &mut Client,
    statements: &Statements,
    settlements: Vec<(i64, Settlement)>,
    claimed: Instant,
    why: Error,
    until: Instant,
) -> Result<Settled> {
    // Little time is left where they took all that a settle's statement has.
    let hangs = until.saturating_duration_since(Instant::now()) < SETTLE_MAX / 2;
    let before = if hangs { Before::Hanging } else { Before::Refused };
    let failed = |error: postgres::Error| failure("settling events apart", &error);
    if let Err(error) = client.batch_execute("rollback") {
        // The server ended the connection; what it said then tells more.
        return Err(if why.is_transient() { why } else { failed(error) });
    }
    client.batch_execute(&statements.of(sql!("query/claim_begin"))).map_err(failed)?;
    let ids: Vec<i64> = settlements.iter().map(|(id, _)| *id).collect();
    let age = claimed.elapsed().as_secs_f64();
    let rows = client
        .query_typed(
            &statements.of(sql!("query/settle_lock")),
            &[(&ids, Type::INT8_ARRAY), (&age, Type::FLOAT8)],
        )
        .map_err(failed)?;
    let ours: HashSet<i64> =
        rows.iter().map(|row| row.try_get(0)).collect::<std::result::Result<_, _>>().map_err(failed)?;
    let is_ours = |(id, it): &(i64, Settlement)| *it == Settlement::Released || ours.contains(id);
    let (ours, others): (Vec<_>, Vec<_>) = settlements.into_iter().partition(is_ours);

    let (tally, refused) = write_apart(client, statements, &ours, before, until)?;
    let mut settled = finish(client, statements, &ours, tally, refused, until)?;
    settled.tally.gone += u64::try_from(others.len()).unwrap_or(u64::MAX);
    settled.confirmed = confirms(&others);
    Ok(settled)
}

/// Looks after what could not be written, in halves only `until` then, and commits.
fn finish(
    client: &mut Client,
    statements: &Statements,
    settlements: &[(i64, Settlement)],
    mut tally: Tally,
    mut refused: Vec<Unsettled>,
    until: Instant,
) -> Result<Settled> {
    if tally.gone > 0 {
        let silent = kept_in_silence(client, statements, settlements, &refused)?;
        tally.gone = tally.gone.saturating_sub(u64::try_from(silent.len()).unwrap_or(u64::MAX));
        refused.extend(silent);
    }
    tally.unwritten = u64::try_from(refused.len()).unwrap_or(u64::MAX);
    // What the table may take instead: so that whoever sends the event again knows, and an operator sees why.
    // Of those that nobody could tell apart most have nothing to do with the reason.
    let is_confirmed = |it: &&Unsettled| it.alone && matches!(it.settlement, Settlement::Published(_));
    let notes = refused.iter().filter(is_confirmed);
    let notes: Vec<_> = notes.map(|it| (it.row, policy::unwritten(&it.error.to_string()))).collect();
    if Instant::now() < until {
        // Quickly or not at all: what these rows wait for has kept them long enough.
        write_apart(client, statements, &notes, Before::Hanging, until)?;
    }
    commit(client)?;
    Ok(Settled { tally, refused, ..Settled::default() })
}

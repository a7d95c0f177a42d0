//! Lets a test write outcomes of its own choice to the table, as a relay writes the broker's answers.

use std::time::{Duration, Instant};

use super::claims::{Claim, Claimer};
use crate::confirm::{Ledger, Receipt, Verdict};
use crate::error::{Error, Result};
use crate::event::{Tally, Version};
use crate::outbox::claimer;
use crate::outbox::settle::{LateConfirm, RejectedRow, write_confirms};
use crate::outbox::store::Store;
use crate::policy::Settlement;

/// The result of [`settle`].
#[derive(Debug, Default)]
pub struct Settled {
    /// The number of events for each kind of outcome.
    pub tally: Tally,
    /// The rows whose outcome the table rejected.
    pub rejected: Vec<Rejected>,
    /// The confirmed rows that were not marked, because the settle lost their locks.
    pub pending: Vec<i64>,
}

/// The result of [`settle_late`].
#[derive(Debug)]
pub struct SettledLate {
    /// The rows that are PUBLISHED now.
    pub written: Vec<i64>,
    /// The rows whose confirm the table rejected.
    pub rejected: Vec<Rejected>,
    /// The rows whose confirm is still to be written, because they were rejected or locked.
    pub pending: Vec<i64>,
}

/// A row whose outcome the table rejected.
#[derive(Debug, PartialEq, Eq)]
pub struct Rejected {
    /// The row's id.
    pub row: i64,
    /// The reason why the write failed.
    pub error: Error,
    /// True if an update of only this row has failed, and false if it failed in a group.
    pub alone: bool,
}

/// A confirm that has come after the end of its claim.
#[derive(Debug, Clone)]
pub struct Confirm {
    /// The id of the event's row.
    pub row: i64,
    /// The row's `last_error` at the time of the claim, if that text recorded an operator's retry.
    pub retried: Option<String>,
    /// The last time at which the claim held the row.
    pub since: Instant,
}

impl Confirm {
    /// Returns a confirm for a row that was not retried, and whose claim has just ended.
    pub fn of(row: i64) -> Self {
        Self { row, retried: None, since: Instant::now() }
    }
}

/// Returns the settlement of an event that the broker has confirmed.
pub fn published() -> Settlement {
    Settlement::Published(receipt())
}

/// Writes the settlements and commits the claim. A claim without events has nothing to settle.
///
/// # Errors
/// The claim is lost.
pub fn settle(
    Claimer(claimer): &mut Claimer,
    claim: Claim,
    settlements: Vec<(i64, Settlement)>,
) -> Result<Settled> {
    let Some(claim) = claim.open else { return Ok(Settled::default()) };
    let mut settling = claimer::Claimer::begin_settle(claim, settlements);
    // This loop is bounded, because the database session has its own deadline.
    let settled = loop {
        if let Some(result) = claimer.wait_for_settle(&mut settling, Instant::now() + Duration::from_secs(1))
        {
            break result?.value;
        }
    };
    let pending = settled.confirmed.iter().map(|(row, _)| *row).collect();
    Ok(Settled { tally: settled.tally, rejected: rejected(settled.refused), pending })
}

/// Writes late confirms, and identifies each row only by its id.
///
/// # Errors
/// The database cannot be reached, or rejects every update.
pub fn settle_late(Claimer(claimer): &mut Claimer, confirms: &[Confirm]) -> Result<SettledLate> {
    let late_confirm = |confirm: &Confirm| LateConfirm {
        row: confirm.row,
        receipt: receipt(),
        version: Version { identity: 0, retried: confirm.retried.clone() },
        since: confirm.since,
    };
    let late = write_confirms(&mut claimer.outbox, &Vec::from_iter(confirms.iter().map(late_confirm)))?;
    Ok(SettledLate { written: late.written, rejected: rejected(late.refused), pending: late.open })
}

fn rejected(rows: Vec<RejectedRow>) -> Vec<Rejected> {
    rows.into_iter().map(|it| Rejected { row: it.row, error: it.error, alone: it.alone }).collect()
}

/// Gets a receipt in the only way that there is, from an ack.
#[expect(clippy::unreachable, reason = "only tests call this, and the ledger's own tests cover an ack")]
fn receipt() -> Receipt {
    let mut ledger = Ledger::default();
    ledger.sent(());
    match ledger.ack(1, false).pop() {
        Some(((), Verdict::Confirmed(receipt))) => receipt,
        other => unreachable!("an ack gave {other:?}"),
    }
}

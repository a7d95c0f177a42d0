//! Provides the released API for claiming events, deciding their settlements and writing them. This API uses [`Event`];
//! the relay itself uses [`Row`].

use std::time::{Duration, Instant};

use crate::config::Retry;
use crate::config::Settings;
use crate::confirm::Receipt;
use crate::error::{Error, Result};
use crate::event::Attempt;
use crate::event::last_error;
use crate::event::{Event, Outcome, Payload};
use crate::event::{Row, Version};
use crate::outbox::{
    self, Batch, Chain, Claim, ClaimRequest, ClaimResult, ClaimScope, Expected, Late, LateConfirm, Left,
    Outbox, SPAN_MAX, ScanKind, Settled, Store,
};
use crate::policy::{self, Settlement};

/// The part of the table in which a claim looks for due events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// The claim scans the table in id order.
    Walk {
        /// The scan begins after the row with this id. With `i64::MIN` it begins at the first row.
        after: i64,
        /// This is true for the first claim of a scan.
        fresh: bool,
        /// The ordering keys whose events the claim leaves out.
        barred: Vec<String>,
    },
    /// The claim takes the next events of these ordering keys.
    Keys(Vec<String>),
    /// The claim takes the events with these event ids.
    Events(Vec<String>),
}

/// The result of a claim: the events that it took, and those that it had to leave.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug)]
pub struct Look<C = Claim> {
    /// The claimed events, or `None` if the claim took no event.
    pub claimed: Option<Claimed<C>>,
    /// The ordering keys that the claim found blocked, because their first event is locked by another claim, not yet
    /// due, or DEAD.
    pub barred: Vec<String>,
    /// The requested keys or event ids that did not fit into the claim's limits on rows and bytes.
    pub unasked: Vec<String>,
    /// The requested event ids that the claim did not take, each with the reason.
    pub left: Vec<(String, Left)>,
    /// The id of the last row that the claim looked at, if a limit stopped the claim before the end of the table.
    pub more_after: Option<i64>,
}

/// An open claim with the events that it has locked.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug)]
pub struct Claimed<C = Claim> {
    /// The open claim, which the caller must settle.
    pub claim: C,
    /// The claimed events in `id` order. An event whose row cannot be read has [`Payload::Missing`].
    pub events: Vec<(Event, Payload)>,
    /// The claimed events that have an ordering key, grouped by key. The events of one key must be sent one at a time.
    pub chains: Vec<Chain>,
    /// The first row that the claim has locked but may not send. No claim can send that row until this claim ends.
    pub withheld: Option<i64>,
}

/// A confirm from the broker that has not yet been written to the table.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confirmed {
    /// The id of the event's row.
    pub row: i64,
    /// The proof that the broker confirmed the message.
    pub receipt: Receipt,
    /// The row's `last_error` at the time of the claim, if that text recorded an operator's retry.
    pub retried: Option<String>,
    /// The last time at which the claim was known to hold the event.
    pub since: Instant,
}

/// A claim whose settlements could not be written. Its rows are unchanged, and other relays may send them.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug)]
pub struct LostClaim {
    /// The error that ended the claim.
    pub error: Error,
    /// The confirms that have not been written yet. Pass them to `settle_late`.
    pub confirmed: Vec<(i64, Receipt)>,
}

/// Decides what is written to the event's row after an attempt with this outcome.
pub fn settlement(event: &Event, outcome: Outcome, retry: &Retry) -> Settlement {
    let settings = retry.over(Settings::defaults());
    policy::decide(&Row::from(event.clone()), Attempt::new(outcome, None), &settings)
}

/// Returns whether the event's last attempt ended without a confirm. An application that builds its own publishing jobs
/// should send such an event alone.
pub fn goes_alone(event: &Event) -> bool {
    last_error::unconfirmed_in_a_row(event.last_error.as_deref()) > 0
}

/// Returns whether the event's message may have broken the connection that it was last sent on. This is false if the
/// last attempt merely timed out.
pub fn is_risky(event: &Event) -> bool {
    goes_alone(event) && !last_error::timed_out(event.last_error.as_deref())
}

/// Returns the settlement for an event that has expired or has no attempts left, or `None` if the event may be sent.
pub fn end(event: &Event, retry: &Retry) -> Option<Settlement> {
    policy::end_unsent(&Row::from(event.clone()), &retry.over(Settings::defaults()))
}

impl Outbox {
    /// Claims due events, up to `batch_rows` and `batch_bytes`. A single event over `batch_bytes` is claimed alone.
    /// Events that were tried within the last `drain_age` are left for the next drain.
    ///
    /// # Errors
    /// The database cannot be reached or rejects the query, or the table does not exist.
    #[doc(hidden)]
    pub fn claim(&mut self, scope: &Scope, drain_age: Duration) -> Result<Look> {
        let began = Instant::now().checked_sub(drain_age).unwrap_or_else(Instant::now);
        let rows = SPAN_MAX.max(self.config.batch_rows);
        let mut barred = Vec::new();
        let scope = match scope.clone() {
            Scope::Walk { after, fresh, barred: keys } => {
                barred = keys;
                ClaimScope::Span {
                    scan: ScanKind::Pass,
                    after,
                    rows,
                    is_first: fresh,
                    expected: Expected::Unknown,
                }
            }
            Scope::Keys(keys) => ClaimScope::Keys(keys),
            Scope::Events(event_ids) => ClaimScope::Events(event_ids),
        };

        let ClaimResult { mut claim, batch } =
            self.claim_batch(ClaimRequest::new(scope, self.config.batch_rows, began))?;
        let Batch { mut events, mut chains, withheld, blocked_keys, overflow, left, more_after, .. } = batch;

        let left_out: Vec<i64> = chains
            .iter()
            .filter(|chain| barred.contains(&chain.key))
            .flat_map(|chain| chain.ids.clone())
            .collect();
        chains.retain(|chain| !barred.contains(&chain.key));
        events.retain(|row| !left_out.contains(&row.id));
        claim.take_if(|_| events.is_empty()).map_or(Ok(()), Claim::give_back)?;

        let withheld = withheld.into_iter().chain(left_out).min();
        let events = events.into_iter().map(|row| (row.event, row.payload)).collect();
        let claimed = claim.map(|claim| Claimed { claim, events, chains, withheld });
        let left = left.into_iter().map(|event| (event.event_id, event.reason)).collect();
        Ok(Look { claimed, barred: blocked_keys, unasked: overflow, left, more_after })
    }

    /// Writes confirms to the table, and identifies each row only by its id. The caller must know that these rows still
    /// hold the events that were confirmed.
    ///
    /// # Errors
    /// The database cannot be reached, or rejects every update. Nothing is written in that case.
    #[doc(hidden)]
    pub fn settle_late(&mut self, confirmed: &[Confirmed]) -> Result<Late> {
        let late = |Confirmed { row, receipt, retried, since }| LateConfirm {
            row,
            receipt,
            since,
            version: Version { identity: 0, retried },
        };
        let confirms: Vec<_> = confirmed.iter().cloned().map(late).collect();
        outbox::write_confirms(self, &confirms)
    }

    /// Writes the settlements and commits. If the table rejects the update of some rows, the other rows are still
    /// written.
    ///
    /// # Errors
    /// The claim is lost. The error holds the claim's confirms, which the caller must keep until they have been
    /// committed.
    #[doc(hidden)]
    pub fn settle(
        &mut self,
        claim: Claim,
        settlements: Vec<(i64, Settlement)>,
    ) -> std::result::Result<Settled, LostClaim> {
        let confirmed = outbox::confirms(&settlements);
        let mut settling = Self::begin_settle(claim, settlements);
        // This loop is bounded, because the database session has its own deadline.
        loop {
            if let Some(result) = self.wait_for_settle(&mut settling, Instant::now() + Duration::from_secs(1))
            {
                return result.map(|settled| settled.value).map_err(|error| LostClaim { error, confirmed });
            }
        }
    }
}

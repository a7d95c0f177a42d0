//! Claiming, deciding and settling in their released form, on [`Event`]. The relay itself works on [`Row`].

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
    self, Batch, Chain, Claim, ClaimRequest, ClaimScope, Late, LateConfirm, Left, Outbox, SPAN_MAX, Settled,
    Store,
};
use crate::policy::{self, Settlement};

/// Where a claim looks for due events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// Along the table in id order.
    Walk {
        /// After this row. `i64::MIN` means from the first row on.
        after: i64,
        /// Whether this is a walk's first claim.
        fresh: bool,
        /// Keys to leave out.
        barred: Vec<String>,
    },
    /// The next events of these keys.
    Keys(Vec<String>),
    /// These events, by their event ids.
    Events(Vec<String>),
}

/// What a claim saw.
#[derive(Debug)]
pub struct Look<C = Claim> {
    /// What it took, if anything.
    pub claimed: Option<Claimed<C>>,
    /// Keys that the claim has met, and whose first event is locked elsewhere, not due, or DEAD.
    pub barred: Vec<String>,
    /// Keys or event ids of the scope for which the bounds left no room.
    pub unasked: Vec<String>,
    /// Event ids of the scope that were not taken, and why.
    pub left: Vec<(String, Left)>,
    /// The last row that was looked at, if a bound stopped the claim before the table's end.
    pub more_after: Option<i64>,
}

/// What a claim took.
#[derive(Debug)]
pub struct Claimed<C = Claim> {
    /// The claim to settle.
    pub claim: C,
    /// Its events in `id` order. One that cannot be read has [`Payload::Missing`].
    pub events: Vec<(Event, Payload)>,
    /// The events that have a key. Those of one key are to be sent one after the other.
    pub chains: Vec<Chain>,
    /// The first row that is locked but may not be sent. Its key cannot go on until this claim ends.
    pub withheld: Option<i64>,
}

/// A confirm that is not in the table yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confirmed {
    /// The event's row.
    pub row: i64,
    /// The confirm.
    pub receipt: Receipt,
    /// The row's `last_error` at the claim, if it showed an operator's retry.
    pub retried: Option<String>,
    /// When the event was last known to be ours.
    pub since: Instant,
}

/// A claim whose settle failed. Its rows are unchanged, and others may send them.
#[derive(Debug)]
pub struct LostClaim {
    /// Why.
    pub error: Error,
    /// The confirms that are not written yet. They are for `settle_late`.
    pub confirmed: Vec<(i64, Receipt)>,
}

/// What an outcome makes of its event.
pub fn settlement(event: &Event, outcome: Outcome, retry: &Retry) -> Settlement {
    policy::decide(&Row::from(event.clone()), Attempt::new(outcome, None), &retry.over(Settings::defaults()))
}

/// Whether the event's last attempt ended without a confirm. A host that makes its own jobs sends such an event alone.
pub fn goes_alone(event: &Event) -> bool {
    last_error::unconfirmed_in_a_row(event.last_error.as_deref()) > 0
}

/// Whether an event may have ended the connection that it was last sent on. A slow confirm is no sign of that.
pub fn is_risky(event: &Event) -> bool {
    goes_alone(event) && !last_error::timed_out(event.last_error.as_deref())
}

/// The settlement of an event that must not be sent.
pub fn end(event: &Event, retry: &Retry) -> Option<Settlement> {
    policy::end_unsent(&Row::from(event.clone()), &retry.over(Settings::defaults()))
}

impl Outbox {
    /// Claims due events, up to `batch_rows` and `batch_bytes`. A single event over `batch_bytes` is claimed alone.
    /// Events that were tried within the last `drain_age` are left for the next drain.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    #[doc(hidden)]
    pub fn claim(&mut self, scope: &Scope, drain_age: Duration) -> Result<Look> {
        let began = Instant::now().checked_sub(drain_age).unwrap_or_else(Instant::now);
        let (rows, mut barred) = (SPAN_MAX.max(self.config.batch_rows), Vec::new());
        let scope = match scope.clone() {
            Scope::Walk { after, fresh, barred: keys } => {
                barred = keys;
                ClaimScope::Span { after, rows, is_first: fresh }
            }
            Scope::Keys(keys) => ClaimScope::Keys(keys),
            Scope::Events(event_ids) => ClaimScope::Events(event_ids),
        };
        let (mut claim, batch) = self.claim_batch(ClaimRequest::new(scope, self.config.batch_rows, began))?;
        let Batch { mut events, mut chains, withheld, blocked_keys, overflow, left, more_after, .. } = batch;
        let left_out: Vec<i64> =
            chains.iter().filter(|it| barred.contains(&it.key)).flat_map(|it| it.ids.clone()).collect();
        chains.retain(|chain| !barred.contains(&chain.key));
        events.retain(|row| !left_out.contains(&row.id));
        claim.take_if(|_| events.is_empty()).map_or(Ok(()), Claim::give_back)?;
        let withheld = withheld.into_iter().chain(left_out).min();
        let events = events.into_iter().map(|row| (row.event, row.payload)).collect();
        let claimed = claim.map(|claim| Claimed { claim, events, chains, withheld });
        Ok(Look { claimed, barred: blocked_keys, unasked: overflow, left, more_after })
    }

    /// Writes confirms by row id alone. The caller must know that these rows still hold the events that were confirmed.
    ///
    /// # Errors
    /// The database cannot be reached, or takes no update. Nothing is written then.
    #[doc(hidden)]
    pub fn settle_late(&mut self, confirmed: &[Confirmed]) -> Result<Late> {
        let late = |Confirmed { row, receipt, retried, since }| LateConfirm {
            row,
            receipt,
            since,
            version: Version { identity: 0, retried },
        };
        outbox::write_confirms(self, &Vec::from_iter(confirmed.iter().cloned().map(late)))
    }

    /// Writes the settlements and commits. Rows that the table refuses do not keep the others from being written.
    ///
    /// # Errors
    /// The claim is lost. Its confirms are handed back: they may be forgotten only after a commit that holds them.
    #[doc(hidden)]
    pub fn settle(
        &mut self,
        claim: Claim,
        settlements: Vec<(i64, Settlement)>,
    ) -> std::result::Result<Settled, LostClaim> {
        let confirmed = outbox::confirms(&settlements);
        let mut settling = Self::begin_settle(claim, settlements);
        // The session's own deadline ends this.
        loop {
            if let Some(result) = self.settled(&mut settling, Instant::now() + Duration::from_secs(1)) {
                return result.map(|(settled, _)| settled).map_err(|error| LostClaim { error, confirmed });
            }
        }
    }
}

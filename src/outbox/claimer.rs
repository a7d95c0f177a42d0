//! Runs a relay's claims and settles on PostgreSQL, and remembers what one claim has learnt for the next. This file
//! does not decide the outcome of an event.
//!
//! A *claim* is a transaction that locks a batch of due events. No other relay can send these events while it is open.
//! If the relay dies, the server releases the locks at once. If the relay freezes or its host vanishes, the server's
//! timeouts release them. A *settle* writes the outcome of each event and commits the claim.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::Outbox;
use super::claim::{Claim, ClaimRequest, Estimates, Lease, claim_batch};
use super::inspect::{Announcement, Conditions, Meeting, Peers, meet_peers};
use super::lend::Task;
use super::settle::early::Attempts;
use super::settle::{self, LateConfirm, PendingConfirmsResult, SettleResult, Settling, write_confirms};
use super::sql::SecretIndex;
use super::store::{ClaimResult, Store};
use crate::clock::Timed;
use crate::config::Settings;
use crate::error::Result;
use crate::message::secret::{SECRET, has_mark};
use crate::policy::Settlement;

/// The [`Store`] of a real relay.
pub(crate) struct Claimer {
    /// The relay's other work on the table goes through this handle too, so that all of it shares one pool.
    pub(crate) outbox: Outbox,
    estimates: Estimates,
    /// The attempts that the current drain must not repeat, although the table may show them as due.
    early_attempts: Vec<Attempts>,
    presence: Arc<Mutex<Presence>>,
    on_secrets: Arc<dyn Fn() + Send + Sync>,
}

/// What a relay's sessions tell other relays, and learn of them. Sessions are opened on several threads.
#[derive(Default)]
struct Presence {
    /// This is `None` unless the relay works.
    own: Option<Announcement>,
    /// The other relays that the latest announcement has found. The list stays here until the relay takes it.
    peers: Option<Peers>,
}

fn lock(presence: &Mutex<Presence>) -> MutexGuard<'_, Presence> {
    presence.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Claimer {
    pub(crate) fn with(settings: &Settings) -> Self {
        Self::noting_secrets(settings, || {})
    }

    /// Works like [`Claimer::with`]. Any thread may call `on_secrets`, when a claim meets a secret event, or a session
    /// finds that the table has had some.
    pub(crate) fn noting_secrets(settings: &Settings, on_secrets: impl Fn() + Send + Sync + 'static) -> Self {
        let mut claimer = Self {
            outbox: Outbox::with(settings),
            estimates: Estimates::new(),
            early_attempts: Vec::new(),
            presence: Arc::default(),
            on_secrets: Arc::new(on_secrets),
        };
        let presence = Arc::clone(&claimer.presence);
        let on_secrets = Arc::clone(&claimer.on_secrets);
        let database = settings.database.clone();
        claimer.outbox.pool.prepare = Arc::new(move |pooled| {
            if pooled.statements.capabilities.secret_index == SecretIndex::Used {
                on_secrets();
            }
            let own = if pooled.has_announced { None } else { lock(&presence).own.clone() };
            if let Some(own) = own {
                let peers = pooled.announce(&database, &own)?;
                lock(&presence).peers = Some(peers);
            }
            Ok(())
        });
        claimer
    }

    /// Takes a claim on the caller's thread, for a caller that need not stop waiting.
    pub(crate) fn claim(&mut self, request: ClaimRequest) -> Result<ClaimResult<Claim>> {
        claim_batch(&mut self.outbox, &mut self.estimates, request)
    }
}

impl Store for Claimer {
    type Claim = Claim;
    type Claiming = Task<(Estimates, Result<ClaimResult<Claim>>)>;
    type Settling = Settling;

    fn has_session(&mut self) -> bool {
        self.outbox.pool.refresh();
        self.outbox.pool.has_idle()
    }

    fn begin_claim(&mut self, mut request: ClaimRequest) -> Self::Claiming {
        self.early_attempts.retain(|attempts| attempts.are_early_in(request.drain_began));
        request.excluded.rows.extend(self.early_attempts.iter().flat_map(|attempts| &attempts.rows));
        let mut estimates = self.estimates;
        let on_secrets = Arc::clone(&self.on_secrets);
        self.outbox.lend_pool(move |outbox| {
            let claimed = claim_batch(outbox, &mut estimates, request);
            let mut events = claimed.iter().flat_map(|claimed| &claimed.batch.events);
            // The session may be older than the table's first secret event.
            if events.any(|event| has_mark(&event.headers, SECRET)) {
                on_secrets();
            }
            Ok((estimates, claimed))
        })
    }

    fn wait_for_claim(
        &mut self,
        task: &mut Self::Claiming,
        until: Instant,
    ) -> Option<Result<ClaimResult<Claim>>> {
        let finished = self.outbox.take_back_pool(task, until)?;
        Some(finished.and_then(|(estimates, claimed)| {
            self.estimates = estimates;
            claimed
        }))
    }

    fn keep_alive(claim: &mut Claim) -> Result<Lease> {
        claim.keep_alive()
    }

    fn begin_settle(claim: Claim, settlements: Vec<(i64, Settlement)>) -> Settling {
        settle::begin(claim, settlements)
    }

    fn wait_for_settle(
        &mut self,
        task: &mut Settling,
        until: Instant,
    ) -> Option<Result<Timed<SettleResult>>> {
        let result = task.result.wait(until)?;
        if let Some(pooled) = task.pooled.take() {
            if result.is_ok() {
                self.outbox.pool.idle.push(pooled);
            }
        }
        self.early_attempts.extend(task.attempts.take());
        Some(result)
    }

    fn write_late(
        &mut self,
        due: Vec<LateConfirm>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Option<Result<PendingConfirmsResult>> {
        self.outbox.lend_pool_and_wait(move |outbox| write_confirms(outbox, &due), is_cancelled)
    }

    fn meet_peers(
        &mut self,
        own: Announcement,
        conditions: Conditions,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Option<Result<Meeting>> {
        self.outbox.lend_pool_and_wait(move |outbox| meet_peers(outbox, &own, &conditions), is_cancelled)
    }

    fn announce(&mut self, own: Announcement) {
        lock(&self.presence).own = Some(own);
    }

    fn withdraw(&mut self) {
        *lock(&self.presence) = Presence::default();
        self.outbox.close_sessions();
    }

    fn take_peers(&mut self) -> Option<Peers> {
        lock(&self.presence).peers.take()
    }
}

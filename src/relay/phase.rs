//! The phases of a drain. It claims while there is room, and winds down when a server is lost or a stop is requested.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use crate::clock;
use crate::error::{Error, Result};
use crate::outbox::{ClaimScope, Lease, Store};
use crate::publisher::{State, blocked, lost};

use super::Stop;
use super::broker::Connection;
use super::drain::Drain;
use super::flight::Flight;

/// The longest wait, before the drain looks after its claims and the request to stop.
const PATROL: Duration = Duration::from_millis(100);

/// The same while it waits for both servers, of which only one can wake it.
const PATROL_BOTH: Duration = Duration::from_millis(4);

/// The most open claims, and the most that publish at full rate.
pub(super) const FLIGHTS_MAX: usize = 4;
const WIDE_FLIGHTS_MAX: usize = 2;

/// A flight is narrow if it has fewer events sent, and followers wait for them. It does not keep the workers busy.
const NARROW: usize = 64;

/// Followers are handed back after this time, so that a long chain holds up neither its batch nor the server's vacuum.
const FOLLOWERS_MAX: Duration = Duration::from_secs(1);

/// A drain claims for one `interval`, within these bounds. It has to end: what failed in it is due again only in the next.
const DRAIN_MIN: Duration = Duration::from_secs(1);
const DRAIN_MAX: Duration = Duration::from_secs(60);

pub(super) enum Phase {
    Claiming {
        flights_max: usize,
    },
    /// Nothing more is claimed or sent. Confirms are waited for `until` then.
    WindingDown {
        until: Instant,
        error: Option<Error>,
    },
}

/// How a drain ended that met no trouble.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    NothingDue,
    Stopped,
    /// Its time or its budget ran out. More may be due.
    TimeUp,
}

impl<T: Store, C: Connection> Drain<'_, T, C> {
    /// Looks after the stop, the claims and the broker. Breaks when there is nothing more to do.
    pub(super) fn watch(&mut self, stop: &Stop) -> ControlFlow<()> {
        let grace = self.config.grace;
        // Confirms get a part of the grace; settling and closing need the rest.
        if stop.requested() {
            self.wind_down(grace / 2, None);
        }
        if self.leases.budget.is_over_by(grace / 2) {
            self.wind_down(grace / 4, None);
        }
        self.keep_claims_alive();
        self.watch_broker();
        for flight in self.flights.iter_mut().filter(|it| clock::since(it.departed) > FOLLOWERS_MAX) {
            flight.key_queues.hand_back();
        }
        let has_work = self.open_claims() > 0 || (self.room().is_some() && !self.cursor.is_over());
        if has_work { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    pub(super) fn open_claims(&self) -> usize {
        self.flights.len() + self.settling.len()
    }

    pub(super) fn next_patrol(&self, awaits_database: bool) -> Instant {
        clock::after(if awaits_database && !self.flights.is_empty() { PATROL_BOTH } else { PATROL })
    }

    /// How many rows the next claim may take; none if no claim may be taken now.
    pub(super) fn room(&mut self) -> Option<usize> {
        let Phase::Claiming { flights_max } = self.phase else { return None };
        // A commit frees its session sooner than another could be opened, and a pooler may have no other.
        // A run with a few events needs no second session at all.
        let (on_request, settles) = (self.leases.budget.on_request, !self.settling.is_empty());
        let ends_soon = settles || (!on_request && self.leases.first_took_all());
        let awaits_commit = ends_soon && (on_request || !self.leases.table.has_session());
        let is_wide = |it: &&Flight| it.sent.len() + it.ready.len() >= NARROW || !it.key_queues.any_waits();
        // Windows that have grown hold two claims. A third one fills them while the next is taken.
        let is_far = self.broker.windows() > self.config.window.saturating_mul(self.config.workers);
        let has_room = self.open_claims()
            < flights_max.min(FLIGHTS_MAX - usize::from(self.leases.budget.lends_session))
            && !awaits_commit
            && !self.broker.needs_renewal()
            && self.flights.iter().filter(is_wide).count() < WIDE_FLIGHTS_MAX + usize::from(is_far)
            && clock::since(self.began) <= self.config.interval.clamp(DRAIN_MIN, DRAIN_MAX);
        Some(self.leases.budget.rows()).filter(|rows| has_room && *rows > 0)
    }

    pub(super) fn end(&mut self, stop: &Stop) -> Result<End> {
        if let Phase::WindingDown { error: Some(error), .. } = &self.phase {
            return Err(error.clone());
        }
        let is_over = self.cursor.is_over();
        match self.broker.state() {
            _ if stop.requested() && !is_over => Ok(End::Stopped),
            // An alarm that was too short to end the drain is still the reason why events are left.
            State::Blocked { reason, .. } if self.report.left_unfinished() => Err(blocked(reason)),
            _ if is_over => Ok(End::NothingDue),
            _ => Ok(End::TimeUp),
        }
    }

    pub(super) fn claim_failed(&mut self, scope: ClaimScope, error: Error) {
        self.keep_claims_alive();
        match self.phase {
            // The server may only lack room for a second session.
            Phase::Claiming { .. } if error.is_transient() && self.open_claims() > 0 => {
                self.phase = Phase::Claiming { flights_max: 1 };
                self.report.narrowed(&error);
                self.cursor.claim_failed(scope);
            }
            _ => self.fail(error),
        }
    }

    /// A lost claim has freed its rows for other relays, so nothing more of it may be sent.
    pub(super) fn keep_claims_alive(&mut self) {
        let keep = |flight: &mut Flight| self.leases.keep_alive(flight.claim).map(|hold| flight.hold = hold);
        if let Err(error) = self.flights.iter_mut().try_for_each(keep) {
            self.fail(error);
        }
        // The application's writers wait behind it. Confirms that come after the settle are written late.
        if self.flights.iter().any(|it| it.hold == Lease::BlocksMigration) {
            self.wind_down(Duration::ZERO, None);
        }
    }

    fn watch_broker(&mut self) {
        self.report.alive(self.broker.answers());
        self.leases.budget.windows = self.broker.windows();
        let state = self.broker.state();
        self.report.broker_is(state);
        let error = match state {
            State::Lost(reason) => Some(lost(reason)),
            State::Blocked { since, reason } if clock::since(*since) > self.config.publish_timeout => {
                Some(blocked(reason))
            }
            State::Open | State::Blocked { .. } => None,
        };
        if let Some(error) = error {
            self.broker.abandon(&error.to_string());
            self.fail(error);
        }
        if matches!(self.phase, Phase::WindingDown { until, .. } if clock::now() > until) {
            self.broker.abandon("no confirm before the relay had to go on");
        }
    }

    pub(super) fn fail(&mut self, error: Error) {
        self.wind_down(Duration::MAX, Some(error));
    }

    /// Takes back what is not sent yet, and waits `limit` at most for the rest. The first error is the drain's.
    fn wind_down(&mut self, limit: Duration, why: Option<Error>) {
        let deadline = clock::after(limit.min(self.config.publish_timeout));
        match &mut self.phase {
            Phase::WindingDown { until, error } => {
                (*until, *error) = (deadline.min(*until), error.take().or(why))
            }
            Phase::Claiming { .. } => {
                self.phase = Phase::WindingDown { until: deadline, error: why };
                self.flights.iter_mut().for_each(|it| it.key_queues.hand_back());
                self.broker.cancel_unsent();
            }
        }
    }
}

/// A host may catch its observer's panic and keep the relay. The rows must not stay locked then.
impl<T: Store, C> Drop for Drain<'_, T, C> {
    fn drop(&mut self) {
        self.leases.drop_claims();
    }
}

//! The main path: broker first; then claim, send, hear, settle, until nothing is due.
//!
//! Several claims are in flight at once, each on its own database session. While one is settled and the next is taken, the
//! workers publish another. When to stop, and what to do about a lost server, is in `phase.rs`.
//! `lib.rs` lists the other files of this path.

use std::time::{Duration, Instant};

use crate::clock;
use crate::config::Settings;
use crate::error::Result;
use crate::outbox::{ClaimRequest, ClaimResult, Lease, Store};
use crate::publisher::JobResult;

use super::Stop;
use super::broker::{Broker, Connection};
use super::budget::FIRST_ROWS;
use super::cursor::Cursor;
use super::engine::Engine;
use super::flight::Flight;
use super::leases::Leases;
use super::phase::{End, Phase};
use super::report::Report;

/// How long a stop waits for a claim that is being taken, in order to hand its rows back.
const STOP_MAX: Duration = Duration::from_millis(250);

/// If the process dies in here, the server rolls back the open claims. Their events are due again, and those that the
/// broker had taken arrive twice.
pub(super) fn drain<T: Store, B: Broker>(
    engine: &mut Engine<T, B>,
    cursor: &mut dyn Cursor,
    stop: &Stop,
) -> Result<End> {
    // Broker first: nothing is claimed that could not be sent, so an outage costs no attempt.
    let mut drain = engine.connect(cursor, stop)?;
    while drain.watch(stop).is_continue() {
        while drain.claim(stop) && drain.watch(stop).is_continue() {
            drain.settle(); // frees a session for the next claim
        }
        drain.send();
        drain.receive(drain.next_patrol(!drain.settling.is_empty()));
        drain.settle();
    }
    drain.end(stop)
}

pub(super) struct Drain<'a, T: Store, C> {
    pub(super) config: &'a Settings,
    pub(super) leases: &'a mut Leases<T>,
    pub(super) broker: &'a mut C,
    /// Says where to claim next: along the table, or what stage 1 was asked for.
    pub(super) cursor: &'a mut dyn Cursor,
    pub(super) report: &'a mut Report,
    pub(super) flights: Vec<Flight>,
    /// Flights whose commit is under way. Their keys stay busy until its result is known.
    pub(super) settling: Vec<Flight>,
    pub(super) phase: Phase,
    pub(super) began: Instant,
}

impl<T: Store, C: Connection> Drain<'_, T, C> {
    /// Takes one more claim, if there is room for it and something is due.
    fn claim(&mut self, stop: &Stop) -> bool {
        let Some(rows_max) = self.room() else { return false };
        let busy_keys =
            self.flights.iter().chain(&self.settling).flat_map(|it| it.key_queues.keys()).collect();
        let next = self.cursor.next(self.config.interval, rows_max, self.open_claims() > 0, busy_keys);
        let Some(scope) = next else { return false };
        let began = clock::now();
        match self.take(ClaimRequest::new(scope.clone(), rows_max, self.began), stop) {
            Ok(Some(taken)) => {
                let (claim, batch) = self.leases.hold(taken, &scope, began);
                self.cursor.claimed(&scope, &batch, clock::since(began));
                self.report.claimed(batch.events.len(), began);
                let is_small = batch.events.len() <= FIRST_ROWS;
                self.flights.extend(claim.map(|claim| Flight::new(claim, batch)));
                if is_small {
                    self.send();
                }
                return claim.is_some();
            }
            Ok(None) => self.cursor.claim_failed(scope),
            Err(error) => self.claim_failed(scope, error),
        }
        false
    }

    /// Waits for a claim, unless a stop is requested. The open claims go on to their commit meanwhile, because this one
    /// may be waiting for them: behind a migration, or for a pooler's connection. Their results are taken in after it.
    fn take(&mut self, request: ClaimRequest, stop: &Stop) -> Result<Option<ClaimResult<T::Claim>>> {
        let (mut claiming, stop_at) = (self.leases.begin_claim(request)?, clock::after(STOP_MAX));
        // A large claim is sent only now: its messages are made while this one waits for the database.
        self.send();
        loop {
            let until = self.next_patrol(true);
            let taken = self.leases.table.claimed(&mut claiming, until);
            if taken.is_some() || (stop.requested() && clock::now() >= stop_at) {
                return taken.transpose();
            }
            let _ = self.watch(stop);
            self.receive(clock::now());
            self.begin_settles();
        }
    }

    /// Hands every event whose turn it is to the workers, and reports the new outcomes.
    fn send(&mut self) {
        self.keep_claims_alive();
        let may_send = matches!(self.phase, Phase::Claiming { .. });
        for flight in self.flights.iter_mut().filter(|it| !may_send || it.hold == Lease::Held) {
            let jobs = flight.jobs(may_send, self.config);
            if !jobs.is_empty() {
                self.broker.publish(jobs);
            }
            for (event, settlement, reason) in flight.decided.drain(..) {
                self.cursor.decided(&event, &settlement);
                self.report.decided(&event, &settlement, reason);
            }
        }
    }

    /// Takes in outcomes until a flight is complete. A confirm frees the next event of its key, which is sent at once.
    fn receive(&mut self, deadline: Instant) {
        while !self.flights.is_empty() && !self.flights.iter().any(Flight::is_complete) {
            let first = self.broker.receive(deadline);
            let is_last = first.is_none() || clock::now() >= deadline;
            for heard in std::iter::successors(first, |_| self.broker.receive(clock::now())) {
                match heard {
                    JobResult::Attempt(job, attempt) => {
                        if let Some(flight) = self.flights.iter_mut().find(|it| it.claim == job.claim) {
                            flight.receive(job.row, attempt, self.config);
                        }
                    }
                    JobResult::Late(job, receipt) => self.leases.confirmed_late(job, receipt),
                }
            }
            self.send();
            if is_last {
                return;
            }
        }
    }

    /// Begins to settle each flight whose events all have an outcome.
    fn begin_settles(&mut self) {
        while let Some(place) = self.flights.iter().position(Flight::is_complete) {
            let mut flight = self.flights.remove(place);
            let settlements = std::mem::take(&mut flight.settlements);
            self.report.completed(settlements.len(), flight.departed);
            self.leases.begin_settle(flight.claim, settlements);
            self.settling.push(flight);
        }
    }

    /// Begins to settle what is complete, and takes in the commits that have ended.
    fn settle(&mut self) {
        // A commit is waited for only when there is nothing else to do.
        let mut until = if self.flights.is_empty() { self.next_patrol(true) } else { clock::now() };
        self.begin_settles();
        for flight in std::mem::take(&mut self.settling) {
            match self.leases.settled(flight.claim, until, self.report) {
                Some(Ok(tally)) => self.cursor.settled(flight.key_queues.left(), &tally),
                Some(Err(error)) => self.fail(error),
                None => self.settling.push(flight),
            }
            until = clock::now();
        }
    }
}

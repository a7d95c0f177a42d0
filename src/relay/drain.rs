//! The main path. A drain first makes sure that the broker is connected. It then claims, publishes and settles events
//! until none is due.
//!
//! Several claims are open at once, each on its own database session, so that the channel workers publish one claim
//! while the previous one commits and the next one is being taken. `open_claim.rs` has the states of a claim, and
//! `lib.rs` lists the other files of this path. This file orders the effects; `policy` decides what becomes of an
//! event.
//!
//! A migration that locks the table waits for the open claims, and the application's writers wait behind the migration.
//! Three rules keep that wait to about the time of one claim:
//!
//! - A claim is taken on another thread. While it waits for a lock, the open claims are still published and settled.
//! - A claim takes the table lock of its settle at its start, so no migration can get between the two
//!   (`sql/claim.sql`).
//! - An old claim that still waits for the broker gives way to a migration (`outbox/claim/lease.rs`). Its events are
//!   settled as unconfirmed, and may arrive twice. The role must be able to read `pg_locks`, as all can by default.
//!
//! The wait is up to five seconds longer if the broker falls silent just as the relay asks for an exchange or opens a
//! channel, because the relay first waits for that answer.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use crate::clock::{self, Timed};
use crate::config::Settings;
use crate::error::{Error, Result};
use crate::event::Tally;
use crate::event::last_error::MissingConfirm;
use crate::outbox::claim::{Batch, ClaimRequest, ClaimScope, Lease};
use crate::outbox::inspect::Announcement;
use crate::outbox::settle::SettleResult;
use crate::outbox::store::{ClaimResult, Store};
use crate::publisher::{JobResult, State, blocked, lost};

use super::Stop;
use super::admission::{Admission, facts};
use super::broker::{Connection, Connector};
use super::claim_size::{ClaimSize, FIRST_ROWS};
use super::concurrency::{CLAIMS_MAX, DrainMode, are_workers_busy, is_memory_full, should_wait_for_session};
use super::cursor::Cursor;
use super::destinations::Destinations;
use super::engine::{Engine, end_probe, receive_late_confirms};
use super::limits::RunLimits;
use super::open_claim::{ClaimedRows, DecidedEvent, OpenClaim};
use super::pending::PendingWrites;
use super::phase::{DrainEnd, DrainPhase};
use super::report::Reporter;

/// The drain wakes up at least this often, to keep its claims alive and to notice a request to stop.
const WAKE_UP: Duration = Duration::from_millis(100);

/// The drain wakes up this often while it expects answers from both PostgreSQL and RabbitMQ. It can block on only one
/// server at a time, and must not leave the other's answer waiting.
const WAKE_UP_FOR_BOTH: Duration = Duration::from_millis(4);

/// A drain begins by waiting up to this long for confirms that earlier drains gave up on, so that their events are not
/// sent again. RabbitMQ delays confirms during a memory or disk alarm, and sends them all when the alarm ends.
const LATE_CONFIRMS_MAX: Duration = Duration::from_secs(2);

/// After a request to stop, the drain waits for a running claim query only until the query is this old. The short wait
/// lets a quick query finish, so that its rows are unlocked at once. The rows of an abandoned query stay locked until
/// PostgreSQL notices the closed session.
const CLAIM_AT_STOP_MAX: Duration = Duration::from_millis(250);

/// Events with the same ordering key are sent one at a time. Those still waiting this long after their rows were locked
/// are left to a later claim. Otherwise one busy key would keep the transaction open, which delays the commit of the
/// other events and holds up PostgreSQL's vacuum.
const KEY_WAIT_MAX: Duration = Duration::from_secs(1);

/// A claim of stage 1's held keys has this shorter limit, because the other held keys wait for it to end.
const HELD_KEY_WAIT_MAX: Duration = Duration::from_millis(200);

/// A drain takes new claims for one poll interval, kept within these limits. Even a busy drain has to end, because an
/// event that failed in one drain is tried again only in the next. While a source's move waits for the drain to end,
/// the lower limit applies.
const DRAIN_MIN: Duration = Duration::from_secs(1);
const DRAIN_MAX: Duration = Duration::from_secs(60);

/// Claims and publishes due events, in the parts of the table that `cursor` chooses. Returns once every claim has
/// ended.
///
/// If the process dies in here, PostgreSQL rolls back the open claims. Their events are due again, and those that the
/// broker had already accepted arrive twice.
pub(super) fn drain<T: Store, B: Connector>(
    engine: &mut Engine<T, B>,
    cursor: &mut dyn Cursor,
    mode: DrainMode,
    stop: &Stop,
) -> Result<DrainEnd> {
    // Connect to the broker before claiming anything, so that a broker outage uses up none of an event's attempts.
    let mut drain = Drain::begin(engine, cursor, mode, stop)?;
    drain.begin_search();
    while drain.supervise(stop).is_continue() {
        drain.begin_claim();
        drain.publish();
        drain.receive_outcomes();
        // A confirm frees the next event with the same ordering key, which is sent at once.
        drain.publish();
        drain.begin_settles();
        drain.receive_claim(stop);
        drain.finish_settles();
    }
    drain.end(stop)
}

/// The state of one drain. The borrowed fields belong to the [`Engine`], and outlive the drain.
pub(super) struct Drain<'a, T: Store, C> {
    config: &'a Settings,
    table: &'a mut T,
    broker: &'a mut C,
    pending: &'a mut PendingWrites,
    destinations: &'a mut Destinations,
    limits: &'a mut RunLimits,
    claim_size: &'a mut ClaimSize,
    last_claim_number: &'a mut u64,
    report: &'a mut Reporter,
    /// The cursor chooses where the next claim looks: along the whole table for a polling relay, or at the events that
    /// callers have named for `Stage1`.
    cursor: &'a mut dyn Cursor,
    mode: DrainMode,
    /// All open claims. A claim moves to the end of the list when it gets its rows or begins to commit. At most one
    /// claim is still waiting for its rows.
    claims: Vec<OpenClaim<T>>,
    phase: DrainPhase,
    began: Instant,
    /// The earliest time at which the drain tries to start another claim. Waits for confirms and commits also end then.
    /// After each try, this is set a short time ahead, so that the loop does not spin. It is reset to now when a claim
    /// gets rows, finishes publishing or commits, because another claim may then be possible. It is also reset when the
    /// publisher returns jobs, so that those waits do not delay them.
    next_claim_at: Instant,
}

// These are the steps of the loop in `drain`, in their order.
impl<'a, T: Store, C: Connection> Drain<'a, T, C> {
    /// Connects to the broker if necessary, and writes to the table the confirms that earlier drains could not write.
    /// Fails if another relay of the table has, or may have, another broker, and was there first.
    pub(super) fn begin<B: Connector<Connection = C>>(
        engine: &'a mut Engine<T, B>,
        cursor: &'a mut dyn Cursor,
        mode: DrainMode,
        stop: &Stop,
    ) -> Result<Self> {
        engine.maintain_broker();
        // A lost connection may still hold confirms, which must be read before it is replaced.
        engine.receive_late();
        engine.seek_admission(mode, stop)?;
        if let Some(obstacle) = engine.admission.obstacle() {
            return Err(obstacle.error());
        }

        let Engine {
            config,
            table,
            link,
            pending,
            destinations,
            limits,
            claim_size,
            last_claim_number,
            report,
            admission,
            id,
            routes_fact,
        } = engine;

        let broker = link.connect_if_needed(config, stop)?;
        report.connected_to(broker.node());
        if let (Admission::Working { since }, Some(node)) = (admission, broker.node()) {
            let facts = facts(node, id, routes_fact, mode);
            table.announce(Announcement { facts, interval: config.interval, working_since: *since });
        }
        report.record_broker_state(broker.state());

        receive_late_confirms(broker, pending, destinations, LATE_CONFIRMS_MAX);
        pending.write(table, report, stop)?;
        // Another alarm may have cut that wait short. A claim would then take events whose confirms are still to come.
        if let State::Blocked { reason, .. } = broker.state() {
            return Err(blocked(reason));
        }

        Ok(Self {
            config,
            table,
            broker,
            pending,
            destinations,
            limits,
            claim_size,
            last_claim_number,
            report,
            cursor,
            mode,
            claims: Vec::new(),
            phase: DrainPhase::Running { claims_max: CLAIMS_MAX },
            began: clock::now(),
            next_claim_at: clock::now(),
        })
    }

    fn begin_search(&mut self) {
        if self.destinations.revisit.take().is_some() {
            self.cursor.revisit();
        }
        self.cursor.begin();
    }

    /// Checks for a request to stop, for lost claims and for a failed broker connection. Returns `Break` when the drain
    /// is finished: no claim is open and none will follow.
    fn supervise(&mut self, stop: &Stop) -> ControlFlow<()> {
        // Wait for confirms during only a part of the grace period, so that time is left to commit and to close the
        // connections.
        let grace = self.config.grace;
        if stop.requested() {
            self.wind_down(grace / 2, None);
        }
        if self.limits.is_overdue_by(grace / 2) {
            self.wind_down(grace / 4, None);
        }

        self.keep_claims_alive();
        self.check_broker();
        for claim in self.claims.iter_mut().filter(|claim| claim.is_publishing()) {
            let wait_max = if claim.is_of_held_keys() { HELD_KEY_WAIT_MAX } else { KEY_WAIT_MAX };
            if clock::since(claim.rows.locked_at) > wait_max {
                claim.key_queues.release();
            }
        }

        let has_work =
            !self.claims.is_empty() || (self.rows_for_next_claim().is_some() && !self.cursor.is_over());
        if has_work { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    /// Starts the query for another claim on a second thread, if the limits allow one more claim and the cursor has a
    /// part of the table left to search.
    fn begin_claim(&mut self) {
        if self.is_claiming() || clock::now() < self.next_claim_at {
            return;
        }
        self.next_claim_at = self.wake_up_deadline();
        let Some(rows_max) = self.rows_for_next_claim() else { return };
        let busy_keys = || self.claims.iter().flat_map(|claim| claim.key_queues.keys()).collect();
        let Some(scope) = self.cursor.next(rows_max, &busy_keys) else { return };
        if let Err(error) = self.pending.check_limits() {
            return self.claim_failed(scope, error);
        }

        let mut request = ClaimRequest::new(scope.clone(), rows_max, self.began);
        request.test_update = self.pending.test_update();
        request.excluded = self.pending.excluded();
        // Skip the rows of this relay's open claims explicitly. One of them may have lost its locks unnoticed, and the
        // new claim would then send the same events again. Until they are committed, those rows also block the later
        // events of their ordering keys.
        request.excluded.rows.extend(self.claims.iter().flat_map(|claim| claim.rows.within(&scope)));
        // A claim for a caller of `Stage1` takes paused events too, because the caller must be told that the event's
        // destination is paused.
        if !matches!(scope, ClaimScope::Events(_)) {
            request.paused = self.destinations.paused();
        }
        request.excluded.rows.extend(self.destinations.rows_in_probes());

        let task = self.table.begin_claim(request);
        self.claims.push(OpenClaim::new(*self.last_claim_number + 1, scope, task));
    }

    /// Hands every ready event to the channel workers, and then reports new outcomes while the broker works.
    fn publish(&mut self) {
        self.keep_claims_alive();
        for claim in self.claims.iter_mut().filter(|claim| claim.is_publishing()) {
            let jobs = claim.take_jobs(self.phase.is_running(), self.destinations, self.config);
            for job in &jobs {
                self.report.warn_of_misspelt_header(&job.message);
            }
            if jobs.is_empty() {
                continue;
            }
            if let Some(jobs) = self.broker.publish(jobs) {
                // The publisher has waited for the broker, and any claim may have been lost meanwhile. So nothing more
                // is sent until the next call of this method has checked the claims.
                claim.returned_jobs = jobs;
                self.next_claim_at = clock::now();
                break;
            }
        }
        // During a memory or disk alarm a probe is not even sent, so its claim keeps waiting like any other.
        if let Some((job, outcome)) = self.destinations.probe_past_wait_deadline() {
            if *self.broker.state() == State::Open {
                self.broker.stop_waiting_for_probe(job, outcome);
            }
        }
        self.report_outcomes();
    }

    /// Collects the confirms and other outcomes that the publisher has ready. Blocks for the first one only if the
    /// drain has nothing else to do.
    fn receive_outcomes(&mut self) {
        if !self.is_publishing() {
            return;
        }
        let has_other_work = self.is_claiming() || self.claims.iter().any(OpenClaim::has_all_outcomes);
        let until = self
            .destinations
            .probe_wait_deadline()
            .map_or(self.next_claim_at, |at| at.min(self.next_claim_at));
        let mut next = self.broker.receive(if has_other_work { clock::now() } else { until });
        while let Some(result) = next {
            self.apply(result);
            next = self.broker.receive(clock::now());
        }
    }

    /// Starts writing and committing each claim whose events all have an outcome. A claim whose database session is
    /// lost cannot commit, and ends here.
    fn begin_settles(&mut self) {
        while let Some(index) = self.claims.iter().position(OpenClaim::has_all_outcomes) {
            let mut claim = self.claims.remove(index);
            self.next_claim_at = clock::now();
            self.report.completed(claim.settlements.len(), claim.rows.locked_at);
            claim.rows.remember_outcomes(&claim.settlements);
            self.pending.confirms.expect_late(claim.number, &claim.rows, &claim.settlements);
            match claim.lost().cloned() {
                Some(error) => self.end_claim(claim, Err(error)),
                None => self.claims.push(claim.begin_settle()),
            }
        }
    }

    /// Waits briefly for the result of the claim query, if one is running.
    ///
    /// The wait is brief because the query may be unable to finish until the other claims commit. For example, it may
    /// be queued behind a migration that waits for their locks, or need a pooler's connection that one of them holds.
    fn receive_claim(&mut self, stop: &Stop) {
        let deadline = self.wake_up_deadline();
        let Some(index) = self.claims.iter().position(OpenClaim::is_claiming) else { return };
        let mut claim = self.claims.remove(index);
        match claim.wait_for_rows(self.table, deadline) {
            Some(Ok(ClaimResult { claim: transaction, batch })) => {
                self.claim_succeeded(claim, transaction, batch);
            }
            Some(Err(error)) => self.claim_failed(claim.scope, error),
            None if stop.requested() && clock::since(claim.requested_at) >= CLAIM_AT_STOP_MAX => {
                self.cursor.claim_failed(claim.scope);
            }
            None => self.claims.push(claim),
        }
    }

    /// Ends each claim whose commit has a result. Waits for a commit only if no claim is publishing.
    fn finish_settles(&mut self) {
        // Finish no commit while a claim query is running. The query's thread has borrowed the session pool, so a
        // committed claim could not return its session. The query also relies on its lists of keys and rows to skip,
        // which a finished commit would change.
        if self.is_claiming() {
            return;
        }
        // The loop runs once for each batch of confirms, and looking for finished commits that often lowers the rate.
        // So while events are being published, look only when the next claim is due.
        if self.is_publishing() && clock::now() < self.next_claim_at {
            return;
        }

        let mut deadline = self.next_claim_at;
        let mut index = 0;
        while let Some(claim) = self.claims.get_mut(index) {
            if !claim.is_committing() {
                index += 1;
                continue;
            }
            match claim.wait_for_commit(self.table, deadline) {
                Some(result) => {
                    let claim = self.claims.remove(index);
                    self.next_claim_at = clock::now();
                    self.end_claim(claim, result);
                }
                None => index += 1,
            }
            // Only the oldest commit is waited for, so that its session can serve the next claim at once.
            deadline = clock::now();
        }
    }

    fn end(&mut self, stop: &Stop) -> Result<DrainEnd> {
        debug_assert!(self.claims.is_empty(), "a drain ends after all of its claims");
        let is_over = self.cursor.is_over();
        if !self.phase.is_running() {
            // The drain ended early, so its claims may have left unsent events in a part of the table that the cursor
            // has already passed.
            self.cursor.rewind();
        }
        if let Some(error) = self.phase.error() {
            return Err(error.clone());
        }

        let forgotten = self.destinations.drained(is_over);
        if !forgotten.is_empty() {
            self.report.forgot_silences(|silence| self.destinations.has_forgotten(silence, &forgotten));
        }
        match self.broker.state() {
            _ if stop.requested() && !is_over => Ok(DrainEnd::Stopped),
            // The broker has blocked the connection, though not yet for `publish_timeout`. Report the alarm anyway,
            // because it explains why some events are unfinished.
            State::Blocked { reason, .. } if self.report.left_unfinished() => Err(blocked(reason)),
            _ if is_over => Ok(DrainEnd::NothingDue),
            _ => Ok(DrainEnd::LimitReached),
        }
    }
}

// These methods apply the answers of both servers.
impl<T: Store, C: Connection> Drain<'_, T, C> {
    /// Handles the result of a successful claim query. `transaction` is `None` if no event was due.
    fn claim_succeeded(&mut self, mut claim: OpenClaim<T>, transaction: Option<T::Claim>, mut batch: Batch) {
        self.pending.forget(&batch.stale);
        let rows = ClaimedRows::of(&batch);
        if matches!(claim.scope, ClaimScope::Events(_)) {
            let is_open = |row| self.claims.iter().any(|other| other.rows.versions.contains_key(&row));
            self.pending.leave_out_sent(&mut batch, is_open);
        }

        self.cursor.claimed(&claim.scope, &batch, clock::since(claim.requested_at));
        self.destinations.claimed(&batch.events);
        self.report.claimed(batch.events.len(), claim.requested_at);
        let is_exhausted = transaction.is_none() && batch.more_after.is_none();
        self.next_claim_at = if is_exhausted { self.wake_up_deadline() } else { clock::now() };

        let Some(transaction) = transaction else { return };
        *self.last_claim_number = claim.number;
        self.limits.claimed(rows.versions.len());
        let is_small = batch.events.len() <= FIRST_ROWS;
        claim.begin_publishing(transaction, rows, batch);
        self.claims.push(claim);
        // A small claim is sent at once, for a low latency. A large claim is sent after the next one has been
        // requested, so that its messages are built while the database works.
        if is_small {
            self.publish();
        }
    }

    fn claim_failed(&mut self, scope: ClaimScope, error: Error) {
        self.next_claim_at = self.wake_up_deadline();
        self.keep_claims_alive();
        // Another claim still has a working session, so PostgreSQL may merely have reached its connection limit.
        // Continue with one claim at a time instead of failing.
        if self.phase.is_running() && error.is_transient() && !self.claims.is_empty() {
            self.phase = DrainPhase::Running { claims_max: 1 };
            self.report.no_second_session(&error);
            self.cursor.claim_failed(scope);
        } else {
            self.fail(error);
        }
    }

    /// Gives a result of the publisher to the claim that it belongs to.
    fn apply(&mut self, result: JobResult) {
        match result {
            JobResult::Outcome(job, outcome) => {
                if let Some(claim) = self.claims.iter_mut().find(|claim| claim.number == job.claim) {
                    claim.receive_outcome(job, outcome, self.destinations, self.config);
                }
            }
            // This confirm came after the relay had stopped waiting and recorded the outcome "unknown". Keep the
            // confirm, so that a separate transaction can mark the event as PUBLISHED.
            JobResult::Late(job, receipt) => {
                let claim = self.claims.iter().find(|claim| claim.number == job.claim);
                self.pending.confirms.keep_late(job, receipt, claim.map(|claim| &claim.rows));
            }
            JobResult::ProbeEnded(job, outcome) => end_probe(job, outcome, self.pending, self.destinations),
        }
    }

    /// Reports new outcomes to the cursor and the observers. This happens before the commit, so that an application
    /// which waits for its event in `Stage1` gets the answer sooner.
    fn report_outcomes(&mut self) {
        let decided = self.claims.iter_mut().flat_map(|claim| claim.unreported.drain(..));
        for DecidedEvent { row, settlement, reason } in decided {
            self.cursor.decided(&row, &settlement);
            self.report.decided(&row, &settlement, reason);
        }
        for row in self.claims.iter_mut().flat_map(|claim| claim.paused.drain(..)) {
            self.cursor.paused(&row);
        }
    }

    /// Ends a claim that has committed or failed, and updates the counts. Any confirm that did not reach the table is
    /// kept in memory, to be written later.
    fn end_claim(&mut self, claim: OpenClaim<T>, result: Result<Timed<SettleResult>>) {
        debug_assert!(
            claim.is_committing() || claim.lost().is_some(),
            "a claim ends by its commit or its loss"
        );
        let rows = &claim.rows;
        self.limits.refund(rows.versions.len().saturating_sub(rows.decided) as u64);
        let Timed { value: settled, took } = match result {
            Ok(committed) => committed,
            Err(error) => {
                self.pending.confirms.keep_all_of(rows);
                self.claim_size.shrink();
                return self.fail(error);
            }
        };

        let tally = Tally { claimed: rows.decided as u64, ..settled.tally };
        self.claim_size.adapt(&tally, claim.timing, took, self.broker.windows());
        self.report.settled(&tally, &settled.refused, took);
        match self.pending.keep_unwritten(rows, settled) {
            Ok(()) => self.cursor.settled(claim.key_queues.into_keys_left(), &tally),
            Err(error) => self.fail(error),
        }
    }
}

// These methods decide whether to take another claim, and how long to wait.
impl<T: Store, C: Connection> Drain<'_, T, C> {
    /// Returns the number of rows that the next claim may take, or `None` if there is no room for a claim now.
    fn rows_for_next_claim(&mut self) -> Option<usize> {
        let DrainPhase::Running { claims_max } = self.phase else { return None };
        let has_enough_claims = self.claims.len() >= claims_max.min(self.mode.claims_max())
            || is_memory_full(&self.claims, self.config.batch_bytes);
        let waits_for_session = should_wait_for_session(&self.claims, self.mode, self.table);
        let waits_for_new_connection = self.broker.needs_renewal();
        let configured_windows = self.config.window.saturating_mul(self.config.workers);
        let workers_are_busy = are_workers_busy(&self.claims, self.broker.windows() > configured_windows);
        let drain_time = match self.mode {
            // Stage 1 does not poll, and its cursor ends each drain by itself.
            DrainMode::OnRequest => DRAIN_MAX,
            _ if self.limits.move_pause.is_set() => DRAIN_MIN,
            _ => self.config.interval,
        };
        let time_is_up = clock::since(self.began) > drain_time.clamp(DRAIN_MIN, DRAIN_MAX);
        if has_enough_claims
            || waits_for_session
            || waits_for_new_connection
            || workers_are_busy
            || time_is_up
        {
            return None;
        }

        let rows_open = self.claims.iter().map(|claim| claim.rows.versions.len()).sum();
        let size = match self.mode {
            DrainMode::OnRequest => self.claim_size.rows_max,
            DrainMode::Poll | DrainMode::PollWhileMoving => self.claim_size.next(rows_open),
        };
        Some(size.min(self.limits.claimable())).filter(|rows| *rows > 0)
    }

    /// Returns the moment until which the drain may block on a server.
    fn wake_up_deadline(&self) -> Instant {
        let awaits_database = self.claims.iter().any(|claim| claim.is_claiming() || claim.is_committing());
        let wait = match (awaits_database, self.is_publishing()) {
            (true, true) => WAKE_UP_FOR_BOTH,
            // A new call of `Stage1` does not wake the drain, and must not wait for the backlog of another key.
            (false, true) if self.claims.iter().any(OpenClaim::is_of_held_keys) => WAKE_UP_FOR_BOTH,
            (true, false) | (false, true) => WAKE_UP,
            (false, false) => Duration::ZERO,
        };
        clock::after(wait)
    }

    fn is_claiming(&self) -> bool {
        self.claims.iter().any(OpenClaim::is_claiming)
    }

    fn is_publishing(&self) -> bool {
        self.claims.iter().any(OpenClaim::is_publishing)
    }
}

// These methods notice faults, and wind the drain down.
impl<T: Store, C: Connection> Drain<'_, T, C> {
    /// Sends keep-alives on the sessions of the open claims. If a session is lost, the drain winds down, because other
    /// relays may now send that claim's events.
    fn keep_claims_alive(&mut self) {
        if let Err(error) = self.claims.iter_mut().try_for_each(OpenClaim::keep_alive) {
            self.fail(error);
        }
        // A migration is waiting for a claim's locks, and PostgreSQL queues the application's inserts behind that
        // migration. Stop waiting for confirms at once, so that the claim ends and unblocks them.
        if self.claims.iter().any(|claim| claim.lease() == Some(Lease::BlocksMigration)) {
            self.wind_down(Duration::ZERO, None);
        }
    }

    /// Stops waiting for confirms if the connection is lost, has been blocked for too long, or the drain has to end.
    ///
    /// `abandon` gives every unconfirmed event the outcome "unknown", so that its claim can be settled. On a connection
    /// that is open but silent, the publisher does the same by itself after `publish_timeout`.
    fn check_broker(&mut self) {
        self.report.alive(self.broker.confirm_times());
        let state = self.broker.state();
        self.report.record_broker_state(state);
        if state.has_met_channel_limit() {
            self.destinations.use_few_channels();
        }

        let failure = match state {
            State::Lost(reason) => Some((MissingConfirm::ConnectionLost(reason.clone()), lost(reason))),
            State::Blocked { since, reason } if clock::since(*since) > self.config.publish_timeout => {
                let error = blocked(reason);
                Some((MissingConfirm::Alarm(error.to_string()), error))
            }
            State::Open | State::Blocked { .. } => None,
        };
        if let Some((why, error)) = failure {
            self.broker.abandon(&why);
            self.fail(error);
        }
        if self.phase.is_overdue() {
            self.broker.abandon(&MissingConfirm::HadToGoOn);
        }
    }

    /// Winds down because of an error. Events that are already sent get the usual `publish_timeout` for their confirms.
    fn fail(&mut self, error: Error) {
        self.wind_down(self.config.publish_timeout, Some(error));
    }

    /// Cancels the events that are not sent yet, and waits at most `limit` for the confirms of the others.
    fn wind_down(&mut self, limit: Duration, error: Option<Error>) {
        if self.phase.is_running() {
            self.claims.iter_mut().for_each(|claim| claim.key_queues.release());
            self.broker.cancel_unsent();
        }
        self.phase.wind_down(clock::after(limit.min(self.config.publish_timeout)), error);
    }
}

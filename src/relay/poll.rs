//! The loop of a polling relay: it ticks, does its chores, and waits for the next poll. The simulation runs this file
//! too, so all time comes from `clock`, and all waiting goes through [`Environment::wait`].

use std::time::{Duration, Instant};

use super::broker::Connector;
use super::concurrency::DrainMode;
use super::engine::Engine;
use super::first_confirm::FirstConfirm;
use super::limits::RunLimits;
use super::report::LogScope;
use super::walk::Walk;
use super::{Happening, Stop, Tick, subject};
use crate::clock;
use crate::error::Result;
use crate::event::Tally;
use crate::outbox::store::Store;

/// A nudge is a request to poll at once, for example after a commit. After an error, nudges start no tick for this
/// long, so that frequent commits do not make the relay hammer a failing server.
const NUDGE_PAUSE_AFTER_ERROR: Duration = Duration::from_secs(5);

/// An idle relay wakes up this often, to check the broker's connection and to report to its observers that it is alive.
const IDLE_WAKE_UP: Duration = Duration::from_secs(1);

/// A relay that stands by looks for the other relay at each poll interval, but within these limits. It ignores nudges,
/// because each look reads all locks of the server.
const LOOK_EVERY_MIN: Duration = Duration::from_secs(1);
const LOOK_EVERY_MAX: Duration = Duration::from_secs(5);

/// The parts of a poll that need threads or a real database, and that the simulation replaces.
pub(super) trait Environment<T: Store, B: Connector> {
    /// Drains the outbox, and moves the rows of the sources meanwhile.
    fn tick(&mut self, engine: &mut Engine<T, B>, walk: &mut Walk, stop: &Stop) -> Tick;

    /// Checks that a relay which stands by could work.
    fn rehearse(&mut self, engine: &mut Engine<T, B>, stop: &Stop) -> Result<()>;

    /// Passes a tick on to the relay's host, and does the chores that are due.
    fn after_tick(
        &mut self,
        engine: &mut Engine<T, B>,
        walk: &mut Walk,
        tick: &mut Tick,
        next_tick: Instant,
        stop: &Stop,
    );

    /// Waits until `until` or a request to stop. If a nudge may end the wait too, returns whether one has.
    fn wait(&self, stop: &Stop, until: Instant, nudges: Nudges) -> bool;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Nudges {
    EndTheWait,
    StayPending,
}

/// Says what a polling relay does if a working relay probably publishes to another broker.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnRefusal {
    /// The relay reports an outage until the other relay is gone, because its host must go on.
    Wait,
    Return,
}

pub(super) struct Poll<'a, T: Store, B: Connector, E> {
    pub(super) engine: &'a mut Engine<T, B>,
    pub(super) walk: &'a mut Walk,
    pub(super) environment: E,
    pub(super) stop: &'a Stop,
}

impl<T: Store, B: Connector, E: Environment<T, B>> Poll<'_, T, B, E> {
    /// Polls until the stop is requested, and returns the tally of all ticks.
    pub(super) fn run(mut self, on_refusal: OnRefusal) -> Tally {
        let stop = self.stop;
        let mut total = Tally::default();
        let mut first_confirm = FirstConfirm::new();
        let mut next_poll = clock::now();
        self.engine.report.logs = LogScope::Summaries;
        self.engine.limits = RunLimits::default();
        self.walk.begin_polling(self.engine.config.interval);

        while !stop.requested() {
            let checked = first_confirm.before_tick(self.engine, stop);
            let mut tick = match checked.and_then(|()| self.engine.seek_admission(DrainMode::Poll, stop)) {
                Ok(()) if on_refusal == OnRefusal::Return && self.engine.admission.refusal().is_some() => {
                    break;
                }
                Ok(()) if self.engine.admission.obstacle().is_some() => self.stand_by(),
                Ok(()) => self.environment.tick(self.engine, self.walk, stop),
                Err(error) => self.engine.tick_without_drain(self.walk, Err(error), stop),
            };
            tick.more |= first_confirm.after_tick(self.engine, &tick.tally);

            let next = self.next_tick(&tick, &mut next_poll);
            let deferred = self.walk.deferred_until().filter(|at| *at < next && tick.trouble.is_none());
            let until = deferred.unwrap_or(next);
            self.environment.after_tick(self.engine, self.walk, &mut tick, until, stop);
            total += tick.tally;

            let is_woken = self.idle(&tick, until);
            self.walk.set_between_polls(deferred.is_some() && !is_woken && clock::now() < next);
        }
        total
    }

    /// Returns the tick of a relay that `admission.rs` keeps from working. Such a relay claims, moves and purges
    /// nothing. It counts as ready if it could publish, because a rollout ends the old relay only once the new one is
    /// ready. If the other relay probably has another broker, the tick fails, so that no rollout replaces that relay.
    fn stand_by(&mut self) -> Tick {
        let findings =
            Vec::from_iter(self.engine.admission.obstacle().map(|obstacle| obstacle.standing_by()));
        self.engine.report.found(subject::OTHER_RELAYS, findings);
        let result = match self.engine.admission.refusal() {
            Some(error) => Err(error),
            None => self.environment.rehearse(self.engine, self.stop),
        };
        self.engine.tick_without_drain(self.walk, result, self.stop)
    }

    /// Returns the time of the next tick: the next poll, or sooner if more events are due or a server has an outage.
    ///
    /// A poll that became due during the tick is skipped, because the drain has found its events. But the drain does
    /// not look at the sources, so a poll that became due after the end of their move still runs.
    fn next_tick(&mut self, tick: &Tick, next_poll: &mut Instant) -> Instant {
        let now = clock::now();
        let interval = self.engine.config.interval;
        if self.engine.admission.obstacle().is_some() {
            return now + interval.clamp(LOOK_EVERY_MIN, LOOK_EVERY_MAX);
        }

        let covered_until = self.engine.limits.moved_until.take().unwrap_or(now);
        // A tick between two polls only continues a paused search. If a poll became due during such a tick, that poll
        // must still run.
        while *next_poll <= covered_until && !self.walk.is_between_polls() {
            *next_poll += interval;
        }
        match self.engine.report.health.retry_after(interval) {
            _ if tick.more => now,
            Some(pause) => (*next_poll).min(now + pause),
            None => *next_poll,
        }
    }

    /// Waits until `until`, or until a nudge asks for an earlier poll. Returns whether a nudge has ended the wait.
    fn idle(&mut self, tick: &Tick, until: Instant) -> bool {
        if self.engine.admission.obstacle().is_some() {
            return self.wait_in_steps(until, Nudges::StayPending);
        }
        if tick.trouble.is_some() {
            // Later nudges do start a tick, because a new commit may mean that the outage is over.
            self.wait_in_steps(until.min(clock::after(NUDGE_PAUSE_AFTER_ERROR)), Nudges::StayPending);
        }

        let is_woken = self.wait_in_steps(until, Nudges::EndTheWait);
        if is_woken {
            self.walk.nudged();
            self.engine.report.emit(Happening::Woken);
        }
        is_woken
    }

    /// Waits in short steps, and returns whether a nudge has ended the wait. A lost connection also ends the wait, so
    /// that the next tick opens a new one, and so does the end of a probe.
    fn wait_in_steps(&mut self, until: Instant, nudges: Nudges) -> bool {
        loop {
            let is_lost = self.engine.maintain_broker();
            self.engine.report.idle();
            if is_lost || self.engine.watch_probes() {
                return false;
            }
            if self.environment.wait(self.stop, until.min(clock::after(IDLE_WAKE_UP)), nudges) {
                return true;
            }
            if self.stop.requested() || clock::now() >= until {
                return false;
            }
        }
    }
}

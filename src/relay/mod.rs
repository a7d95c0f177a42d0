//! The relay publishes the outbox's due events at every poll. It runs on a background thread or on the caller's thread.
//!
//! # With a loop of one's own
//! [`Relay::run`] and [`Relay::spawn`] poll by themselves. An application that already has a main loop calls
//! [`Relay::tick`] in that loop instead. A tick publishes the events that are due, and then returns:
//! ```no_run
//! use std::time::{Duration, Instant};
//! use outboxd::Settings;
//! use outboxd::relay::{Relay, Stop};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let settings = Settings::builder("postgres://shop@localhost/shop", "amqp://shop@localhost").build()?;
//! let stop = Stop::new(); // Give a clone to the code that shuts the host down.
//! let mut relay = Relay::with(settings);
//! while !stop.requested() {
//!     // The host does its other work here.
//!     let tick = relay.tick(&stop);
//!     if let Some(trouble) = tick.trouble {
//!         eprintln!("{}", trouble.error); // No event is lost, and the next tick tries again.
//!     }
//!     stop.wait_until(Instant::now() + Duration::from_secs(30));
//! }
//! relay.close();
//! # Ok(())
//! # }
//! ```
//! [`Relay::drain`] is for a program that starts, publishes the due events, and exits. It also retries after transient
//! errors.
//!
//! A panic of an [observer](Relay::observed_by) reaches the caller of `tick`, `drain` or `run`, who may catch it and go
//! on using the relay. In a relay that runs on its own thread, such a panic ends the relay, and the handle's status
//! reports it.

// These files are the main path. Read them first.
mod drain;
mod open_claim;
mod poll;

// These modules serve the main path: they say where and how much to claim, keep the order per key, survive faults, and
// report to the log and the observers.
mod admission;
mod broker;
mod claim_size;
mod concurrency;
mod cursor;
mod destinations;
mod engine;
mod environment;
mod first_confirm;
mod key_queues;
mod limits;
mod link;
mod pending;
mod phase;
mod report;
mod sources;
mod tick;
mod walk;

// `chores` has the work between two ticks, such as retention. `host` has the alternatives to `Relay::run` (a background
// thread, stage 1, a dry run), and also LISTEN/NOTIFY. `stop` lets the caller stop the relay.
mod chores;
mod host;
mod stop;

pub(crate) mod subject;

use std::time::{Duration, Instant};

use crate::clock::{self, Throttle};
use crate::config::Settings;
use crate::error::{Error, Server};
use crate::event::Tally;
use crate::outbox::Outbox;
use crate::outbox::claimer::Claimer;
use crate::outbox::operate::may_hide_rows;
use crate::outbox::table::advice::quick_findings;
use crate::source::Mover;

pub use crate::error::finding::{Finding, State};
pub use crate::event::reason::Reason;
pub use host::answer::Answer;
pub use host::background::{RelayHandle, Stopped};
pub use host::preview::{Plan, Preview, Previewed, preview_with};
pub(crate) use host::preview::{Sample, ShownMessage, preview_each, sample};
pub use host::progress::Status;
pub use host::stage1::Stage1;
pub use host::wake::WakeUp;
pub use report::happening::Contact;
pub use report::happening::Happening;
pub use report::health::Trouble;
pub use stop::Stop;

use broker::RabbitMq;
use chores::{Chores, Cue, Eraser, INSPECT_MIN};
use destinations::State as DestinationState;
use engine::Engine;
use environment::{OnTick, Real};
use limits::RunLimits;
use poll::{OnRefusal, Poll};
use report::LogScope;
use sources::Sources;
use walk::Walk;

/// A tick waits for the first probe after a timeout, so that a broker which is slow but well gets its events in the
/// same tick. A process that exits afterwards also waits for the other probes, unless their queue is known to be
/// silent.
const AWAITED_BY_TICK: [DestinationState; 1] = [DestinationState::PossiblySilent];
const AWAITED_BEFORE_EXIT: [DestinationState; 3] =
    [DestinationState::PossiblySilent, DestinationState::Untried, DestinationState::Undecided];

/// The result of [`Relay::tick`] or [`Relay::drain`].
#[derive(Debug, Clone)]
#[non_exhaustive]
#[must_use = "a tick reports an outage and the events that it has left only in this result"]
pub struct Tick {
    /// The number of events with each kind of outcome.
    pub tally: Tally,
    /// True if a request to stop ended the tick, while more events may be due.
    pub stopped: bool,
    /// True if the tick reached its limit on time or events, while more events may be due.
    pub more: bool,
    /// The error that ended the tick early, or that has kept events from a drain. No event is lost by it: every event
    /// that was not settled is due again.
    pub trouble: Option<Trouble>,
}

impl Tick {
    /// Returns whether no error, limit or stop has ended the work, and the tally [leaves no work](Tally::leaves_work).
    /// After [`Relay::drain`], this means that nothing is left to do for the events that were due.
    pub fn is_complete(&self) -> bool {
        self.trouble.is_none() && !self.leaves_work()
    }

    /// Returns whether events were refused or may still be due, apart from those that an error has kept.
    pub(crate) fn leaves_work(&self) -> bool {
        self.stopped || self.more || self.tally.leaves_work()
    }

    fn has_trouble_at(&self, server: Server) -> bool {
        self.trouble.as_ref().is_some_and(|trouble| trouble.error.server() == server)
    }
}

/// The relay for one table and one broker. It keeps its connections to both from tick to tick.
///
/// Any number of relays may work on one table, in one process or in many. They share nothing but the table, and must
/// publish to the same broker. A new relay claims nothing while a working one has, or may have, another broker. Its
/// ticks then fail with [`Kind::Configuration`](crate::error::Kind::Configuration), and it is not ready. `run` and
/// `spawn` stand by without an error in two cases only: if a cluster at the same hosts has another name, and if the new
/// relay has no routes while the working one has some.
/// `docs/scaling.md` says when relays cannot see each other.
///
/// | way to run | returns | applies `retention` and `listen` | checks the table |
/// |---|---|---|---|
/// | [`spawn`](Self::spawn) | at once, with a handle | yes | yes |
/// | [`run`](Self::run) | after a request to stop | yes | yes |
/// | [`drain`](Self::drain) | when nothing is due, at its limit, or at a lasting error | no | for row security |
/// | [`tick`](Self::tick) | when nothing is due, or at any error | no | no |
///
/// The check of the table logs problems that cause no error, such as a missing index, or row security that hides all
/// events. A host of `tick` or `drain` gets them from [`outbox().advice()`](Outbox::advice). It deletes old events with
/// [`Outbox::purge`]; only a `retention` of zero works in all four ways.
///
/// All four ways erase the payloads of finished [secret](crate::NewEvent::secret) events. `spawn` and `run` do so about
/// twice a minute, on one more database session, and the others before they return.
///
/// If every exchange of the routes is missing, a new `spawn` or `run` holds their events back, while repeated calls of
/// `drain` or `tick` make them DEAD. The man page outboxd-run(1) has the conditions.
///
/// `tick` does not return the error of a [source](crate::config::Source), such as a missing privilege. Its host learns
/// of that error from the log, [`Monitor::readiness`](crate::Monitor::readiness) or [`Happening::Findings`].
pub struct Relay {
    engine: Engine,
    walk: Walk,
    sources: Sources,
    eraser: Eraser,
    /// The moment at which [`Relay::once`] has found no problem of the table.
    found_sound: Option<Instant>,
}

impl std::fmt::Debug for Relay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relay").field("config", &self.engine.config).finish_non_exhaustive()
    }
}

impl Relay {
    /// Creates a relay, without connecting and without starting a thread. The relay connects at its first tick.
    pub fn with(settings: Settings) -> Self {
        let eraser = Eraser::new();
        let of_claimer = eraser.clone();
        let claimer = Claimer::noting_secrets(&settings, move || of_claimer.cue(Cue::Secrets));
        let engine = Engine::on(claimer, RabbitMq, settings);
        Self { engine, walk: Walk::new(), sources: Sources::default(), eraser, found_sound: None }
    }

    /// Returns the relay's [`Outbox`], with which an operator lists, retries, skips and purges events.
    pub fn outbox(&mut self) -> &mut Outbox {
        &mut self.engine.table.outbox
    }

    /// Returns the object that moves rows from source tables into the outbox, or `None` if no source is configured.
    pub(crate) fn mover(&self) -> Option<&Mover> {
        if self.engine.config.sources.is_empty() { None } else { Some(&self.sources.mover) }
    }

    /// Returns why the last tick has left rows in a source. The error's kind is `Unpublished` if only some rows cannot
    /// be moved.
    pub(crate) fn source_error(&self) -> Option<Error> {
        self.sources.error()
    }

    /// Registers an observer: a callback that receives every [`Happening`] of the relay, on the relay's thread. A relay
    /// has no observer by default, and may have several.
    ///
    /// The callback must be quick, so it should only count or pass things on. While it runs, no confirm is received and
    /// no claim is kept alive, and PostgreSQL ends a claim that is idle for `claim_max_idle`.
    ///
    /// ```no_run
    /// use std::sync::Arc;
    /// use std::sync::atomic::{AtomicU64, Ordering};
    /// use outboxd::Settings;
    /// use outboxd::policy::Settlement;
    /// use outboxd::relay::{Happening, Relay};
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let settings = Settings::builder("postgres://shop@localhost/shop", "amqp://shop@localhost").build()?;
    /// let dead = Arc::new(AtomicU64::new(0));
    /// let counter = Arc::clone(&dead);
    /// let relay = Relay::with(settings).observed_by(move |happening| {
    ///     if let Happening::Decided { settlement: Settlement::Dead { .. }, .. } = happening {
    ///         counter.fetch_add(1, Ordering::Relaxed);
    ///     }
    /// });
    /// let handle = relay.spawn()?;
    /// # drop(handle);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn observed_by(mut self, observer: impl FnMut(Happening<'_>) + Send + 'static) -> Self {
        self.add_observer(observer);
        self
    }

    pub(crate) fn add_observer(&mut self, observer: impl FnMut(Happening<'_>) + Send + 'static) {
        self.engine.report.observers.push(Box::new(observer));
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.engine.config
    }

    /// Polls until `stop` is requested, and returns the tally of all ticks. The first poll is at once. Later polls come
    /// at every poll interval and at every nudge (a request to poll now). With the setting `listen`, a commit of new
    /// events is such a nudge. Polls that a long tick missed are skipped. During an outage the relay tries again before
    /// the next poll.
    ///
    /// The relay also logs a summary of its work at most once a minute, and purges old events if `retention` is set.
    /// After the request to stop it finishes or releases the events in flight, which takes `grace` at most as long as
    /// the database answers.
    pub fn run(&mut self, stop: &Stop) -> Tally {
        self.poll(stop, OnRefusal::Wait, &|_, _, _| {})
    }

    /// Works like [`Relay::run`], for a process that does nothing else.
    ///
    /// # Errors
    /// Before this relay began to work, it has met one that certainly publishes to another broker.
    pub(crate) fn run_unless_refused(&mut self, stop: &Stop) -> Result<Tally, Error> {
        let total = self.poll(stop, OnRefusal::Return, &|_, _, _| {});
        match self.engine.admission.refusal() {
            Some(error) => Err(error),
            None => Ok(total),
        }
    }

    fn poll(&mut self, stop: &Stop, on_refusal: OnRefusal, on_tick: OnTick<'_>) -> Tally {
        // Other relays may wait on the caller's signal, and each clone gets every nudge.
        let stop = &stop.clone();
        let _wake_up = self.wake_up(stop);
        let Self { engine, walk, sources, eraser, .. } = self;
        let chores = Chores::start(&engine.config, eraser);
        let source_checks = Throttle::new(0, chores::inspection_pause(&engine.config));
        let environment = Real { sources, eraser, chores, source_checks, on_tick };
        Poll { engine, walk, environment, stop }.run(on_refusal)
    }

    /// If `listen` is set, starts a listener that wakes the relay when new events are committed.
    fn wake_up(&self, stop: &Stop) -> Option<WakeUp> {
        if !self.engine.config.listen {
            return None;
        }
        match WakeUp::start_calling(&self.engine.config, stop, Stop::nudge_alone) {
            Ok(wake_up) => Some(wake_up),
            Err(error) => {
                log::error!("cannot listen for commits: {error}; the relay continues by polling");
                None
            }
        }
    }

    /// Publishes due events until none is left, a server fails, or `stop` is requested. This is for an application that
    /// has its own main loop.
    ///
    /// A tick has no other limit, so fast writers can keep it busy. The application has to wait between ticks, and to
    /// log the [error](Tick::trouble) itself.
    ///
    /// Each tick searches the whole table, as `outboxd once` does. So it reads all events that wait behind a blocked
    /// key, while [`Relay::run`] skips those at most polls.
    pub fn tick(&mut self, stop: &Stop) -> Tick {
        self.tick_within(stop, None, None)
    }

    /// Works like [`Relay::tick`], but claims at most `events` events, and none once `time` is over. Events in flight
    /// at that moment are finished, or released when half of `grace` has passed after `time`. [`Tick::more`] says that
    /// one of these limits ended the tick.
    ///
    /// Moving the rows of a [source](crate::config::Source) uses this time too, so if `time` is shorter than a move, no
    /// event is published.
    ///
    /// An event that is claimed a second time, because its connection was lost before it was sent, counts once.
    pub fn tick_within(&mut self, stop: &Stop, time: Option<Duration>, events: Option<u64>) -> Tick {
        self.engine.report.logs = LogScope::Events;
        let until = time.map(clock::after);
        self.engine.limits = RunLimits::new(until, events);
        let mut tick = self.tick_while(Ok(()), stop, &AWAITED_BY_TICK, |tick, engine| {
            tick.more && !engine.limits.are_reached()
        });
        self.erase(&mut tick, stop, until);
        tick
    }

    /// Works like [`Relay::tick_within`], for a process that exits afterwards.
    pub(crate) fn once(&mut self, stop: &Stop, time: Option<Duration>, events: Option<u64>) -> Tick {
        self.engine.report.logs = LogScope::Events;
        let until = time.map(clock::after);
        self.engine.limits = RunLimits::new(until, events);
        let is_sound = chores::is_sound(&mut self.engine, stop);
        self.found_sound = (is_sound == Ok(true)).then(Instant::now);
        let mut tick = self.tick_while(is_sound.map(drop), stop, &AWAITED_BEFORE_EXIT, |tick, engine| {
            tick.more && !engine.limits.are_reached()
        });
        if tick.has_trouble_at(Server::Broker) {
            self.eraser.cue(Cue::NoSession);
        }
        self.erase(&mut tick, stop, until);
        tick
    }

    /// Returns the problems of the table after [`Relay::once`], which has ended with `trouble`. The table is not
    /// checked again if it had no problem at the start of a short run.
    pub(crate) fn table_findings(&mut self, trouble: Option<&Trouble>) -> Result<Vec<Finding>, Error> {
        let was_sound = self.found_sound.is_some_and(|at| at.elapsed() < INSPECT_MIN);
        if was_sound && trouble.is_none() {
            return Ok(Vec::new());
        }
        quick_findings(self.outbox())
    }

    /// Erases secret events at the end of a tick. Like the events in flight, this gets half of `grace` after `until`.
    fn erase(&mut self, tick: &mut Tick, stop: &Stop, until: Option<Instant>) {
        if stop.requested() || tick.has_trouble_at(Server::Database) {
            return;
        }
        let stop = stop.alias();
        let overtime = self.engine.config.grace / 2;
        let is_cancelled = move || stop.requested() || until.is_some_and(|until| until.elapsed() > overtime);
        self.eraser.erase_now(&mut self.engine.table.outbox, is_cancelled);
        self.eraser.count_expired(tick, &mut self.engine.report);
    }

    /// Publishes events until none is due, and retries after transient errors and after a rejected login at the
    /// broker. Claims nothing after `limit` or a request to stop, and then finishes the events in flight. This is for a
    /// program that publishes the due events and exits.
    ///
    /// Returns the tally of all ticks, and the error of the last tick. There is also an error if a
    /// [source](crate::config::Source) cannot be read or has a row that cannot be moved, or if row security has no
    /// policy for the role. A policy that shows no event is no error, because the role may be that of an idle tenant.
    ///
    /// An event that the broker refuses is only counted in the tally. So let the program succeed only if the result
    /// [is complete](Tick::is_complete).
    pub fn drain(&mut self, stop: &Stop, limit: Duration) -> Tick {
        let until = clock::after(limit);
        self.engine.report.logs = LogScope::Outages;
        self.engine.limits = RunLimits::new(Some(until), None);
        let mut tick = self.tick_while(Ok(()), stop, &AWAITED_BEFORE_EXIT, |tick, engine| {
            let left = until.saturating_duration_since(Instant::now());
            let pause = if tick.more { Some(Duration::ZERO) } else { engine.report.health.retry_after(left) };
            pause.is_some_and(|pause| pause < left && !stop.wait_until(clock::after(pause)))
        });
        self.erase(&mut tick, stop, Some(until));
        if tick.trouble.is_none() {
            tick.trouble = self.sources.error().map(Trouble::new);
        }
        // A claimed event shows that the role has its policies.
        if !tick.is_complete() || tick.tally.claimed > 0 {
            return tick;
        }

        let look = |outbox: &mut Outbox| may_hide_rows(outbox, &["select", "update"]);
        match self.outbox().lend_pool_and_wait(look, || stop.requested() || Instant::now() >= until) {
            Some(result) => tick.trouble = result.err().map(Trouble::new),
            None if stop.requested() => tick.stopped = true,
            None => tick.more = true,
        }
        tick
    }

    /// Runs ticks until `again` returns false, and no probe of a destination in one of the states `awaited` is answered
    /// any more. Returns the last tick, with its tally replaced by the sum over all ticks. If the caller's
    /// `connecting` has failed, the first tick only reports that.
    fn tick_while(
        &mut self,
        mut connecting: Result<(), Error>,
        stop: &Stop,
        awaited: &[DestinationState],
        again: impl Fn(&Tick, &mut Engine) -> bool,
    ) -> Tick {
        self.engine.pending.confirms.begin_run();
        self.walk.begin_thorough_run();

        let mut total = Tally::default();
        let probes_ended_before = self.engine.destinations.probes_ended_late;
        let mut may_reconnect = true;
        let tick = loop {
            let tick = match std::mem::replace(&mut connecting, Ok(())) {
                Ok(()) => self.sources.tick(&mut self.engine, &mut self.walk, stop),
                failed => self.engine.tick_without_drain(&mut self.walk, failed, stop),
            };
            total += tick.tally;
            if again(&tick, &mut self.engine) {
                continue;
            }
            if tick.trouble.is_some() || !self.engine.destinations.is_probing(awaited) {
                break tick;
            }
            if self.engine.wait_for_probes(awaited, stop) {
                continue;
            }
            // If no connection has confirmed anything, another node may do better. One more try is enough,
            // because a queue that is silent would make each try take another `publish_timeout`.
            let has_sent_nothing = total.published == 0 && self.engine.is_connection_lost();
            if !has_sent_nothing || !may_reconnect {
                break tick;
            }
            may_reconnect = false;
        };

        let mut tally = self.engine.pending.confirms.end_run(total);
        self.remove_double_counts(&mut tally, probes_ended_before);
        Tick { tally, ..tick }
    }

    /// Removes a count for each event whose probe ended late, because such an event is counted as unconfirmed and again
    /// when it is published. Events that are still in the table keep their count. `probes_ended_before` is the number
    /// of probes that had ended late when the run began.
    fn remove_double_counts(&self, tally: &mut Tally, probes_ended_before: u64) {
        let destinations = &self.engine.destinations;
        let still_unconfirmed = destinations.unanswered().max(destinations.revisit.is_some().into());
        let removable = tally.unconfirmed.saturating_sub(still_unconfirmed);
        let counted_twice = removable.min(destinations.probes_ended_late - probes_ended_before);
        tally.unconfirmed -= counted_twice;
        tally.claimed -= counted_twice;
    }

    /// Finds out whether the broker accepts messages, for a caller that had no events to send. RabbitMQ announces an
    /// alarm only to connections that publish, so this method publishes a message that reaches no queue, and waits two
    /// seconds for the answer. If the RabbitMQ user may not publish that message, an alarm goes unnoticed.
    pub(crate) fn check_alarms(&mut self) -> Option<Trouble> {
        self.engine.check_alarms()
    }

    /// Closes the broker's connection with AMQP's closing handshake, within two seconds. Dropping a relay instead
    /// closes the socket abruptly, which RabbitMQ logs as a warning.
    pub fn close(self) {
        self.engine.close();
    }
}

#[cfg(test)]
mod tests;

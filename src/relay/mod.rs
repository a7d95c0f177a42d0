//! The relay: drains the outbox at every poll, on a thread of its own or on yours.
//!
//! # With a loop of one's own
//! [`Relay::run`] and [`Relay::start`] poll by themselves. A host that has a loop already calls [`Relay::tick`] in it:
//! ```no_run
//! use std::time::{Duration, Instant};
//! use outboxd::config::Config;
//! use outboxd::relay::{Relay, Stop};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let config = Config::new("postgres://shop@localhost/shop", "amqp://shop@localhost")?;
//! let stop = Stop::new(); // a clone of it is for whoever ends the host
//! let mut relay = Relay::new(config);
//! while !stop.requested() {
//!     // The host's other work, and then:
//!     let tick = relay.tick(&stop);
//!     if let Some(trouble) = tick.trouble {
//!         eprintln!("{}", trouble.error); // nothing is lost; the next tick tries again
//!     }
//!     stop.wait_until(Instant::now() + Duration::from_secs(30));
//! }
//! relay.close();
//! # Ok(())
//! # }
//! ```
//! [`Relay::drain`] is for a host that runs, works off what is due, and ends: it also goes on over trouble that passes.
//!
//! A panic of the [observer](Relay::observed_by) is the caller's in these two and in `run`; a caller that catches it may
//! go on with the relay. On a thread of ours it ends the relay, and is told.

// These two files are the main path. Read them first.
mod drain;
mod open_claim;

// These modules serve the main path: they say where and how much to claim, keep the order per key, survive faults, and
// report to the log and the observers.
mod broker;
mod claim_size;
mod concurrency;
mod cursor;
mod engine;
mod key_queues;
mod limits;
mod link;
mod pending;
mod phase;
mod report;
mod sources;
mod tick;
mod walk;

// Other ways in, and the way out.
mod host;
mod stop;

use std::time::{Duration, Instant};

use crate::clock;
use crate::config::Config;
use crate::config::Settings;
use crate::event::Tally;
use crate::outbox::Outbox;
use crate::source::Mover;

pub use crate::error::finding::{Finding, State};
pub use crate::event::reason::Reason;
pub use host::background::{RelayHandle, Status, Stopped};
pub use host::preview::{Plan, Preview, Previewed, preview, preview_with};
pub use host::stage1::{Answer, Stage1};
pub use host::wake::WakeUp;
pub use report::happening::Contact;
pub use report::happening::Happening;
pub use report::health::Trouble;
pub use stop::Stop;

use engine::Engine;
use host::retention::Retention;
use limits::RunLimits;
use report::Logs;
use sources::Sources;
use walk::Walk;

/// How long a server in trouble is left alone, however often someone nudges.
const NUDGED_AGAIN: Duration = Duration::from_secs(5);

/// How often a relay that waits looks at the broker's connection, and shows that it is alive.
const LOOK_AROUND: Duration = Duration::from_secs(1);

/// Looking for flaws takes a dozen round trips. It is done after so many poll intervals, within these limits.
const INSPECT_POLLS: u32 = 25;
const INSPECT_MIN: Duration = Duration::from_secs(5);
const INSPECT_MAX: Duration = Duration::from_secs(50);

/// What a tick did, or a drain.
#[derive(Debug, Clone)]
pub struct Tick {
    /// How many events ended how.
    pub tally: Tally,
    /// Whether it was asked to stop while more may be due.
    pub stopped: bool,
    /// Whether it reached its bound on time or events while more may be due.
    pub more: bool,
    /// What else ended it early. Nothing is lost by it: whatever was not settled is due again.
    pub trouble: Option<Trouble>,
}

/// The relay: one table, one broker, and the sessions on both, which it keeps from tick to tick.
///
/// Any number of them may work on one table, in one process or in many, with equal or different configurations. Nothing
/// is shared between them.
pub struct Relay {
    engine: Engine,
    walk: Walk,
    sources: Sources,
    retention: Retention,
    /// When `run` last looked for flaws of the table.
    inspected: Option<Instant>,
}

impl std::fmt::Debug for Relay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relay").field("config", &self.engine.config).finish_non_exhaustive()
    }
}

impl Relay {
    /// A relay that has not spoken to any server yet, and has no thread. It opens its sessions when it first ticks.
    pub fn new(config: Config) -> Self {
        Self::with(config.into())
    }

    /// The same, with the options of a [`Builder`](crate::config::Builder).
    pub fn with(config: Settings) -> Self {
        Self {
            engine: Engine::new(config),
            walk: Walk::new(),
            sources: Sources::default(),
            retention: Retention::default(),
            inspected: None,
        }
    }

    /// The table, for looking at it, and for what an operator does by hand.
    pub fn outbox(&mut self) -> &mut Outbox {
        &mut self.engine.table
    }

    /// What it knows of its sources; none if it has none.
    pub(crate) fn mover(&self) -> Option<&Mover> {
        Some(&self.sources.mover).filter(|_| !self.engine.config.sources.is_empty())
    }

    /// Has `watch` told what happens, on the thread that the relay works on. Default: nobody.
    ///
    /// It must be quick: while it is busy, no confirm is taken in and no claim is kept alive, and a claim that nobody
    /// keeps alive is lost after `claim_max_idle`. So it should only count, or pass things on. There may be several.
    ///
    /// ```no_run
    /// use std::sync::Arc;
    /// use std::sync::atomic::{AtomicU64, Ordering};
    /// use outboxd::config::Config;
    /// use outboxd::policy::Settlement;
    /// use outboxd::relay::{Happening, Relay};
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let config = Config::new("postgres://shop@localhost/shop", "amqp://shop@localhost")?;
    /// let dead = Arc::new(AtomicU64::new(0));
    /// let counter = Arc::clone(&dead);
    /// let relay = Relay::new(config).observed_by(move |happening| {
    ///     if let Happening::Decided { settlement: Settlement::Dead { .. }, .. } = happening {
    ///         counter.fetch_add(1, Ordering::Relaxed);
    ///     }
    /// });
    /// let handle = relay.spawn()?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn observed_by(mut self, watch: impl FnMut(Happening<'_>) + Send + 'static) -> Self {
        self.engine.report.observers.push(Box::new(watch));
        self
    }

    /// Polls until `stop` is requested: the first time at once, then at every poll interval, and when it is
    /// nudged, as a commit does with [`Config::listen`]. Polls that a long tick missed are skipped. During an
    /// outage it tries again before the next poll. Returns the tally of all ticks.
    ///
    /// It also logs what a tick did, and purges where `retention` is set. After the request it finishes or hands back
    /// what is in flight, which takes `grace` at most, as long as the database answers.
    pub fn run(&mut self, stop: &Stop) -> Tally {
        self.run_reporting(stop, |_| {})
    }

    /// Runs, and calls `on_tick` after each tick.
    fn run_reporting(&mut self, stop: &Stop, mut on_tick: impl FnMut(&Tick)) -> Tally {
        let _wake_up = self.wake_up(stop);
        let mut total = Tally::default();
        let mut beat = Instant::now();
        self.engine.report.logs = Logs::Summaries;
        self.engine.limits = RunLimits::default();
        while !stop.requested() {
            let tick = self.sources.tick(&mut self.engine, &mut self.walk, stop);
            total += tick.tally;
            on_tick(&tick);
            self.inspect(&tick, stop);
            let next = self.next_tick(&tick, &mut beat);
            self.idle(&tick, next, stop);
        }
        total
    }

    /// Looks for what a migration may do to the table without causing an error, such as dropping an index.
    fn inspect(&mut self, tick: &Tick, stop: &Stop) {
        let pause = (INSPECT_POLLS * self.engine.config.interval).clamp(INSPECT_MIN, INSPECT_MAX);
        let is_down = tick.trouble.as_ref().is_some_and(|it| !it.error.may_be_of_table());
        if is_down || stop.requested() || self.inspected.is_some_and(|at| at.elapsed() < pause) {
            return;
        }
        // A failure here is the next tick's to report.
        if let Some(Ok(findings)) = self.outbox().interruptible(Outbox::findings, || stop.requested()) {
            self.engine.report.found("table", findings);
        }
        self.inspected = Some(Instant::now());
    }

    /// When to tick again: at the next poll, or sooner where more is due or a server has an outage.
    fn next_tick(&self, tick: &Tick, beat: &mut Instant) -> Instant {
        let (now, interval) = (Instant::now(), self.engine.config.interval);
        while *beat <= now {
            *beat += interval;
        }
        match self.engine.report.health.retry_after(interval) {
            _ if tick.more => now,
            Some(pause) => (*beat).min(now + pause),
            None => *beat,
        }
    }

    /// Purges, if there is time for it, and rests until `next` or a nudge.
    fn idle(&mut self, tick: &Tick, next: Instant, stop: &Stop) {
        if tick.stopped || tick.trouble.is_some() {
            // A nudge may mean that the trouble is over. It is heeded, but not at once.
            let earliest = next.min(Instant::now() + NUDGED_AGAIN);
            self.rest(stop, earliest, |until| stop.wait_until(until));
        } else if let Some(retention) = self.engine.config.retention {
            let alive = || self.engine.report.emit(Happening::Alive);
            self.retention.purge(&mut self.engine.table, retention, stop, next, alive);
        }
        if self.rest(stop, next, |until| stop.wait_for_nudge(until)) {
            self.engine.report.emit(Happening::Woken);
        }
    }

    /// Waits `until` then, in short steps. Returns true as soon as `wait` does. A lost connection ends the rest too, so
    /// that the next tick opens another.
    fn rest(&mut self, stop: &Stop, until: Instant, wait: impl Fn(Instant) -> bool) -> bool {
        loop {
            let is_lost = self.engine.maintain_broker();
            self.engine.report.idle();
            if is_lost {
                return false;
            }
            if wait(until.min(Instant::now() + LOOK_AROUND)) {
                return true;
            }
            if stop.requested() || Instant::now() >= until {
                return false;
            }
        }
    }

    /// Starts listening for commits, if `listen` is set.
    fn wake_up(&self, stop: &Stop) -> Option<WakeUp> {
        let config = Some(&self.engine.config).filter(|it| it.listen)?;
        WakeUp::start_with(config, stop).inspect_err(|error| log::error!("{error}; the relay polls")).ok()
    }

    /// Drains what is due, as often as it takes until nothing is, a server is in trouble, or `stop` is requested. For a
    /// host with a loop of its own.
    ///
    /// It has no other limit, so fast writers can keep it busy. The host waits between ticks, and logs
    /// [trouble](Tick::trouble) itself.
    pub fn tick(&mut self, stop: &Stop) -> Tick {
        self.tick_within(stop, None, None)
    }

    /// Like [`Relay::tick`], but claims nothing once `time` is over, and at most `events` events; what is in flight then is
    /// finished, or handed back when half of `grace` has passed after `time`. [`Tick::more`] says that it ended for one of these.
    ///
    /// An event that is claimed a second time, because its connection was lost before it was sent, counts once.
    pub fn tick_within(&mut self, stop: &Stop, time: Option<Duration>, events: Option<u64>) -> Tick {
        self.engine.report.logs = Logs::Events;
        self.engine.limits = RunLimits::new(time.map(clock::after), events);
        self.tick_while(stop, |tick, engine| tick.more && !engine.limits.are_reached())
    }

    /// Ticks until nothing is due, also over trouble that passes; claims nothing after `limit`, or once `stop` is
    /// requested, and finishes what is in flight then. For a host that works off what is due and ends.
    ///
    /// Returns the tally of all ticks, and the last one's trouble.
    pub fn drain(&mut self, stop: &Stop, limit: Duration) -> Tick {
        let until = clock::after(limit);
        self.engine.report.logs = Logs::Trouble;
        self.engine.limits = RunLimits::new(Some(until), None);
        self.tick_while(stop, |tick, engine| {
            let left = until.saturating_duration_since(Instant::now());
            let pause = if tick.more { Some(Duration::ZERO) } else { engine.report.health.retry_after(left) };
            pause.is_some_and(|pause| pause < left && !stop.wait_until(clock::after(pause)))
        })
    }

    /// Ticks as long as `again` says so. Returns the last tick, with the tally of all.
    fn tick_while(&mut self, stop: &Stop, again: impl Fn(&Tick, &Engine) -> bool) -> Tick {
        self.engine.pending.confirms.begin_run();
        let mut total = Tally::default();
        loop {
            let tick = self.sources.tick(&mut self.engine, &mut self.walk, stop);
            total += tick.tally;
            if !again(&tick, &self.engine) {
                return Tick { tally: self.engine.pending.confirms.end_run(total), ..tick };
            }
        }
    }

    /// Finds out whether the broker takes messages, after a run that had none to send. A broker tells only publishers of
    /// an alarm, so this publishes a message to no queue, and waits two seconds for the answer. A user without that right
    /// learns nothing.
    #[doc(hidden)]
    pub fn probe_broker(&mut self) -> Option<Trouble> {
        self.engine.probe_broker()
    }

    /// Ends the broker's session in order, within two seconds; the database's need no goodbye. A relay that is dropped
    /// instead ends it by force, which the broker notes in its log.
    pub fn close(self) {
        self.engine.close();
    }
}

#[cfg(test)]
mod tests;

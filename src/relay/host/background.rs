//! A relay on a thread of its own, for applications that have other things to do.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use crate::config::Config;
use crate::error::Result;
use crate::event::Tally;

use super::thread::Thread;
use crate::relay::{Relay, Stop, Tick, Trouble};

/// How long the drop of a handle waits for its thread, at most; less when `grace` is shorter.
const DROP_MAX: Duration = Duration::from_secs(2);

/// How a relay in the background is doing: what a health check looks at.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// What it has done since it was started, up to the last tick that has ended.
    pub total: Tally,
    /// When its last tick ended, by this machine's clock; none before the first. A tick may take as long as `interval`,
    /// and longer while a server does not answer.
    pub last_tick: Option<SystemTime>,
    /// What keeps it from working, if anything does: it goes on trying.
    pub trouble: Option<Trouble>,
    /// What it panicked over, be it a bug or the observer: it has ended then, and is to be started again.
    pub panicked: Option<String>,
}

/// How a relay ended. Nothing is lost whichever way.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Stopped {
    /// In order; what it has done since it was started.
    Ended(Tally),
    /// By a panic, now or before: a bug, or the observer's.
    Panicked(String),
    /// Not in time: its thread is left behind, and ends by itself when its server answers or a limit passes. What it had
    /// claimed is due again then, or after `claim_max_idle`.
    LeftBehind,
}

/// A handle on a relay in the background, which any thread may use.
///
/// Dropping it stops the relay, and waits two seconds for it at most (`grace`, if that is less): keep it for as long as
/// the relay is to run.
#[derive(Debug)]
pub struct RelayHandle {
    stop: Stop,
    status: Arc<Mutex<Status>>,
    /// None once it was stopped: nothing is left for the drop to wait for.
    thread: Option<Thread>,
    drop_timeout: Duration,
}

impl Relay {
    /// Starts a relay on a thread of its own, which works as [`Relay::run`] does. Returns at once, before any server was
    /// spoken to.
    ///
    /// # Errors
    /// The operating system gives no thread. That a server cannot be reached is no error: see [`RelayHandle::status`].
    pub fn start(config: Config) -> Result<RelayHandle> {
        Self::new(config).spawn()
    }

    /// The same for a relay that was made before, with an observer perhaps.
    ///
    /// # Errors
    /// As [`Relay::start`].
    pub fn spawn(self) -> Result<RelayHandle> {
        let drop_timeout = DROP_MAX.min(self.engine.config.grace);
        let stop = Stop::new();
        let status = Arc::new(Mutex::new(Status::default()));
        let thread_stop = stop.clone();
        let thread_status = Arc::clone(&status);
        let panic_status = Arc::clone(&status);
        let thread = Thread::start(
            "outboxd-relay",
            move || work(self, &thread_stop, &thread_status),
            move |reason| {
                // First, because the host's log may be what panicked.
                lock(&panic_status).panicked = Some(reason.clone());
                log::error!("the relay in the background ended by a panic: {reason}");
            },
        )?;
        Ok(RelayHandle { stop, status, thread: Some(thread), drop_timeout })
    }
}

fn work(mut relay: Relay, stop: &Stop, status: &Mutex<Status>) {
    let on_tick = |tick: &Tick| {
        let mut status = lock(status);
        status.total += tick.tally;
        status.last_tick = Some(SystemTime::now());
        status.trouble.clone_from(&tick.trouble);
    };
    relay.run_reporting(stop, on_tick);
    relay.close();
}

impl RelayHandle {
    /// Makes it look at the table now, instead of at the next poll; if it is at work, once more after that. Any number of
    /// nudges is one. While a server is in trouble, it is heard 5 s after the last try at the earliest.
    ///
    /// It looks for what is due: with `min_age` at its default of 30 s, that is not what was committed just now.
    pub fn nudge(&self) {
        self.stop.nudge();
    }

    /// How it is doing. Never waits for a server.
    pub fn status(&self) -> Status {
        lock(&self.status).clone()
    }

    /// Stops it, and waits `limit` for it at most: it finishes or hands back what is in flight, and says goodbye.
    ///
    /// With nothing in flight that takes milliseconds, with [`Config::listen`] up to a quarter of a second. Otherwise it
    /// waits for the confirms of what is sent, for half of `grace` (10 s by default) or for `publish_timeout`, whichever
    /// is less; a `limit` of `grace` or more lets it end in order where the servers do.
    pub fn stop(mut self, limit: Duration) -> Stopped {
        self.stop.request();
        let ended = self.thread.take().is_none_or(|thread| thread.ends_within(limit));
        let status = self.status();
        match status.panicked {
            Some(reason) => Stopped::Panicked(reason),
            None if ended => Stopped::Ended(status.total),
            None => Stopped::LeftBehind,
        }
    }
}

impl Drop for RelayHandle {
    fn drop(&mut self) {
        self.stop.request();
        if let Some(thread) = &self.thread {
            thread.ends_within(self.drop_timeout);
        }
    }
}

fn lock(status: &Mutex<Status>) -> MutexGuard<'_, Status> {
    status.lock().unwrap_or_else(PoisonError::into_inner)
}

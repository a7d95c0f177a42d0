//! Runs a relay on a background thread. The application gets a handle with which it can trigger a poll, read the
//! relay's status, and stop the relay.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use crate::config::Config;
use crate::error::Result;
use crate::event::Tally;

use super::thread::Thread;
use crate::relay::{Relay, Stop, Tick, Trouble};

/// Dropping a handle waits at most this long for the relay's thread, or for `grace` if that is shorter.
const DROP_MAX: Duration = Duration::from_secs(2);

/// The status of a background relay, for use in a health check.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// The outcomes of all ticks that the relay has completed since it started.
    pub total: Tally,
    /// When the relay's last tick ended, by this machine's clock. This is `None` until the first tick ends. A tick may
    /// take as long as `interval`, and longer while a server does not answer.
    pub last_tick: Option<SystemTime>,
    /// The current outage, if there is one. The relay keeps retrying by itself.
    pub trouble: Option<Trouble>,
    /// The panic message, if the relay or an observer has panicked. The relay has then ended, and the application
    /// should start a new one.
    pub panicked: Option<String>,
}

/// Says how a background relay ended. No event is lost in any of these cases.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Stopped {
    /// The relay shut down cleanly. The tally counts all outcomes since it started.
    Ended(Tally),
    /// The relay or an observer panicked with this message, during the stop or earlier.
    Panicked(String),
    /// The relay did not end within the time limit given to [`RelayHandle::stop`]. Its thread keeps running, and ends
    /// by itself when the server answers or a timeout passes. Other relays can take its claimed events from then on, or
    /// after `claim_max_idle`.
    LeftBehind,
}

/// A handle on a background relay. Any thread may use the handle.
///
/// Keep the handle for as long as the relay should run. Dropping the handle stops the relay, and waits at most two
/// seconds for it, or `grace` if that is shorter.
#[derive(Debug)]
pub struct RelayHandle {
    stop: Stop,
    status: Arc<Mutex<Status>>,
    /// This is `None` after [`RelayHandle::stop`], so that the drop does not wait for the thread a second time.
    thread: Option<Thread>,
    drop_timeout: Duration,
}

impl Relay {
    /// Starts a relay on a background thread, where it works as [`Relay::run`] does. Returns at once, without
    /// connecting to any server.
    ///
    /// # Errors
    /// Fails if the operating system cannot start a thread. An unreachable server is not an error here;
    /// [`RelayHandle::status`] reports it.
    pub fn start(config: Config) -> Result<RelayHandle> {
        Self::new(config).spawn()
    }

    /// Works like [`Relay::start`] for an existing relay, such as one that has an observer.
    ///
    /// # Errors
    /// Fails if the operating system cannot start a thread.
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
                // Store the message before logging it, because the application's logger may be the code that panicked.
                lock(&panic_status).panicked = Some(reason.clone());
                log::error!("the background relay panicked and has stopped: {reason}");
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
    /// Makes the relay poll the table now instead of at the next poll. A busy relay polls once more when it has
    /// finished. Several nudges count as one. During an outage, a nudge takes effect no sooner than 5 s after the last
    /// attempt.
    ///
    /// The poll finds only events that are due. With `min_age` at its default of 30 s, an event that was just committed
    /// is not due yet.
    pub fn nudge(&self) {
        self.stop.nudge();
    }

    /// Returns the relay's current status. This never waits for a server.
    pub fn status(&self) -> Status {
        lock(&self.status).clone()
    }

    /// Stops the relay, and waits at most `limit` for it to end. The relay settles or releases its claimed events, and
    /// closes its broker connection.
    ///
    /// An idle relay stops within milliseconds, or within a quarter of a second with [`Config::listen`]. A busy relay
    /// waits for the confirms of the messages that it has sent, for half of `grace` (10 s by default) or for
    /// `publish_timeout`, whichever is shorter. A `limit` of `grace` or more is enough for a clean shutdown, as long as
    /// the servers answer.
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

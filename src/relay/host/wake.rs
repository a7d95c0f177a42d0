//! Wakes the relay when PostgreSQL notifies it of a commit (LISTEN/NOTIFY). The listener has its own thread and
//! database session.
//!
//! A notification only makes the relay poll early, so a missed one merely delays an event until the next poll. A
//! session can stop receiving notifications without any error, and behind a transaction pooler it never receives any.
//! The listener therefore tests itself with a NOTIFY from another session. If that test fails, it logs one warning,
//! closes its session, and tries again later.

use std::time::{Duration, Instant};

use ulid::Ulid;

use crate::config::Settings;
use crate::error::{Kind, Result};
use crate::outbox::listen::Listener;
use crate::shell;

use super::thread::Thread;
use crate::relay::Stop;

/// The listening thread checks at this interval whether it should stop.
const STOP_CHECK_EVERY: Duration = Duration::from_millis(250);

/// At this interval, the listener sends itself a NOTIFY from a new session, to test that notifications still arrive.
///
/// The test also detects a server that is shutting down, because such a server rejects new sessions. The listener then
/// closes its own session, so that the shutdown does not wait for it.
const TEST_EVERY: Duration = Duration::from_secs(30);

/// The listener gives up its session if a test notification that it sent to itself has not arrived after this long.
const TEST_MAX: Duration = Duration::from_secs(5);

/// The listener tests itself with notifications whose payload begins with this prefix. Every other notification means
/// that events were committed.
const TEST: &str = "test ";

/// The listener waits this long before it reconnects, if its session failed before any test notification had arrived.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);
/// The listener waits this long before it reconnects, if the lost session had been receiving notifications.
const PAUSE_AFTER_WORKING: Duration = Duration::from_millis(500);

/// Dropping a [`WakeUp`] waits at most this long for its thread. The wait is also limited to a fifth of `grace`, so
/// that a frozen server cannot use up the time for the shutdown.
const DROP_MAX: Duration = Duration::from_secs(1);

/// Listens for commits of events, and calls [`Stop::nudge`] so that the relay polls at once. The table needs the
/// trigger of `outboxd init --notify`. A `WakeUp` listens until it is dropped or the stop is requested.
///
/// [`Relay::run`](crate::relay::Relay::run) starts a `WakeUp` by itself when `listen` is set. Start your own if you
/// call [`Relay::tick`](crate::relay::Relay::tick) in your own loop, and wait with [`Stop::wait_for_nudge`].
#[derive(Debug)]
#[must_use = "dropping the listener ends its session"]
pub struct WakeUp {
    ended: Stop,
    thread: Thread,
    drop_timeout: Duration,
}

impl WakeUp {
    /// Starts listening, even if the setting `listen` is off. After a database error, the listener logs the error and
    /// reconnects.
    ///
    /// # Errors
    /// Fails if the operating system cannot start a thread.
    pub fn start_with(settings: &Settings, stop: &Stop) -> Result<Self> {
        Self::start_calling(settings, stop, Stop::nudge)
    }

    pub(in crate::relay) fn start_calling(
        settings: &Settings,
        stop: &Stop,
        nudge: fn(&Stop),
    ) -> Result<Self> {
        let ended = Stop::new();
        let mut listening = ListenLoop {
            listener: Listener::new(&settings.database, settings.listen_url.as_ref()),
            interval: settings.interval,
            stop: stop.alias(),
            nudge,
            ended: ended.clone(),
            logged: None,
            trigger_checked: false,
        };
        let thread = Thread::start(
            "outboxd-listen",
            move || listening.run(),
            |_| log::error!("the thread that listens for commits panicked; the relay continues by polling"),
        )?;
        Ok(Self { ended, thread, drop_timeout: DROP_MAX.min(settings.grace / 5) })
    }
}

impl Drop for WakeUp {
    fn drop(&mut self) {
        self.ended.request();
        self.thread.ends_within(self.drop_timeout);
    }
}

/// The state of the listening thread.
struct ListenLoop {
    listener: Listener,
    interval: Duration,
    /// The signal that the relay waits on between polls. The listener calls `nudge` on it to start a poll at once.
    stop: Stop,
    nudge: fn(&Stop),
    /// A second signal, which ends only the listening thread. Dropping the [`WakeUp`] triggers it.
    ended: Stop,
    /// The state that was logged last. It keeps the listener from logging one state twice in a row.
    logged: Option<ListenState>,
    /// Whether the listener has checked for the table's NOTIFY trigger. It warns of a missing trigger only once.
    trigger_checked: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ListenState {
    /// A test notification has arrived.
    Working,
    /// The session is open, but a test notification did not arrive.
    Silent,
    /// Listening failed with an error of this kind. A new kind gets a new warning, because it needs a different fix.
    Failed(Kind),
}

impl ListenLoop {
    fn run(&mut self) {
        while !self.is_over() {
            let mut has_worked = false;
            let result = self.listen(&mut has_worked);
            self.listener.close();
            let pause = match result {
                _ if self.is_over() => return,
                Ok(()) => {
                    self.warn_once(ListenState::Silent, &self.silence_warning(has_worked));
                    if has_worked { PAUSE_AFTER_WORKING } else { TEST_EVERY }
                }
                // The loss of a working session needs no warning. If the next session fails too, that failure is
                // logged.
                Err(error) if has_worked => {
                    log::debug!("not receiving commit notifications: {error}; trying again");
                    PAUSE_AFTER_WORKING
                }
                Err(error) => {
                    self.warn_once(
                        ListenState::Failed(error.kind()),
                        &format!("not receiving commit notifications: {error}"),
                    );
                    PAUSE_AFTER_FAILURE
                }
            };
            self.ended.wait_until(Instant::now() + pause);
        }
    }

    /// Listens until the thread should stop or a test notification fails to arrive. Sets `has_worked` once any test
    /// notification arrives.
    fn listen(&mut self, has_worked: &mut bool) -> Result<()> {
        let has_trigger = self.listener.open()?;
        if !self.trigger_checked && !has_trigger {
            let channel = self.listener.channel();
            let init = shell::outboxd("init --notify", self.listener.table());
            log::warn!(
                "listening on {channel}, but the table has no NOTIFY trigger: \
                 unless your writers notify or use two-phase commit, run {init}"
            );
        }
        self.trigger_checked = true;

        // Make the relay poll once now, because events may have been committed while no session was listening.
        (self.nudge)(&self.stop);
        let mut test: Option<(String, Instant)> = None;
        let mut test_at = Instant::now();
        while !self.is_over() && test.as_ref().is_none_or(|(_, sent)| sent.elapsed() < TEST_MAX) {
            if Instant::now() >= test_at {
                let message = format!("{TEST}{}", Ulid::generate());
                self.listener.notify(&message)?;
                test = Some((message, Instant::now()));
                test_at = Instant::now() + TEST_EVERY;
            }

            let messages = self.listener.wait(STOP_CHECK_EVERY)?;
            if messages.iter().any(|message| !message.starts_with(TEST)) {
                (self.nudge)(&self.stop);
            }
            if test.as_ref().is_some_and(|(message, _)| messages.contains(message)) {
                test = None;
                *has_worked = true;
            }
            if *has_worked && self.logged != Some(ListenState::Working) {
                self.logged = Some(ListenState::Working);
                log::info!("receiving commit notifications on {}", self.listener.channel());
            }
        }
        Ok(())
    }

    fn is_over(&self) -> bool {
        self.ended.requested() || self.stop.requested()
    }

    /// Returns the warning for a test notification that did not arrive.
    fn silence_warning(&self, has_worked: bool) -> String {
        let channel = self.listener.channel();
        if has_worked {
            return format!(
                "the session that listens on {channel} gets no notifications: \
                 a NOTIFY from another session did not arrive within {TEST_MAX:?}; reconnecting"
            );
        }

        let advice = if self.listener.is_at_outbox() {
            "if database_url names a pooler, set listen_url to the database server's direct address"
        } else {
            "check that listen_url names the same database as database_url, and does not go through a pooler"
        };
        format!(
            "listening on {channel} does not work: \
             a NOTIFY from another session did not arrive within {TEST_MAX:?}; {advice}"
        )
    }

    /// Logs `warning` if `state` differs from the state that was logged last. A repeat is logged at debug level.
    fn warn_once(&mut self, state: ListenState, warning: &str) {
        if self.logged != Some(state) {
            self.logged = Some(state);
            log::warn!("{warning}; polling every {} meanwhile", humantime::format_duration(self.interval));
        } else {
            log::debug!("still: {warning}");
        }
    }
}

//! Waking the relay when a commit is told (LISTEN/NOTIFY), on a thread and a session of its own.
//!
//! It only ever nudges: what it does not hear, the next poll finds. A listener can go deaf without an error, behind a
//! transaction pooler from the start. So it is tested, with a NOTIFY from another session; one that does not hear it is
//! said once, given up, and tried again by and by.

use std::time::{Duration, Instant};

use ulid::Ulid;

use crate::config::Config;
use crate::config::Settings;
use crate::error::{Kind, Result};
use crate::outbox::Listener;
use crate::shell;

use super::thread::Thread;
use crate::relay::Stop;

/// How often the listening thread looks whether it is to end.
const STOP_CHECK_EVERY: Duration = Duration::from_millis(250);

/// How often the listener is tested. The test opens a session, so a server that is asked to shut down, which takes no
/// new ones, loses the listener too instead of waiting for it.
const TEST_EVERY: Duration = Duration::from_secs(30);

/// How long a test's message may take.
const TEST_MAX: Duration = Duration::from_secs(5);

/// What a test's message begins with. Whatever else is told is a commit.
const TEST: &str = "test ";

/// The pause after a try that failed, and after one that had worked.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);
const PAUSE_AFTER_WORKING: Duration = Duration::from_millis(500);

/// How long the drop waits for the thread; less when `grace` is short, which a frozen server must not use up.
const DROP_MAX: Duration = Duration::from_secs(1);

/// Nudges a [`Stop`] when an event is committed, until it is dropped or the stop is requested.
///
/// [`Relay::run`](crate::relay::Relay::run) has one when `listen` is set. It is for hosts that have a loop of their own around
/// [`Relay::tick`](crate::relay::Relay::tick), and wait on [`Stop::wait_for_nudge`].
#[derive(Debug)]
pub struct WakeUp {
    ended: Stop,
    thread: Thread,
    drop_timeout: Duration,
}

impl WakeUp {
    /// Starts listening, whatever [`Config::listen`] says. It goes on over failures, and logs them.
    ///
    /// # Errors
    /// The operating system gives no thread.
    pub fn start(config: &Config, stop: &Stop) -> Result<Self> {
        Self::start_with(&config.clone().into(), stop)
    }

    pub(crate) fn start_with(config: &Settings, stop: &Stop) -> Result<Self> {
        let ended = Stop::new();
        let mut listening = ListenLoop {
            listener: Listener::new(&config.database, config.listen_url.as_ref()),
            interval: config.interval,
            stop: stop.clone(),
            ended: ended.clone(),
            logged: None,
            trigger_checked: false,
        };
        let thread = Thread::start(
            "outboxd-listen",
            move || listening.run(),
            |_| log::error!("listening for commits ended by a panic; the relay polls"),
        )?;
        Ok(Self { ended, thread, drop_timeout: DROP_MAX.min(config.grace / 5) })
    }
}

impl Drop for WakeUp {
    fn drop(&mut self) {
        self.ended.request();
        self.thread.ends_within(self.drop_timeout);
    }
}

struct ListenLoop {
    listener: Listener,
    interval: Duration,
    stop: Stop,
    ended: Stop,
    /// What was said last, so that it is said once.
    logged: Option<ListenState>,
    /// The trigger was looked for. A missing one is warned of once.
    trigger_checked: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ListenState {
    Working,
    Silent,
    /// Another kind of it is worth another word: it is fixed elsewhere.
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
                // A connection that was lost is worth no word when the next one works.
                Err(error) if has_worked => {
                    log::debug!("commits are not heard: {error}; trying again");
                    PAUSE_AFTER_WORKING
                }
                Err(error) => {
                    self.warn_once(
                        ListenState::Failed(error.kind()),
                        &format!("commits are not heard: {error}"),
                    );
                    PAUSE_AFTER_FAILURE
                }
            };
            self.ended.wait_until(Instant::now() + pause);
        }
    }

    /// Listens until it is to end, or a test does not arrive. `has_worked` says then whether any did.
    fn listen(&mut self, has_worked: &mut bool) -> Result<()> {
        let has_trigger = self.listener.open()?;
        if !std::mem::replace(&mut self.trigger_checked, true) && !has_trigger {
            let (channel, table) = (self.listener.channel(), self.listener.table());
            let init = shell::outboxd("init --notify", table);
            log::warn!("listening on {channel}, but the table has no NOTIFY trigger: run {init}");
        }
        // What was committed while nobody listened.
        self.stop.nudge();
        let mut test: Option<(String, Instant)> = None;
        let mut test_at = Instant::now();
        while !self.is_over() && test.as_ref().is_none_or(|(_, sent)| sent.elapsed() < TEST_MAX) {
            if Instant::now() >= test_at {
                let message = format!("{TEST}{}", Ulid::generate());
                self.listener.tell(&message)?;
                test = Some((message, Instant::now()));
                test_at = Instant::now() + TEST_EVERY;
            }
            let messages = self.listener.wait(STOP_CHECK_EVERY)?;
            if messages.iter().any(|it| !it.starts_with(TEST)) {
                self.stop.nudge();
            }
            *has_worked |= test.take_if(|(message, _)| messages.contains(message)).is_some();
            if *has_worked && self.logged.replace(ListenState::Working) != Some(ListenState::Working) {
                log::info!("commits are heard on {}", self.listener.channel());
            }
        }
        Ok(())
    }

    fn is_over(&self) -> bool {
        self.ended.requested() || self.stop.requested()
    }

    fn silence_warning(&self, has_worked: bool) -> String {
        let channel = self.listener.channel();
        if has_worked {
            return format!(
                "the session that listens on {channel} gets no notifications: a NOTIFY from another session did not arrive within \
                 {TEST_MAX:?}; listening on a new one"
            );
        }
        let advice = if self.listener.is_at_outbox() {
            "is a transaction pooler in between? set listen_url to an address that leads to the server directly"
        } else {
            "does listen_url lead to the database that database_url leads to, and to the server directly?"
        };
        format!(
            "listening on {channel} is of no use: a NOTIFY from another session did not arrive within {TEST_MAX:?}; \
             {advice}"
        )
    }

    fn warn_once(&mut self, state: ListenState, warning: &str) {
        if self.logged.replace(state) != Some(state) {
            log::warn!("{warning}; polling every {} meanwhile", humantime::format_duration(self.interval));
        } else {
            log::debug!("still: {warning}");
        }
    }
}

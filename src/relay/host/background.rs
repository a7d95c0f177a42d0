//! Runs a relay on a background thread. The application gets a handle with which it can trigger a poll, wait for
//! its events, read the relay's status, and stop the relay.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::error::{Result, Server};
use crate::event::Tally;

use super::flush::flush;
use super::progress::{Shared, Status};
use super::thread::Thread;
use crate::policy::Settlement;
use crate::publisher;
use crate::relay::poll::OnRefusal;
use crate::relay::{Contact, Happening, Relay};

/// Dropping a handle waits at most this long for the relay's thread, or for `grace` if that is shorter.
const DROP_MAX: Duration = Duration::from_secs(2);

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

/// A handle on a background relay. Threads share it by reference, or in an `Arc`. To [stop](Self::stop) the relay, join
/// those threads and take the handle back with `Arc::into_inner`.
///
/// Keep the handle for as long as the relay should run. Dropping the handle stops the relay, and waits at most two
/// seconds for it, or `grace` if that is shorter.
#[must_use = "dropping the handle stops the relay"]
pub struct RelayHandle {
    shared: Arc<Shared>,
    /// This is `None` after [`RelayHandle::stop`], so that the drop does not wait for the thread a second time.
    thread: Option<Thread>,
}

/// The settings are left out, because a route's headers may hold secrets.
impl fmt::Debug for RelayHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RelayHandle").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl Relay {
    /// Starts the relay on a background thread, where it works as [`Relay::run`] does. Returns at once, without
    /// connecting to any server. Keep the handle in a variable, because dropping it stops the relay.
    ///
    /// # Errors
    /// Fails if the operating system cannot start a thread. An unreachable server is not an error here;
    /// [`RelayHandle::status`] reports it.
    pub fn spawn(self) -> Result<RelayHandle> {
        let shared = Arc::new(Shared::new(self.settings().clone()));
        let of_thread = Arc::clone(&shared);
        let of_panic = Arc::clone(&shared);
        let thread = Thread::start(
            "outboxd-relay",
            move || work(self, &of_thread),
            move |reason| {
                // Store the message before logging it, because the application's logger may be the code that panicked.
                of_panic.progress().status.panicked = Some(reason.clone());
                log::error!("the background relay panicked and has stopped: {reason}");
            },
        )?;
        Ok(RelayHandle { shared, thread: Some(thread) })
    }
}

fn work(mut relay: Relay, shared: &Arc<Shared>) {
    let of_observer = Arc::clone(shared);
    relay.add_observer(move |happening| match happening {
        Happening::Decided { settlement: Settlement::Published(_), .. } => {
            of_observer.has_published.store(true, Ordering::SeqCst);
        }
        Happening::Contact { server: Server::Broker, contact } => {
            of_observer.progress().alarm = match contact {
                Contact::Blocked(reason) => Some(publisher::blocked(reason)),
                _ => None,
            };
        }
        _ => {}
    });
    relay.poll(&shared.stop, OnRefusal::Wait, &|engine, mover, tick| shared.record(engine, mover, tick));
    relay.close();
}

impl RelayHandle {
    /// Makes the relay poll the table now instead of at the next poll. A busy relay polls once more when it has
    /// finished. Several nudges count as one. During an outage, a nudge takes effect no sooner than 5 s after the last
    /// attempt.
    ///
    /// The poll finds only events that are due. With `min_age` at its default of 30 s, an event that was just committed
    /// is not due yet. If another relay is sending an earlier event of the same ordering key, this relay keeps asking
    /// for that key for five seconds.
    pub fn nudge(&self) {
        self.shared.stop.nudge();
    }

    /// Makes the relay poll now, and waits until every event that was due at the call has been tried, or for about
    /// `limit`. Use it at the end of a short program, in a test, and before [`stop`](Self::stop). It opens a database
    /// session and reads all unfinished rows, so it is too costly for each request.
    ///
    /// `Ok` means that the events which were committed before the call, by any writer, are published, or have expired
    /// or been skipped. The call ignores scheduled events and those behind them, events that were DEAD before this
    /// relay started, and later events unless they become DEAD. An event that waits behind a DEAD one always counts as
    /// left.
    ///
    /// Under row security, `Ok` covers only the events that the relay's role sees. Until this relay has published an
    /// event, the call fails if that role sees no row of a table that has been written to, even if it has no events.
    ///
    /// With a source, the call first waits until the relay has caught up with that table, so stop any writers that are
    /// faster than the relay. `Ok` does not cover a source's rows that are locked or cannot be moved, nor the later
    /// rows of their ordering keys. The log names the rows that cannot be moved.
    ///
    /// A flush does not override `min_age`, and does not wait for it either. It reports a younger event as left, so set
    /// `min_age` to zero, or do without a flush if you use [`Stage1`](crate::Stage1).
    ///
    /// # Errors
    /// The error says what the call last saw left in the outbox, and why. No event is lost, and the event may be
    /// another writer's, so an error is no reason to repeat your transaction. If events were refused, are too young, or
    /// were not reached in time, its kind is [`Unpublished`](crate::error::Kind::Unpublished). Otherwise it has the
    /// kind of the relay's outage, and names that outage. A memory or disk alarm of the broker counts as one. The call
    /// waits for an unavailable server, but not after a rejected login. It also fails at once if the broker's
    /// connection is lost between sending an event and its confirm.
    pub fn flush(&self, limit: Duration) -> Result<()> {
        flush(&self.shared, limit)
    }

    /// Returns the relay's current status. This never waits for a server.
    pub fn status(&self) -> Status {
        self.shared.progress().status.clone()
    }

    /// Stops the relay, and waits at most `limit` for it to end. The relay settles or releases its claimed events, and
    /// closes its broker connection. It claims no further events, so call [`flush`](Self::flush) first to send the last
    /// ones.
    ///
    /// An idle relay stops within milliseconds, or within a quarter of a second with the setting `listen`. A busy relay
    /// waits for the confirms of the messages that it has sent, for half of `grace` (10 s by default) or for
    /// `publish_timeout`, whichever is shorter. A `limit` of `grace` or more is enough for a clean shutdown, as long as
    /// the servers answer.
    pub fn stop(mut self, limit: Duration) -> Stopped {
        self.shared.stop.request();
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
        let Some(thread) = &self.thread else { return };
        self.shared.stop.request();
        log::info!("the relay stops, because its RelayHandle was dropped");
        thread.ends_within(DROP_MAX.min(self.shared.settings.grace));
    }
}

//! How a lane starts, when it counts as stalled, and what it hands back when it exits.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};

use crate::confirm::Ledger;
use crate::publisher::amiquip::convert::Closed;
use crate::publisher::suspects::SuspectWindow;
use crate::publisher::{Job, Session};

use super::{Lane, Update};

/// How many timeouts a lane waits for a confirm while other lanes get theirs.
const PATIENCE: u32 = 8;

/// What a lane is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duty {
    /// It keeps a window of messages in flight.
    Window,
    /// It sends suspects, within a window of their own.
    Trial(SuspectWindow),
}

/// Why a lane exited, and the jobs that it still had.
pub(crate) struct LaneExit {
    pub(crate) duty: Duty,
    pub(crate) cause: ExitCause,
    /// Published, without a verdict.
    pub(crate) in_flight: Vec<Job>,
    /// Taken from the feed, not published.
    pub(crate) held: Option<Job>,
}

pub(crate) enum ExitCause {
    /// Its feed ended, and every message has its verdict.
    Finished,
    Closed(Closed),
    /// No confirm came in time.
    Stalled,
    /// It is to be replaced, and its last nacks take too long.
    SlowNacks,
    /// A bug of ours or of the client.
    Panicked,
}

/// What a session shares with all its lanes.
pub(crate) struct LaneShared {
    pub(super) updates: Sender<Update>,
    /// While the broker blocks the connection, no confirm is overdue.
    pub(crate) blocked: AtomicBool,
    /// Claims numbered below this are given up: nothing of them may be published any more.
    pub(crate) void_below: AtomicU64,
    /// The most unconfirmed messages of a lane.
    pub(crate) window: AtomicUsize,
    /// When any lane last heard a confirm.
    last_confirm: Mutex<Instant>,
}

impl LaneShared {
    pub(in crate::publisher) fn new(updates: Sender<Update>, window: usize) -> Self {
        let last_confirm = Instant::now().into();
        Self { updates, blocked: false.into(), void_below: 0.into(), window: window.into(), last_confirm }
    }

    pub(super) fn last_confirm(&self) -> MutexGuard<'_, Instant> {
        self.last_confirm.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Session {
    /// Opens a channel within `limit`, and starts a lane on it.
    pub(in crate::publisher) fn start_lane(
        &mut self,
        duty: Duty,
        feed: Receiver<Job>,
        limit: Duration,
    ) -> amiquip::Result<()> {
        let timeout = match duty {
            Duty::Window => self.config.publish_timeout,
            // Twice the time, so that a slow message is not taken for the guilty one.
            Duty::Trial(_) => 2 * self.config.publish_timeout,
        };
        self.last_lane += 1;
        let asked = Instant::now();
        let lane = self.client.on_new_channel(limit, |channel| {
            self.window.answered(asked.elapsed());
            // Both listeners come before the first publish: the client logs what nobody listens for.
            let confirms = channel.listen_for_publisher_confirms()?;
            let returns = channel.listen_for_returns()?;
            // Saves a round trip. The broker handles a channel's frames in order, so it confirms the first message too.
            channel.enable_publisher_confirms_nowait()?;
            Ok(Lane {
                number: self.last_lane,
                confirms,
                returns,
                channel,
                feed,
                feed_ended: false,
                shared: Arc::clone(&self.shared),
                duty,
                window_bytes: self.config.window_bytes,
                ledger: Ledger::default(),
                bytes: 0,
                held: None,
                timeout,
                waiting_since: Instant::now(),
                nacking: Duration::ZERO,
            })
        })?;
        self.pool.spawn(move || lane.run());
        self.lanes += 1;
        Ok(())
    }
}

impl Lane {
    /// Works until it must exit. Then it hands back every job that has no outcome, even after a panic.
    fn run(mut self) {
        let worked = catch_unwind(AssertUnwindSafe(|| {
            let cause = self.work();
            // Confirms that came before the end still count.
            if let Ok(confirm) = self.confirms.try_recv() {
                self.confirm(confirm);
            }
            cause
        }));
        let mut cause = worked.unwrap_or(ExitCause::Panicked);
        // The client tells only once why a channel was closed. If no publish got that error, `close` gets it.
        if let ExitCause::Closed(closed @ Closed::Connection(_)) = &mut cause {
            match catch_unwind(AssertUnwindSafe(|| self.channel.close())) {
                Ok(Ok(()) | Err(amiquip::Error::EventLoopDropped)) => {}
                Ok(Err(error)) => *closed = Closed::of(&error),
                Err(_) => *closed = Closed::Connection("the client ended by a panic".into()),
            }
        } else if matches!((&cause, self.duty), (ExitCause::Finished, Duty::Window)) {
            // Closed before its successor is opened, to stay within the broker's limit on channels.
            let _ = catch_unwind(AssertUnwindSafe(|| self.channel.close()));
        }
        // Sent before an open channel is dropped, because the drop waits for the broker.
        let exit = LaneExit { duty: self.duty, cause, in_flight: self.ledger.abandon(), held: self.held };
        let _ = self.shared.updates.send(Update::Exited(Box::new(exit)));
    }

    pub(super) fn is_stalled(&mut self) -> bool {
        if self.shared.blocked.load(Ordering::Relaxed) {
            self.waiting_since = Instant::now();
        }
        let waited = self.waiting_since.elapsed();
        // On a slow link our messages queue behind those of other lanes, so their confirms count as progress. But not
        // for ever: our destination may never confirm.
        let is_silent = waited > self.timeout && self.shared.last_confirm().elapsed() > self.timeout;
        !self.ledger.is_empty() && (is_silent || waited > PATIENCE * self.timeout)
    }
}

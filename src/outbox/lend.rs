//! Lends the pool of an [`Outbox`], or one of its sessions, to a background thread, so that the caller does not block
//! on the database. This file does not know what the thread's work is.
//!
//! The thread works on an `Outbox` of its own. When its pool is taken back, that pool replaces the lender's, and closes
//! any session that the lender has got in the meantime.

use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, unbounded};

use crate::error::{Error, Kind, Result};

use super::Outbox;
use super::pool::Pool;

/// While [`Outbox::lend_pool_and_wait`] waits for background work, it asks its caller at this interval whether to stop
/// waiting.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A handle for work on a background thread that has borrowed the idle sessions. If the handle is dropped, those
/// sessions close when the work ends.
pub(crate) type Task<T> = Receiver<TaskReply<T>>;

/// The reply that the background thread sends when its work has ended.
pub(crate) struct TaskReply<T> {
    pool: Pool,
    result: Result<T>,
}

impl Outbox {
    /// Lends the pool to a new background thread, which runs `work`. [`Outbox::take_back_pool`] joins that thread.
    pub(crate) fn lend_pool<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T> + Send + 'static,
    ) -> Task<T> {
        let (reply, task) = unbounded();
        let pool = self.pool.take();
        let mut lent = self.on(pool);
        // If the thread cannot be spawned, `reply` is dropped, and `take_back_pool` reports that as an error.
        let _ = thread::Builder::new().name("outboxd-task".into()).spawn(move || {
            let result = work(&mut lent);
            let _ = reply.send(TaskReply { pool: lent.pool, result });
        });
        task
    }

    /// Waits until `until` for the task's result, and then takes the pool back. Returns `None` if the task is still
    /// running.
    pub(crate) fn take_back_pool<T>(&mut self, task: &Task<T>, until: Instant) -> Option<Result<T>> {
        match task.recv_deadline(until) {
            Ok(TaskReply { pool, result }) => {
                self.pool = pool;
                Some(result)
            }
            Err(RecvTimeoutError::Timeout) => None,
            Err(_) => Some(Err(Error::new(Kind::Internal, "a database thread did not start, or panicked"))),
        }
    }

    /// Runs `work` as [`Outbox::lend_pool`] does, and waits for its result. Returns `None` if `is_cancelled` returns
    /// true first. The abandoned work then keeps the pool, keeps running, and may still commit.
    pub(crate) fn lend_pool_and_wait<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T> + Send + 'static,
        mut is_cancelled: impl FnMut() -> bool,
    ) -> Option<Result<T>> {
        let task = self.lend_pool(work);
        loop {
            let result = self.take_back_pool(&task, Instant::now() + CANCEL_CHECK_INTERVAL);
            if result.is_some() || is_cancelled() {
                return result;
            }
        }
    }

    /// Opens a session unless one is idle, and returns whether a session is available. The pool is lent for the login,
    /// so that this method can stop waiting and return false as soon as `is_cancelled` returns true.
    pub(crate) fn open_session(&mut self, is_cancelled: impl FnMut() -> bool) -> bool {
        let open = |outbox: &mut Self| outbox.with_session(|_| Ok(()));
        self.pool.refresh();
        self.pool.has_idle() || matches!(self.lend_pool_and_wait(open, is_cancelled), Some(Ok(())))
    }

    /// Makes a second `Outbox`, so that background work can use the database while this `Outbox` goes on claiming. The
    /// second one borrows an idle session, or else opens its own.
    pub(crate) fn lend_session(&mut self) -> Self {
        let pool = self.pool.split_off();
        self.on(pool)
    }

    /// Takes back the session of an `Outbox` from [`Outbox::lend_session`].
    pub(crate) fn take_back_session(&mut self, borrower: Self) {
        self.pool.rejoin(borrower.pool);
    }
}

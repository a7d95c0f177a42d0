//! A bounded queue of log lines. Logging never waits: when the queue is full, lines are dropped and counted.

use std::collections::VecDeque;
use std::io::{ErrorKind, Result, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// The queue holds at most this many bytes, which is a few thousand lines.
const BYTES_MAX: usize = 512 * 1024;

/// The pause before writing again to a full non-blocking descriptor.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

pub(super) struct Queue {
    state: Mutex<Waiting>,
    changed: Condvar,
    /// This function formats the warning that says how many lines were dropped.
    dropped: Box<dyn Fn(u64) -> Vec<u8> + Send + Sync>,
}

#[derive(Default)]
struct Waiting {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// The number of dropped lines that no warning has reported yet.
    dropped: u64,
    /// This is true while the writer thread has taken a line and not yet written it.
    writing: bool,
    /// This is true if a flush timed out and no line has been written since.
    stalled: bool,
}

impl Queue {
    pub(super) fn new(dropped: impl Fn(u64) -> Vec<u8> + Send + Sync + 'static) -> Self {
        Self { state: Mutex::default(), changed: Condvar::new(), dropped: Box::new(dropped) }
    }

    /// Adds a line to the queue. If the queue is full, the line is dropped and counted.
    pub(super) fn put(&self, line: &[u8]) {
        let mut state = self.lock();
        if state.bytes + line.len() > BYTES_MAX {
            state.dropped += 1;
            return;
        }
        // The warning about dropped lines is queued first, so that it appears where the lines are missing.
        let count = std::mem::take(&mut state.dropped);
        if count > 0 {
            state.push((self.dropped)(count));
        }
        state.push(line.into());
        drop(state);
        self.changed.notify_all();
    }

    /// Adds a line even if the queue is full. Use this only for a command's errors, which must not be dropped.
    pub(super) fn put_last(&self, line: &[u8]) {
        self.lock().push(line.into());
        self.changed.notify_all();
    }

    /// Returns the next line to write, and blocks until there is one.
    pub(super) fn next(&self) -> Vec<u8> {
        let waited =
            self.changed.wait_while(self.lock(), |state| state.lines.is_empty() && state.dropped == 0);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        state.writing = true;
        let Some(line) = state.lines.pop_front() else {
            return (self.dropped)(std::mem::take(&mut state.dropped));
        };
        state.bytes -= line.len();
        line
    }

    /// Marks the line from [`Queue::next`] as written.
    pub(super) fn taken(&self) {
        let mut state = self.lock();
        state.writing = false;
        state.stalled = false;
        drop(state);
        self.changed.notify_all();
    }

    /// Waits up to `limit` for all lines to be written. Returns at once if the writer is known to be stalled.
    pub(super) fn flush(&self, limit: Duration) {
        let is_busy = |state: &Waiting| !state.lines.is_empty() || state.dropped > 0 || state.writing;
        let waited =
            self.changed.wait_timeout_while(self.lock(), limit, |state| is_busy(state) && !state.stalled);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.stalled |= is_busy(&state);
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting {
    fn push(&mut self, line: Vec<u8>) {
        self.bytes += line.len();
        self.lines.push_back(line);
    }
}

/// Writes the whole line, however long the reader takes to accept it.
///
/// # Errors
/// Fails if a write fails, for example because the reader has gone.
pub(crate) fn write_until_taken(out: &mut dyn Write, mut line: &[u8]) -> Result<()> {
    while !line.is_empty() {
        match out.write(line) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(count) => line = line.get(count..).unwrap_or_default(),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(RETRY_PAUSE),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use super::*;

    fn queue() -> Queue {
        Queue::new(|count| format!("dropped {count}").into_bytes())
    }

    fn next(queue: &Queue) -> String {
        let line = String::from_utf8(queue.next()).unwrap();
        queue.taken();
        line
    }

    #[test]
    fn a_full_log_queue_replaces_dropped_lines_with_one_line_that_gives_their_number() {
        let queue = queue();
        let half = "x".repeat(BYTES_MAX / 2);
        for line in [&half, &half, "lost", "lost", "lost"] {
            queue.put(line.as_bytes());
        }
        assert_eq!(next(&queue), half);
        queue.put(b"again");
        for expected in [half.as_str(), "dropped 3", "again"] {
            assert_eq!(next(&queue), expected);
        }
        assert_eq!(queue.lock().bytes, 0);
    }

    /// The warning about dropped lines must appear even if no further line is logged.
    #[test]
    fn dropped_lines_are_reported_even_if_no_further_line_is_logged() {
        let queue = queue();
        queue.put(&vec![b'x'; BYTES_MAX]);
        queue.put(b"lost");
        assert_eq!(next(&queue).len(), BYTES_MAX);
        assert_eq!(next(&queue), "dropped 1");
        queue.put(&vec![b'x'; BYTES_MAX]);
        queue.put_last(b"why it ends");
        assert_eq!((next(&queue).len(), next(&queue)), (BYTES_MAX, "why it ends".into()));
        queue.put(b"then");
        assert_eq!(next(&queue), "then");
    }

    #[test]
    fn a_flush_waits_for_the_writer_until_its_timeout() {
        let queue = Arc::new(queue());
        queue.flush(Duration::from_secs(60));
        queue.put(b"a");
        let began = Instant::now();
        queue.flush(Duration::from_millis(20));
        assert!(began.elapsed() >= Duration::from_millis(20), "nobody has taken it");
        // After one flush has timed out, the next one returns at once.
        queue.flush(Duration::from_secs(3600));
        assert_eq!(next(&queue), "a");
        queue.put(b"b");
        let writer = Arc::clone(&queue);
        let writer = thread::spawn(move || {
            let line = writer.next();
            thread::sleep(Duration::from_millis(20));
            writer.taken();
            line
        });
        queue.flush(Duration::from_secs(60));
        assert!(queue.lock().lines.is_empty() && !queue.lock().writing);
        assert_eq!(writer.join().unwrap(), b"b");
    }

    #[test]
    fn a_line_is_written_in_full_despite_partial_and_interrupted_writes() {
        struct Slow(Vec<u8>, u32);
        impl Write for Slow {
            fn write(&mut self, bytes: &[u8]) -> Result<usize> {
                self.1 += 1;
                match self.1 % 3 {
                    0 => Err(ErrorKind::WouldBlock.into()),
                    1 => Err(ErrorKind::Interrupted.into()),
                    _ => self.0.write(&bytes[..1]),
                }
            }

            fn flush(&mut self) -> Result<()> {
                Ok(())
            }
        }
        let mut slow = Slow(Vec::new(), 0);
        write_until_taken(&mut slow, b"line\n").unwrap();
        assert_eq!(slow.0, b"line\n");
    }
}

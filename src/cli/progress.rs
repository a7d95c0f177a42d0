//! The progress line of a long command, shown only if standard error is a terminal. It has its own thread, so that a
//! stopped terminal does not block the command.

use std::env;
use std::io::{self, IsTerminal, StderrLock, Write};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The progress line is redrawn at this interval. A command that ends within the first interval shows no line.
const REDRAW: Duration = Duration::from_millis(250);

/// When a command ends, it waits at most this long for the progress line to be erased.
const CLEAR_MAX: Duration = Duration::from_millis(500);

/// These escape sequences switch the terminal's line wrapping off and on.
const NO_WRAP: &str = "\x1b[?7l";
const WRAP: &str = "\x1b[?7h";

/// The width in characters of the progress line now on the terminal, or 0 if none is shown.
static SHOWN: AtomicUsize = AtomicUsize::new(0);

/// The total amount of work, as far as it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WorkTotal {
    Exactly(u64),
    /// The total is an estimate, because other processes may add work or do some of it.
    About(u64),
    /// Counting stopped at this number, so the real total is larger.
    MoreThan(u64),
}

/// The progress line is shown until this value is dropped.
#[derive(Debug)]
pub(crate) struct Progress {
    count: Arc<Count>,
    end: Option<SyncSender<()>>,
    ended: Receiver<()>,
}

/// The numbers that the progress line shows. Any thread may update them.
#[derive(Debug, Default)]
pub(crate) struct Count {
    done: AtomicU64,
    total: Mutex<Option<WorkTotal>>,
}

/// Returns whether standard error is a terminal that can redraw a line.
pub(crate) fn is_wanted() -> bool {
    io::stderr().is_terminal() && env::var_os("TERM").is_none_or(|term| term != "dumb")
}

impl Progress {
    /// Starts drawing the progress line. Returns `None` if standard error is not a suitable terminal. `done` is the
    /// line's first word, such as `purged`.
    pub(crate) fn start(done: &'static str) -> Option<Self> {
        if !is_wanted() {
            return None;
        }
        let count = Arc::new(Count::default());
        let shown = count.clone();
        let (end, ending) = sync_channel(1);
        let (over, ended) = sync_channel(1);
        let drawing = thread::Builder::new().name("outboxd-progress".into()).spawn(move || {
            let began = Instant::now();
            while ending.recv_timeout(REDRAW) == Err(RecvTimeoutError::Timeout) {
                draw(&line(done, shown.done(), shown.total(), began.elapsed()));
            }
            clear(&mut io::stderr().lock());
            drop(over);
        });
        drawing.is_ok().then_some(Self { count, end: Some(end), ended })
    }

    /// Returns a handle for updating the numbers in the progress line.
    pub(crate) fn count(&self) -> Arc<Count> {
        self.count.clone()
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.end = None;
        let _ = self.ended.recv_timeout(CLEAR_MAX);
    }
}

impl Count {
    /// Sets the number of items that are done.
    pub(crate) fn set(&self, done: u64) {
        self.done.store(done, Ordering::Relaxed);
    }

    /// Adds to the number of items that are done.
    pub(crate) fn add(&self, done: u64) {
        self.done.fetch_add(done, Ordering::Relaxed);
    }

    /// Returns the number of items that are done.
    pub(crate) fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// Sets the total number of items.
    pub(crate) fn set_total(&self, total: WorkTotal) {
        *self.total.lock().unwrap_or_else(PoisonError::into_inner) = Some(total);
    }

    fn total(&self) -> Option<WorkTotal> {
        *self.total.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a line such as `purged 1200 of 5000, 850/s, 5s left`.
fn line(what: &str, done: u64, total: Option<WorkTotal>, since: Duration) -> String {
    let (of, total) = match total {
        Some(WorkTotal::Exactly(total)) => (format!(" of {total}"), Some(total)),
        Some(WorkTotal::About(total)) => (format!(" of about {}", total.max(done)), Some(total)),
        Some(WorkTotal::MoreThan(total)) => (format!(" of more than {}", total.max(done)), None),
        None => (String::new(), None),
    };
    let rate = if since.is_zero() { 0.0 } else { done as f64 / since.as_secs_f64() };
    let mut text = format!("{what} {done}{of}, {rate:.0}/s");
    if done == 0 {
        return text;
    }
    if let Some(total) = total {
        let left = Duration::try_from_secs_f64(total.saturating_sub(done) as f64 / rate).unwrap_or_default();
        let seconds = Duration::from_secs(left.as_secs().saturating_add(u64::from(left.subsec_nanos() > 0)));
        text += &format!(", {} left", humantime::format_duration(seconds));
    }
    text
}

fn draw(text: &str) {
    let mut out = io::stderr().lock();
    let width = text.chars().count();
    // If the previous line was longer, spaces overwrite the rest of it.
    let rest = SHOWN.swap(width, Ordering::Relaxed).saturating_sub(width);
    write_at_once(&mut out, &format!("{NO_WRAP}\r{text}{:rest$}{WRAP}", ""));
}

/// Erases the progress line, so that other output can be written. The next redraw puts the line below that output.
pub(crate) fn clear(out: &mut StderrLock<'_>) {
    let width = SHOWN.swap(0, Ordering::Relaxed);
    if width > 0 {
        write_at_once(out, &format!("{NO_WRAP}\r{:width$}{WRAP}\r", ""));
    }
}

/// Calls `print`, which writes to standard output. If that is a terminal, the progress line is erased first, and is
/// redrawn below the new output.
pub(crate) fn above(print: impl FnOnce()) {
    let mut out = io::stdout().is_terminal().then(|| io::stderr().lock());
    if let Some(out) = &mut out {
        clear(out);
    }
    print();
}

/// Writes `text` in one call, so that killing the process cannot leave the terminal's line wrapping switched off.
fn write_at_once(out: &mut StderrLock<'_>, text: &str) {
    let _ = out.write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_line_shows_the_total_and_time_left_only_if_they_are_known() {
        let second = Duration::from_secs(1);
        for (done, total, since, expected) in [
            (0, None, Duration::ZERO, "purged 0, 0/s"),
            (0, Some(WorkTotal::Exactly(9)), second, "purged 0 of 9, 0/s"),
            (100, Some(WorkTotal::Exactly(350)), second, "purged 100 of 350, 100/s, 3s left"),
            (50, Some(WorkTotal::About(6050)), second, "purged 50 of about 6050, 50/s, 2m left"),
            (70, Some(WorkTotal::About(60)), second, "purged 70 of about 70, 70/s, 0s left"),
            (70, Some(WorkTotal::MoreThan(60)), second, "purged 70 of more than 70, 70/s"),
        ] {
            assert_eq!(line("purged", done, total, since), expected);
        }
    }

    #[test]
    fn a_progress_counter_returns_the_total_and_the_amount_done_that_it_was_given() {
        let count = Count::default();
        assert_eq!(count.total(), None);
        for total in [WorkTotal::Exactly(0), WorkTotal::About(3), WorkTotal::MoreThan(u64::MAX)] {
            count.set_total(total);
            assert_eq!(count.total(), Some(total));
        }
        count.set(3);
        count.add(4);
        assert_eq!(count.done(), 7);
    }
}

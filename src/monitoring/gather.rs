//! Reads the backlog from the table for the metrics and the status page. It uses its own thread and database session,
//! so that the relay does not wait for it. The thread also takes the samples for the plots and writes `metrics_file`.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use super::counter::Counter;
use super::figures::Figures;
use super::history::SAMPLE_EVERY;
use super::{SharedNumbers, file, text};
use crate::clock::Throttle;
use crate::outbox::operate::refusals::refusals;
use crate::outbox::{Backlog, Filter, List, Outbox, Status, Unfinished};
use crate::relay::Stop;

/// The table is read this often, unless the pause after a slow read lasts longer.
const READ_EVERY: Duration = Duration::from_secs(30);

/// Each read is followed by a pause, which keeps the reads below 1.5 % of one core of the database server.
const THROTTLE: Throttle = Throttle::new(70, Duration::ZERO);

/// The pause is shorter if the table has at most `FEW_EVENTS` events to count. Such a read mostly waits for the
/// network, so it puts little load on the database.
const THROTTLE_WITH_FEW_EVENTS: Throttle = Throttle::new(20, Duration::ZERO);
const FEW_EVENTS: u64 = 100;

/// The longest pause ends before the figures are [stale](Figures::is_stale), so that one slow read does not make the
/// gauges vanish.
const PAUSE_MAX: Duration = Duration::from_secs(8 * 60);

/// The thread looks this often whether its session has expired.
const TEND_EVERY: Duration = Duration::from_secs(1);

/// At most this many of the newest DEAD events are read to find out why they died.
const DEAD_READ: u64 = 20;

/// Starts the monitoring thread, which runs until `stop` is requested.
///
/// # Errors
/// Fails if the operating system cannot start a thread.
pub(super) fn start(shared: &SharedNumbers, mut outbox: Outbox, stop: Stop) -> std::io::Result<()> {
    let shared = shared.clone();
    let mut reader =
        TableReader { shared: shared.clone(), counter: Counter::default(), pause_ends: Instant::now() };
    let path = outbox.config.metrics_file.clone();

    thread::Builder::new().name("outboxd-watch".into()).spawn(move || {
        let mut next_read = 0;
        let mut is_failing = false;
        for sample in 0.. {
            if stop.requested() {
                return;
            }
            if sample >= next_read && Instant::now() >= reader.pause_ends {
                // If the database does not answer, `next_read` stays unchanged, so the next sample tries again.
                if outbox.together(|outbox| reader.read(outbox)) {
                    next_read = sample + READ_EVERY.as_millis().div_ceil(SAMPLE_EVERY.as_millis());
                }
            }
            shared.lock().sample();
            if let Some(path) = &path {
                // Leave out the `process_*` metrics: the node exporter reads this file, and exports its own metrics
                // under those names.
                let written = file::write(path, &text::of_run(&shared.copy(), &[]));
                if let Err(error) = &written {
                    if !is_failing {
                        log::warn!("{error}; trying again every {SAMPLE_EVERY:?}");
                    }
                }
                is_failing = written.is_err();
            }
            pause(&mut outbox, &stop);
        }
    })?;
    Ok(())
}

/// Waits for the next sample. The session is looked after meanwhile, because a smart shutdown of the server waits for
/// it.
fn pause(outbox: &mut Outbox, stop: &Stop) {
    let end = Instant::now() + SAMPLE_EVERY;
    while Instant::now() < end && !stop.requested() {
        outbox.pool.tend();
        stop.wait_until(end.min(Instant::now() + TEND_EVERY));
    }
}

/// Reads the table into the shared numbers.
struct TableReader {
    shared: SharedNumbers,
    counter: Counter,
    /// The table is not read again before this moment.
    pause_ends: Instant,
}

impl TableReader {
    /// Reads the table, and starts the pause. Returns whether the database answered.
    fn read(&mut self, outbox: &mut Outbox) -> bool {
        let answer = outbox.server();
        self.shared.lock().answers_monitor = answer.is_ok();
        if let Err(error) = answer {
            self.shared.lock().not_gathered = Some(error.to_string());
            return false;
        }

        let began = Instant::now();
        let mut events = 0;
        match self.counter.count(outbox) {
            Ok((unfinished, backlog)) => {
                let (mut figures, problem) = Figures::gather(outbox, unfinished, backlog.map(Ok));
                let problem = figures.add_alerts(outbox).or(problem);
                let Unfinished { waiting, failed, dead } = unfinished;
                events = waiting + failed + dead;
                let cause = dead_cause(outbox, dead);
                // The groups of failed events only explain the counts, so the page omits them if they cannot be read.
                let groups = if failed + dead > 0 { refusals(outbox).ok() } else { None };
                let backoff_end = figures.backlog.as_ref().and_then(next_retry);

                let mut numbers = self.shared.lock();
                numbers.dead_cause = cause;
                numbers.backoff_end = backoff_end;
                numbers.refusals = groups.unwrap_or_default();
                numbers.figures = Some(figures);
                numbers.not_gathered = problem;
            }
            Err(error) => self.shared.lock().not_gathered = Some(error.to_string()),
        }
        self.pause_ends = Instant::now() + pause_after(began.elapsed(), events);
        true
    }
}

/// Returns the time at which the earliest back-off ends.
fn next_retry(backlog: &Backlog) -> Option<SystemTime> {
    SystemTime::now().checked_add(backlog.backoff_end.as_ref()?.first.left?)
}

/// Returns a sentence on why the newest DEAD events died. The cause is read from the table, because the events may have
/// died before this relay started.
fn dead_cause(outbox: &mut Outbox, dead: u64) -> Option<String> {
    if dead == 0 {
        return None;
    }
    let limit = dead.min(DEAD_READ);
    let filter = Filter { statuses: vec![Status::Dead], ..Filter::default() };
    let events = outbox.list(&List { filter, limit, newest: true, after: None }).ok()?.events;

    let cause = events.first()?.last_error.as_ref()?;
    let is_of_all = dead <= DEAD_READ && events.iter().all(|event| event.last_error.as_ref() == Some(cause));
    Some(format!("Cause{}: {cause}", if is_of_all { "" } else { " of the newest" }))
}

/// Returns the pause after a read that lasted `took`. `events` is the number of WAITING, FAILED and DEAD events that
/// the read found.
fn pause_after(took: Duration, events: u64) -> Duration {
    let throttle = if events > FEW_EVENTS { THROTTLE } else { THROTTLE_WITH_FEW_EVENTS };
    throttle.pause_after(took).min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitoring::figures::STALE;

    #[test]
    fn slower_reads_of_the_table_are_followed_by_longer_pauses_up_to_a_limit() {
        for (took_ms, events, seconds) in [(200, 3, 4), (2000, 5000, 140), (20_000, 5000, 480)] {
            let pause = pause_after(Duration::from_millis(took_ms), events);
            assert_eq!(pause, Duration::from_secs(seconds));
            assert!(pause < STALE);
        }
    }
}

//! Reads the backlog from the table, on a thread and a session of its own. The thread also takes the samples for the
//! plots and writes `metrics_file`.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use crate::settings::Settings;
use outboxd::error::Result;
use outboxd::outbox::{Backlog, BlockedKeys, Filter, List, Outbox, Status, Unfinished};

use super::history::SAMPLE_EVERY;
use super::{SharedNumbers, file, text};
use crate::diagnosis::sources;
use crate::outbox::source::Survey;

/// The least time between two looks at the table.
const GATHER_EVERY: Duration = Duration::from_secs(30);

/// The pause is at least this many times as long as the last look took.
const REST_FACTOR: u32 = 20;

/// Older figures are not shown.
const STALE: Duration = Duration::from_secs(10 * 60);

/// How many DEAD events are read for their cause.
const DEAD_READ: u64 = 20;

/// What was found in the table. A part that could not be read is none.
#[derive(Debug, Clone)]
pub(crate) struct Figures {
    pub(super) at: SystemTime,
    pub(super) looked: Instant,
    pub(super) unfinished: Unfinished,
    pub(super) backlog: Option<Backlog>,
    pub(super) blocked: Option<BlockedKeys>,
    pub(super) sources: Vec<Survey>,
}

impl Figures {
    pub(super) fn is_stale(&self) -> bool {
        self.looked.elapsed() > STALE
    }

    /// Reads the figures, but not a `backlog` that the caller has already. Also returns why a part is missing.
    ///
    /// # Errors
    /// Not even the counts could be read.
    pub(crate) fn gather(
        outbox: &mut Outbox,
        backlog: Option<Result<Backlog>>,
    ) -> Result<(Self, Option<String>)> {
        let mut problem = None;
        let unfinished = outbox.unfinished()?;
        let backlog = backlog.unwrap_or_else(|| outbox.backlog());
        let backlog = backlog.map_err(|error| problem = Some(error.to_string())).ok();
        let blocked = outbox.blocked_keys().map_err(|error| problem = Some(error.to_string())).ok();
        let sources =
            sources::survey(outbox).map_err(|error| problem = Some(error.to_string())).unwrap_or_default();
        let (at, looked) = (SystemTime::now(), Instant::now());
        Ok((Self { at, looked, unfinished, backlog, blocked, sources }, problem))
    }
}

/// Starts the thread; it ends with the process.
///
/// # Errors
/// The operating system gives no thread.
pub(super) fn start(shared: &SharedNumbers, config: &Settings) -> std::io::Result<()> {
    let shared = shared.clone();
    let mut outbox = Outbox::with(&config);
    let path = config.metrics_file.clone();
    thread::Builder::new().name("outboxd-watch".into()).spawn(move || {
        let mut rhythm = Rhythm::new(Instant::now());
        let mut is_failing = false;
        loop {
            if rhythm.is_time_to_look() {
                // A database that does not answer is asked again at the next sample.
                let answers = outbox.server();
                let began = Instant::now();
                let gathered = answers.and_then(|_| {
                    let gathered = Figures::gather(&mut outbox, None);
                    let dead = gathered.as_ref().map_or(0, |(it, _)| it.unfinished.dead);
                    let cause = dead_cause(&mut outbox, dead);
                    shared.lock().dead_cause = cause;
                    rhythm.looked(began.elapsed());
                    gathered
                });
                let mut numbers = shared.lock();
                match gathered {
                    Ok((figures, problem)) => {
                        (numbers.figures, numbers.not_gathered) = (Some(figures), problem);
                    }
                    Err(error) => numbers.not_gathered = Some(error.to_string()),
                }
            }
            shared.lock().sample();
            if let Some(path) = &path {
                // The node exporter reads the file, and has `process_*` metrics of its own.
                let written = file::write(path, &text::of_run(&shared.copy(), &[]));
                if let (Err(error), false) = (&written, is_failing) {
                    log::warn!("{error}; trying again every {SAMPLE_EVERY:?}");
                }
                is_failing = written.is_err();
            }
            thread::sleep(rhythm.rest(Instant::now()));
        }
    })?;
    Ok(())
}

/// Read from the table, because they may have died before this relay started.
fn dead_cause(outbox: &mut Outbox, dead: u64) -> Option<String> {
    let limit = Some(dead.min(DEAD_READ)).filter(|it| *it > 0)?;
    let filter = Filter { statuses: vec![Status::Dead], ..Filter::default() };
    let events = outbox.list(&List { filter, limit, newest: true, after: None }).ok()?.events;
    let cause = events.first()?.last_error.as_ref()?;
    let is_of_all = dead <= DEAD_READ && events.iter().all(|it| it.last_error.as_ref() == Some(cause));
    Some(format!("Cause{}: {cause}", if is_of_all { "" } else { " of the newest" }))
}

/// The schedule of samples and looks. It uses the planned times, so a late wake-up does not delay a look by a whole
/// sample.
struct Rhythm {
    sample_at: Instant,
    look_at: Instant,
}

impl Rhythm {
    fn new(now: Instant) -> Self {
        Self { sample_at: now, look_at: now }
    }

    fn is_time_to_look(&self) -> bool {
        self.sample_at >= self.look_at
    }

    fn looked(&mut self, took: Duration) {
        self.look_at = self.sample_at + GATHER_EVERY.max(took * REST_FACTOR);
    }

    /// The time until the next sample. Missed samples are skipped.
    fn rest(&mut self, now: Instant) -> Duration {
        self.sample_at = (self.sample_at + SAMPLE_EVERY).max(now);
        self.sample_at.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// At which seconds it looks, when each look takes so long.
    fn looks(until: u64, look: impl Fn(&mut Rhythm, u64)) -> Vec<u64> {
        let start = Instant::now();
        let (mut rhythm, mut now, mut looks) = (Rhythm::new(start), start, Vec::new());
        while now < start + Duration::from_secs(until) {
            let second = now.saturating_duration_since(start).as_secs();
            if rhythm.is_time_to_look() {
                looks.push(second);
                look(&mut rhythm, second);
            }
            // Nobody wakes up in time to the millisecond.
            now += Duration::from_millis(3);
            now += rhythm.rest(now);
        }
        looks
    }

    #[test]
    fn the_table_is_looked_at_every_half_a_minute_and_less_often_where_that_is_expensive() {
        assert_eq!(looks(100, |rhythm, _| rhythm.looked(Duration::from_millis(2))), [0, 30, 60, 90]);
        assert_eq!(looks(200, |rhythm, _| rhythm.looked(Duration::from_secs(3))), [0, 60, 120, 180]);
    }

    #[test]
    fn a_database_that_does_not_answer_is_asked_again_with_the_next_sample() {
        let back_after_a_minute = |rhythm: &mut Rhythm, second: u64| {
            if second == 0 || second >= 60 {
                rhythm.looked(Duration::ZERO);
            }
        };
        assert_eq!(looks(100, back_after_a_minute), [0, 30, 45, 60, 90]);
    }
}

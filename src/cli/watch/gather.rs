//! The figures that only the table knows, gathered beside the relay: on a thread and a session of their own, at most
//! every half a minute, and less often where that is expensive. The same thread keeps the last hour's samples, and writes
//! `metrics_file` while `run` runs.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use outboxd::config::Config;
use outboxd::error::Result;
use outboxd::outbox::{Backlog, BlockedKeys, Outbox, Unfinished};

use super::history::SAMPLE_EVERY;
use super::{Shared, file, text};

/// The least time between two looks at the table.
const GATHER_EVERY: Duration = Duration::from_secs(30);

/// The next look comes after so many times what one took: a twentieth of one session's time at most goes into it.
const REST_FACTOR: u32 = 20;

/// From which age on figures say nothing about now.
const STALE: Duration = Duration::from_secs(10 * 60);

/// What was found in the table. What could not be looked at within the statement's limit is none.
#[derive(Debug, Clone)]
pub(crate) struct Figures {
    pub(super) at: SystemTime,
    pub(super) looked: Instant,
    pub(super) unfinished: Option<Unfinished>,
    pub(super) backlog: Option<Backlog>,
    pub(super) blocked: Option<BlockedKeys>,
}

impl Figures {
    pub(super) fn is_stale(&self) -> bool {
        self.looked.elapsed() > STALE
    }

    /// Looks at the table; also why a part of it could not be looked at. A backlog that was looked at just now is not
    /// looked at again.
    ///
    /// # Errors
    /// None of it could.
    pub(crate) fn gather(
        outbox: &mut Outbox,
        backlog: Option<Result<Backlog>>,
    ) -> Result<(Self, Option<String>)> {
        let mut problem = None;
        let unfinished = outbox.unfinished()?;
        let backlog = backlog.unwrap_or_else(|| outbox.backlog());
        let backlog = backlog.map_err(|error| problem = Some(error.to_string())).ok();
        let blocked = outbox.blocked_keys().map_err(|error| problem = Some(error.to_string())).ok();
        let (at, looked) = (SystemTime::now(), Instant::now());
        Ok((Self { at, looked, unfinished: Some(unfinished), backlog, blocked }, problem))
    }
}

/// Starts the thread; it ends with the process.
///
/// # Errors
/// The operating system gives no thread.
pub(super) fn start(shared: &Shared, config: &Config) -> std::io::Result<()> {
    let shared = shared.clone();
    let mut outbox = Outbox::new(config.database.clone(), config.claim.clone());
    let mut output = config.metrics.file.clone().map(Output::new);
    thread::Builder::new().name("outboxd-watch".into()).spawn(move || {
        let mut rhythm = Rhythm::new(Instant::now());
        loop {
            if rhythm.is_time_to_look() {
                // One that does not answer is no load on it: it is asked again soon.
                let answers = outbox.server();
                let began = Instant::now();
                let gathered = answers.and_then(|_| {
                    let gathered = Figures::gather(&mut outbox, None);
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
            if let Some(output) = &mut output {
                // The node exporter reads the file, and has `process_*` metrics of its own.
                output.write(&text::of_run(&shared.copy(), None));
            }
            thread::sleep(rhythm.rest(Instant::now()));
        }
    })?;
    Ok(())
}

/// When a sample is taken, and with which of them the table is looked at. Goes by the moments that were meant: one that
/// comes a little late must not put off the look by a whole sample.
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

    /// How long it is until the next sample. What a slow database has cost is not made up for.
    fn rest(&mut self, now: Instant) -> Duration {
        self.sample_at = (self.sample_at + SAMPLE_EVERY).max(now);
        self.sample_at.saturating_duration_since(now)
    }
}

/// The metrics file of a relay that runs.
struct Output {
    path: PathBuf,
    failed: bool,
}

impl Output {
    fn new(path: PathBuf) -> Self {
        Self { path, failed: false }
    }

    /// Says once that it fails, and not at every try.
    fn write(&mut self, text: &str) {
        let written = file::write(Path::new(&self.path), text);
        if let Err(error) = &written {
            if !self.failed {
                log::warn!("{error}; trying again every {SAMPLE_EVERY:?}");
            }
        }
        self.failed = written.is_err();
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

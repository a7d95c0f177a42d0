//! Reads the backlog from the table for the metrics and the status page. It uses its own thread and database session,
//! so that the relay does not wait for it. The thread also takes the samples for the plots and writes `metrics_file`.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use super::history::SAMPLE_EVERY;
use super::{SharedNumbers, file, text};
use crate::clock::Throttle;
use crate::config::Settings;
use crate::diagnosis::{alerts, sources};
use crate::error::Result;
use crate::error::finding::Finding;
use crate::outbox::{
    AlertFacts, Backlog, BacklogSample, BlockedKeys, Filter, List, OldSnapshot, Outbox, Status, Unfinished,
    backoff_end, refusals, sample_backlog,
};
use crate::relay::Stop;
use crate::source::{Counting, Survey};

/// The table is read this often, unless the pause after a slow read lasts longer.
const READ_EVERY: Duration = Duration::from_secs(30);

/// Each read is followed by a pause, which keeps the reads below 1.5 % of one core of the database server.
const THROTTLE: Throttle = Throttle::new(70, Duration::ZERO);

/// The pause is shorter if the table has at most `FEW_EVENTS` events to count. Such a read mostly waits for the
/// network, so it puts little load on the database.
const THROTTLE_WITH_FEW_EVENTS: Throttle = Throttle::new(20, Duration::ZERO);
const FEW_EVENTS: u64 = 100;

/// The longest pause ends before the figures are [`STALE`], so that one slow read does not make the gauges vanish.
const PAUSE_MAX: Duration = Duration::from_secs(8 * 60);

/// Figures that are older than this are left out of the metrics, the plots and the findings.
const STALE: Duration = Duration::from_secs(10 * 60);

/// At most this many of the newest DEAD events are read to find out why they died.
const DEAD_READ: u64 = 20;

/// With these counts there is no backlog, no blocked key and no late event, so the queries for those are left out.
const NO_EVENTS: Unfinished = Unfinished { waiting: 0, failed: 0, dead: 0 };

/// The figures from one read of the table. An optional part is `None` if it could not be read.
#[derive(Debug, Clone)]
pub(crate) struct Figures {
    pub(super) at: SystemTime,
    pub(super) looked: Instant,
    pub(super) unfinished: Unfinished,
    pub(super) sample: Option<BacklogSample>,
    pub(super) blocked: Option<BlockedKeys>,
    pub(super) sources: Vec<Survey>,
    /// The snapshots that are held now, without a minimum age. The gauges give the age of the oldest.
    pub(super) snapshots: Option<Vec<OldSnapshot>>,
    /// The alerts for the status page. They are empty in the figures of `outboxd once`, which has no page.
    pub(super) alerts: Vec<Finding>,
}

impl Figures {
    pub(super) fn is_stale(&self) -> bool {
        self.looked.elapsed() > STALE
    }

    pub(super) fn backlog(&self) -> Option<&Backlog> {
        self.sample.as_ref().map(|sample| &sample.backlog)
    }

    /// Reads the figures from the table. If the caller passes a `sample`, the backlog is not read again. If a part
    /// could not be read, its error text is returned with the figures.
    ///
    /// # Errors
    /// Fails if the counts of WAITING, FAILED and DEAD events cannot be read.
    pub(crate) fn gather(
        outbox: &mut Outbox,
        sample: Option<Result<BacklogSample>>,
    ) -> Result<(Self, Option<String>)> {
        let mut problem = None;
        let unfinished = outbox.unfinished()?;
        let (sample, blocked) = if unfinished == NO_EVENTS {
            let no_keys = BlockedKeys { count: 0, more: false, heads: Vec::new() };
            (sample.unwrap_or(Ok(BacklogSample::default())), Ok(no_keys))
        } else {
            (sample.unwrap_or_else(|| sample_backlog(outbox)), outbox.blocked_keys())
        };
        let sample = sample.map_err(|error| problem = Some(error.to_string())).ok();
        let blocked = blocked.map_err(|error| problem = Some(error.to_string())).ok();
        let counting = Counting::PendingAndLate(alerts::usually_late_after(&outbox.config));
        let sources = sources::survey(outbox, counting);
        let sources = sources.map_err(|error| problem = Some(error.to_string())).unwrap_or_default();
        // A role may be denied the system views. That leaves out two gauges, and is no problem of the table.
        let snapshots = outbox.old_snapshots(Duration::ZERO, 0).ok();
        let (at, looked) = (SystemTime::now(), Instant::now());
        Ok((
            Self { at, looked, unfinished, sample, blocked, sources, snapshots, alerts: Vec::new() },
            problem,
        ))
    }

    /// Fills in the alerts. If their facts cannot be read, this adds the alerts that follow from the other figures, and
    /// returns the error's text.
    fn add_alerts(&mut self, outbox: &mut Outbox) -> Option<String> {
        let settings = outbox.config.clone();
        let facts = match self.unfinished {
            NO_EVENTS => AlertFacts::read_without_events(outbox),
            _ => AlertFacts::read(outbox),
        };
        let problem = facts.as_ref().err().map(ToString::to_string);
        let mut facts =
            AlertFacts { dead: self.unfinished.dead, more_dead: false, ..facts.unwrap_or_default() };
        if let Some(sample) = &self.sample {
            facts = facts.corrected_by(sample);
        }
        let (late_after, table) = (alerts::usually_late_after(&settings), &settings.database.table);
        self.alerts.extend(alerts::of_hidden_rows(&facts, table));
        self.alerts.extend(alerts::of_events(&facts, late_after, &settings));
        self.alerts.extend(self.sources.iter().filter_map(|it| alerts::of_late_rows(it, late_after, table)));
        problem
    }
}

/// Starts the monitoring thread, which runs until `stop` is requested.
///
/// # Errors
/// Fails if the operating system cannot start a thread.
pub(super) fn start(shared: &SharedNumbers, config: &Settings, stop: Stop) -> std::io::Result<()> {
    let shared = shared.clone();
    let outbox = Outbox::with(config);
    let mut reader = TableReader { outbox, shared: shared.clone(), pause_ends: Instant::now() };
    let path = config.metrics_file.clone();
    thread::Builder::new().name("outboxd-watch".into()).spawn(move || {
        let (mut next_read, mut is_failing) = (0, false);
        for sample in 0.. {
            if stop.requested() {
                return;
            }
            if sample >= next_read && Instant::now() >= reader.pause_ends {
                // If the database does not answer, `next_read` stays unchanged, so the next sample tries again.
                if reader.read() {
                    next_read = sample + READ_EVERY.as_millis().div_ceil(SAMPLE_EVERY.as_millis());
                }
            }
            shared.lock().sample();
            if let Some(path) = &path {
                // Leave out the `process_*` metrics: the node exporter reads this file, and exports its own metrics
                // under those names.
                let written = file::write(path, &text::of_run(&shared.copy(), &[]));
                if let (Err(error), false) = (&written, is_failing) {
                    log::warn!("{error}; trying again every {SAMPLE_EVERY:?}");
                }
                is_failing = written.is_err();
            }
            stop.wait_until(Instant::now() + SAMPLE_EVERY);
        }
    })?;
    Ok(())
}

/// Reads the table into the shared numbers.
struct TableReader {
    outbox: Outbox,
    shared: SharedNumbers,
    /// The table is not read again before this moment.
    pause_ends: Instant,
}

impl TableReader {
    /// Reads the table, and starts the pause. Returns whether the database answered.
    fn read(&mut self) -> bool {
        let answer = self.outbox.server();
        self.shared.lock().answers_monitor = answer.is_ok();
        if let Err(error) = answer {
            self.shared.lock().not_gathered = Some(error.to_string());
            return false;
        }
        let (began, mut events) = (Instant::now(), 0);
        match Figures::gather(&mut self.outbox, None) {
            Ok((mut figures, why)) => {
                let why = figures.add_alerts(&mut self.outbox).or(why);
                let Unfinished { waiting, failed, dead } = figures.unfinished;
                events = waiting + failed + dead;
                let cause = dead_cause(&mut self.outbox, dead);
                // The groups of failed events only explain the counts, so the page omits them if they cannot be read.
                let groups = if failed + dead > 0 { refusals(&mut self.outbox).ok() } else { None };
                let backoff_end = figures.backlog().and_then(|it| self.backoff_end(it));
                let mut numbers = self.shared.lock();
                (numbers.dead_cause, numbers.backoff_end) = (cause, backoff_end);
                numbers.refusals = groups.unwrap_or_default();
                (numbers.figures, numbers.not_gathered) = (Some(figures), why);
            }
            Err(error) => self.shared.lock().not_gathered = Some(error.to_string()),
        }
        self.pause_ends = Instant::now() + pause_after(began.elapsed(), events);
        true
    }

    fn backoff_end(&mut self, backlog: &Backlog) -> Option<SystemTime> {
        let left = backoff_end(&mut self.outbox, backlog).ok()??.first.left?;
        SystemTime::now().checked_add(left)
    }
}

/// Returns a sentence on why the newest DEAD events died. The cause is read from the table, because the events may have
/// died before this relay started.
fn dead_cause(outbox: &mut Outbox, dead: u64) -> Option<String> {
    let limit = Some(dead.min(DEAD_READ)).filter(|it| *it > 0)?;
    let filter = Filter { statuses: vec![Status::Dead], ..Filter::default() };
    let events = outbox.list(&List { filter, limit, newest: true, after: None }).ok()?.events;
    let cause = events.first()?.last_error.as_ref()?;
    let is_of_all = dead <= DEAD_READ && events.iter().all(|it| it.last_error.as_ref() == Some(cause));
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

    #[test]
    fn slower_reads_of_the_table_are_followed_by_longer_pauses_up_to_a_limit() {
        for (took_ms, events, seconds) in [(200, 3, 4), (2000, 5000, 140), (20_000, 5000, 480)] {
            let pause = pause_after(Duration::from_millis(took_ms), events);
            assert_eq!(pause, Duration::from_secs(seconds));
            assert!(pause < STALE);
        }
    }
}

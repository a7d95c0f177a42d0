//! Deletes events that were finished more than `retention` ago. The purge runs only while `run` is idle, and for a
//! bounded time at each poll, so one scan of the table may span many polls.

use std::time::{Duration, Instant};

use log::Level;

use super::{Chore, Round};
use crate::clock::Throttle;
use crate::config::Settings;
use crate::error::{Error, Result};
use crate::outbox::operate::{ChangeScope, purge_by_retention};
use crate::outbox::{Changes, Filter, Outbox, Purge};
use crate::relay::report::line::LogLine;

/// A purge that is under way gets at least this much time at each poll. A single batch may take longer.
const BUDGET_MIN: Duration = Duration::from_millis(50);

/// The usual pause between two scans of the table. A failed purge is retried after this pause too.
const PAUSE: Duration = Duration::from_secs(60);

/// After a scan that deleted nothing, the purge pauses for 500 times the scan's duration, and at least for [`PAUSE`].
/// Such a scan can still be expensive, because it may read many events that are scheduled for later.
const EMPTY_SCAN_THROTTLE: Throttle = Throttle::new(500, PAUSE);

/// After a scan that deleted nothing, the pause is also at least `retention` divided by this number. Each scan reads
/// thousands of rows, which is not worth repeating every minute for events that are kept for weeks.
const EMPTY_SCANS_PER_RETENTION: u32 = 10_000;

/// The longest pause between two scans of the table.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// The progress of the purge, which is kept from poll to poll.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The id of the last row that the current scan has read. This is `None` between scans.
    after: Option<i64>,
    pause: Duration,
    /// The number of events that the current scan has deleted.
    purged: u64,
    /// The number of events that the current scan could not delete, for example because of a foreign key.
    kept: u64,
    /// The time that the current scan has taken so far.
    took: Duration,
    has_warned_of_kept: bool,
}

impl Chore for Retention {
    fn can_run(&self, Round { engine, tick, .. }: &Round<'_>) -> bool {
        tick.trouble.is_none() && engine.admission.is_working()
    }

    /// Uses about half of the time until the next tick. An incomplete scan continues after that tick.
    fn run(&mut self, round: &mut Round<'_>) -> Result<()> {
        let Some(retention) = round.engine.config.retention else { return Ok(()) };
        let began = Instant::now();
        let budget = (round.next_tick.saturating_duration_since(began) / 2).max(BUDGET_MIN);
        let purge = Purge {
            filter: Filter::default(),
            finished_before: retention,
            limit: None,
            after: self.after,
            dry_run: false,
        };
        let stop = round.stop.alias();
        let mut should_continue = move |so_far: &Changes| {
            log::debug!("retention: purged {} events so far", so_far.changed);
            // Also stop when the relay is asked to poll at once (a nudge). Publishing new events matters more than the
            // purge.
            !stop.requested() && !stop.nudged() && began.elapsed() < budget
        };
        let work = move |outbox: &mut Outbox| {
            let scope = ChangeScope { began: outbox.now()?, last: i64::MAX, looks_past_limit: false };
            purge_by_retention(outbox, &purge, scope, &mut should_continue)
        };

        self.pause = PAUSE;
        let changes = round.on_outbox(|outbox| outbox.together(work))?;
        self.took += began.elapsed();
        self.record(&changes, retention);
        Ok(())
    }

    fn pause(&self, _: &Settings) -> Duration {
        self.pause
    }

    fn log_failure(&self, error: &Error) {
        let line = LogLine::new(Level::Warn, "retention failed to delete finished events");
        line.with("error", error.to_string()).log();
    }
}

impl Retention {
    fn record(&mut self, changes: &Changes, retention: Duration) {
        if let (Some(why), false) = (&changes.why_kept, self.has_warned_of_kept) {
            let line = LogLine::new(Level::Warn, "retention: some events cannot be deleted");
            line.with("error", why.to_string()).log();
            self.has_warned_of_kept = true;
        }
        self.purged += changes.changed;
        self.kept += changes.kept;
        self.after = changes.stopped_at;
        if self.after.is_some() {
            self.pause = Duration::ZERO;
            return;
        }

        let pause = if self.purged == 0 {
            EMPTY_SCAN_THROTTLE.pause_after(self.took).max(retention / EMPTY_SCANS_PER_RETENTION)
        } else {
            LogLine::new(Level::Info, "retention: purged").with("events", self.purged).log();
            PAUSE
        };
        // Pause one more second for each row that could not be deleted. Every scan tries those rows again, and each
        // failed DELETE writes an error to PostgreSQL's log.
        let pause = (pause + Duration::from_secs(self.kept)).min(PAUSE_MAX);
        *self = Self { pause, has_warned_of_kept: self.has_warned_of_kept, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    #[test]
    fn an_unfinished_purge_scan_resumes_at_once_while_a_finished_one_is_followed_by_a_pause() {
        let mut retention = Retention::default();
        retention.record(&Changes { changed: 5, stopped_at: Some(70), ..Changes::default() }, DAY);
        assert_eq!((retention.after, retention.purged, retention.pause), (Some(70), 5, Duration::ZERO));
        retention.record(&Changes { changed: 2, ..Changes::default() }, DAY);
        assert_eq!((retention.after, retention.purged, retention.pause), (None, 0, PAUSE));
        for (changed, took, days, pause) in
            [(0, 1, 1, 500), (1, 1, 1, 60), (0, 60, 1, 3600), (0, 0, 1, 60), (0, 0, 25, 216), (1, 0, 25, 60)]
        {
            retention.took += Duration::from_secs(took);
            retention.record(&Changes { changed, ..Changes::default() }, days * DAY);
            assert_eq!(retention.pause, Duration::from_secs(pause));
        }
    }
}

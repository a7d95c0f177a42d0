//! Deletes events that were finished more than `retention` ago. The purge runs only while `run` is idle, and for a
//! bounded time at each poll, so one scan of the table may span many polls.

use std::time::{Duration, Instant};

use log::Level;

use crate::clock::Throttle;
use crate::error::Error;
use crate::outbox::operate::ChangeScope;
use crate::outbox::operate::purge_by_retention;
use crate::outbox::{Changes, Filter, Outbox, Purge};

use crate::relay::Stop;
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
pub(crate) struct Retention {
    /// The id of the last row that the current scan has read. This is `None` between scans.
    after: Option<i64>,
    /// The purge does nothing before this moment.
    paused_until: Option<Instant>,
    /// The number of events that the current scan has deleted.
    purged: u64,
    /// The number of events that the current scan could not delete, for example because of a foreign key.
    kept: u64,
    /// The time that the current scan has taken so far.
    took: Duration,
    has_warned_of_kept: bool,
    /// True if the last purge failed.
    failed: bool,
}

impl Retention {
    /// Deletes events that were finished more than `retention` ago. The purge uses about half of the time until `next`,
    /// the next poll, and an incomplete scan continues after that poll. `alive` is called while the purge waits for the
    /// database.
    pub(crate) fn purge(
        &mut self,
        outbox: &mut Outbox,
        retention: Duration,
        stop: &Stop,
        next: Instant,
        mut alive: impl FnMut(),
    ) {
        let now = Instant::now();
        if stop.requested() || self.paused_until.is_some_and(|until| now < until) {
            return;
        }

        let budget = (next.saturating_duration_since(now) / 2).max(BUDGET_MIN);
        let purge = Purge {
            filter: Filter::default(),
            finished_before: retention,
            limit: None,
            after: self.after,
            dry_run: false,
        };
        let purge_stop = stop.alias();
        let mut should_continue = move |so_far: &Changes| {
            log::debug!("retention: purged {} events so far", so_far.changed);
            // Also stop when the relay is asked to poll at once (a nudge). Publishing new events matters more than the
            // purge.
            !purge_stop.requested() && !purge_stop.nudged() && now.elapsed() < budget
        };
        let is_cancelled = || {
            alive();
            stop.requested()
        };
        let work = move |outbox: &mut Outbox| {
            let scope = ChangeScope { began: outbox.now()?, last: i64::MAX, looks_past_limit: false };
            purge_by_retention(outbox, &purge, scope, &mut should_continue)
        };
        let Some(result) = outbox.lend_pool_and_wait(|outbox| outbox.together(work), is_cancelled) else {
            return;
        };

        if let Ok(Changes { why_kept: Some(why), .. }) = &result {
            if !self.has_warned_of_kept {
                LogLine::new(Level::Warn, "retention: some events cannot be deleted")
                    .with("error", why.to_string())
                    .log();
                self.has_warned_of_kept = true;
            }
        }
        self.took += now.elapsed();
        self.record(result, retention, now);
    }

    fn record(&mut self, result: Result<Changes, Error>, retention: Duration, now: Instant) {
        match result {
            Ok(changes) => {
                self.failed = false;
                self.purged += changes.changed;
                self.kept += changes.kept;
                self.after = changes.stopped_at;
                if self.after.is_none() {
                    let pause = if self.purged == 0 {
                        EMPTY_SCAN_THROTTLE.pause_after(self.took).max(retention / EMPTY_SCANS_PER_RETENTION)
                    } else {
                        PAUSE
                    };
                    // Pause one more second for each row that could not be deleted. Every scan tries those rows again,
                    // and each failed DELETE writes an error to PostgreSQL's log.
                    self.paused_until = Some(now + (pause + Duration::from_secs(self.kept)).min(PAUSE_MAX));
                    if self.purged > 0 {
                        LogLine::new(Level::Info, "retention: purged").with("events", self.purged).log();
                    }
                    self.purged = 0;
                    self.kept = 0;
                    self.took = Duration::ZERO;
                }
            }
            Err(error) => {
                // Log only the first of several failures in a row.
                if !self.failed {
                    LogLine::new(Level::Warn, "retention failed to delete finished events")
                        .with("error", error.to_string())
                        .log();
                }
                self.failed = true;
                self.paused_until = Some(now + PAUSE);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Kind;

    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    #[test]
    fn an_unfinished_purge_scan_resumes_at_once_while_a_finished_one_is_followed_by_a_pause() {
        let mut retention = Retention::default();
        let now = Instant::now();
        let stopped = Changes { changed: 5, stopped_at: Some(70), ..Changes::default() };
        retention.record(Ok(stopped), DAY, now);
        assert_eq!((retention.after, retention.purged, retention.paused_until), (Some(70), 5, None));
        retention.record(Ok(Changes { changed: 2, ..Changes::default() }), DAY, now);
        assert_eq!((retention.after, retention.purged, retention.paused_until), (None, 0, Some(now + PAUSE)));
        for (changed, took, days, pause) in
            [(0, 1, 1, 500), (1, 1, 1, 60), (0, 60, 1, 3600), (0, 0, 1, 60), (0, 0, 25, 216), (1, 0, 25, 60)]
        {
            retention.took += Duration::from_secs(took);
            retention.record(Ok(Changes { changed, ..Changes::default() }), days * DAY, now);
            assert_eq!(retention.paused_until, Some(now + Duration::from_secs(pause)));
        }
        retention.record(Err(Error::new(Kind::Internal, "no")), DAY, now);
        assert!(retention.failed);
    }
}

//! Builds the summary line of a working relay. There is at most one line a minute, and none while the relay claims no
//! events.
//!
//! This file does no I/O and reads no clock. The caller passes the time and writes the line.

use std::time::{Duration, Instant};

use log::Level;

use crate::event::Tally;

use super::line::LogLine;

/// The shortest time between two summary lines.
const PERIOD: Duration = Duration::from_secs(60);

/// Adds up the outcomes of the ticks since the last summary line.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    tally: Tally,
    /// The start of the first tick that is counted in `tally`.
    began: Option<Instant>,
    /// When the last summary line was logged.
    logged: Option<Instant>,
}

impl Summary {
    /// Adds the counts of a tick that started at `began`. A tick that claimed nothing is ignored.
    pub(crate) fn add(&mut self, tally: &Tally, began: Instant) {
        if tally.claimed > 0 {
            self.tally += *tally;
            self.began.get_or_insert(began);
        }
    }

    /// Returns when the next line is due, or `None` if there is nothing to report. A line is due at once, but no sooner
    /// than a minute after the previous line.
    pub(crate) fn due(&self) -> Option<Instant> {
        let began = self.began?;
        Some(self.logged.map_or(began, |logged| began.max(logged + PERIOD)))
    }

    /// Returns the summary line if it is due, and starts a new count.
    pub(crate) fn line(&mut self, now: Instant) -> Option<LogLine> {
        if now < self.due()? {
            return None;
        }

        let began = self.began.take()?;
        // Choose the start of the period that this line covers. Normally that is the time of the previous line. If the
        // relay was idle for over a minute after that line, start when work resumed, so that the idle time does not
        // lower the rate.
        let since = self.logged.filter(|logged| *logged + PERIOD >= began).unwrap_or(began);
        let seconds = now.saturating_duration_since(since).as_secs_f64();
        self.logged = Some(now);

        let tally = std::mem::take(&mut self.tally);
        let line = LogLine::new(Level::Info, "relayed").with_all(tally.counts()).with("seconds", seconds);
        // Leave out a rate that was measured over less than a second, because it would be meaningless.
        let per_second = (seconds >= 1.0).then(|| tally.published as f64 / seconds);
        Some(line.with("per_second", per_second))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn tally_of(claimed: u64, published: u64, failed: u64) -> Tally {
        Tally { claimed, published, failed, ..Tally::default() }
    }

    #[test]
    fn the_first_summary_is_logged_at_once_and_later_ones_once_a_minute() {
        let (mut summary, start) = (Summary::default(), Instant::now());
        let mut line = |at: u64, tally: Tally| {
            let now = start + SECOND * u32::try_from(at).unwrap();
            summary.add(&tally, now.checked_sub(SECOND * 2).unwrap());
            summary.line(now).map(|line| line.to_string())
        };
        assert_eq!(line(2, tally_of(0, 0, 0)), None, "nothing was claimed");
        let expected = "relayed claimed=10 published=9 failed=1 seconds=2.0 per_second=4.5";
        assert_eq!(line(10, tally_of(10, 9, 1)).as_deref(), Some(expected));
        assert_eq!(line(20, tally_of(300, 300, 0)), None);
        assert_eq!(line(69, tally_of(200, 200, 0)), None);
        let expected = "relayed claimed=600 published=600 seconds=60.0 per_second=10.0";
        assert_eq!(line(70, tally_of(100, 100, 0)).as_deref(), Some(expected));
        assert_eq!(line(200, tally_of(0, 0, 0)), None);
        // After an idle period, `seconds` counts from the start of the tick.
        let expected = "relayed claimed=4 published=4 seconds=2.0 per_second=2.0";
        assert_eq!(line(300, tally_of(4, 4, 0)).as_deref(), Some(expected));
    }

    #[test]
    fn a_summary_is_due_a_minute_after_the_previous_one() {
        let (mut summary, start) = (Summary::default(), Instant::now());
        assert_eq!(summary.due(), None);
        summary.add(&tally_of(1, 1, 0), start);
        assert_eq!(summary.due(), Some(start));
        assert!(summary.line(start + SECOND).is_some());
        assert_eq!(summary.due(), None);
        summary.add(&tally_of(1, 1, 0), start + SECOND * 5);
        assert_eq!(summary.due(), Some(start + SECOND * 61));
        assert!(summary.line(start + SECOND * 60).is_none());
        assert!(summary.line(start + SECOND * 61).is_some());
    }
}

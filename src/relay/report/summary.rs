//! What the log says of a relay that works: at most one line a minute, and none where nothing was moved.
//!
//! Pure: who calls it knows the time and writes the line.

use std::time::{Duration, Instant};

use log::Level;

use crate::event::Tally;

use super::line::Line;

/// Between two summaries.
const PERIOD: Duration = Duration::from_secs(60);

/// What was moved since the last line.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    tally: Tally,
    /// When the first tick began that moved any of it.
    began: Option<Instant>,
    logged: Option<Instant>,
}

impl Summary {
    /// Takes in what a tick did that began then.
    pub(crate) fn add(&mut self, tally: &Tally, began: Instant) {
        if tally.claimed > 0 {
            self.tally += *tally;
            self.began.get_or_insert(began);
        }
    }

    /// When there is something to tell, if there is: at once, or a minute after the last time.
    pub(crate) fn due(&self) -> Option<Instant> {
        let began = self.began?;
        Some(self.logged.map_or(began, |logged| began.max(logged + PERIOD)))
    }

    /// The line, if it is time for it.
    pub(crate) fn line(&mut self, now: Instant) -> Option<Line> {
        self.due().filter(|due| *due <= now)?;
        let began = self.began.take()?;
        // Without a pause between, the time since the last line.
        let since = self.logged.filter(|logged| *logged + PERIOD >= began).unwrap_or(began);
        let seconds = now.saturating_duration_since(since).as_secs_f64();
        self.logged = Some(now);
        let tally = std::mem::take(&mut self.tally);
        let line = Line::new(Level::Info, "relayed").with_all(tally.counts()).with("seconds", seconds);
        // Of a moment it would say nothing.
        Some(line.with("per_second", (seconds >= 1.0).then(|| tally.published as f64 / seconds)))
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
        assert_eq!(line(2, tally_of(0, 0, 0)), None, "nothing was moved");
        let expected = "relayed claimed=10 published=9 failed=1 seconds=2.0 per_second=4.5";
        assert_eq!(line(10, tally_of(10, 9, 1)).as_deref(), Some(expected));
        assert_eq!(line(20, tally_of(300, 300, 0)), None);
        assert_eq!(line(69, tally_of(200, 200, 0)), None);
        let expected = "relayed claimed=600 published=600 seconds=60.0 per_second=10.0";
        assert_eq!(line(70, tally_of(100, 100, 0)).as_deref(), Some(expected));
        assert_eq!(line(200, tally_of(0, 0, 0)), None);
        // After a pause it counts from the tick on.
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

//! What the log says of a server in trouble: how that begins, each further reason, and how it ends. Pure.

use std::time::{Duration, Instant};

use log::Level;

use crate::error::{Error, Kind, Server};

use super::fold::WINDOW;
use super::line::{Line, rounded};

/// Most reasons that are told of one trouble: some hold a number that grows.
const REASONS_MAX: usize = 8;

pub(crate) const BEGAN: &str = "outage began: nothing is claimed and no attempt is spent until that is over";

/// What was logged of one server. If it comes and goes, each reason is logged once a minute.
#[derive(Debug, Default)]
pub(crate) struct OutageLog {
    /// Whether the present trouble was logged.
    is_told: bool,
    /// The reasons that were logged, and when.
    reasons: Vec<(String, Instant)>,
}

impl OutageLog {
    /// The line about trouble that a tick has met.
    pub(crate) fn met(&mut self, error: &Error, now: Instant) -> Line {
        if !self.is_told {
            self.reasons.retain(|(_, at)| now.saturating_duration_since(*at) < WINDOW);
        }
        let error = error.to_string();
        let is_new = self.reasons.len() < REASONS_MAX && self.reasons.iter().all(|(it, _)| *it != error);
        let (level, words) = match (is_new, self.is_told) {
            (true, false) => (Level::Error, BEGAN),
            (true, true) => (Level::Warn, "the outage has another reason now"),
            (false, _) => (Level::Debug, "outage continues"),
        };
        if is_new {
            self.is_told = true;
            self.reasons.push((error.clone(), now));
        }
        Line::new(level, words).with("error", error)
    }

    /// The line about its end, where the log knows of its beginning.
    pub(crate) fn ended(&mut self, error: &Error, lasted: Duration) -> Option<Line> {
        let line = || Line::new(Level::Info, ended(error.kind())).with("lasted", rounded(lasted));
        std::mem::take(&mut self.is_told).then(line)
    }
}

fn ended(kind: Kind) -> &'static str {
    match kind.server() {
        _ if kind == Kind::Internal => "the relay is usable again after an outage",
        Server::Broker => "the broker is usable again after an outage",
        Server::Database => "the database is usable again after an outage",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn error(what: &str) -> Error {
        Error::new(Kind::Unavailable(Server::Broker), what)
    }

    #[test]
    fn each_reason_is_told_once_while_it_lasts() {
        let (mut report, start) = (OutageLog::default(), Instant::now());
        let mut words = |what: &str, after: u32| report.met(&error(what), start + SECOND * after).to_string();
        assert_eq!(words("refused", 0), format!("{BEGAN} error=refused"));
        assert_eq!(words("refused", 5), "outage continues error=refused");
        assert_eq!(words("denied", 10), "the outage has another reason now error=denied");
        for after in 11..1000 {
            let what = if after % 2 == 0 { "refused" } else { "denied" };
            assert_eq!(words(what, after), format!("outage continues error={what}"));
        }
        let told =
            (0..1000).filter(|n| !words(&format!("{n} of them"), 1000).starts_with("outage continues"));
        assert_eq!(told.count(), REASONS_MAX - 2);
        let end = report.ended(&error("denied"), SECOND * 1000).map(|line| line.to_string());
        assert_eq!(end.as_deref(), Some("the broker is usable again after an outage lasted=\"16m 40s\""));
    }

    #[test]
    fn a_server_that_comes_and_goes_each_second_is_two_lines_a_minute() {
        let (mut report, start) = (OutageLog::default(), Instant::now());
        let mut told = Vec::new();
        for second in 0..180 {
            if !report
                .met(&error("refused"), start + SECOND * second)
                .to_string()
                .starts_with("outage continues")
            {
                told.push(second);
            }
            assert_eq!(report.ended(&error("refused"), SECOND).is_some(), told.last() == Some(&second));
        }
        assert_eq!(told, [0, 60, 120]);
        // One that stays away is told when the minute is over, and so is its end.
        let mut late = |second| report.met(&error("refused"), start + SECOND * second).to_string();
        assert!(late(179).starts_with("outage continues") && late(180).starts_with(BEGAN));
        assert!(report.ended(&error("refused"), SECOND * 9).is_some());
    }
}

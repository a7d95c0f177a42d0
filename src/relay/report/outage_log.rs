//! Builds the log lines for a server's outage: its beginning, each new reason, and its end. This file does no I/O and
//! reads no clock.

use std::time::{Duration, Instant};

use log::Level;

use crate::error::{Error, Kind, Server};

use super::dedup::WINDOW;
use super::line::{LogLine, rounded};

/// At most this many different error texts are logged for one outage. Without a limit, an error text that contains a
/// changing number would be logged as a new reason at every retry.
const REASONS_MAX: usize = 8;

pub(crate) const BEGAN: &str = "outage began: sending is paused until it ends, and events use up no attempts";

/// Remembers what was logged about one server. If the server keeps failing and recovering, each reason is logged only
/// once a minute.
#[derive(Debug, Default)]
pub(crate) struct OutageLog {
    /// Whether the beginning of the current outage has been logged.
    is_logged: bool,
    /// Each error text that was logged, with the time at which it was logged.
    reasons: Vec<(String, Instant)>,
}

impl OutageLog {
    /// Returns the log line for a failed tick. A reason that was logged already gets a line at debug level.
    pub(crate) fn failed(&mut self, error: &Error, now: Instant) -> LogLine {
        if !self.is_logged {
            self.reasons.retain(|(_, at)| now.saturating_duration_since(*at) < WINDOW);
        }

        let error = error.to_string();
        let is_new =
            self.reasons.len() < REASONS_MAX && self.reasons.iter().all(|(reason, _)| *reason != error);
        let (level, message) = match (is_new, self.is_logged) {
            (true, false) => (Level::Error, BEGAN),
            (true, true) => (Level::Warn, "the outage is not over, but now has another reason"),
            (false, _) => (Level::Debug, "outage continues"),
        };
        if is_new {
            self.is_logged = true;
            self.reasons.push((error.clone(), now));
        }
        LogLine::new(level, message).with("error", error)
    }

    /// Returns the log line for the end of the outage, or `None` if its beginning was not logged.
    pub(crate) fn ended(&mut self, error: &Error, lasted: Duration) -> Option<LogLine> {
        if !self.is_logged {
            return None;
        }
        self.is_logged = false;
        Some(LogLine::new(Level::Info, message_for_end(error)).with("lasted", rounded(lasted)))
    }
}

fn message_for_end(error: &Error) -> &'static str {
    match error.server() {
        _ if error.kind() == Kind::Internal => "the relay is usable again after an outage",
        Server::Broker => "the broker is usable again after an outage",
        Server::Database => "the database is usable again after an outage",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn error(reason: &str) -> Error {
        Error::new(Kind::Unavailable(Server::Broker), reason)
    }

    #[test]
    fn each_reason_is_logged_once_during_an_outage() {
        let (mut outage_log, start) = (OutageLog::default(), Instant::now());
        let mut message =
            |reason: &str, after: u32| outage_log.failed(&error(reason), start + SECOND * after).to_string();
        assert_eq!(message("refused", 0), format!("{BEGAN} error=refused"));
        assert_eq!(message("refused", 5), "outage continues error=refused");
        assert_eq!(message("denied", 10), "the outage is not over, but now has another reason error=denied");
        for after in 11..1000 {
            let reason = if after % 2 == 0 { "refused" } else { "denied" };
            assert_eq!(message(reason, after), format!("outage continues error={reason}"));
        }
        let logged =
            (0..1000).filter(|n| !message(&format!("{n} of them"), 1000).starts_with("outage continues"));
        assert_eq!(logged.count(), REASONS_MAX - 2);
        let end = outage_log.ended(&error("denied"), SECOND * 1000).map(|line| line.to_string());
        assert_eq!(end.as_deref(), Some("the broker is usable again after an outage lasted=\"16m 40s\""));
    }

    #[test]
    fn a_server_that_fails_and_recovers_every_second_logs_two_lines_a_minute() {
        let (mut outage_log, start) = (OutageLog::default(), Instant::now());
        let mut logged = Vec::new();
        for second in 0..180 {
            if !outage_log
                .failed(&error("refused"), start + SECOND * second)
                .to_string()
                .starts_with("outage continues")
            {
                logged.push(second);
            }
            assert_eq!(outage_log.ended(&error("refused"), SECOND).is_some(), logged.last() == Some(&second));
        }
        assert_eq!(logged, [0, 60, 120]);
        // If the server stays down, its outage is logged once the minute is over, and the end of that outage is logged
        // too.
        let mut late = |second| outage_log.failed(&error("refused"), start + SECOND * second).to_string();
        assert!(late(179).starts_with("outage continues") && late(180).starts_with(BEGAN));
        assert!(outage_log.ended(&error("refused"), SECOND * 9).is_some());
    }
}

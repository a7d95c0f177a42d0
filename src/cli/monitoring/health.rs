//! Whether the relay is alive, and whether it is ready. Pure: reads the numbers, knows no clock.

use std::time::{Duration, Instant};

use outboxd::problem::Problem;

use super::numbers::Numbers;

/// The longest silence apart from opening sessions. Several database calls in a row may each time out after 20 s.
const SILENCE: Duration = Duration::from_secs(150);

/// How many sessions may be opened in a row without a sign of life.
const OPENINGS: u32 = 3;

/// The longest silence of a working relay, whatever the servers do.
pub(crate) fn silence_max(open_timeout: Duration) -> Duration {
    SILENCE + OPENINGS * open_timeout
}

/// Why the relay is not alive, if it is not: it gave no sign of life for longer than any server can keep it waiting.
pub(super) fn illness(numbers: &Numbers, silence_max: Duration, now: Instant) -> Option<String> {
    let silence = now.saturating_duration_since(numbers.alive);
    (silence > silence_max).then(|| {
        format!("no sign of life for {} s, {} s are allowed", silence.as_secs(), silence_max.as_secs())
    })
}

/// Why the relay is not ready to publish, if it is not.
pub(super) fn unreadiness(numbers: &Numbers) -> Option<String> {
    match numbers.problems().into_iter().next() {
        Some(Problem::Blocked(reason)) => Some(format!("the broker blocks publishers ({reason})")),
        Some(Problem::Unusable(_, reason) | Problem::TickFailed(reason)) => Some(reason),
        _ if numbers.last_tick.is_none() => Some("the first tick has not ended".into()),
        _ => numbers.errors("table").chain(numbers.errors("sources")).next().map(ToString::to_string),
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use outboxd::problem::Condition;

    use super::*;

    #[test]
    fn a_relay_is_alive_until_it_was_silent_for_longer_than_any_server_can_make_it() {
        let numbers = Numbers::new();
        let most = silence_max(Duration::from_secs(10));
        assert_eq!(most, Duration::from_secs(180));
        let after = |silence: Duration| illness(&numbers, most, numbers.alive + silence);
        assert_eq!(after(Duration::ZERO), None);
        assert_eq!(after(most), None);
        assert_eq!(
            after(most + Duration::from_secs(1)).as_deref(),
            Some("no sign of life for 181 s, 180 s are allowed")
        );
    }

    #[test]
    fn readiness_needs_a_tick_and_both_servers() {
        let mut numbers = Numbers::new();
        assert_eq!(unreadiness(&numbers).as_deref(), Some("the first tick has not ended"));
        numbers.last_tick = Some(SystemTime::now());
        assert_eq!(unreadiness(&numbers), None);
        numbers.trouble = Some("the table is missing".into());
        assert_eq!(unreadiness(&numbers).as_deref(), Some("the table is missing"));
        numbers.database.condition = Condition::Unusable("no database".into());
        assert_eq!(unreadiness(&numbers).as_deref(), Some("no database"));
        numbers.broker.condition = Condition::Blocked("low on memory".into());
        assert_eq!(unreadiness(&numbers).as_deref(), Some("the broker blocks publishers (low on memory)"));
    }
}

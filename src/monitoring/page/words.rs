//! Formats times and numbers for the status page. This file does no I/O.

use std::time::SystemTime;

use chrono::{DateTime, Utc};

use crate::text;

/// Formats a number with thousands separators, such as `12,345`.
pub(super) fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(",")
}

/// Formats the time from `at` until `now`, without fractions of a second.
pub(super) fn ago(at: SystemTime, now: SystemTime) -> String {
    text::age(now.duration_since(at).unwrap_or_default())
}

/// Formats a time in UTC, such as `19:52:06`. The date is included if it is not the date of `now`.
pub(super) fn clock(at: SystemTime, now: SystemTime) -> String {
    let at = DateTime::<Utc>::from(at);
    let now = DateTime::<Utc>::from(now);
    let form = if at.date_naive() == now.date_naive() { "%H:%M:%S" } else { "%Y-%m-%d %H:%M:%S" };
    at.format(form).to_string()
}

/// Formats a rate with one decimal at most, and with none from 100 up: `0`, `0.4`, `12.5`, `812`, `1,204`.
pub(super) fn rate(per_second: f64) -> String {
    if per_second <= 0.0 {
        "0".into()
    } else if per_second < 0.1 {
        "under 0.1".into()
    } else if per_second < 100.0 {
        let text = format!("{per_second:.1}");
        text.strip_suffix(".0").map(str::to_owned).unwrap_or(text)
    } else {
        count(per_second.round() as u64)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn counts_rates_and_times_are_formatted_compactly() {
        for (number, expected) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(count(number), expected);
        }
        for (per_second, expected) in
            [(0.0, "0"), (0.01, "under 0.1"), (0.44, "0.4"), (12.0, "12"), (12.46, "12.5"), (1204.4, "1,204")]
        {
            assert_eq!(rate(per_second), expected);
        }
        let noon = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        assert_eq!(clock(noon, noon), "22:13:20");
        assert_eq!(clock(noon, noon + Duration::from_secs(86_400)), "2023-11-14 22:13:20");
        assert_eq!(ago(noon, noon + Duration::from_millis(5900)), "5s");
        assert_eq!(ago(noon + Duration::from_secs(5), noon), "0s");
    }
}

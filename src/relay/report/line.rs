//! A structured log line: a constant message, and key-value pairs for the parts that vary. A line must never hold a
//! payload.
//!
//! Lines go to the application's backend for the `log` crate. The record's text holds the message and all pairs,
//! because most backends show nothing else. For structured backends, the record's `kv` also holds the pairs, and the
//! message as `msg`.

use std::fmt;
use std::time::Duration;

use log::kv::{self, Key, Source, VisitSource};
use log::{Level, Record};
use serde_json::Value;

use crate::text;

/// The log target of all lines. `RUST_LOG` can filter by it.
const TARGET: &str = "outboxd::relay";

/// A text value is cut to this many characters. The row's `last_error` holds a longer reason.
const TEXT_MAX: usize = 1000;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogLine {
    level: Level,
    message: &'static str,
    pairs: Vec<(&'static str, Value)>,
}

impl LogLine {
    pub(crate) fn new(level: Level, message: &'static str) -> Self {
        Self { level, message, pairs: Vec::new() }
    }

    /// Adds a key-value pair. A long text is cut, a fraction is rounded to one decimal, and `None` adds nothing.
    pub(crate) fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        let value = match value.into() {
            Value::Null => return self,
            Value::String(text) => text::cut(&text, TEXT_MAX).into(),
            value if value.is_f64() => value.as_f64().map(|number| (number * 10.0).round() / 10.0).into(),
            value => value,
        };
        self.pairs.push((key, value));
        self
    }

    /// Adds each of these key-value pairs.
    pub(crate) fn with_all(self, pairs: impl Iterator<Item = (&'static str, u64)>) -> Self {
        pairs.fold(self, |line, (key, value)| line.with(key, value))
    }

    /// Passes the line to the logger, if the line's level is enabled.
    pub(crate) fn log(&self) {
        if self.level > log::STATIC_MAX_LEVEL || self.level > log::max_level() {
            return;
        }
        log::logger().log(
            &Record::builder()
                .level(self.level)
                .target(TARGET)
                .module_path_static(Some(TARGET))
                .args(format_args!("{self}"))
                .key_values(self)
                .build(),
        );
    }
}

impl fmt::Display for LogLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message)?;
        for (key, value) in &self.pairs {
            match value {
                Value::String(text) if is_plain(text) => write!(f, " {key}={text}")?,
                Value::String(text) => write!(f, " {key}={text:?}")?,
                number => write!(f, " {key}={number}")?,
            }
        }
        Ok(())
    }
}

/// Returns whether a value can be printed without quotes.
fn is_plain(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| !c.is_whitespace() && !c.is_control() && !"=\"\\".contains(c))
}

impl Source for LogLine {
    fn visit<'kvs>(&'kvs self, visitor: &mut dyn VisitSource<'kvs>) -> Result<(), kv::Error> {
        visitor.visit_pair(Key::from_str("msg"), kv::Value::from(self.message))?;
        for (key, value) in &self.pairs {
            let value = if let Some(integer) = value.as_i64() {
                kv::Value::from(integer)
            } else if let Some(float) = value.as_f64() {
                kv::Value::from(float)
            } else {
                kv::Value::from(value.as_str().unwrap_or_default())
            };
            visitor.visit_pair(Key::from_str(key), value)?;
        }
        Ok(())
    }
}

/// Formats a duration for people, such as `1m 12s`. A duration under a second is given in milliseconds.
pub(super) fn rounded(time: Duration) -> String {
    if time.as_secs() == 0 { text::duration(time) } else { text::age(time) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_line_prints_its_message_and_all_pairs_on_one_line() {
        let line = LogLine::new(Level::Warn, "events refused")
            .with("type", "order.paid")
            .with("reason", "312 NO_ROUTE: \"x\"\nlevel=error")
            .with("none", "")
            .with("count", 3_u64)
            .with("row", -1_i64)
            .with("per_second", 2.0 / 3.0)
            .with("lasted", rounded(Duration::from_millis(72_345)))
            .with("took", rounded(Duration::from_micros(45_678)))
            .with("more", None::<u64>);
        assert_eq!(
            line.to_string(),
            "events refused type=order.paid reason=\"312 NO_ROUTE: \\\"x\\\"\\nlevel=error\" none=\"\" \
             count=3 row=-1 per_second=0.7 lasted=\"1m 12s\" took=45ms"
        );
    }

    #[test]
    fn a_log_line_exposes_its_message_as_the_msg_field() {
        let line = LogLine::new(Level::Info, "relayed").with("published", 7_u64).with("type", "t");
        let message = line.get(Key::from_str("msg")).unwrap().to_borrowed_str().map(str::to_owned);
        assert_eq!(message.as_deref(), Some("relayed"));
        assert_eq!(line.get(Key::from_str("published")).unwrap().to_u64(), Some(7));
        assert_eq!(line.count(), 3);
    }

    #[test]
    fn long_texts_are_cut() {
        let line = LogLine::new(Level::Info, "x").with("text", "é".repeat(TEXT_MAX + 1));
        assert_eq!(line.to_string(), format!("x text={}...", "é".repeat(TEXT_MAX)));
    }
}

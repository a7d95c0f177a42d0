//! Formats log lines, as `key=value` pairs or as JSON. A line carries the time or, if it goes to systemd's journal, a
//! priority prefix.
//!
//! This file does no I/O. Each log record becomes exactly one line.

use chrono::{DateTime, SecondsFormat, Utc};
use log::kv::{Error, Key, Value, VisitSource};
use log::{Level, Record};

use crate::text::{cut, is_hidden, json_string, one_line};

/// A value in a log line is cut after this many characters.
const TEXT_MAX: usize = 2000;

#[derive(Debug, Clone, Copy)]
pub(super) struct Style {
    pub(super) json: bool,
    /// This is true if the log goes to systemd's journal. Lines then carry no time, because the journal adds it, and
    /// begin with a priority such as `<4>`.
    pub(super) journal: bool,
}

/// The value of a field in a log line.
enum LogValue {
    Text(String),
    /// A number or a boolean, which is written without quotes.
    Bare(String),
}

impl Style {
    /// Formats a log record as one line, without the newline.
    pub(super) fn line(&self, time: DateTime<Utc>, record: &Record<'_>) -> String {
        let mut pairs = Pairs { message: None, others: Vec::new() };
        // This visitor never fails.
        let _ = record.key_values().visit(&mut pairs);
        // The library's records repeat their fields in the message text, and carry the short message in a `msg` field.
        // That field is preferred, so that no value appears twice.
        let message = pairs.message.unwrap_or_else(|| record.args().to_string());
        self.write(time, record.level(), message, pairs.others)
    }

    /// Formats a command's error as one line, without the newline. The line is plain text unless the log format is
    /// JSON.
    pub(super) fn error_line(&self, time: DateTime<Utc>, text: &str) -> String {
        if self.json {
            return self.write(time, Level::Error, text.into(), Vec::new());
        }
        format!("{}outboxd: {}", self.prefix(Level::Error), one_line(text))
    }

    fn write(
        &self,
        time: DateTime<Utc>,
        level: Level,
        message: String,
        others: Vec<(String, LogValue)>,
    ) -> String {
        let mut pairs = Vec::with_capacity(others.len() + 3);
        if !self.journal {
            pairs.push(("time".into(), LogValue::Text(time.to_rfc3339_opts(SecondsFormat::Millis, true))));
        }
        pairs.push(("level".into(), LogValue::Text(level.as_str().to_lowercase())));
        pairs.push(("msg".into(), LogValue::Text(message)));
        pairs.extend(others);

        let pairs: Vec<String> = pairs.iter().map(|(key, value)| self.pair(key, value)).collect();
        let body = if self.json { format!("{{{}}}", pairs.join(",")) } else { pairs.join(" ") };
        self.prefix(level) + &body
    }

    fn prefix(&self, level: Level) -> String {
        if self.journal { format!("<{}>", priority(level)) } else { String::new() }
    }

    fn pair(&self, key: &str, value: &LogValue) -> String {
        let value = match value {
            LogValue::Bare(text) => text.clone(),
            LogValue::Text(text) if !self.json && !text.is_empty() && text.chars().all(is_plain) => {
                cut(text, TEXT_MAX)
            }
            LogValue::Text(text) => json_string(&cut(text, TEXT_MAX)),
        };
        if self.json {
            format!("{}:{value}", json_string(key))
        } else {
            format!("{}={value}", key.replace(|c| !is_plain(c), "_"))
        }
    }
}

/// Returns the warning that is logged in place of `count` dropped lines.
pub(super) fn dropped(style: &Style, time: DateTime<Utc>, count: u64) -> Vec<u8> {
    let message = "log lines were dropped: standard error was not read fast enough".into();
    let others = vec![("dropped".into(), LogValue::Bare(count.to_string()))];
    let mut line = style.write(time, Level::Warn, message, others).into_bytes();
    line.push(b'\n');
    line
}

/// Returns the journal's priority for a log level, as sd-daemon(3) defines it.
fn priority(level: Level) -> u8 {
    match level {
        Level::Error => 3,
        Level::Warn => 4,
        Level::Info => 6,
        Level::Debug | Level::Trace => 7,
    }
}

/// Returns whether this character may appear in a value without quotes.
fn is_plain(c: char) -> bool {
    !c.is_whitespace() && !is_hidden(c) && !"=\"\\".contains(c)
}

struct Pairs {
    message: Option<String>,
    others: Vec<(String, LogValue)>,
}

impl<'kvs> VisitSource<'kvs> for Pairs {
    fn visit_pair(&mut self, key: Key<'kvs>, value: Value<'kvs>) -> Result<(), Error> {
        let text = value.to_string();
        let value = if is_bare(&value) { LogValue::Bare(text) } else { LogValue::Text(text) };
        match (key.as_str(), value) {
            ("msg", LogValue::Text(text)) => self.message = Some(text),
            // Every line already has these keys, so a record's own fields with these names are dropped.
            ("time" | "level" | "msg", _) => {}
            (key, value) => self.others.push((key.into(), value)),
        }
        Ok(())
    }
}

/// Returns whether a value is written without quotes: a finite number or a boolean. JSON has no literal for infinity.
fn is_bare(value: &Value<'_>) -> bool {
    value.to_i128().is_some() || value.to_f64().is_some_and(f64::is_finite) || value.to_bool().is_some()
}

#[cfg(test)]
mod tests {
    use log::kv::Source;

    use super::*;

    const TEXT: Style = Style { json: false, journal: false };
    const JSON: Style = Style { json: true, journal: false };

    fn line(style: Style, level: Level, message: &str, pairs: &[(&str, Value<'_>)]) -> String {
        let time = DateTime::from_timestamp_millis(1_793_872_800_123).unwrap();
        let pairs: &dyn Source = &pairs;
        style.line(
            time,
            &Record::builder().level(level).args(format_args!("{message}")).key_values(pairs).build(),
        )
    }

    #[test]
    fn a_record_is_formatted_as_key_value_pairs_or_as_a_json_object() {
        let pairs = [
            ("type", Value::from("order.paid")),
            ("reason", Value::from("312 NO_ROUTE")),
            ("count", Value::from(4213_u64)),
            ("first_id", Value::from(-7_i64)),
            ("per_second", Value::from(83.5)),
            ("tls", Value::from(true)),
            ("none", Value::from("")),
        ];
        assert_eq!(
            line(TEXT, Level::Warn, "events refused", &pairs),
            "time=2026-11-05T10:00:00.123Z level=warn msg=\"events refused\" type=order.paid reason=\"312 NO_ROUTE\" \
             count=4213 first_id=-7 per_second=83.5 tls=true none=\"\""
        );
        assert_eq!(
            line(JSON, Level::Warn, "events refused", &pairs),
            "{\"time\":\"2026-11-05T10:00:00.123Z\",\"level\":\"warn\",\"msg\":\"events refused\",\
             \"type\":\"order.paid\",\"reason\":\"312 NO_ROUTE\",\"count\":4213,\"first_id\":-7,\"per_second\":83.5,\
             \"tls\":true,\"none\":\"\"}"
        );
    }

    #[test]
    fn a_line_for_the_journal_has_a_priority_prefix_and_no_time() {
        let style = Style { journal: true, ..TEXT };
        let levels = [
            (Level::Error, "<3>level=error msg=x"),
            (Level::Warn, "<4>level=warn msg=x"),
            (Level::Info, "<6>level=info msg=x"),
            (Level::Debug, "<7>level=debug msg=x"),
            (Level::Trace, "<7>level=trace msg=x"),
        ];
        for (level, expected) in levels {
            assert_eq!(line(style, level, "x", &[]), expected);
        }
        let style = Style { journal: true, ..JSON };
        assert_eq!(line(style, Level::Info, "x", &[]), "<6>{\"level\":\"info\",\"msg\":\"x\"}");
    }

    #[test]
    fn a_commands_error_is_plain_text_unless_the_log_format_is_json() {
        let time = DateTime::from_timestamp_millis(0).unwrap();
        let say = |style: Style| style.error_line(time, "no \"x\"\nand more");
        assert_eq!(say(TEXT), "outboxd: no \"x\"\\nand more");
        assert_eq!(say(Style { journal: true, ..TEXT }), "<3>outboxd: no \"x\"\\nand more");
        let object = "\"level\":\"error\",\"msg\":\"no \\\"x\\\"\\nand more\"}";
        assert_eq!(say(JSON), format!("{{\"time\":\"1970-01-01T00:00:00.000Z\",{object}"));
        assert_eq!(say(Style { journal: true, ..JSON }), format!("<3>{{{object}"));
    }

    #[test]
    fn a_msg_field_replaces_the_records_message_text() {
        let pairs =
            [("msg", Value::from("relayed")), ("published", Value::from(5)), ("level", Value::from("x"))];
        let text = line(TEXT, Level::Info, "relayed published=5", &pairs);
        assert!(text.ends_with(" level=info msg=relayed published=5"), "{text}");
    }

    /// The value contains every kind of character that could end a line, begin a field or move the cursor.
    #[test]
    fn special_characters_in_a_value_are_quoted_and_escaped() {
        let hostile = "é \"a=b\" c:\\d\n2026 level=error\r\t\u{1b}[31m\u{7f}\u{9b}\u{2028}\u{202e}\0";
        let expected = "\"é \\\"a=b\\\" c:\\\\d\\n2026 \
            level=error\\r\\t\\u001b[31m\\u007f\\u009b\\u2028\\u202e\\u0000\"";
        let pairs = [("type", Value::from(hostile))];
        let text = line(TEXT, Level::Info, "x", &pairs);
        assert!(text.ends_with(&format!(" msg=x type={expected}")), "{text}");
        assert!(line(TEXT, Level::Info, hostile, &[]).ends_with(&format!(" msg={expected}")));
        let json: serde_json::Value =
            serde_json::from_str(&line(JSON, Level::Info, hostile, &pairs)).unwrap();
        assert_eq!((json["msg"].as_str(), json["type"].as_str()), (Some(hostile), Some(hostile)));
        // Each of these short values needs quotes because of a single character.
        for (value, expected) in [
            ("a=b", "\"a=b\""),
            ("\"", "\"\\\"\""),
            ("\\", "\"\\\\\""),
            ("\u{a0}", "\"\u{a0}\""),
            ("\u{202e}a", "\"\\u202ea\""),
        ] {
            let text = line(TEXT, Level::Info, "x", &[("k", Value::from(value))]);
            assert!(text.ends_with(&format!(" k={expected}")), "{text}");
        }
        assert!(line(TEXT, Level::Info, "x", &[("a b=\n", Value::from(1))]).ends_with(" a_b__=1"));
    }

    #[test]
    fn a_long_value_is_cut_to_the_maximum_length() {
        let long = "x y".repeat(TEXT_MAX);
        let line = line(JSON, Level::Info, &long, &[("a", Value::from(long.as_str()))]);
        let json: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(json["a"].as_str().map(str::len), Some(TEXT_MAX + 3));
    }

    #[test]
    fn the_warning_about_dropped_lines_includes_their_count() {
        let time = DateTime::from_timestamp_millis(0).unwrap();
        assert_eq!(
            String::from_utf8(dropped(&TEXT, time, 1234)).unwrap(),
            "time=1970-01-01T00:00:00.000Z level=warn msg=\"log lines were dropped: standard error was not \
             read fast enough\" dropped=1234\n"
        );
    }
}

//! Reads the input of `--ids` one event at a time. The input is a JSON document with `events`, or a list of ids.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use super::lines::{Header, is_frame};
use crate::audit::OvertakenKeys;
use crate::cli::secrets::why;
use crate::decode::TextReader;
use crate::error::{Error, Kind};

/// The JSON input may have at most this many bytes in a row without an event, which limits the memory used. The limit
/// leaves room for an audit's list of event types.
const GAP_MAX: usize = 4 << 20;

/// The size limit, in bytes, for an id or a line of the input.
const NAME_MAX: usize = 16 << 10;

/// One event of the input.
#[derive(Debug, PartialEq)]
pub(super) struct InputEvent {
    /// The event id if `row` is set. Otherwise this is any form of id that `--id` accepts.
    pub(super) name: String,
    pub(super) row: Option<i64>,
}

/// What the JSON of an audit says about its list. Any other input has the default.
#[derive(Debug, Default, PartialEq)]
pub(super) struct AuditFacts {
    pub(super) consumer: Option<String>,
    pub(super) selection: Option<String>,
    /// The number of events that may be missing, and are not in the list.
    pub(super) undecided: u64,
    pub(super) overtaken: OvertakenKeys,
}

pub(super) fn refusal(why: impl fmt::Display) -> Error {
    Error::new(Kind::Invalid, format!("--ids: {why}; nothing was sent or changed"))
}

type Each<'a> = &'a mut dyn FnMut(InputEvent) -> Result<(), Error>;

/// Calls `each` for every event of the input. Fails if the input is only a part of a list.
pub(super) fn read(input: impl Read, each: Each<'_>) -> Result<AuditFacts, Error> {
    let mut input = BufReader::new(TextReader::new(input));
    let unread = |error| refusal(why(&error));
    match input.fill_buf().map_err(unread)?.trim_ascii_start().first() {
        Some(b'{' | b'[') => read_document(input, each),
        _ => read_lines(input, each).map(|()| AuditFacts::default()),
    }
}

fn is_name(text: &str) -> bool {
    text.len() < NAME_MAX && !text.contains('\0')
}

fn read_lines(mut input: impl BufRead, each: Each<'_>) -> Result<(), Error> {
    let mut header = None;
    for number in 1_u64.. {
        let mut line = String::new();
        let wrong = |why: &str| refusal(format!("line {number}: {why}"));
        let read = input.by_ref().take(NAME_MAX as u64).read_line(&mut line);
        if read.map_err(|error| wrong(&why(&error)))? == 0 {
            break;
        }
        if !is_name(&line) {
            return Err(wrong(
                "expected an id, but the line is too long (the limit is 16 KiB) or contains a NUL byte",
            ));
        }
        // A file with the line ends of classic Mac OS is a single line, which would pass for a header without rows.
        if header.is_none() && line.trim().contains('\r') {
            return Err(wrong("the lines end with a carriage return alone: save the input with line feeds"));
        }
        // A line without a line end may be truncated, and a truncated row id would name a different row.
        if !line.ends_with('\n') {
            return Err(wrong(
                "the line does not end with a newline, so the input may be cut off: \
                 if the input is complete, add a newline",
            ));
        }

        if header.is_none() {
            header = Header::parse(&line);
            if header.is_some() {
                continue;
            }
        }
        if !is_frame(&line) {
            let name = header.get_or_insert_default().id(&line).map_err(wrong)?;
            each(InputEvent { name, row: None })?;
        }
    }
    if header.is_none() {
        return Err(refusal("the input is empty; it may come from a command that failed"));
    }
    Ok(())
}

fn read_document(input: impl Read, each: Each<'_>) -> Result<AuditFacts, Error> {
    let gap = Cell::new(0);
    let mut json = serde_json::Deserializer::from_reader(BufReader::new(Limited { input, gap: &gap }));
    let mut document = Document { each, gap: &gap, failed: None };
    let read = json.deserialize_map(&mut document).and_then(|facts| json.end().map(|()| facts));
    read.map_err(|error| match document.failed {
        Some(error) => error,
        None if error.is_eof() => {
            refusal("the input is cut off; the audit that wrote it may have been killed")
        }
        None => refusal(format!("this is not the output of audit --json: {:.200}", error.to_string())),
    })
}

/// A reader that adds the bytes it reads to `gap`, and fails once `gap` exceeds [`GAP_MAX`]. Each event resets `gap`.
struct Limited<'a, R> {
    input: R,
    gap: &'a Cell<usize>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.gap.get() > GAP_MAX {
            return Err(io::Error::other(format!(
                "the input has more than {GAP_MAX} bytes in a row without an event"
            )));
        }
        let count = self.input.read(buffer)?;
        self.gap.set(self.gap.get() + count);
        Ok(count)
    }
}

/// The serde visitor for the input's top-level JSON object, and for the `events` array inside it.
struct Document<'a> {
    each: Each<'a>,
    gap: &'a Cell<usize>,
    /// The error that `each` returned, or that the document's fields call for. It is kept here because a serde error
    /// can carry only text.
    failed: Option<Error>,
}

impl<'de> DeserializeSeed<'de> for &mut Document<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_seq(self).map(drop)
    }
}

impl<'de> Visitor<'de> for &mut Document<'_> {
    type Value = AuditFacts;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with a list of events")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let mut has_events = false;
        let mut facts = AuditFacts::default();
        while let Some(name) = fields.next_key::<String>()? {
            match name.as_str() {
                "events" => {
                    fields.next_value_seed(&mut *self)?;
                    has_events = true;
                }
                "consumer" => facts.consumer = fields.next_value()?,
                "selection" => facts.selection = fields.next_value()?,
                "undecided" => facts.undecided = fields.next_value()?,
                "overtaken" => facts.overtaken.count = fields.next_value()?,
                "overtaken_keys" => facts.overtaken.named = fields.next_value()?,
                "error" => {
                    if let Some(error) = fields.next_value::<Option<String>>()? {
                        let why = format!("the input comes from a command that failed: {error:.200}");
                        return Err(de::Error::custom(self.failed.insert(refusal(why))));
                    }
                }
                "consumers" => {
                    let why = "the input is an audit of all consumers; add --consumer to that audit";
                    return Err(de::Error::custom(self.failed.insert(refusal(why))));
                }
                "next_after" => {
                    if fields.next_value::<Option<i64>>()?.is_some() {
                        let why = "the input is only one page of events, and there may be more: give list a \
                            --limit above the number of events, or run audit without --limit";
                        return Err(de::Error::custom(self.failed.insert(refusal(why))));
                    }
                }
                _ => {
                    fields.next_value::<IgnoredAny>()?;
                }
            }
        }
        if !has_events {
            return Err(de::Error::missing_field("events"));
        }
        Ok(facts)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut events: A) -> Result<Self::Value, A::Error> {
        while let Some(event) = events.next_element::<Value>()? {
            self.gap.set(0);
            let name = event.get("event_id").and_then(Value::as_str).filter(|name| is_name(name));
            let row = event.get("id").and_then(Value::as_i64);
            let (Some(name), Some(row)) = (name, row) else {
                return Err(de::Error::custom("an event needs id and event_id"));
            };
            (self.each)(InputEvent { name: name.into(), row: Some(row) })
                .map_err(|error| de::Error::custom(self.failed.insert(error)))?;
        }
        Ok(AuditFacts::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decode::{NOT_TEXT, from_windows};

    fn entries(input: impl Read) -> Result<(Vec<InputEvent>, Option<String>), String> {
        let mut all = Vec::new();
        let facts = read(input, &mut |entry| {
            all.push(entry);
            Ok(())
        });
        facts.map(|it| (all, it.selection)).map_err(|it| format!("{it:?}"))
    }

    #[test]
    fn a_whole_json_document_is_read_and_a_truncated_one_is_rejected() {
        let text = "{\"n\": 1, \"events\": [\n {\"id\": 7,\n \"event_id\": \"12\"}],\n\"selection\": \"s\"}";
        assert_eq!(
            entries(text.as_bytes()),
            Ok((vec![InputEvent { name: "12".into(), row: Some(7) }], Some("s".into())))
        );
        for end in 1..text.len() {
            assert!(entries(&text.as_bytes()[..end]).unwrap_err().contains("cut off"), "{end}");
        }
    }

    #[test]
    fn input_from_windows_names_the_same_events() {
        for (text, name, row) in [
            ("größe-7\n", "größe-7", None),
            ("event_id;note\ngröße-7;🙂\n", "event:größe-7", None),
            ("{\"events\": [\n{\"id\": 7, \"event_id\": \"größe-7\"}]}\n", "größe-7", Some(7)),
        ] {
            for bytes in from_windows(text) {
                assert_eq!(entries(&bytes[..]), Ok((vec![InputEvent { name: name.into(), row }], None)));
            }
        }
    }

    #[test]
    fn an_id_that_is_no_text_is_rejected_with_its_line() {
        let error = entries(&b"e1\ngr\xf6\xdfe-7\n"[..]).unwrap_err();
        assert!(error.contains("line 2") && error.contains(NOT_TEXT), "{error}");
        let error =
            entries(&b"{\"events\": [\n{\"id\": 7, \"event_id\": \"gr\xf6\xdfe-7\"}]}"[..]).unwrap_err();
        assert!(error.contains(NOT_TEXT), "{error}");
    }

    #[test]
    fn endless_utf16_input_is_rejected_at_the_limit_of_a_line() {
        assert!(entries(b"\xff\xfe".chain(io::repeat(b'a'))).unwrap_err().contains("line 1"));
    }

    #[test]
    fn invalid_input_gets_an_error_that_names_the_problem() {
        for (text, why) in [
            ("", "is empty"),
            ("\n\r\n", "is empty"),
            ("1\n2", "line 2: the line does not end with a newline"),
            ("id,note\r1,a\r2,b\n", "line 1: the lines end with a carriage return alone"),
            ("1\r2\r", "line 1: the lines end with a carriage return alone"),
            ("a\0\n", "line 1: expected an id"),
            ("{}", "missing field `events`"),
            (r#"{"error":"no inbox"}"#, "a command that failed: no inbox"),
            (r#"{"events":[{"id":1,"event_id":"a"}],"error":"lost"}"#, "a command that failed: lost"),
            (r#"{"events":[{"id":1,"event_id":"a"}],"next_after":1}"#, "only one page"),
            ("[1]", "expected an object"),
            (r#"{"events":[7]}"#, "needs id and event_id"),
            (r#"{"events":[]}{"events":[]}"#, "trailing characters"),
        ] {
            let error = entries(text.as_bytes()).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
        assert!(entries(io::repeat(b'a')).unwrap_err().contains("expected an id"));
        assert!(
            entries(b"{\"".chain(io::repeat(b'a'))).unwrap_err().contains("bytes in a row without an event")
        );
    }
}

//! Parses and displays `[schema.]table` as it is written in the configuration. Quoting for SQL is done in `outbox/sql`.

use std::fmt;

use crate::text::unquoted;

/// The name of a table, optionally with its schema. Both fields hold the exact name, without quotes and with its case
/// kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableName {
    /// The schema's name. Without a schema, PostgreSQL looks the table up in the session's search path.
    pub schema: Option<String>,
    /// The table's name, without the schema.
    pub name: String,
}

/// The maximum length of a PostgreSQL identifier in bytes. The server silently truncates longer ones (manual, 4.1.1).
const NAME_MAX: usize = 63;

impl TableName {
    /// Parses `[schema.]table`. Each part is either taken literally, or is in double quotes as in SQL, with `""` for a
    /// quote. Each part must have 1 to 63 bytes and no NUL.
    ///
    /// Returns `None` for any other text. A URL is rejected too, because the table's name appears in messages and a URL
    /// may hold a password.
    pub fn parse(text: &str) -> Option<Self> {
        if text.contains("://") {
            return None;
        }
        let (first, rest) = name_part(text)?;
        let Some(rest) = rest.strip_prefix('.') else {
            return rest.is_empty().then_some(Self { schema: None, name: first });
        };
        let (name, rest) = name_part(rest)?;
        rest.is_empty().then_some(Self { schema: Some(first), name })
    }
}

/// Parses the first part of a dotted name, and returns that part with the remaining text.
fn name_part(text: &str) -> Option<(String, &str)> {
    let is_quoted = text.starts_with('"');
    let (part, rest) = if is_quoted {
        unquoted(text, '"')?
    } else {
        let (part, rest) = text.split_at_checked(text.find('.').unwrap_or(text.len()))?;
        (part.to_owned(), rest)
    };

    let is_identifier = (1..=NAME_MAX).contains(&part.len()) && !part.contains('\0');
    // A quote within an unquoted part is rejected, because the user probably mistyped a quoted name.
    let has_stray_quote = !is_quoted && part.contains('"');
    (is_identifier && !has_stray_quote).then_some((part, rest))
}

impl fmt::Display for TableName {
    /// Writes the name in the form that [`TableName::parse`] accepts, with quotes only where they are needed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(schema) = &self.schema {
            write_part(f, schema)?;
            f.write_str(".")?;
        }
        write_part(f, &self.name)
    }
}

fn write_part(f: &mut fmt::Formatter<'_>, part: &str) -> fmt::Result {
    if part.contains(['.', '"']) { write!(f, "\"{}\"", part.replace('"', "\"\"")) } else { f.write_str(part) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_valid_table_name_is_displayed_in_a_form_that_parses_to_the_same_name() {
        let (long, longer) = ("x".repeat(63), "é".repeat(32));
        let cases = [
            ("event_outbox", Some((None, "event_outbox")), "event_outbox"),
            ("public.event_outbox", Some((Some("public"), "event_outbox")), "public.event_outbox"),
            ("MixedCase", Some((None, "MixedCase")), "MixedCase"),
            (r#""plain""#, Some((None, "plain")), "plain"),
            (r#""a.b""#, Some((None, "a.b")), r#""a.b""#),
            (
                r#""My.Schema"."odd ""name""""#,
                Some((Some("My.Schema"), r#"odd "name""#)),
                r#""My.Schema"."odd ""name""""#,
            ),
            (r#"app."T""#, Some((Some("app"), "T")), "app.T"),
            (r#"x"; drop table y"#, None, ""),
            ("x; drop table y", Some((None, "x; drop table y")), "x; drop table y"),
            ("ügly", Some((None, "ügly")), "ügly"),
            (&long, Some((None, &long)), &long),
            (&longer, None, ""), // This name has 64 bytes.
            ("", None, ""),
            (".", None, ""),
            (".t", None, ""),
            ("s.", None, ""),
            ("a.b.c", None, ""),
            (r#""""#, None, ""),
            (r#"s."""#, None, ""),
            (r#""open"#, None, ""),
            (r#""a"b"#, None, ""),
            (r#"a"b"#, None, ""),
            ("postgres://user:secret@host/database", None, ""),
            ("a\0b", None, ""),
            ("\"a\0b\"", None, ""),
        ];
        for (text, expected, written) in cases {
            let table = TableName::parse(text);
            let parts = table.as_ref().map(|table| (table.schema.as_deref(), table.name.as_str()));
            assert_eq!(parts, expected, "{text:?}");
            if let Some(table) = table {
                assert_eq!(table.to_string(), written);
                assert_eq!(TableName::parse(written), Some(table), "{written:?}");
            }
        }
    }
}

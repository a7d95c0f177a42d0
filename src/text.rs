//! Formats durations, and shortens, escapes, quotes and unquotes texts. This file does no I/O.

use std::fmt::Display;
use std::time::Duration;

/// Formats a measured duration in at most two units: `300us`, `350ms`, `4s 200ms`, `35s`, `3h 20m`.
pub(crate) fn duration(time: Duration) -> String {
    let (time, units) = match time.as_secs() {
        0 => (time, 1),
        1..10 => (Duration::new(time.as_secs(), time.subsec_millis() * 1_000_000), 2),
        seconds => (Duration::from_secs(seconds), 2),
    };
    let text = humantime::format_duration(time).to_string();
    text.split(' ').take(units).collect::<Vec<_>>().join(" ")
}

/// Formats a duration as [`duration`] does, but rounded down to whole seconds.
pub(crate) fn age(time: Duration) -> String {
    duration(Duration::from_secs(time.as_secs()))
}

/// Formats a duration in one unit that is spelled out: `6 minutes`, `36 hours`, `about 182 days`.
pub(crate) fn in_words(time: Duration) -> String {
    let seconds = time.as_secs();
    let units = [(24 * 60 * 60, "day"), (60 * 60, "hour"), (60, "minute")];
    let fitting = units.into_iter().find(|(length, _)| seconds == *length || seconds >= 2 * length);
    let (length, unit) = fitting.unwrap_or((1, "second"));

    let count = seconds / length;
    let about = if Duration::from_secs(count * length) == time { "" } else { "about " };
    format!("{about}{count} {unit}{}", if count == 1 { "" } else { "s" })
}

/// Returns a count with its words, such as `2 events are`, or `None` if the count is 0.
pub(crate) fn counted(count: u64, one: &str, many: &str) -> Option<String> {
    (count > 0).then(|| format!("{count} {}", if count == 1 { one } else { many }))
}

/// Returns "at least " for a figure that is a lower bound, and an empty string otherwise.
pub(crate) fn at_least(is_lower_bound: bool) -> &'static str {
    if is_lower_bound { "at least " } else { "" }
}

/// The advice for a value that seems to name an environment variable; see [`holds_variable`].
pub(crate) const NOT_EXPANDED: &str =
    "environment variables are not expanded in a value; write the value itself";

/// Returns whether a text seems to name an environment variable: it contains `${NAME}`, or is `$NAME`.
pub(crate) fn holds_variable(text: &str) -> bool {
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_uppercase())
            && name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
    };
    // A default may follow the name, as in `${NAME:-default}`.
    let mut braced = text.split("${").skip(1).filter_map(|rest| rest.split_once(['}', ':', '-']));
    braced.any(|(name, _)| is_name(name)) || text.strip_prefix('$').is_some_and(is_name)
}

/// The advice for a value that seems to end with a comment; see [`holds_comment`].
pub(crate) const MOVE_COMMENT: &str =
    "a comment behind a value is part of that value; put the comment on a line of its own";

/// Returns whether a text has white space before a `#`, or begins with `# `. Docker's env files, cron and systemd keep
/// such a comment in a variable's value.
pub(crate) fn holds_comment(text: &str) -> bool {
    text.starts_with("# ")
        || text.split('#').rev().skip(1).any(|before| before.ends_with(char::is_whitespace))
}

/// Returns the first `chars_max` characters of the text, followed by `...` if the text is longer.
pub(crate) fn cut(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max).and_then(|(end, _)| text.get(..end)) {
        Some(beginning) => format!("{beginning}..."),
        None => text.into(),
    }
}

/// Returns the text with every character for which `is_special` is true replaced by the result of `escape`.
pub(crate) fn escaped<E: Display>(text: &str, is_special: fn(char) -> bool, escape: fn(char) -> E) -> String {
    let mut all = String::with_capacity(text.len());
    for c in text.chars() {
        if is_special(c) { all += &escape(c).to_string() } else { all.push(c) }
    }
    all
}

/// Returns whether a character controls the terminal, ends a line or changes the direction of writing. All such
/// characters are below U+10000.
pub(crate) fn is_hidden(c: char) -> bool {
    let ends_line = matches!(c, '\u{2028}' | '\u{2029}');
    let changes_direction =
        matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || ends_line || changes_direction
}

/// Escapes control and invisible characters, so that text from a table row cannot forge a line or move the terminal's
/// cursor.
pub(crate) fn one_line(text: &str) -> String {
    escaped(text, is_hidden, char::escape_default)
}

/// Returns the escape with which JSON and TOML write a quote, a backslash or a [hidden](is_hidden) character.
pub(crate) fn json_escape(c: char) -> String {
    match c {
        '"' | '\\' | '\n' | '\r' | '\t' => c.escape_default().to_string(),
        // Four hex digits are enough, because all hidden characters are in Unicode's Basic Multilingual Plane.
        _ => format!("\\u{:04x}", u32::from(c)),
    }
}

/// Returns the text as a string of JSON or TOML that cannot forge a line or move the terminal's cursor.
pub(crate) fn json_string(text: &str) -> String {
    format!("\"{}\"", escaped(text, |c| is_hidden(c) || matches!(c, '"' | '\\'), json_escape))
}

/// Splits the text before the first unescaped character for which `is_end` is true. A backslash escapes the next
/// character. Returns the first part without the escaping backslashes, and the remaining text.
pub(crate) fn split_unescaped(text: &str, is_end: fn(char) -> bool) -> (String, &str) {
    let mut value = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => value.extend(chars.next().map(|(_, c)| c)),
            c if is_end(c) => return (value, text.get(at..).unwrap_or_default()),
            c => value.push(c),
        }
    }
    (value, "")
}

/// Parses the quoted value at the start of `text`, in which a doubled quote stands for one quote. Returns the value and
/// the remaining text, or `None` if the closing quote is missing.
pub(crate) fn unquoted(text: &str, quote: char) -> Option<(String, &str)> {
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some(inside) = rest.strip_prefix(quote) {
        let (piece, after) = inside.split_once(quote)?;
        pieces.push(piece);
        rest = after;
    }
    Some((pieces.join(&quote.to_string()), rest))
}

/// Quotes any text as one shell word.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,@".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) && !text.starts_with('-') {
        text.into()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Returns an identifier in double quotes, as SQL text. The identifier must hold no NUL.
pub(crate) fn quote_identifier(identifier: &str) -> String {
    format!("\"{}\"", identifier.replace('"', "\"\""))
}

/// Returns the text as an SQL string constant. With the prefix `E`, a backslash means the same whatever
/// `standard_conforming_strings` is.
pub(crate) fn quote_literal(text: &str) -> String {
    let prefix = if text.contains('\\') { "E" } else { "" };
    format!("{prefix}'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backslashes_and_quotes_are_doubled_in_a_string_constant() {
        assert_eq!([quote_literal("a'b"), quote_literal(r"a\'b")], ["'a''b'", r"E'a\\''b'"]);
    }

    #[test]
    fn durations_have_at_most_two_units() {
        for (us, expected) in [
            (0, "0s"),
            (300, "300us"),
            (350_900, "350ms"),
            (4_000_900, "4s"),
            (4_200_000, "4s 200ms"),
            (35_900_000, "35s"),
            (12_005_000_000, "3h 20m"),
        ] {
            assert_eq!(duration(Duration::from_micros(us)), expected);
        }
        assert_eq!(age(Duration::from_millis(4200)), "4s");
    }

    #[test]
    fn a_duration_in_words_uses_one_unit() {
        let words = [0, 60, 360, 36 * 3600, 15_780_096].map(|it| in_words(Duration::from_secs(it)));
        assert_eq!(words, ["0 seconds", "1 minute", "6 minutes", "36 hours", "about 182 days"]);
    }

    #[test]
    fn a_long_text_is_cut_at_a_character_boundary() {
        assert_eq!([cut("ééé", 2), cut("éé", 2)], ["éé...", "éé"]);
    }

    #[test]
    fn a_text_with_special_characters_is_quoted_as_one_shell_word() {
        for (text, expected) in [
            ("order-7", "order-7"),
            ("", "''"),
            ("a b", "'a b'"),
            ("-x", "'-x'"),
            ("it's; rm -rf /", r"'it'\''s; rm -rf /'"),
            ("$(x)", "'$(x)'"),
            ("é", "'é'"),
        ] {
            assert_eq!(shell_word(text), expected);
        }
    }
}

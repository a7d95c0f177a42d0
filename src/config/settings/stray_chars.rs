//! Detects the stray characters that copy and paste leaves around a value: quotes, line ends and invisible characters.
//! Messages name the character and never show the value, which may be a secret.

const QUOTES: &[char] = &['"', '\'', '`', '´', '“', '”', '„', '‘', '’', '‚', '«', '»'];

/// Returns an error text that names the stray characters at the ends of `text`, or `None` if there are none.
pub(crate) fn describe_ends(text: &str) -> Option<String> {
    let first = text.chars().next()?;
    let last = text.chars().next_back()?;
    let begins = stray_name(first);
    let mut ends = stray_name(last);
    // A final quote that closes an earlier one, as in `password='a b'`, is not stray.
    if QUOTES.contains(&last) && begins != Some(QUOTE) && text.matches(last).count() > 1 {
        ends = None;
    }

    let what = match (begins, ends) {
        (Some(begins), Some(ends)) if begins == ends => format!("begins and ends with {begins}"),
        (Some(begins), Some(ends)) => format!("begins with {begins} and ends with {ends}"),
        (Some(begins), None) => format!("begins with {begins}"),
        (None, Some(ends)) => format!("ends with {ends}"),
        (None, None) => return None,
    };
    Some(format!("{what}: remove the stray characters"))
}

/// Parses a value, and rejects it if quotes or white space surround it. Such characters would otherwise silently become
/// part of a name.
pub(crate) fn parse_bare<T>(text: &str, parse: impl FnOnce(&str) -> Option<T>) -> Result<T, Option<String>> {
    let is_quoted = text.starts_with(QUOTES) && text.ends_with(QUOTES);
    let is_blank = |c| stray_name(c).is_some_and(|name| name != QUOTE && name != BRACKET);
    match parse(text) {
        Some(value) if !is_quoted && !text.starts_with(is_blank) && !text.ends_with(is_blank) => Ok(value),
        _ => Err(describe_ends(text)),
    }
}

/// Returns the name of a non-ASCII stray character, which looks like an ASCII character or is invisible.
pub(crate) fn lookalike(c: char) -> Option<&'static str> {
    if c.is_ascii() {
        return None;
    }
    stray_name(c).map(|name| if name == QUOTE { "a typographic quote" } else { name })
}

const QUOTE: &str = "a quote";
const BRACKET: &str = "an angle bracket";

/// Returns the name of a stray character, or `None` for an ordinary character.
fn stray_name(c: char) -> Option<&'static str> {
    Some(match c {
        '\n' | '\r' | '\u{85}' | '\u{2028}' | '\u{2029}' => "a line end",
        ' ' => "a space",
        '\t' => "a tab",
        '\u{a0}' | '\u{202f}' | '\u{2007}' => "a no-break space",
        '\u{feff}' => "a byte order mark (BOM)",
        '<' | '>' => BRACKET,
        c if QUOTES.contains(&c) => QUOTE,
        c if c.is_whitespace() => "a space of an unusual kind",
        '\u{ad}'
        | '\u{61c}'
        | '\u{180e}'
        | '\u{200b}'..='\u{200f}'
        | '\u{202a}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}' => "a character that cannot be seen",
        c if c.is_control() => "a character that cannot be seen",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_the_stray_characters_at_the_start_or_end_of_a_value() {
        for (text, expected) in [
            ("", None),
            ("x", None),
            ("a 'b' c", None),
            ("host=h password='a b'", None),
            ("host=h password='it\\'s'", None),
            ("\"x\"", Some("begins and ends with a quote")),
            ("“x”", Some("begins and ends with a quote")),
            ("\"x", Some("begins with a quote")),
            ("x'", Some("ends with a quote")),
            ("'host=h password='x''", Some("begins and ends with a quote")),
            ("\u{feff}x", Some("begins with a byte order mark (BOM)")),
            ("\u{feff}\"x\"\r\n", Some("begins with a byte order mark (BOM) and ends with a line end")),
            ("x\n", Some("ends with a line end")),
            ("x\u{a0}", Some("ends with a no-break space")),
            (" x", Some("begins with a space")),
            ("x\u{200b}", Some("ends with a character that cannot be seen")),
            ("<x>", Some("begins and ends with an angle bracket")),
        ] {
            assert_eq!(
                describe_ends(text),
                expected.map(|it| format!("{it}: remove the stray characters")),
                "{text:?}"
            );
        }
    }

    #[test]
    fn names_are_accepted_unless_quoted_or_padded() {
        let read = |text: &str| parse_bare(text, |text| (text != "wrong").then(|| text.to_owned()));
        for name in ["", "orders", "a b", "joe's", "'s-hertogenbosch", "<+09>-9", "größe", "日本"] {
            assert_eq!(read(name), Ok(name.into()));
        }
        assert_eq!(read("wrong"), Err(None));
        for name in
            [" orders", "orders\n", "'orders'", "\"orders\"", "\u{feff}orders", "orders\u{a0}", "`orders`"]
        {
            assert!(matches!(read(name), Err(Some(_))), "{name:?}");
        }
    }
}

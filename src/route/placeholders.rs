//! Replaces placeholders such as `{event_type}` in a text. Braces around anything other than a word are literal text.
//! This file does no I/O.

use std::borrow::Cow;

/// Splits the text into parts, and replaces each placeholder with the result of `value`. Placeholders within such a
/// result are not replaced.
pub(crate) fn expand<'a, E>(
    text: &'a str,
    value: impl Fn(&'a str) -> Result<Cow<'a, str>, E>,
) -> Result<Vec<Cow<'a, str>>, E> {
    let mut pieces = text.split('{');
    let head = pieces.next().unwrap_or_default();
    let mut parts = vec![Cow::from(head)];
    for piece in pieces {
        match piece.split_once('}') {
            Some((name, rest)) if is_word(name.trim()) => parts.extend([value(name)?, rest.into()]),
            _ => parts.extend(["{".into(), piece.into()]),
        }
    }
    Ok(parts)
}

fn is_word(text: &str) -> bool {
    text.contains(char::is_alphabetic) && text.chars().all(|c| c.is_alphanumeric() || "_-.".contains(c))
}

/// Returns the text with each placeholder replaced by a sample value from `stand_in`. The error names a placeholder
/// that is not in `known` or that has no closing brace.
pub(crate) fn sample(text: &str, known: &[&str], stand_in: fn(&str) -> &str) -> Result<String, String> {
    let value = |name| {
        if known.contains(&name) {
            return Ok(stand_in(name).into());
        }
        Err(format!(
            "unknown placeholder {{{}}}: expected one of {{{}}}",
            name.escape_debug(),
            known.join("}, {")
        ))
    };

    let sample = expand(text, value)?.concat();
    match known.iter().find(|name| sample.contains(&format!("{{{name}"))) {
        Some(name) => Err(format!("the placeholder {{{name} has no closing }} right after its name")),
        None => Ok(sample),
    }
}

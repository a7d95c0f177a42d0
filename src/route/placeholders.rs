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
    let mut parts = Vec::from_iter(pieces.next().map(Cow::from));
    for piece in pieces {
        parts.extend(match piece.split_once('}').filter(|(name, _)| is_word(name.trim())) {
            Some((name, rest)) => [value(name)?, rest.into()],
            None => ["{".into(), piece.into()],
        });
    }
    Ok(parts)
}

fn is_word(text: &str) -> bool {
    text.contains(char::is_alphabetic) && text.chars().all(|c| c.is_alphanumeric() || "_-.".contains(c))
}

/// Returns the text with each placeholder replaced by a sample value from `stand_in`. The error names a placeholder
/// that is not in `known` or that has no closing brace.
pub(crate) fn sample(text: &str, known: &[&str], stand_in: fn(&str) -> &str) -> Result<String, String> {
    let value = |name| match known.contains(&name) {
        true => Ok(stand_in(name).into()),
        false => Err(format!(
            "unknown placeholder {{{}}}: expected one of {{{}}}",
            name.escape_debug(),
            known.join("}, {")
        )),
    };
    let sample = expand(text, value)?.concat();
    match known.iter().find(|name| sample.contains(&format!("{{{name}"))) {
        Some(name) => Err(format!("the placeholder {{{name} has no closing }} right after its name")),
        None => Ok(sample),
    }
}

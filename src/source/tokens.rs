//! Splits the operator's SQL into tokens, and splits lists of tokens at separators outside of parentheses. This is not
//! a full parser, so the server checks every piece before it is used. This file does no I/O.

use crate::text::unquoted;

/// A word, a quoted name, a string constant, or any other single character.
#[derive(Debug, Clone, Copy)]
pub(super) struct Token<'a> {
    pub(super) text: &'a str,
    /// This is true if white space or a comment comes before the token.
    is_spaced: bool,
}

impl Token<'_> {
    pub(super) fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }

    pub(super) fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is(word))
    }

    /// Returns the name as the server reads it, if the token is a word or a quoted name.
    pub(super) fn name(&self) -> Option<String> {
        if self.text.starts_with('"') {
            return unquoted(self.text, '"').map(|(name, _)| name);
        }
        let is_name = self.text.chars().all(is_in_word)
            && !self.text.starts_with(|c: char| c.is_ascii_digit() || c == '$');
        is_name.then(|| self.text.to_ascii_lowercase())
    }
}

/// Returns the tokens, without comments. A quote that is never closed takes the rest of the text.
pub(super) fn tokens(sql: &str) -> Vec<Token<'_>> {
    let mut all = Vec::new();
    let mut rest = sql;
    let mut is_spaced = false;
    while !rest.is_empty() {
        if let Some(after) = after_space(rest) {
            rest = after;
            is_spaced = true;
            continue;
        }
        let after = after_token(rest).unwrap_or_default();
        all.push(Token { text: rest.strip_suffix(after).unwrap_or(rest), is_spaced });
        rest = after;
        is_spaced = false;
    }
    all
}

/// Returns the tokens as SQL again, with a single space in place of each line break and comment.
pub(super) fn joined(tokens: &[Token<'_>]) -> String {
    let mut sql = String::new();
    for token in tokens {
        if token.is_spaced && !sql.is_empty() {
            sql.push(' ');
        }
        sql += token.text;
    }
    sql
}

/// Splits at each `separator` that is outside of parentheses, brackets and CASE, and is not the AND of a BETWEEN.
pub(super) fn split<'a>(tokens: &'a [Token<'a>], separator: &str) -> Vec<&'a [Token<'a>]> {
    let mut depth = 0;
    let mut is_in_between = false;
    let separates = |token: &Token<'_>| {
        depth += nesting(token);
        if depth > 0 {
            return false;
        }
        if token.is("between") || (is_in_between && token.is("and")) {
            is_in_between = !is_in_between;
            return false;
        }
        token.is(separator)
    };
    tokens.split(separates).collect()
}

/// An item of the list after ORDER BY.
pub(super) struct SortItem<'a> {
    pub(super) expression: &'a [Token<'a>],
    /// The words after the expression, such as `desc nulls last`.
    pub(super) direction: &'a [Token<'a>],
}

/// Splits the list after ORDER BY.
pub(super) fn sort_items<'a>(order_by: &'a [Token<'a>]) -> Vec<SortItem<'a>> {
    let parts = |item: &'a [Token<'a>]| {
        let words =
            item.iter().rev().take_while(|token| token.is_any(&["asc", "desc", "nulls", "first", "last"]));
        let tail = item.len() - words.count();
        // A column may be called `first` or `last`, so the direction begins at one of the other words.
        let start = item.iter().skip(tail).position(|token| token.is_any(&["asc", "desc", "nulls"]));
        let (expression, direction) = item.split_at(start.map_or(item.len(), |index| tail + index));
        SortItem { expression, direction }
    };
    split(unwrapped(order_by), ",").into_iter().map(parts).collect()
}

/// Removes the parentheses that enclose all other tokens.
pub(super) fn unwrapped<'a>(mut tokens: &'a [Token<'a>]) -> &'a [Token<'a>] {
    while let [first, inner @ .., last] = tokens {
        let mut depth = 0;
        let stays_inside = |token| {
            depth += nesting(token);
            depth >= 0
        };
        if !(first.is("(") && last.is(")") && inner.iter().all(stays_inside)) {
            break;
        }
        tokens = inner;
    }
    tokens
}

/// Returns 1 for a token that opens a group, -1 for one that closes a group, and otherwise 0.
pub(super) fn nesting(token: &Token<'_>) -> i32 {
    i32::from(token.is_any(&["(", "[", "case"])) - i32::from(token.is_any(&[")", "]", "end"]))
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == '$' || !c.is_ascii()
}

/// Returns the rest of `sql` after its leading white space or comment, or `None` if it begins with neither.
fn after_space(sql: &str) -> Option<&str> {
    if let Some(comment) = sql.strip_prefix("--") {
        return Some(comment.trim_start_matches(|c| c != '\n' && c != '\r'));
    }
    let Some(mut rest) = sql.strip_prefix("/*") else {
        return sql.strip_prefix(|c: char| c.is_ascii_whitespace());
    };
    // Block comments nest.
    let mut depth = 1;
    while depth > 0 {
        let (inside, after) = rest.split_once("*/")?;
        depth = depth + inside.matches("/*").count() - 1;
        rest = after;
    }
    Some(rest)
}

/// Returns the rest of `sql` after its first token, or `None` if that token opens a quote that is never closed.
fn after_token(sql: &str) -> Option<&str> {
    let mut chars = sql.chars();
    match (chars.next()?, chars.as_str()) {
        (quote @ ('\'' | '"'), _) => unquoted(sql, quote).map(|(_, after)| after),
        ('e' | 'E', rest) if rest.starts_with('\'') => after_escape_string(rest),
        ('$', rest) => {
            let (tag, body) = rest.split_once('$')?;
            body.split_once(&format!("${tag}$")).map(|(_, after)| after)
        }
        (first, rest) if is_in_word(first) => Some(rest.trim_start_matches(is_in_word)),
        (_, rest) => Some(rest),
    }
}

fn after_escape_string(mut sql: &str) -> Option<&str> {
    while let Some(inside) = sql.strip_prefix('\'') {
        let (_, rest) = crate::text::split_unescaped(inside, |c| c == '\'');
        sql = rest.strip_prefix('\'')?;
    }
    Some(sql)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sql_is_split_only_at_separators_outside_of_parentheses_quotes_and_comments() {
        for (sql, expected) in [
            ("a AND\n b -- and c", &["a", "b"][..]),
            ("((a and (b and c)))", &["a", "(b and c)"]),
            ("(a) and (b)", &["(a)", "(b)"]),
            ("a between 1 and 2 and band", &["a between 1 and 2", "band"]),
            ("case when a and b then c end and d", &["case when a and b then c end", "d"]),
            (r#"'it''s and' and "and" and E'\' and'"#, &["'it''s and'", r#""and""#, r"E'\' and'"]),
            ("$x$ $$ and $x$ and a/* /* and */ and */>=1", &["$x$ $$ and $x$", "a >=1"]),
            ("a and 'open and", &["a", "'open and"]),
        ] {
            let tokens = tokens(sql);
            assert_eq!(Vec::from_iter(split(unwrapped(&tokens), "and").into_iter().map(joined)), expected);
        }
    }
}

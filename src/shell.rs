//! Commands for error messages, quoted so that they can be pasted into a shell. Pure.

use crate::config::TableName;

/// The table that needs no `--table`.
const DEFAULT_TABLE: &str = "event_outbox";

/// `outboxd` with these arguments, on this table.
pub fn outboxd(arguments: &str, table: &TableName) -> String {
    format!("outboxd {arguments}{}", at(table))
}

/// ` --table NAME`, or nothing for the default table.
pub fn at(table: &TableName) -> String {
    match table {
        TableName { schema: None, name } if name == DEFAULT_TABLE => String::new(),
        other => format!(" --table {}", word(&other.to_string())),
    }
}

/// Quotes any text as one shell word.
pub fn word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,@".contains(c);
    match !text.is_empty() && text.chars().all(is_plain) && !text.starts_with('-') {
        true => text.into(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_named_unless_it_is_the_usual_one() {
        for (table, expected) in [
            ("event_outbox", "outboxd init"),
            ("other.ob", "outboxd init --table other.ob"),
            ("app.event_outbox", "outboxd init --table app.event_outbox"),
            ("it's", r"outboxd init --table 'it'\''s'"),
            (r#""a.b""#, r#"outboxd init --table '"a.b"'"#),
        ] {
            assert_eq!(outboxd("init", &TableName::parse(table).unwrap()), expected);
        }
    }

    #[test]
    fn a_shell_takes_each_text_as_one_word() {
        for (text, expected) in [
            ("order-7", "order-7"),
            ("", "''"),
            ("a b", "'a b'"),
            ("-x", "'-x'"),
            ("it's; rm -rf /", r"'it'\''s; rm -rf /'"),
            ("$(x)", "'$(x)'"),
            ("é", "'é'"),
        ] {
            assert_eq!(word(text), expected);
        }
    }
}

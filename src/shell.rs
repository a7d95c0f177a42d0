//! Commands for messages, quoted so that they can be pasted into a shell.

use std::collections::HashMap;
use std::sync::OnceLock;

use crate::config::TableName;

pub use crate::text::shell_word as word;

/// The table that needs no `--table`.
pub(crate) const DEFAULT_TABLE: &str = "event_outbox";

/// The flags that lead another command to this process's outbox, each with a space in front.
pub(crate) struct Invocation {
    pub(crate) table: String,
    /// The others, by the command that takes them.
    pub(crate) flags: HashMap<String, String>,
}

/// Global, because a process has one command line and every layer suggests commands. Only the program sets it.
pub(crate) static INVOCATION: OnceLock<Invocation> = OnceLock::new();

/// `outboxd` with these arguments, on this table.
pub fn outboxd(arguments: &str, table: &TableName) -> String {
    command(arguments, Some(table))
}

/// Like [`outboxd`]. Without a table it is for the one that the program was given.
pub(crate) fn command(arguments: &str, table: Option<&TableName>) -> String {
    format!("outboxd {arguments}{}", flags(arguments.split(' ').next().unwrap_or_default(), table))
}

/// What follows this command's own arguments.
pub(crate) fn flags(command: &str, table: Option<&TableName>) -> String {
    let table = table.map(at).unwrap_or_default();
    let Some(given) = INVOCATION.get() else { return table };
    // The default table is named too, if that overrides the file.
    let table = if table.is_empty() { given.table.clone() } else { table };
    table + given.flags.get(command).map_or("", String::as_str)
}

/// ` --table NAME`, or nothing for the default table.
pub fn at(table: &TableName) -> String {
    match table {
        TableName { schema: None, name } if name == DEFAULT_TABLE => String::new(),
        other => format!(" --table {}", word(&other.to_string())),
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
}

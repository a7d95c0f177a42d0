//! Builds the `outboxd` commands that messages suggest, so that they act on the same outbox when they are pasted.

use std::collections::HashMap;
use std::sync::OnceLock;

use crate::config::TableName;
use crate::error::remedy::{Argument, ShellCommand, Variable};

pub(crate) use crate::text::shell_word as word;

/// The name of the default table, for which a command needs no `--table`.
pub(crate) const DEFAULT_TABLE: &str = "event_outbox";

/// The flags and variables that a suggested command needs in order to use the same outbox as this process.
#[derive(Default)]
pub(crate) struct Invocation {
    /// The flag `--table`, if this process was given that setting by a flag or a variable.
    pub(crate) table: Option<Argument>,
    /// The other flags. The map's key is the name of the command that takes them.
    pub(crate) flags: HashMap<String, Vec<Argument>>,
    /// The variables that stand before the command of this name.
    pub(crate) variables: HashMap<String, Vec<Variable>>,
}

/// The flags of this process. They are global because a process has one command line and every layer suggests commands.
/// Only the `outboxd` program sets them.
pub(crate) static INVOCATION: OnceLock<Invocation> = OnceLock::new();

impl Invocation {
    /// Works like [`command`], for a process with these flags.
    pub(crate) fn command(&self, arguments: &'static str, table: Option<&TableName>) -> ShellCommand {
        let name = arguments.split(' ').next().unwrap_or_default();
        // If this process was given `--table`, repeat the flag even for the default table, because it may override
        // another table in the configuration file.
        let table = table.and_then(table_flag).or(self.table.clone());
        let flags = self.flags.get(name).cloned().unwrap_or_default();
        ShellCommand {
            variables: self.variables.get(name).cloned().unwrap_or_default(),
            settings: table.into_iter().chain(flags).collect(),
            ..ShellCommand::new("outboxd").words(arguments)
        }
    }
}

/// Returns the command that runs `outboxd` with these arguments on this table. Values are added to the result.
pub(crate) fn outboxd(arguments: &'static str, table: &TableName) -> ShellCommand {
    command(arguments, Some(table))
}

/// Returns a command as [`outboxd`] does. If `table` is `None`, the command uses the table that this process was given.
pub(crate) fn command(arguments: &'static str, table: Option<&TableName>) -> ShellCommand {
    INVOCATION.get().unwrap_or(&Invocation::default()).command(arguments, table)
}

/// Returns the argument that names an event by its row.
pub(crate) fn row(id: i64) -> String {
    format!("row:{id}")
}

/// Returns `--table NAME`, or `None` for the default table.
pub(crate) fn table_flag(table: &TableName) -> Option<Argument> {
    let is_default = table.schema.is_none() && table.name == DEFAULT_TABLE;
    (!is_default).then(|| Argument::flag("--table", table))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_command_names_the_table_unless_it_is_the_default() {
        for (table, expected) in [
            ("event_outbox", "outboxd init"),
            ("other.ob", "outboxd init --table other.ob"),
            ("app.event_outbox", "outboxd init --table app.event_outbox"),
            ("it's", r"outboxd init --table 'it'\''s'"),
            (r#""a.b""#, r#"outboxd init --table '"a.b"'"#),
        ] {
            assert_eq!(outboxd("init", &TableName::parse(table).unwrap()).to_string(), expected);
        }
    }
}

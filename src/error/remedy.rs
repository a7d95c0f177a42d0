//! Defines a remedy, which is a list of steps, each of them words or a command. This file does no I/O.
//!
//! The terminal and the status page set a remedy's commands apart for copying. Only a [`Command`] counts as one, and
//! nothing searches a text for commands. So no type, key, id or error from a table can become a command.

use std::fmt;

use crate::text::shell_word;

/// This text joins the steps of a remedy on one line.
const SEPARATOR: &str = "; ";

/// What an operator should do. A text converts to a remedy of only words, and the default remedy is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Remedy {
    steps: Vec<Step>,
}

/// A part of a remedy: some words, and the command that they lead to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    /// The words are empty if the command follows another one directly, or begins the remedy.
    words: String,
    /// Only the last step of a remedy can lack a command.
    pub(crate) command: Option<Command>,
}

/// A command that a remedy suggests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Command {
    Shell(ShellCommand),
    /// One statement without its semicolon. Its names are quoted already, because most of them come from the catalog in
    /// that form.
    Sql(String),
}

/// A program with its arguments. The values are quoted when the command is printed, and not before.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ShellCommand {
    pub(crate) variables: Vec<Variable>,
    /// The program's name, and the arguments that say what it is to do.
    pub(crate) arguments: Vec<Argument>,
    /// The flags that choose the outbox and the servers. They stand last, because they matter least to a reader.
    pub(crate) settings: Vec<Argument>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Argument {
    /// One or more words of our own, which need no quotes. The lifetime keeps other people's text out.
    Words(&'static str),
    Value(String),
    Flag {
        name: String,
        value: String,
    },
}

/// An environment variable that is set for one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Variable {
    pub(crate) name: String,
    /// This is `None` if the value must not be shown. A shell that lacks the variable then says so, and does not run
    /// the command.
    pub(crate) value: Option<String>,
}

impl Remedy {
    /// Returns a remedy whose `words` lead to a command, as in `create it with:` and `outboxd init`.
    pub(crate) fn step(words: impl Into<String>, command: impl Into<Command>) -> Self {
        Self { steps: vec![Step { words: words.into(), command: Some(command.into()) }] }
    }

    /// Appends the steps of another remedy.
    pub(crate) fn then(mut self, next: impl Into<Self>) -> Self {
        for step in next.into().steps {
            match self.steps.last_mut() {
                Some(last) if last.command.is_none() => {
                    last.words = format!("{}{SEPARATOR}{}", last.words, step.words);
                    last.command = step.command;
                }
                _ => self.steps.push(step),
            }
        }
        self
    }

    /// Appends `words` and the command that they lead to.
    pub(crate) fn then_step(self, words: impl Into<String>, command: impl Into<Command>) -> Self {
        self.then(Self::step(words, command))
    }

    /// Begins the remedy's first sentence with `words`, which include any space that should follow them.
    pub(crate) fn after(mut self, words: &str) -> Self {
        match self.steps.first_mut() {
            Some(first) => first.words.insert_str(0, words),
            None => return words.into(),
        }
        self
    }

    pub(crate) fn steps(&self) -> &[Step] {
        &self.steps
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }
}

impl Step {
    /// Returns the words for a layout that shows the command below them, where they end with a colon.
    pub(crate) fn introduction(&self) -> String {
        let words = self.words.trim_end().trim_end_matches([':', ';']);
        match self.command {
            None => self.words.clone(),
            Some(_) if words.is_empty() => String::new(),
            Some(_) => format!("{words}:"),
        }
    }
}

impl Command {
    /// Returns the command as it is to be pasted. Without the semicolon, `psql` would not run a statement.
    pub(crate) fn for_pasting(&self) -> String {
        match self {
            Self::Shell(command) => command.to_string(),
            Self::Sql(statement) => format!("{statement};"),
        }
    }
}

impl ShellCommand {
    /// Begins a command with the program's name and its first arguments.
    pub(crate) fn new(words: &'static str) -> Self {
        Self::default().words(words)
    }

    pub(crate) fn words(mut self, words: &'static str) -> Self {
        self.arguments.push(Argument::Words(words));
        self
    }

    pub(crate) fn value(mut self, value: impl fmt::Display) -> Self {
        self.arguments.push(Argument::Value(value.to_string()));
        self
    }

    pub(crate) fn flag(mut self, name: &'static str, value: impl fmt::Display) -> Self {
        self.arguments.push(Argument::flag(name, value));
        self
    }
}

impl Argument {
    pub(crate) fn flag(name: impl Into<String>, value: impl fmt::Display) -> Self {
        Self::Flag { name: name.into(), value: value.to_string() }
    }
}

impl From<String> for Remedy {
    fn from(words: String) -> Self {
        if words.is_empty() { Self::default() } else { Self { steps: vec![Step { words, command: None }] } }
    }
}

impl From<&str> for Remedy {
    fn from(words: &str) -> Self {
        words.to_owned().into()
    }
}

impl From<&String> for Remedy {
    fn from(words: &String) -> Self {
        words.clone().into()
    }
}

impl From<Command> for Remedy {
    fn from(command: Command) -> Self {
        Self::step("", command)
    }
}

impl From<ShellCommand> for Command {
    fn from(command: ShellCommand) -> Self {
        Self::Shell(command)
    }
}

impl<T: Into<Remedy>> FromIterator<T> for Remedy {
    fn from_iter<I: IntoIterator<Item = T>>(remedies: I) -> Self {
        remedies.into_iter().fold(Self::default(), Self::then)
    }
}

impl fmt::Display for Remedy {
    /// Writes the remedy as one sentence, for a pipe, JSON or the log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, Step { words, command }) in self.steps.iter().enumerate() {
            let separator = if index == 0 { "" } else { SEPARATOR };
            write!(f, "{separator}{words}")?;

            let space = if words.is_empty() || words.ends_with(' ') { "" } else { " " };
            match command {
                Some(Command::Shell(command)) => write!(f, "{space}{command}")?,
                Some(Command::Sql(statement)) => write!(f, "{space}{statement}")?,
                None => {}
            }
        }
        Ok(())
    }
}

impl fmt::Display for ShellCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let variables = self.variables.iter().map(Variable::to_string);
        let arguments = self.arguments.iter().chain(&self.settings).map(Argument::to_string);
        f.write_str(&variables.chain(arguments).collect::<Vec<_>>().join(" "))
    }
}

impl fmt::Display for Argument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Words(words) => f.write_str(words),
            Self::Value(value) => f.write_str(&shell_word(value)),
            // As a word of its own, this value would be taken for another flag.
            Self::Flag { name, value } if value.starts_with('-') => write!(f, "{name}={}", shell_word(value)),
            Self::Flag { name, value } => write!(f, "{name} {}", shell_word(value)),
        }
    }
}

impl fmt::Display for Variable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match &self.value {
            Some(value) => write!(f, "{name}={}", shell_word(value)),
            None => write!(f, "{name}=${{{name}:?}}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_join_the_step_of_the_command_that_they_lead_to() {
        let remedy = Remedy::from("is it running?")
            .then_step("see:", ShellCommand::new("outboxd list"))
            .then_step("then run", ShellCommand::new("outboxd init"))
            .then(Command::Sql("drop index i".into()))
            .then("")
            .then("that is all");
        assert_eq!(
            remedy.to_string(),
            "is it running?; see: outboxd list; then run outboxd init; drop index i; that is all"
        );
        let introductions: Vec<_> = remedy.steps().iter().map(Step::introduction).collect();
        assert_eq!(introductions, ["is it running?; see:", "then run:", "", "that is all"]);
    }

    #[test]
    fn a_command_quotes_its_values_and_shows_no_secret_variable() {
        let variable =
            |name: &str, value: Option<&str>| Variable { name: name.into(), value: value.map(Into::into) };
        let command = ShellCommand {
            variables: vec![variable("PGHOST", Some("a b")), variable("URL", None)],
            settings: vec![Argument::flag("--table", "t")],
            ..ShellCommand::new("outboxd retry")
        };
        assert_eq!(
            command.flag("--key", "it's; x").flag("--type", "--all").value("").to_string(),
            r"PGHOST='a b' URL=${URL:?} outboxd retry --key 'it'\''s; x' --type='--all' '' --table t"
        );
    }
}

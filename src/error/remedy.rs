//! Finds the commands in a remedy, so that the terminal and the status page can set them apart for copying. This file
//! does no I/O.
//!
//! Code that writes a remedy must keep to three rules:
//! * A command stands at the remedy's beginning, or after one of the [`INTRODUCTIONS`].
//! * A command ends the remedy, or is followed by a semicolon and a space.
//! * A value that somebody else has chosen, such as an event's type or id, is quoted. In a sentence, use `{:?}` or
//!   `shell::word`. In a command, use `shell::word`, `quote_identifier` or `quote_literal`.
//!
//! Nothing within quotes can begin or end a command. Search only remedies, and never the text of a finding or an error,
//! which may repeat a writer's words without quotes.

/// This text joins the steps of a remedy.
const SEPARATOR: &str = "; ";

/// A command may begin after each of these texts.
const INTRODUCTIONS: [&str; 4] = [SEPARATOR, ": ", "run ", "see "];

/// These are the commands of `outboxd` that remedies suggest. Any other word after `outboxd` continues a sentence.
const SUGGESTED: [&str; 10] =
    ["adopt", "check", "init", "list", "purge", "replay", "retry", "show", "skip", "status"];

/// A part of a remedy: some words, and the command that they lead to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    /// The words end with a colon if a command follows. They are empty if the command follows another one directly, or
    /// begins the remedy.
    pub(crate) words: String,
    /// Only the last step of a remedy can lack a command.
    pub(crate) command: Option<Command>,
}

/// A suggested command, as it is to be pasted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Command {
    Shell(String),
    /// The statement ends with a semicolon, without which `psql` would not run it.
    Sql(String),
}

impl Command {
    /// Returns the command that `text` is, or `None` if the text is a sentence.
    fn parse(text: &str) -> Option<Self> {
        let words: Vec<_> = words(text).into_iter().skip_while(|word| is_assignment(word)).collect();
        let shell = || Some(Self::Shell(text.into()));
        let sql = || Some(Self::Sql(format!("{text};")));
        match words.as_slice() {
            ["outboxd", name, ..] if SUGGESTED.contains(name) => shell(),
            ["rabbitmqctl" | "rabbitmq-diagnostics" | "rabbitmq-queues" | "openssl", _, ..] => shell(),
            ["alter", "table" | "type" | "sequence" | "role" | "database", ..] => sql(),
            ["create", "index" | "unique" | "policy", ..] | ["drop", "index", ..] => sql(),
            ["insert", "into", ..] | ["revoke", "all", "on", ..] => sql(),
            ["select", call] if call.ends_with(')') => sql(),
            // A GRANT statement ends with one word, the role's name. Advice such as "grant ... to the role" does not.
            ["grant", .., "to", _] => sql(),
            _ => None,
        }
    }

    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Shell(text) | Self::Sql(text) => text,
        }
    }
}

/// Splits a remedy after each of its commands.
pub(crate) fn steps(remedy: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut rest = remedy;
    while let Some((before, command, after)) = first_command(rest) {
        let words = before.trim_end().trim_end_matches([':', ';']);
        let words = if words.is_empty() { String::new() } else { format!("{words}:") };
        steps.push(Step { words, command: Some(command) });
        rest = after;
    }
    if !rest.is_empty() {
        steps.push(Step { words: rest.into(), command: None });
    }
    steps
}

/// Returns the first command in `text`, with the text before it and the text after it.
fn first_command(text: &str) -> Option<(&str, Command, &str)> {
    unquoted_splits(text, Syntax::Sentence).find_map(|(before, rest)| {
        if !before.is_empty() && !INTRODUCTIONS.iter().any(|words| before.ends_with(words)) {
            return None;
        }
        let (candidate, after) = split_unquoted(rest, SEPARATOR).unwrap_or((rest, ""));
        Some((before, Command::parse(candidate)?, after))
    })
}

/// Splits a command into its words. A quoted value is one word, even if it has spaces.
fn words(command: &str) -> Vec<&str> {
    let mut words = Vec::new();
    let mut rest = command;
    while let Some((word, after)) = split_unquoted(rest, " ") {
        words.push(word);
        rest = after;
    }
    words.push(rest);
    words
}

/// Returns whether a word sets an environment variable for a command, as `PGHOST=db` does.
fn is_assignment(word: &str) -> bool {
    word.split_once('=').is_some_and(|(name, _)| name.chars().all(|c| c.is_ascii_uppercase() || c == '_'))
}

/// Splits a command at the first `separator` that is not within quotes.
fn split_unquoted<'a>(command: &'a str, separator: &str) -> Option<(&'a str, &'a str)> {
    unquoted_splits(command, Syntax::Command)
        .find_map(|(before, rest)| Some((before, rest.strip_prefix(separator)?)))
}

/// The rules by which a text is quoted.
#[derive(Clone, Copy, PartialEq)]
enum Syntax {
    /// A single quote after a letter is an apostrophe. Within double quotes, a backslash escapes the next character.
    Sentence,
    /// Every quote counts. Within quotes, a backslash is an ordinary character, as it is for a shell and in SQL.
    Command,
}

/// Splits `text` in two before each character that is neither within quotes nor escaped.
fn unquoted_splits(text: &str, syntax: Syntax) -> impl Iterator<Item = (&str, &str)> {
    let mut open_quote = None;
    let mut is_escaped = false;
    text.char_indices().filter_map(move |(at, c)| {
        let (before, rest) = text.split_at(at);
        if is_escaped {
            is_escaped = false;
            return None;
        }

        let is_outside = open_quote.is_none();
        let is_sentence = syntax == Syntax::Sentence;
        match (open_quote, c) {
            (None, '\\') => is_escaped = true,
            (Some('"'), '\\') if is_sentence => is_escaped = true,
            (None, '\'') if is_sentence && before.ends_with(char::is_alphanumeric) => {}
            (None, '\'' | '"') => open_quote = Some(c),
            (Some(quote), _) if c == quote => open_quote = None,
            _ => {}
        }
        is_outside.then_some((before, rest))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::remedies::{commands, hostile_text};
    use crate::text::{quote_identifier, quote_literal, shell_word};

    #[test]
    fn a_remedy_is_split_after_each_command() {
        let step = |words: &str, command| Step { words: words.into(), command };
        let shell = |text: &str| Some(Command::Shell(text.into()));
        let sql = |text: &str| Some(Command::Sql(text.into()));
        assert_eq!(
            steps("is it running? If so, wait; see: outboxd list; then run outboxd init; that is all"),
            [
                step("is it running? If so, wait; see:", shell("outboxd list")),
                step("then run:", shell("outboxd init")),
                step("that is all", None),
            ]
        );
        assert_eq!(
            steps("grant select on t to r; alter role r bypassrls"),
            [step("", sql("grant select on t to r;")), step("", sql("alter role r bypassrls;"))]
        );
        assert_eq!(steps(""), []);
    }

    #[test]
    fn commands_for_a_shell_and_for_psql_are_found() {
        for (remedy, expected) in [
            ("free some space; see rabbitmq-diagnostics alarms", "rabbitmq-diagnostics alarms"),
            ("check the user's role; see: rabbitmqctl list_queues -p /", "rabbitmqctl list_queues -p /"),
            ("see: PGHOST='a b' URL=${URL:?} outboxd status", "PGHOST='a b' URL=${URL:?} outboxd status"),
            (r"see: outboxd show 'event:it'\''s; x'; or wait", r"outboxd show 'event:it'\''s; x'"),
            ("convert it with: openssl pkey -in a.key", "openssl pkey -in a.key"),
            ("end it with: select pg_terminate_backend(7)", "select pg_terminate_backend(7);"),
            (r#"grant update (a, b) on "t" to "my role""#, r#"grant update (a, b) on "t" to "my role";"#),
            ("grant select on t to the relay's role, or drop the index: drop index i", "drop index i;"),
            ("with outboxd once, run this each night: outboxd purge", "outboxd purge"),
        ] {
            assert_eq!(commands(remedy), [expected], "{remedy}");
        }
    }

    #[test]
    fn a_sentence_that_begins_like_a_command_is_no_command() {
        for remedy in [
            "outboxd is tested on RabbitMQ 4.3",
            "no password is checked: run outboxd as the system user",
            "grant the relay's role the privilege",
            "grant pg_read_all_stats to the role, to see how long the snapshot has been held",
            "the role needs these privileges: grant select, delete on the table",
            "drop only partitions without WAITING events",
            "create it yourself",
            "select the events with --type",
        ] {
            assert_eq!(steps(remedy), [Step { words: remedy.into(), command: None }]);
        }
    }

    proptest! {
        #[test]
        fn no_quoted_value_adds_changes_or_ends_a_command(
            [name, id, key, table, label] in prop::array::uniform5(hostile_text()),
        ) {
            let shell = format!("outboxd retry --key {} --json", shell_word(&key));
            let sql = format!("insert into {} values ({})", quote_identifier(&table), quote_literal(&label));
            let id = shell_word(&id);
            let remedy = format!("check the relay's queue {name:?}, or use {id}; run: {shell}; {sql}; or wait");
            prop_assert_eq!(commands(&remedy), [shell, sql + ";"]);
        }
    }
}

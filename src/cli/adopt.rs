//! `outboxd adopt`: a configuration on standard output, and what to know about it on standard error.

use super::exit::Exit;
use super::print::{self, error as note};
use crate::config::{Database, TableName};
use crate::shell;
use crate::source::adopt::{Proposal, propose};

/// The required keys, and what to write where one is not guessed.
const HINTS: [(&str, &str); 4] = [
    ("pending", "the WHERE of your poller's query, or true if it sends every row"),
    ("done", "the SET of your poller's UPDATE, or delete if it deletes what it has sent"),
    ("event_type", "a column, or a constant such as 'order.paid'"),
    ("payload", "the column or expression with the message's body"),
];

pub(super) fn adopt(database: &Database, table: &TableName) -> Exit {
    match propose(database, table) {
        Ok(proposal) => {
            print_configuration(table, &proposal);
            explain(table, &proposal);
            Exit::Done
        }
        Err(error) => print::failure(&error),
    }
}

fn print_configuration(table: &TableName, proposal: &Proposal) {
    if proposal.outbox.to_string() != shell::DEFAULT_TABLE {
        print_value("table", &proposal.outbox.to_string());
    }
    print::line("interval = \"1s\"\nmin_age = \"0s\"\n\n[[source]]");
    print_value("table", &table.to_string());
    for (key, sql) in &proposal.guess.lines {
        match sql {
            Some(sql) => print_value(key, sql),
            None => print::line(format_args!("# {key} = \"\"    # fill this in")),
        }
    }
}

/// A literal string spares SQL's double quotes their backslashes. Otherwise JSON's escapes are TOML's too.
fn print_value(key: &str, text: &str) {
    match text.contains('"') && !text.contains(|c: char| c == '\'' || c.is_control()) {
        true => print::line(format_args!("{key} = '{text}'")),
        false => print::line(format_args!("{key} = {}", serde_json::Value::from(text))),
    }
}

fn explain(table: &TableName, Proposal { guess, counts, is_outbox, .. }: &Proposal) {
    match counts {
        Ok(counts) => {
            let bound = if guess.get("pending").is_some() { "" } else { "at most " };
            let rows = if counts.pending == 1 { "row" } else { "rows" };
            let from =
                if counts.tables > 1 { format!("{} tables", counts.tables) } else { table.to_string() };
            note(format_args!("{bound}{} {rows} would be sent from {from}", counts.pending));
            for (state, count) in counts.by_state.iter().filter(|_| !guess.states.is_empty()) {
                note(format_args!("{count:>8} with ({}) = ({state})", guess.states));
            }
        }
        Err(error) => note(format_args!("it is not known how many rows would be sent: {}", error.what())),
    }
    if !guess.unused.is_empty() {
        note(format_args!("columns that are not used: {}", guess.unused.join(", ")));
    }
    if guess.get("ordering_key").is_none() || guess.get("order_by").is_none() {
        note("events may arrive in any order, unless you set both ordering_key and order_by");
    } else if guess.may_tie {
        note(
            "rows with the same time may arrive in any order: add a sequence number to order_by, if there is one",
        );
    }
    if guess.get("available_at").is_some() {
        note(
            "a row that is not due yet is marked at once, and holds back the later events of its key; \
             to leave it in your table, test its time in pending instead of setting available_at",
        );
    }
    if *is_outbox {
        note(format_args!("the table can also be the outbox itself: {}", shell::outboxd("init", table)));
    }
    for (key, hint) in HINTS.iter().filter(|(key, _)| guess.get(key).is_none()) {
        note(format_args!("fill in {key}: {hint}"));
    }
    note(
        "save this as outboxd.toml, add a [[route]] unless your queues are named after event types, and run:",
    );
    for command in ["init", "check", "once --dry-run"] {
        note(format_args!("  outboxd {command} --config outboxd.toml"));
    }
    note("then stop your poller, and start: outboxd run --config outboxd.toml");
}

//! `outboxd adopt`: proposes a configuration for relaying from the user's own outbox table. The configuration goes to
//! standard output, and the explanations go to standard error.

use super::exit::Exit;
use super::print::{self, note_without_layout as note, one_line};
use crate::config::{Database, TableName};
use crate::source::adopt::{Line, Proposal, SourceKey, propose};
use crate::{shell, text};

/// The required keys of a `[[source]]`, each with the hint that is printed if its value could not be guessed.
const HINTS: [(SourceKey, &str); 4] = [
    (SourceKey::Pending, "the WHERE condition of your poller's query, or true if the poller sends every row"),
    (
        SourceKey::Done,
        "the SET clause of your poller's UPDATE, or the word delete if the poller deletes sent rows",
    ),
    (SourceKey::EventType, "a column, or a constant such as 'order.paid'"),
    (SourceKey::Payload, "the column or expression with the message's body"),
];

/// The arguments of the command that shows the messages that the relay would send, without sending them.
const DRY_RUN: &str = "once --dry-run --payload";

/// The commented-out `retention` setting that the proposal offers. Its text says where the line belongs, because TOML
/// assigns every key that follows a table header to that table.
const RETENTION: &str = include_str!("adopt/retention.toml");

/// The commented-out routes that the proposal offers. They cannot be filled in, because the table does not show where
/// the user's existing poller sends its rows.
const ROUTE: &str = include_str!("adopt/route.toml");

pub(super) fn adopt(database: &Database, table: &TableName) -> Exit {
    match propose(database, table) {
        Ok(proposal) => {
            print_configuration(table, &proposal, database.time_zone.as_deref());
            explain(table, &proposal);
            Exit::Done
        }
        Err(error) => print::failure(&error),
    }
}

fn print_configuration(table: &TableName, proposal: &Proposal, time_zone: Option<&str>) {
    print_table(proposal);
    print_time_zone(time_zone, &proposal.guess.zoneless);
    print::line("interval = \"1s\"\nmin_age = \"0s\"");
    if proposal.guess.may_keep_history() {
        print::text(RETENTION);
    }

    print::line("\n[[source]]");
    print::line(entry("table", &table.to_string()));
    for line in &proposal.guess.lines {
        if line.key == SourceKey::Payload {
            print_message_questions(&proposal.guess.possible_headers);
        }
        print_line(line);
    }
    print::line("");
    print::text(ROUTE);
}

/// Prints the outbox's name, which is left open if that outbox exists. Sharing it would let each relay apply its routes
/// to the other's events, and naming a new one would strand the events of a repeated `adopt`.
fn print_table(proposal: &Proposal) {
    let outbox = &proposal.outbox;
    let Some(own) = &proposal.unused_outbox else {
        if outbox.to_string() != shell::DEFAULT_TABLE {
            print::line(entry("table", &outbox.to_string()));
        }
        return;
    };

    let remarks = [
        format!(
            "the outbox {outbox} exists already, and each relay on an outbox applies its routes to all of \
             that outbox's events"
        ),
        format!(
            "choose {outbox} if this file replaces the file of its relay; that relay's other sources and \
             routes then belong in this file too"
        ),
        format!("choose a new name if another relay keeps using {outbox} with a file of its own"),
    ];
    print_remarks(&described("table", true, &remarks));
    print_open("table", &[outbox.to_string(), own.to_string()], "");
}

/// Prints `time_zone` if the source reads a time without a zone. The zone is left open unless the user has named one.
fn print_time_zone(time_zone: Option<&str>, zoneless: &[String]) {
    if zoneless.is_empty() {
        return;
    }
    if let Some(zone) = time_zone {
        print::line(entry("time_zone", zone));
        return;
    }

    let why = format!(
        "the table does not show in which time zone your application writes {}",
        zoneless.join(" and ")
    );
    print_remarks(&described("time_zone", true, &[why]));
    print_open("time_zone", &["UTC".into()], "");
}

fn print_message_questions(possible_headers: &[String]) {
    print::line("# Does your poller wrap the payload or add headers? The table cannot show that.");
    if !possible_headers.is_empty() {
        let names = one_line(&possible_headers.join(", ")).to_string();
        print::line(format_args!("# These unused columns could be headers: {names}"));
    }
    print::line(
        "# A property such as the correlation id, reply-to or priority needs a reserved header, such as \
         x-outboxd-correlation-id: see \"Send the same message\" in docs/migrating.md.",
    );
    print::line(format_args!(
        "# Compare your poller's message with: outboxd {DRY_RUN} --config outboxd.toml"
    ));
}

fn print_line(line: &Line) {
    print_remarks(&remarks(line));
    let or_delete = if line.key.is_required() { "" } else { ", or delete it" };
    match &line.sql {
        Some(sql) => print::line(entry(line.key.name(), sql)),
        None => print_open(line.key.name(), &line.candidates, or_delete),
    }
}

/// Prints the candidates as comments, and then the key with an empty value, which the relay refuses.
fn print_open(key: &str, candidates: &[String], or_else: &str) {
    for candidate in candidates {
        print::line(format_args!("# {}", entry(key, candidate)));
    }
    print::line(format_args!("{key} = \"\"    # fill in this line{or_else}"));
}

fn print_remarks(remarks: &[String]) {
    for remark in remarks {
        print::line(format_args!("# {}", one_line(remark)));
    }
}

fn remarks(line: &Line) -> Vec<String> {
    described(line.key.name(), line.sql.is_none(), &line.remarks)
}

/// Begins each remark with its key. The first remark of an open key also says that the user has to choose.
fn described(key: &str, is_open: bool, remarks: &[String]) -> Vec<String> {
    let describe = |(index, remark)| {
        let state = if is_open && index == 0 { " is left for you to fill in" } else { "" };
        format!("{key}{state}: {remark}")
    };
    remarks.iter().enumerate().map(describe).collect()
}

/// Returns `key = "text"` as one line of TOML, escaped as needed. SQL with double quotes is written as a literal string
/// if possible, so that it needs no backslashes.
fn entry(key: &str, text: &str) -> String {
    if text.contains('"') && !text.contains(|c| c == '\'' || text::is_hidden(c)) {
        return format!("{key} = '{text}'");
    }
    format!("{key} = {}", text::json_string(text))
}

fn explain(table: &TableName, proposal: &Proposal) {
    let Proposal { guess, counts, is_outbox, .. } = proposal;
    match counts {
        Ok(counts) => {
            let bound =
                if guess.get(SourceKey::Pending).is_some() && !guess.has_due_time { "" } else { "at most " };
            let rows = if counts.pending == 1 { "row" } else { "rows" };
            let from =
                if counts.tables > 1 { format!("{} tables", counts.tables) } else { table.to_string() };
            note(format_args!("{bound}{} {rows} would be sent from {from}", counts.pending));
            if !counts.states.is_empty() {
                for (state, count) in &counts.by_state {
                    note(format_args!("{count:>8} with ({}) = ({state})", counts.states));
                }
            }
        }
        Err(error) => note(format_args!("it is not known how many rows would be sent: {}", error.what())),
    }

    if guess.is_empty {
        note("the table is empty, so only the names and types of its columns were examined");
    }
    for remark in guess.lines.iter().flat_map(remarks) {
        note(remark);
    }
    if !guess.unused.is_empty() {
        note(format_args!("columns that are not used: {}", guess.unused.join(", ")));
    }

    if *is_outbox {
        note(format_args!(
            "instead of being a source, this table can be the outbox table itself; for that, run: {}",
            shell::outboxd("init", table)
        ));
    }
    for (key, hint) in HINTS.iter().filter(|(key, _)| guess.get(*key).is_none()) {
        note(format_args!("fill in {key}: {hint}"));
    }
    print_steps();
}

/// Prints the rest of "The cut-over" in `docs/migrating.md`, in the same order.
fn print_steps() {
    let command = |arguments: &str| note(format_args!("  outboxd {arguments} --config outboxd.toml"));
    note(
        "save this as outboxd.toml, and choose each value that is \"\": outboxd refuses the file until then",
    );
    note("fill in the last [[route]], unless your queues are named after event types");
    note(
        "tell a migration tool such as Alembic, Prisma or Drizzle to leave the outbox alone (docs/stacks.md), \
         and then run:",
    );
    command("init");
    command("check");
    command(DRY_RUN);
    note("compare the message with your poller's, and see to the poller's other work, such as cleaning up");
    note("stop the poller, and once a row is pending, compare again:");
    command(DRY_RUN);
    note(
        "send one event, but copy its row first if done deletes it; this exits with 75 while more rows wait:",
    );
    command("once --max-events 1");
    note("if your consumer has handled that event, start the relay; otherwise see docs/migrating.md:");
    command("run");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_valid_toml_whatever_quotes_its_text_has() {
        for text in [r#""Sent""#, r#""State" = 'new'"#, "\"a\nb\\\""] {
            let parsed: toml::Table = entry("pending", text).parse().unwrap();
            assert_eq!(parsed["pending"].as_str(), Some(text));
        }
    }
}

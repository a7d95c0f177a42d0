//! Warns of the tables and settings with which a crash of PostgreSQL loses an event, or loses a transaction whose event
//! is already published. This file does no I/O.

use crate::error::finding::Finding;
use crate::error::remedy::{Command, Remedy};
use crate::outbox::inspect::Durability;
use crate::outbox::sql::{self};

const ITEM: &str = "durability";

/// A warning names at most this many tables or roles, because each tenant may have one.
const NAMED_MAX: usize = 20;

/// Returns a warning for each risk, or one finding which says that there is none.
pub(crate) fn findings(durability: &Durability) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(unlogged(&durability.unlogged));
    findings.extend(asynchronous_defaults(&durability.asynchronous_defaults));
    findings.extend(own_session(durability));
    if !durability.has_fsync {
        findings.push(Finding::warning(
            ITEM,
            "fsync is off, so a crash of the database's machine can lose transactions whose events are already \
             published",
            "turn fsync on in the server's configuration; ignore this warning on storage that does not need \
             fsync, such as Neon's",
        ));
    }
    if !durability.has_full_page_writes {
        findings.push(Finding::warning(
            ITEM,
            "full_page_writes is off, so a crash of the database's machine can corrupt the pages that hold \
             committed events",
            "turn full_page_writes on in the server's configuration, unless its storage is known not to \
             need it",
        ));
    }
    if findings.is_empty() {
        let text = "found no unlogged table or setting with which a crash loses commits";
        findings.push(Finding::ok(ITEM, text));
    }
    findings
}

fn unlogged(tables: &[String]) -> Option<Finding> {
    let subject = match tables {
        [] => return None,
        [table] => format!("table {table} is"),
        _ => format!("tables {} are", listed(tables)),
    };
    let statements = statements(tables, |table| sql::durability::SET_LOGGED.with("table", table).text());
    Some(Finding::warning(
        ITEM,
        format!("{subject} UNLOGGED, so a crash or a failover loses the committed events that wait there"),
        statements.after(
            "choose a quiet time, because readers and writers wait while a table is rewritten, and run:",
        ),
    ))
}

fn asynchronous_defaults(targets: &[String]) -> Option<Finding> {
    if targets.is_empty() {
        return None;
    }
    let statements = statements(targets, |target| format!("alter {target} set synchronous_commit = on"));
    Some(asynchronous(&listed(targets), statements.after("run this and let the writers reconnect:")))
}

/// Returns what our own session shows about the `synchronous_commit` of the writers' sessions.
fn own_session(durability: &Durability) -> Option<Finding> {
    match (durability.source.as_str(), durability.has_synchronous_commit) {
        // These settings override the server's for all roles, and `asynchronous_defaults` reports them.
        ("database" | "global", _) => None,
        ("client" | "session", false) => Some(asynchronous(
            "the relay's connection, and for writers that connect in the same way",
            "take the setting out of the URL's options, PGOPTIONS or the pooler's configuration",
        )),
        // This is the state after our own advice for a role that the application and the relay share.
        ("client" | "session" | "user" | "database user", true) => Some(Finding::ok(
            ITEM,
            "synchronous_commit is on for the relay's role or connection; a writer that connects \
             otherwise gets the server's value",
        )),
        ("user" | "database user", false) => Some(Finding::warning(
            ITEM,
            "the server's synchronous_commit is not checked, because the relay's role overrides it",
            "make sure that it is not off in a writer's session",
        )),
        (_, false) => Some(asynchronous("the server", "turn it on in the server's configuration")),
        (_, true) => None,
    }
}

fn asynchronous(scope: &str, fix: impl Into<Remedy>) -> Finding {
    Finding::warning(
        ITEM,
        format!(
            "synchronous_commit is off for {scope}, so the relay can publish an event before its commit is on \
             disk, and after a crash consumers know of a change that the database has lost"
        ),
        fix.into()
            .after("let each transaction that writes an event run set local synchronous_commit = on, or "),
    )
}

fn listed(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((named, others)) if !others.is_empty() => {
            format!("{} and {} more", named.join(", "), others.len())
        }
        _ => names.join(", "),
    }
}

/// Returns a statement for each of the names that [`listed`] shows.
fn statements(names: &[String], statement: impl Fn(&String) -> String) -> Remedy {
    names.iter().take(NAMED_MAX).map(statement).map(Command::Sql).collect()
}

//! `outboxd init`: creates the outbox table or a consumer's inbox table, or prints the SQL that would.

use super::exit::Exit;
use super::print;
use crate::config::Database;
use crate::inbox;
use crate::outbox::table::schema::{self, Caller};
use crate::outbox::{self, Initialised};

/// Creates the outbox table, or adds its missing parts. `notify` also adds the trigger that wakes up listening relays.
pub(crate) fn apply(database: &Database, notify: bool) -> Exit {
    let table = &database.table;
    let applied = match schema::apply(database, notify, Caller::Command) {
        Ok(applied) => applied,
        Err(error) => return print::failure(&error),
    };
    match applied.outcome {
        Initialised::Created => print::line(format_args!("table {table} is created")),
        Initialised::Completed => print::line(format_args!("table {table} has what it lacked")),
        Initialised::Unchanged => print::line(format_args!("table {table} is complete already")),
    }

    match applied.findings(database) {
        Ok(advice) => {
            for warning in advice {
                log::warn!("{warning}");
            }
        }
        // The table is ready, so a failure to read the advice does not fail the command.
        Err(error) => log::debug!("{error}"),
    }
    Exit::Done
}

/// Prints the SQL that creates the outbox table, without running it.
pub(crate) fn print(database: &Database, notify: bool) -> Exit {
    let table = &database.table;
    let mut sql = schema::schema_sql_in_zone(table, database.time_zone.as_deref());
    if notify {
        sql = [sql, outbox::notify_sql(table)].join("\n");
    }
    print::line(sql.trim_end());
    Exit::Done
}

/// Creates the consumer's inbox table, unless it exists.
pub(crate) fn apply_inbox(database: &Database) -> Exit {
    match inbox::init(database) {
        Ok(()) => {
            print::line("table event_inbox is there");
            Exit::Done
        }
        Err(error) => print::failure(&error),
    }
}

/// Prints the SQL that creates the inbox table, without running it.
pub(crate) fn print_inbox() -> Exit {
    print::line(inbox::schema_sql().trim_end());
    Exit::Done
}

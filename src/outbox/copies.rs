//! Looks for forgotten events in copies of the outbox, which `sql/copies.sql` describes. This file only reads.

use std::time::Duration;

use postgres::SimpleQueryMessage;

use super::Outbox;
use super::connect::failure::failure;
use super::sql::{self, ClientExt, quoted_table, values};
use crate::config::TableName;
use crate::error::Result;

const WHAT: &str = "looking at the outboxes of other schemas";

/// A copy that may hold forgotten events.
pub(crate) struct SuspectCopy {
    pub(crate) table: TableName,
    /// If this is false, the server's statistics show rows that no relay seems to poll.
    pub(crate) is_readable: bool,
}

pub(crate) fn has_copies(outbox: &mut Outbox) -> Result<bool> {
    let name = outbox.table().name.clone();
    outbox.ask(WHAT, move |client| client.value(sql::copies::HAS_COPIES, values![name = &name]))
}

pub(crate) fn suspect_copies(outbox: &mut Outbox) -> Result<Vec<SuspectCopy>> {
    let name = outbox.table().name.clone();
    outbox.ask(WHAT, move |client| {
        let mut copies = Vec::new();
        for row in client.rows(sql::copies::SUSPECTS, values![name = &name])? {
            let table = TableName { schema: row.try_get("schema")?, name: name.clone() };
            copies.push(SuspectCopy { table, is_readable: row.try_get("is_readable")? });
        }
        Ok(copies)
    })
}

/// Returns for each of these readable copies whether it has an event that has been due for over `late_after`.
pub(crate) fn have_late_events(
    outbox: &mut Outbox,
    copies: &[TableName],
    late_after: Duration,
) -> Result<Vec<bool>> {
    let milliseconds = (sql::seconds(late_after) * 1e3).to_string();
    let mut statements = Vec::new();
    for copy in copies {
        let question =
            sql::copies::HAS_LATE.with("table", quoted_table(copy)).with("milliseconds", &milliseconds);
        statements.push(sql::source::RELEASING_LOCKS.with("statement", question).text());
    }

    let messages = outbox.with_session(|pooled| {
        let text = statements.join(";\n");
        pooled.session.on_connection(WHAT, move |connection| {
            let messages =
                connection.ask(&sql::session::BY_INDEX.text(), |client| client.simple_query(&text));
            messages.map_err(|error| failure(WHAT, &error))
        })
    })?;
    let answer = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => Some(matches!(row.try_get(0), Ok(Some("t")))),
        _ => None,
    };
    Ok(messages.iter().filter_map(answer).collect())
}

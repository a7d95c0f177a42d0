//! Finds out why a session is read-only by default. A whole database or server often is after its data was moved
//! elsewhere, whereas a read-only role or URL concerns only its user.

use postgres::Client;
use postgres::error::SqlState;

use super::Outbox;
use super::operate::facts::Facts;
use super::sql::{self, ClientExt, values};
use super::table::QueryResult;
use crate::error::Result;
use crate::error::remedy::{Command, Remedy};

pub(super) const WHAT: &str = "reading default_transaction_read_only";

/// Returns `database` or `server` if that is read-only by default for every role.
fn scope(client: &mut Client) -> QueryResult<Option<String>> {
    if !client.value::<bool>(sql::session::READ_ONLY_BY_DEFAULT, values![])? {
        return Ok(None);
    }
    match client.value(sql::session::READ_ONLY_SCOPE, values![]) {
        // A role that may not read `pg_settings` is a restricted one, and probably read-only by itself.
        Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Ok(None),
        scope => scope,
    }
}

/// Returns the remedy for a session that is read-only by default, or `None` if the session is not.
pub(super) fn remedy(client: &mut Client) -> QueryResult<Option<Remedy>> {
    if !client.value::<bool>(sql::session::READ_ONLY_BY_DEFAULT, values![])? {
        return Ok(None);
    }
    let row = client.row(sql::session::READ_ONLY_SOURCE, values![])?;
    let role: String = row.try_get("role")?;
    let database: String = row.try_get("database")?;
    // A setting for the role in one database overrides those of the role, the database and the server.
    let alter = format!(
        "begin read write; alter role {role} in database {database} set default_transaction_read_only = off; commit"
    );
    let let_write = Remedy::step("to let this role write, run:", Command::Sql(alter));

    Ok(Some(match row.try_get("source")? {
        "client" => "remove default_transaction_read_only from the URL's options, or from PGOPTIONS".into(),
        "session" => "another client of the pooler has left default_transaction_read_only on in a server \
            session; make that client use BEGIN READ ONLY instead, and let the pooler reconnect"
            .into(),
        "user" | "database user" => let_write.after("the role has default_transaction_read_only; "),
        _ => Remedy::from(
            "the whole database or server has default_transaction_read_only; if the database has moved, give \
             the relay its new URL",
        )
        .then(let_write),
    }))
}

/// Returns `database` or `server` if that is read-only by default for every role.
pub(crate) fn read_only_scope(outbox: &mut Outbox) -> Result<Option<String>> {
    if !Facts::of(outbox, WHAT)?.is_read_only_by_default {
        return Ok(None);
    }
    outbox.ask(WHAT, scope)
}

//! Finds out whether a whole database or server is read-only by default, as it often is after its data was moved
//! elsewhere. The relay's own transactions override that default, so nothing else reveals it.

use postgres::Client;
use postgres::error::SqlState;

use super::Outbox;
use super::sql::{self, ClientExt, values};
use super::table::QueryResult;
use crate::error::Result;

pub(super) const WHAT: &str = "reading default_transaction_read_only";

/// Returns `database` or `server` if that is read-only by default for every role.
pub(super) fn scope(client: &mut Client) -> QueryResult<Option<String>> {
    if !client.value::<bool>(sql::session::READ_ONLY_BY_DEFAULT, values![])? {
        return Ok(None);
    }
    match client.value(sql::session::READ_ONLY_SCOPE, values![]) {
        // A role that may not read `pg_settings` is a restricted one, and probably read-only by itself.
        Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Ok(None),
        scope => scope,
    }
}

impl Outbox {
    /// Returns `database` or `server` if that is read-only by default for every role.
    pub(crate) fn read_only_scope(&mut self) -> Result<Option<String>> {
        self.in_transaction(WHAT, scope)
    }
}

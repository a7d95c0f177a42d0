//! Checks whether row security hides events from the role. PostgreSQL filters such rows without an error, so the table
//! would only look empty. This file only reads.

use postgres::{Client, Row};

use super::{QueryResult, attempt_in_savepoint};
use crate::config::{Settings, TableName};
use crate::error::finding::Finding;
use crate::error::remedy::Command;
use crate::error::{Kind, Server, item};
use crate::outbox::sql::{self, ClientExt, quoted_table, values};

/// Returns true if the role's policies allow every row for the SQL `commands`. Runs in the caller's transaction.
pub(crate) fn passes(client: &mut Client, table: &TableName, commands: &[&str]) -> QueryResult<bool> {
    Ok(filtering(client, &quoted_table(table), commands)?.is_none())
}

/// Works like [`hidden_from`], for a role that only selects rows.
pub(crate) fn hidden(client: &mut Client, table: &TableName) -> QueryResult<Option<Finding>> {
    hidden_from(client, table, &["select"])
}

/// Works like [`hidden_from`], for the statements of a relay with these settings.
pub(crate) fn hidden_from_relay(client: &mut Client, config: &Settings) -> QueryResult<Option<Finding>> {
    let mut commands = vec!["select", "update"];
    if config.deletes_confirmed() {
        commands.push("delete");
    }
    hidden_from(client, &config.database.table, &commands)
}

/// Returns an error finding if row security hides all rows from the SQL `commands`, and a warning if it may hide some.
/// Runs in the caller's transaction.
pub(crate) fn hidden_from(
    client: &mut Client,
    table: &TableName,
    commands: &[&str],
) -> QueryResult<Option<Finding>> {
    let quoted = quoted_table(table);
    let Some(policies) = filtering(client, &quoted, commands)? else { return Ok(None) };
    let role: &str = policies.try_get("role")?;
    let fix = Command::Sql(policies.try_get("fix")?);
    let hides_all = sql::row_security::HIDES_ALL.with("table", &quoted).text();
    let text = |hides| {
        format!(
            "row security {hides} rows of table {table} from role {role}; if only outboxd uses that \
             role, let it see all rows"
        )
    };

    // A policy that raises an error counts as hiding all rows. For example, it may read a setting that only the
    // application's sessions have.
    let finds_none = match attempt_in_savepoint(client, &hides_all, values![table = &quoted])? {
        Ok(rows) => is_true(rows),
        Err(_) => true,
    };
    if finds_none || !policies.try_get::<_, bool>("has_policy")? {
        return Ok(Some(
            Finding::error(item::GRANTS, Kind::Denied(Server::Database), text("hides the")).with_remedy(fix),
        ));
    }
    Ok(Some(Finding::warning(item::GRANTS, text("may hide"), fix)))
}

/// Returns true if row security applies to the role, and no policy allows it one of the SQL `commands`.
pub(crate) fn lacks_policy(client: &mut Client, table: &TableName, commands: &[&str]) -> QueryResult<bool> {
    let policies =
        client.rows(sql::row_security::POLICIES, values![table = quoted_table(table), commands])?;
    let Some(row) = policies.first() else { return Ok(false) };
    let has_policy: bool = row.try_get("has_policy")?;
    Ok(!has_policy)
}

/// Returns the result of `sql::row_security::POLICIES`, or `None` if the role's policies are known to allow every row.
fn filtering(client: &mut Client, table: &str, commands: &[&str]) -> QueryResult<Option<Row>> {
    let Some(row) = client.rows(sql::row_security::POLICIES, values![table, commands])?.pop() else {
        return Ok(None);
    };
    let policies: &str = row.try_get("condition")?;
    let passes = sql::row_security::PASSES.with("policies", policies).with("table", table).text();
    let allows_all = attempt_in_savepoint(client, &passes, values![])?.is_ok_and(is_true);
    Ok(if allows_all { None } else { Some(row) })
}

fn is_true(rows: Vec<Row>) -> bool {
    rows.first().is_some_and(|row| row.try_get(0).unwrap_or(false))
}

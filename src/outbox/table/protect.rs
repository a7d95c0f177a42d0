//! Keeps a table from being dropped by a generated migration, and from being open to the visitors of a web API.

use postgres::Client;

use super::definition::Relation;
use super::{QueryResult, ddl, init_command};
use crate::config::TableName;
use crate::error::finding::Finding;
use crate::error::item;
use crate::outbox::sql::{self, ClientExt, quoted_table, render, schema, values, with_parts};

const ABOUT_CLOSING: &str = "\
-- Default privileges, such as Supabase's, can open a new table to the visitors of a web API. This block closes it.
";

const ABOUT_GUARD: &str = "\
-- This block keeps a generated migration from dropping the table with its unsent events.
";

/// Returns the SQL that takes the visitors' default privileges from a table that has just been created.
pub(crate) fn close(table: &TableName) -> String {
    ddl::named(&format!("{ABOUT_CLOSING}{}\n", with_parts(sql::protect::CLOSE)), table)
}

/// Returns the SQL that makes a plain DROP TABLE fail. It does nothing for a table that is the application's own.
pub(super) fn guard(table: &TableName) -> String {
    let statement = render(schema!("0019_guard"), &[("schema", "%s"), ("row_type", "%s")]);
    let block = with_parts(sql::protect::GUARD).replace("{statement}", &statement);
    ddl::named(&format!("{ABOUT_GUARD}{block}\n"), table)
}

pub(super) fn findings(
    client: &mut Client,
    table: &TableName,
    relation: &Relation,
) -> QueryResult<Vec<Finding>> {
    let mut findings = Vec::from_iter(exposed(client, table)?);
    if relation.lacks_guard {
        findings.push(Finding::warning(
            "table",
            format!("nothing keeps a generated migration from dropping table {table} with its unsent events"),
            format!("as the table's owner, run: {}", init_command(table)),
        ));
    }
    Ok(findings)
}

/// Returns an error if visitors may read, change or delete events, and a warning if they may only append them.
fn exposed(client: &mut Client, table: &TableName) -> QueryResult<Option<Finding>> {
    let row = client.row(&with_parts(sql::protect::EXPOSED), values![table = quoted_table(table)])?;
    let Some(roles) = row.try_get::<_, Option<&str>>("roles")? else { return Ok(None) };
    let tables: &str = row.try_get("tables")?;
    let is_open: bool = row.try_get("is_open")?;

    let (can, first) = if is_open {
        (
            "read, change or delete",
            "if your application appends with such a role, grant it only insert after this",
        )
    } else {
        ("append", "unless your application appends with such a role, run")
    };
    let text = format!(
        "table {table} is open to {roles}: anyone who can reach the database, directly or through a web API, \
         may be able to {can} events"
    );
    let remedy = format!("{first}: revoke all on {tables} from {roles}");
    Ok(Some(Finding::warning(item::GRANTS, text, remedy).fatal_if(is_open)))
}

//! Keeps a table from being dropped by a generated migration, from being open to the visitors of a web API, and from
//! getting the triggers of other roles.

use postgres::Client;

use super::definition::Relation;
use super::{QueryResult, ddl, init_command};
use crate::config::TableName;
use crate::error::finding::Finding;
use crate::error::item;
use crate::error::remedy::{Command, Remedy};
use crate::error::{Error, Kind, Result};
use crate::outbox::Outbox;
use crate::outbox::sql::{self, ClientExt, Statement, quoted_table, schema, values};

const ABOUT_CLOSING: &str = "\
-- Default privileges, such as Supabase's, can open a new table to the visitors of a web API. This block closes it.
";

const ABOUT_GUARD: &str = "\
-- This block keeps a generated migration from dropping the table.
";

/// Returns the SQL that keeps visitors from an outbox that has just been created.
pub(super) fn close_new_outbox(table: &TableName) -> String {
    closing(table, sql::parts::IS_NEW_OUTBOX, "")
}

/// Returns SQL that runs `create`, and takes the visitors' default privileges from `table` if that has created it.
pub(crate) fn create_closed(table: &TableName, create: &str) -> String {
    closing(table, sql::parts::IS_MISSING, create)
}

fn closing(table: &TableName, is_new: Statement, statement: &str) -> String {
    let block = sql::protect::CLOSE.with("is_new", is_new).with("statement", statement);
    format!("{ABOUT_CLOSING}{}\n", ddl::named(block, table))
}

/// Returns the SQL that makes a plain DROP TABLE fail. It does nothing for an outbox that is the application's own.
pub(crate) fn guard(table: &TableName) -> String {
    let statement = Statement::of_schema(schema!("0019_guard")).with("schema", "%s").with("row_type", "%s");
    let block = sql::protect::GUARD.with("statement", statement);
    format!("{ABOUT_GUARD}{}\n", ddl::named(block, table))
}

/// Returns an error if a migration tool of this database would drop a new `table` in spite of its guard. Prisma can be
/// told to leave the table alone, and the database does not show whether it was, so it causes only a warning.
pub(super) fn cascading_tool(client: &mut Client, table: &TableName) -> QueryResult<Option<Error>> {
    let has_own_schema = table.schema.as_ref().is_some_and(|schema| schema != "public");
    for row in client.rows(sql::protect::CASCADING_TOOLS, values![])? {
        let tool: &str = row.try_get("tool")?;
        let danger = format!(
            "{tool} manages this database, and its next migration may drop table {table} with its unsent events"
        );
        if !row.try_get("needs_schema")? {
            log::warn!("{danger}: unless you have done so, protect the table as docs/stacks.md shows");
        } else if !has_own_schema {
            let remedy = format!(
                "give the outbox a schema of its own, as the recipe for {tool} in docs/stacks.md shows; if you no \
                 longer use {tool}, drop its table of migrations"
            );
            let error = Error::new(Kind::Configuration, format!("{danger}, so the table was not created"));
            return Ok(Some(error.with_remedy(remedy)));
        }
    }
    Ok(None)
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
            Remedy::step("as the table's owner, run:", init_command(table)),
        ));
    }
    if let Some(revoke) = &relation.revoke_triggers {
        findings.push(Finding::warning(
            item::GRANTS,
            format!(
                "a role that has TRIGGER or REFERENCES on table {table} can have its code run as the owner"
            ),
            Remedy::step(
                "as the owner of these tables, or as a superuser, run:",
                Command::Sql(revoke.clone()),
            ),
        ));
    }
    Ok(findings)
}

/// Takes TRIGGER and REFERENCES from all roles but the owner, if this role may. Returns true if it has done so.
pub(super) fn close_to_triggers(client: &mut Client, relation: &Relation) -> QueryResult<bool> {
    let Some(revoke) = &relation.revoke_own_triggers else { return Ok(false) };
    client.batch_execute(revoke)?;
    log::warn!("init has run this, so that no role can have its code run as the table's owner: {revoke}");
    Ok(true)
}

/// Returns the error for `outboxd alerts` if visitors may read, change or delete events. A dump and a new partition do
/// not keep what `init` has revoked.
pub(crate) fn open_to_visitors(outbox: &mut Outbox) -> Result<Option<Finding>> {
    let table = outbox.table().clone();
    let finding = outbox.ask("reading the table's privileges", move |client| exposed(client, &table))?;
    Ok(finding.filter(Finding::is_error))
}

/// Returns an error if visitors may read, change or delete events, and a warning if they may only append them.
fn exposed(client: &mut Client, table: &TableName) -> QueryResult<Option<Finding>> {
    let row = client.row(sql::protect::EXPOSED, values![table = quoted_table(table)])?;
    let Some(roles) = row.try_get::<_, Option<&str>>("roles")? else { return Ok(None) };
    let tables: &str = row.try_get("tables")?;
    let is_open: bool = row.try_get("is_open")?;

    let (can, first) = if is_open {
        (
            "read, change or delete",
            "if the relay or the application depends on these privileges, give it grants of its own \
             (docs/privileges.md); a visitor's role needs only insert to append, which you can grant after this",
        )
    } else {
        ("append", "unless your application appends with such a role, run")
    };
    let text = format!(
        "table {table} is open to {roles}: anyone who can reach the database, directly or through a web API, \
         may be able to {can} events"
    );
    let remedy =
        Remedy::step(format!("{first}:"), Command::Sql(format!("revoke all on {tables} from {roles}")));
    Ok(Some(Finding::warning(item::GRANTS, text, remedy).fatal_if(is_open)))
}

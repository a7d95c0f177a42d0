//! The sequence that gives the table its ids. Logical replication and `copy` move rows and leave it behind.

use postgres::Client;
use postgres::types::Type;

use super::Queried;
use crate::config::TableName;
use crate::outbox::sql::{filled, quoted_table, sql};

/// How a sequence stands to the table's ids.
pub(crate) struct Sequence {
    pub(crate) name: String,
    /// Whether the role may read it. If not, nothing more is known.
    pub(crate) is_readable: bool,
    /// The table's highest id, if the sequence has not passed it.
    pub(crate) behind: Option<i64>,
    /// The SQL that moves it past that id.
    pub(super) advance: String,
}

/// `None` if the ids come from elsewhere.
pub(crate) fn read(client: &mut Client, table: &TableName) -> Queried<Option<Sequence>> {
    let table = quoted_table(table);
    let rows = client.query_typed(sql!("query/sequence_of"), &[(&table, Type::TEXT)])?;
    let Some(row) = rows.first() else { return Ok(None) };
    let (name, is_readable): (String, bool) = (row.try_get("name")?, row.try_get("is_readable")?);
    let question = filled(sql!("query/sequence_behind"), &[("sequence", &name), ("table", &table)]);
    let answer = if is_readable { client.query_typed(&question, &[])?.pop() } else { None };
    let behind = answer.map(|it| it.try_get("highest")).transpose()?;
    let advance = filled(sql!("query/sequence_advance"), &[("behind", &question), ("table", &table)]);
    Ok(Some(Sequence { name, is_readable, behind, advance }))
}

//! Checks the sequence that generates the table's row ids. Logical replication and `copy` add rows without advancing
//! the sequence, which then falls behind the ids.

use postgres::Client;

use super::{QueryResult, init_command};
use crate::config::TableName;
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::outbox::sql::{self, ClientExt, quoted_table, values};

/// The state of the sequence that generates the table's row ids.
pub(crate) struct Sequence {
    pub(crate) name: String,
    /// This is true if the role may read the sequence. Otherwise `near_end`, `behind` and `advance` are `None`.
    pub(crate) is_readable: bool,
    /// The sequence's last value, if the sequence is close to running out of ids.
    near_end: Option<i64>,
    /// The table's highest id, if the sequence has not yet passed that id.
    behind: Option<i64>,
    /// The SQL that advances the sequence past the table's highest id. It is `None` if the sequence is already ahead,
    /// or if advancing it would leave hardly any ids.
    pub(super) advance: Option<String>,
}

impl Sequence {
    /// Returns a warning about the sequence's most serious problem, or `None` if no problem is known.
    pub(crate) fn finding(&self, table: &TableName) -> Option<Finding> {
        let name = &self.name;
        let init = init_command(table);
        let (what, remedy) = match self {
            Self { near_end: Some(last), .. } => (
                format!(
                    "sequence {name} is at {last}, with hardly any ids left: when they run out, writing \
                     an event fails or reuses an id"
                ),
                "change the outbox's id column and its sequence to bigint, or raise the sequence's maxvalue"
                    .into(),
            ),
            Self { behind: Some(id), advance, .. } => (
                format!(
                    "sequence {name} is behind the table's highest id, {id}: new events may get an id \
                     that is already in use, or be sent before older events"
                ),
                match advance {
                    Some(_) => Remedy::step("run", init),
                    None => Remedy::step(
                        "advancing the sequence past that id would leave hardly any ids; either renumber \
                         the row with that id, or change the outbox's id column and its sequence to bigint; \
                         then run",
                        init,
                    ),
                },
            ),
            _ => return None,
        };
        Some(Finding::warning("sequence", what, remedy))
    }
}

/// Reads the state of the table's id sequence. Returns `None` if the ids do not come from a rising sequence.
pub(crate) fn read(client: &mut Client, table: &TableName) -> QueryResult<Option<Sequence>> {
    let table = quoted_table(table);
    let rows = client.rows(sql::sequence::OF_TABLE, values![table = &table])?;
    let Some(row) = rows.first() else { return Ok(None) };
    let name: String = row.try_get("name")?;
    let is_readable: bool = row.try_get("is_readable")?;
    let id_bytes: i16 = row.try_get("id_bytes")?;

    let mut near_end = None;
    let mut behind = None;
    let mut advance = None;
    if is_readable {
        let behind_sql = sql::sequence::BEHIND.with("sequence", &name).with("table", &table).text();
        let question = sql::sequence::STATE
            .with("sequence", &name)
            .with("id_bytes", id_bytes.to_string())
            .with("behind", &behind_sql);
        let state = client.row(question, values![])?;
        near_end = state.try_get("near_end")?;
        behind = state.try_get("highest")?;
        if state.try_get::<_, Option<bool>>("has_room")? == Some(true) {
            advance = Some(sql::sequence::ADVANCE.with("behind", &behind_sql).with("table", &table).text());
        }
    }

    Ok(Some(Sequence { name, is_readable, near_end, behind, advance }))
}

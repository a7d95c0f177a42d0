//! The append function: its name, its text, and whether the database has the current one.

use postgres::Client;
use postgres::types::Type;

use crate::config::TableName;

use super::advice::Flaw;
use super::ddl::dollar_quote;
use super::shape::{Home, PayloadType, Shape};
use super::{Queried, init_command};
use crate::outbox::sql::{filled, quoted_table, sql, suffixed};

const CREATE: &str = sql!("schema/0004_append");

/// The quotes around the function's body.
const BODY: &str = "$body$";

/// The types of its parameters.
const ARGUMENTS: &str = "(text, text, text, jsonb, interval, interval, text, text, text)";

/// The function's quoted name, in the table's schema.
pub(crate) fn name(table: &TableName) -> String {
    let name = match table.name.as_str() {
        "event_outbox" => "outbox_append".to_owned(),
        _ => suffixed(table, "append"),
    };
    quoted_table(&TableName { schema: table.schema.clone(), name })
}

/// The SQL that makes it, for a table whose payload is of this type.
pub(crate) fn create(table: &TableName, payload: PayloadType) -> String {
    fill(&CREATE.replace(BODY, &dollar_quote("body", table)), table, payload)
}

/// The body, as the catalogue stores it.
fn body(table: &TableName, payload: PayloadType) -> String {
    fill(CREATE.split(BODY).nth(1).unwrap_or_default(), table, payload)
}

fn fill(text: &str, table: &TableName, payload: PayloadType) -> String {
    let (name, table) = (name(table), quoted_table(table));
    filled(text, &[("append", &name), ("table", &table), ("payload_value", payload.of_text())])
}

/// What bears the name of one of our functions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FunctionState {
    Current,
    Missing,
    Outdated,
    /// Somebody else's function.
    Foreign,
}

/// `table` must have its schema.
pub(super) fn state(client: &mut Client, table: &TableName, payload: PayloadType) -> Queried<FunctionState> {
    let signature = format!("{}{ARGUMENTS}", name(table));
    let rows = client.query_typed(sql!("query/append_state"), &[(&signature, Type::TEXT)])?;
    let Some(row) = rows.first() else { return Ok(FunctionState::Missing) };
    let (found, has_path, is_orphan): (&str, bool, bool) =
        (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
    // The first release printed SQL that names the table without its schema.
    let bare = TableName { schema: None, ..table.clone() };
    let writes_into = |it| found.contains(&format!(" into {} (", quoted_table(it)));
    Ok(if found == body(table, payload) || has_path && found == body(&bare, payload) {
        FunctionState::Current
    } else if is_orphan || writes_into(table) || writes_into(&bare) {
        FunctionState::Outdated
    } else {
        FunctionState::Foreign
    })
}

pub(super) fn flaw(client: &mut Client, shape: &Shape, home: &Home) -> Queried<Option<Flaw>> {
    let (what, first) = match state(client, &home.table, shape.payload())? {
        FunctionState::Current => return Ok(None),
        FunctionState::Missing => ("is missing, so every append through it fails", ""),
        FunctionState::Outdated => ("is out of date, or depends on its caller's search_path", ""),
        FunctionState::Foreign => ("does not append to this table", "rename it, then "),
    };
    let remedy = format!("{first}run {}", init_command(&shape.table));
    Ok(Some(Flaw::new("append", format!("function {} {what}", name(&home.table)), remedy)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(text: &str) -> TableName {
        TableName::parse(text).unwrap()
    }

    #[test]
    fn the_function_is_named_after_its_table() {
        for (of, expected) in [
            ("event_outbox", r#""outbox_append""#),
            ("app.event_outbox", r#""app"."outbox_append""#),
            ("app.Events", r#""app"."Events_append""#),
            (r#""a.b"."it""s""#, r#""a.b"."it""s_append""#),
        ] {
            assert_eq!(name(&table(of)), expected);
        }
        assert_eq!(name(&table(&"é".repeat(31))).len(), 2 + 63);
    }

    #[test]
    fn every_placeholder_is_filled() {
        for payload in [PayloadType::Text, PayloadType::Json, PayloadType::Jsonb, PayloadType::Bytea] {
            let text = create(&table("app.t"), payload);
            assert!(
                !text.contains("{append") && !text.contains("{table") && !text.contains("{payload"),
                "{text}"
            );
            assert!(text.contains(&body(&table("app.t"), payload)) && text.contains(payload.of_text()));
        }
    }
}

//! Builds the names and definitions of the SQL functions that `init` creates, and checks whether the database has their
//! current versions.

use postgres::Client;

use crate::config::TableName;

use super::ddl::dollar_quote;
use super::definition::{PayloadType, Relation, TableDefinition};
use super::{QueryResult, init_command};
use crate::error::finding::Finding;
use crate::error::item;
use crate::outbox::sql::{self, ClientExt, quoted_table, render, schema, suffixed, values};
use crate::text::quote_literal;

/// The dollar quote that encloses a function's body in the schema files.
const BODY: &str = "$body$";

/// The append functions of earlier releases, which count as current and are never replaced. Otherwise the `init` of
/// such a release would try to restore its own version, and fail if the application's role does not own the function.
/// These functions check their arguments less strictly, so the relay marks an event with a bad message property DEAD.
/// They are also slow to refuse headers of many values, and do not explain an `event_id` that is too long.
const EARLIER_APPENDS: [&str; 2] = [schema!("0004_append"), schema!("0013_append")];

/// An SQL function that `init` creates in the table's schema.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Function {
    Append,
    LockKeys,
    AppendOrdered,
    /// This function exists only if the payload column is `bytea`. It has its own name, because an overload of `Append`
    /// would be ambiguous in a grant that names the function without its arguments.
    AppendBytes,
    /// Only `init --notify` creates this function, together with the trigger that calls it.
    Notify,
}

/// The state of one of outboxd's SQL functions in the database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FunctionState {
    Current,
    /// The function is missing, as it is on a table that an earlier release created. `Append` works without it.
    Earlier,
    Missing,
    Outdated,
    /// The name is taken by the function of another outbox table, because `outbox` and `event_outbox` share these
    /// names.
    OfNamesake,
    /// A function with this name exists, but is not outboxd's function for this table.
    Foreign,
}

impl Function {
    /// Returns the functions that `init` creates for a table with this payload type, apart from `Notify`.
    pub(super) fn all(payload: PayloadType) -> impl Iterator<Item = Self> {
        let bytes = (payload == PayloadType::BYTEA).then_some(Self::AppendBytes);
        [Self::Append, Self::LockKeys, Self::AppendOrdered].into_iter().chain(bytes)
    }

    /// Returns the function's quoted name, in the table's schema.
    pub(crate) fn name(self, table: &TableName) -> String {
        let (suffix, short) = match self {
            Self::Append => ("append", "append"),
            Self::LockKeys => ("lock_keys", "lock_keys"),
            Self::AppendOrdered => ("append_ordered", "ordered"),
            Self::AppendBytes => ("append_bytes", "bytes"),
            Self::Notify => ("notify", "notify"),
        };
        let name = match suffixed(table, suffix) {
            _ if table.name == "event_outbox" && self != Self::Notify => format!("outbox_{suffix}"),
            full if full.starts_with(&table.name) => full,
            // A long table name is truncated to make room for the suffix. The short suffix keeps more of the name, so
            // that two tables are less likely to get the same function name.
            _ => suffixed(table, short),
        };
        quoted_table(&TableName { schema: table.schema.clone(), name })
    }

    /// Returns the SQL that creates the function.
    pub(super) fn create(self, table: &TableName, payload: PayloadType) -> String {
        self.render(&self.text().replace(BODY, &dollar_quote("body", table)), table, payload)
    }

    fn text(self) -> &'static str {
        match self {
            Self::Notify => schema!("0006_notify"),
            Self::LockKeys => schema!("0009_lock_keys"),
            Self::AppendOrdered => schema!("0012_append_ordered"),
            Self::Append | Self::AppendBytes => schema!("0015_append"),
        }
    }

    pub(crate) fn signature(self, table: &TableName) -> String {
        let name = self.name(table);
        let options = "text, jsonb, interval, interval, text, text, text";
        match self {
            Self::Notify => format!("{name}()"),
            Self::LockKeys => format!("{name}(text[])"),
            Self::Append | Self::AppendOrdered => format!("{name}(text, text, {options})"),
            Self::AppendBytes => format!("{name}(text, bytea, {options})"),
        }
    }

    fn render(self, text: &str, table: &TableName, payload: PayloadType) -> String {
        let quoted = quoted_table(table);
        let (payload_type, payload_value) = match self {
            // The `coalesce` fails if the payload column was changed to text. Without it, a text column would silently
            // store the bytes in hex.
            Self::AppendBytes => ("bytea", format!("coalesce(payload, (null::{quoted}).payload)")),
            _ => ("text", payload.of_text.into()),
        };
        render(
            &text.replace("$name$", &dollar_quote("name", table)),
            &[
                ("function", &self.name(table)),
                ("notify", &self.name(table)),
                ("trigger", &sql::quote_identifier(&suffixed(table, "notify"))),
                ("append", &Self::Append.name(table)),
                ("table", &quoted),
                ("payload_type", payload_type),
                ("payload_value", &payload_value),
            ],
        )
    }

    /// Compares the function in the database with the definition that `init` would create. `table` must include its
    /// schema.
    pub(super) fn state(
        self,
        client: &mut Client,
        table: &TableName,
        payload: PayloadType,
    ) -> QueryResult<FunctionState> {
        let signature = self.signature(table);
        let rows =
            client.rows(sql::table::FUNCTION_STATE, values![signature, table = quoted_table(table)])?;
        let Some(row) = rows.first() else {
            let is_needed = matches!(self, Self::Append | Self::Notify);
            return Ok(if is_needed { FunctionState::Missing } else { FunctionState::Earlier });
        };

        let found: &str = row.try_get("body")?;
        let has_path: bool = row.try_get("has_path")?;
        // A function may name the table without its schema, as the SQL that the first release prints does.
        let bare = TableName { schema: None, ..table.clone() };
        let is_made_by = |text: &str| {
            let body = |table| self.render(text.split(BODY).nth(1).unwrap_or_default(), table, payload);
            is_same_code(found, &body(table)) || (has_path && is_same_code(found, &body(&bare)))
        };
        let target: Option<String> = row.try_get("target")?;
        let is_for = |table: &TableName| {
            let names = [quoted_table(table), quoted_table(&TableName { schema: None, ..table.clone() })];
            names.into_iter().any(|name| found.contains(&format!(" into {name} (")) || target == Some(name))
        };

        Ok(if is_made_by(self.text()) || EARLIER_APPENDS.into_iter().any(is_made_by) {
            if row.try_get("lacks_trigger")? { FunctionState::Outdated } else { FunctionState::Current }
        } else if row.try_get("is_ours")? || is_for(table) {
            FunctionState::Outdated
        } else if namesake(table).is_some_and(|other| is_for(&other)) {
            FunctionState::OfNamesake
        } else {
            FunctionState::Foreign
        })
    }
}

/// Returns the other table whose functions get the same names as this table's. Only `outbox` and the default table,
/// `event_outbox`, have such a namesake.
fn namesake(table: &TableName) -> Option<TableName> {
    let name = match table.name.as_str() {
        "outbox" => "event_outbox",
        "event_outbox" => "outbox",
        _ => return None,
    };
    Some(TableName { name: name.into(), ..table.clone() })
}

/// The remedy for [`FunctionState::OfNamesake`]. Renaming the function would break the applications that call it.
pub(super) const CHOOSE_OTHER_NAME: &str = "tables named outbox and event_outbox get the same function \
    names, and the other table uses this function; check --table, or give this table another name or schema";

/// Wraps `statements` in a DO block that fails, and changes nothing, if another table's functions have the names that
/// this table's would get. If the payload is not text, the block skips them. Printed SQL needs these checks, because
/// printing cannot call [`Function::state`].
pub(super) fn unless_taken(table: &TableName, statements: &str) -> String {
    let bare = TableName { schema: None, ..table.clone() };
    let signatures: Vec<_> =
        Function::all(PayloadType::TEXT).map(|function| quote_literal(&function.signature(&bare))).collect();
    render(
        sql::init::UNLESS_TAKEN,
        &[
            ("statement", statements.trim_end()),
            ("outer", &dollar_quote("checked", table)),
            ("schema", &quote_literal(table.schema.as_deref().unwrap_or_default())),
            ("table_name", &quote_literal(&quoted_table(&bare))),
            ("signatures", &signatures.join(",\n    ")),
        ],
    ) + "\n"
}

/// Returns true if two function bodies differ only in indentation, line endings, blank lines and comment lines.
/// Migration tools often change those.
fn is_same_code(one: &str, other: &str) -> bool {
    let is_code = |line: &&str| !line.is_empty() && !line.starts_with("--");
    let [one, other] = [one, other].map(|body| body.lines().map(str::trim).filter(is_code));
    one.eq(other)
}

/// Returns a warning about the first function that is broken. If none is, returns a warning that lists the missing
/// additional functions (all except [`Function::Append`]), if there are any.
pub(super) fn finding(
    client: &mut Client,
    definition: &TableDefinition,
    relation: &Relation,
) -> QueryResult<Option<Finding>> {
    let init = init_command(&definition.table);
    let mut earlier = Vec::new();
    for function in Function::all(definition.payload()) {
        let name = function.name(&relation.table);
        let (what, first) = match function.state(client, &relation.table, definition.payload())? {
            FunctionState::Current => continue,
            FunctionState::Earlier => {
                earlier.push(name);
                continue;
            }
            FunctionState::Missing => ("is missing, so an application that calls it cannot write events", ""),
            FunctionState::Outdated => (
                "differs from the one that init creates, or depends on its caller's search_path",
                "to replace it, which undoes any edit of yours, ",
            ),
            FunctionState::OfNamesake => {
                let what = format!("function {name} does not append to this table");
                return Ok(Some(Finding::warning(item::APPEND, what, CHOOSE_OTHER_NAME)));
            }
            FunctionState::Foreign => ("does not append to this table", "rename that function, then "),
        };
        return Ok(Some(Finding::warning(
            item::APPEND,
            format!("function {name} {what}"),
            format!("{first}run {init}"),
        )));
    }

    if earlier.is_empty() {
        return Ok(None);
    }
    let what = format!(
        "the basic append function works, but these additional SQL functions are missing or from an older \
         outboxd: {}",
        earlier.join(", ")
    );
    Ok(Some(Finding::warning(item::APPEND, what, format!("as the table's owner, run {init}"))))
}

/// Returns a warning if the application has a function of its own with the same name as the append function.
pub(super) fn overload(client: &mut Client, relation: &Relation) -> QueryResult<Option<Finding>> {
    let ours = Function::Append.signature(&relation.table);
    let rows = client.rows(sql::table::FUNCTION_OVERLOAD, values![signature = &ours])?;
    let Some(row) = rows.first() else { return Ok(None) };
    let theirs: &str = row.try_get("signature")?;
    let what = format!(
        "function {theirs} has the same name as outboxd's append function, so a call may be ambiguous \
         or reach the wrong one"
    );
    Ok(Some(Finding::warning(
        item::APPEND,
        what,
        "rename the application's function, and update its callers",
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(text: &str) -> TableName {
        TableName::parse(text).unwrap()
    }

    #[test]
    fn the_append_function_is_named_after_its_table() {
        for (of, expected) in [
            ("event_outbox", r#""outbox_append""#),
            ("app.event_outbox", r#""app"."outbox_append""#),
            ("app.Events", r#""app"."Events_append""#),
            (r#""a.b"."it""s""#, r#""a.b"."it""s_append""#),
        ] {
            assert_eq!(Function::Append.name(&table(of)), expected);
        }
        assert_eq!(Function::Append.name(&table(&"é".repeat(31))).len(), 2 + 63);
    }

    /// Two tables can share a schema if their names differ within the first 52 bytes, because their indexes then get
    /// different names.
    #[test]
    fn tables_with_long_similar_names_get_different_function_names() {
        let [a, b] = ["a", "b"].map(|last| table(&("x".repeat(51) + last)));
        assert!(Function::all(PayloadType::BYTEA).all(|it| it.name(&a) != it.name(&b)));
    }

    #[test]
    fn the_sql_of_a_function_has_no_placeholder_left() {
        for function in Function::all(PayloadType::BYTEA) {
            let text = function.create(&table("app.t"), PayloadType::BYTEA);
            assert!(
                !["{function", "{append", "{table", "{payload"].iter().any(|it| text.contains(it)),
                "{text}"
            );
        }
    }
}

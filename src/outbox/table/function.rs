//! Builds the names of the SQL functions that `init` creates, and the SQL that creates or replaces them. This file does
//! no I/O.
//!
//! To change a function, put its new text into a new file in `sql/schema`, name that file here, and delete the old
//! file. Add the new body's fingerprint to the list below, and keep the old ones, because they let `init` tell a
//! released body from a user's edit.

use crate::config::TableName;

use super::ddl::{self, dollar_quote};
use super::definition::PayloadType;
use crate::outbox::sql::{self, Fillings, Statement, parts, quoted_table, schema, suffixed};
use crate::text::quote_literal;

/// The dollar quote that encloses a function's body in the schema files.
const BODY: &str = "$body$";

/// These are the fingerprints of all bodies that a release has installed, as the SQL part `installed` computes them.
/// Any other body is somebody's edit, and is never replaced. A new file in `sql/schema` needs its entry here.
pub(super) const FINGERPRINTS: [&str; 14] = [
    "773ef7aa9ee24772", // 0004_append
    "48c65aef0da0fa35", // 0006_notify
    "c8e75bbd803af088", // 0009_lock_keys
    "712cc1fd0c40dcba", // 0012_append_ordered
    "3f46003ef94a3d5e", // 0013_append
    "2553d3fde05278ad", // 0015_append
    "bd94d45cbab9ed58", // 0018_append
    "1c94c508c7b1a961", // 0021_append
    "09436e80d7dcb87d", // 0022_order_at_commit
    "560f718f1d6949a2", // 0023_cancel
    "5827b6a5224a79de", // 0024_cancel
    "e9284d03edf09fa2", // 0025_append
    "de8eadb75b58136e", // 0026_order_at_commit
    "ca54b78ea221e3fe", // 0028_order_at_commit
];

/// An SQL function that `init` creates in the table's schema.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Function {
    /// The table's trigger calls this function, which orders the events of a key at the commit.
    Order,
    Append,
    LockKeys,
    AppendOrdered,
    Cancel,
    /// This function exists only if the payload column is `bytea`. It has its own name, because an overload of `Append`
    /// would be ambiguous in a grant that names the function without its arguments.
    AppendBytes,
    /// Only `init --notify` creates this function, together with the trigger that calls it.
    Notify,
}

impl Function {
    /// Returns the functions that `init` creates for a table with this payload type, apart from `Notify`.
    pub(super) fn all(payload: PayloadType) -> impl Iterator<Item = Self> {
        let bytes = (payload == PayloadType::BYTEA).then_some(Self::AppendBytes);
        [Self::Order, Self::Append, Self::LockKeys, Self::AppendOrdered, Self::Cancel]
            .into_iter()
            .chain(bytes)
    }

    /// Returns true if the function inserts the event's row itself.
    pub(super) fn inserts(self) -> bool {
        matches!(self, Self::Append | Self::AppendBytes)
    }

    /// Returns true if the function writes times, and so needs the zone of a column that has none.
    pub(super) fn writes_times(self) -> bool {
        self.inserts() || self == Self::Cancel
    }

    /// Returns the function's quoted name, in the table's schema.
    pub(crate) fn name(self, table: &TableName) -> String {
        let (suffix, short) = match self {
            Self::Order => ("order_at_commit", "order"),
            Self::Append => ("append", "append"),
            Self::LockKeys => ("lock_keys", "lock_keys"),
            Self::AppendOrdered => ("append_ordered", "ordered"),
            Self::Cancel => ("cancel", "cancel"),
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

    /// Returns the SQL that creates the function. Only [`replacing`] may run it on a function that exists.
    pub(super) fn create(self, table: &TableName, payload: PayloadType) -> String {
        self.render(&self.text().replace(BODY, &dollar_quote("body", table)), table, payload)
    }

    /// Returns true if `body` is the one that [`Function::create`] installs, apart from indentation, line endings,
    /// blank lines and comment lines. Migration tools often change those.
    pub(super) fn has_body(self, body: &str, table: &TableName, payload: PayloadType) -> bool {
        let ours = self.render(self.text().split(BODY).nth(1).unwrap_or_default(), table, payload);
        let is_code = |line: &&str| !line.is_empty() && !line.starts_with("--");
        let [ours, theirs] = [&ours, body].map(|body| body.lines().map(str::trim).filter(is_code));
        ours.eq(theirs)
    }

    /// Returns the statement that lets the function write times without a zone in `zone`.
    pub(super) fn set_zone(self, table: &TableName, zone: &str) -> String {
        sql::functions::SET_ZONE
            .with("signature", self.signature(table))
            .with("zone", quote_literal(zone))
            .text()
    }

    fn text(self) -> &'static str {
        match self {
            Self::Notify => notify_statements().0,
            Self::LockKeys => schema!("0009_lock_keys"),
            Self::AppendOrdered => schema!("0012_append_ordered"),
            Self::Append | Self::AppendBytes => schema!("0025_append"),
            Self::Order => schema!("0028_order_at_commit"),
            Self::Cancel => schema!("0024_cancel"),
        }
    }

    pub(crate) fn signature(self, table: &TableName) -> String {
        let name = self.name(table);
        let options = "text, jsonb, interval, interval, text, text, text";
        match self {
            Self::Order | Self::Notify => format!("{name}()"),
            Self::LockKeys => format!("{name}(text[])"),
            Self::Cancel => format!("{name}(text)"),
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
        let facts = Fillings::default()
            .with("function", self.name(table))
            .with("notify", self.name(table))
            .with("trigger", sql::quote_identifier(&suffixed(table, "notify")))
            .with("append", Self::Append.name(table))
            .with("table", quoted)
            .with("payload_type", payload_type)
            .with("payload_value", payload_value);
        Statement::of_schema(text.replace("$name$", &dollar_quote("name", table))).text_with(&[&facts])
    }
}

/// Returns the two statements of the schema file for `init --notify`, which create the function and the trigger.
fn notify_statements() -> (&'static str, &'static str) {
    const FILE: &str = schema!("0006_notify");
    FILE.split_at_checked(FILE.rfind("\n\n").map_or(0, |gap| gap + 1)).unwrap_or_default()
}

/// Returns the statement that creates the trigger of `init --notify`.
pub(super) fn notify_trigger(table: &TableName) -> String {
    Function::Notify.render(notify_statements().1, table, PayloadType::TEXT)
}

/// Returns a DO block that creates or replaces `functions`. A function that exists gets only a new body, and keeps its
/// owner, its grants, SECURITY DEFINER and its settings. `before` and `after` are further statements for the block.
pub(super) fn replacing(
    functions: &[Function],
    table: &TableName,
    payload: PayloadType,
    [before, after]: [&str; 2],
) -> String {
    let bare = TableName { schema: None, ..table.clone() };
    let signatures = functions.iter().map(|function| quote_literal(&function.signature(&bare)));
    let statement = ddl::in_schema(table, |table| {
        functions.iter().map(|function| function.create(table, payload)).collect::<Vec<_>>().join("\n")
    });
    let mut after = after.to_owned();
    if functions.contains(&Function::Cancel) {
        after += &checks(&[parts::CLOSE_CANCELLER], table);
    }
    // The printed SQL has the block for the trigger's function inside the block for the others.
    let outer = dollar_quote(if functions == [Function::Order] { "ordered" } else { "checked" }, table);
    sql::functions::REPLACE
        .with("before", before)
        .with("statement", &statement)
        .with("after", &after)
        .with("outer", &outer)
        .with("schema", quote_literal(table.schema.as_deref().unwrap_or_default()))
        .with("table_name", quote_literal(&quoted_table(&bare)))
        .with("signatures", signatures.collect::<Vec<_>>().join(",\n        "))
        .text()
        + "\n"
}

/// Returns the SQL that creates the trigger which orders the events of a key. The trigger's function must exist.
pub(super) fn order_trigger(table: &TableName) -> String {
    sql::order_trigger::INSTALL
        .with("outer", dollar_quote("checked", table))
        .with("table_name", quote_literal(&quoted_table(table)))
        .with("statement", checks(&[parts::INSTALL_ORDER_TRIGGER], table))
        .text()
}

/// Returns the printed SQL for the trigger that orders events, and for the functions with which applications append
/// and cancel them. It is one statement, so that a function loses its lock only together with the trigger's arrival.
/// Printing does not connect, so the SQL itself makes the checks that `installed.rs` and `order.rs` make for `init`.
pub(super) fn printed(table: &TableName, time_zone: Option<&str>) -> String {
    let refusals = checks(&[parts::REFUSE_OTHERS, parts::REFUSE_OBSTACLES], table);
    let installation = checks(&[parts::INSTALL_ORDER_TRIGGER, parts::CLOSE_TO_TRIGGERS], table);
    let trigger = replacing(&[Function::Order], table, PayloadType::TEXT, [&refusals, &installation]);

    let mut before = vec![parts::REFUSE_OTHERS, parts::REQUIRE_TEXT];
    let mut after = String::new();
    if let Some(zone) = time_zone {
        let set_zones = |table: &TableName| {
            [Function::Append, Function::Cancel].map(|it| it.set_zone(table, zone)).join("\n")
        };
        let statement = ddl::in_schema(table, set_zones);
        after = parts::IF_ZONELESS.with("statement", statement.trim_end()).text() + "\n";
    } else {
        before.push(parts::REQUIRE_ZONE);
    }
    let functions = [Function::Append, Function::LockKeys, Function::AppendOrdered, Function::Cancel];
    replacing(&functions, table, PayloadType::TEXT, [&(trigger + &checks(&before, table)), &after])
}

/// Returns the printed SQL for the trigger of `init --notify`, and for the trigger's function.
pub(super) fn printed_notify(table: &TableName) -> String {
    let before = checks(&[parts::REFUSE_OTHERS], table);
    let trigger = ddl::in_schema(table, notify_trigger);
    replacing(&[Function::Notify], table, PayloadType::TEXT, [&before, trigger.trim()])
}

/// Returns the SQL parts in `statements`, filled in for the block of [`replacing`].
fn checks(statements: &[Statement], table: &TableName) -> String {
    let bare = TableName { schema: None, ..table.clone() };
    let facts = Fillings::default()
        .with("table", quoted_table(table))
        .with("table_name", quote_literal(&quoted_table(&bare)))
        .with("fingerprints", FINGERPRINTS.map(quote_literal).join(", "))
        .with("orderer", quote_literal(&Function::Order.signature(&bare)))
        .with("canceller", quote_literal(&Function::Cancel.signature(&bare)))
        .with("reads_newest", true);
    statements.iter().map(|statement| statement.text_with(&[&facts]) + "\n").collect()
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

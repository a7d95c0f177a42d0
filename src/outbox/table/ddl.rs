//! The statements that make or complete a table, with its name filled in. Pure.

use crate::config::TableName;

use crate::outbox::sql::{filled, quoted, quoted_table, sql, suffixed};

const COLUMNS: &str = sql!("schema/0001_event_outbox");
const INDEXES: &str = sql!("schema/0002_indexes");
const AUTOVACUUM: &str = sql!("schema/0003_autovacuum");
const VALIDATION: &str = sql!("schema/0007_validation");

/// What the names of the schema's indexes end with, in the order in which it makes them.
const INDEX_SUFFIXES: [&str; 4] = ["unfinished", "keys", "held", "refused"];

/// Creates the table, or adds the columns that it lacks.
pub(crate) fn columns(table: &TableName) -> String {
    named(COLUMNS, table)
}

/// Validates the constraint that was added with the columns.
pub(crate) fn validation(table: &TableName) -> String {
    named(VALIDATION, table)
}

/// Fills in the table, and its name as a text: whatever is in it, and whatever the session takes for an escape.
fn named(text: &str, table: &TableName) -> String {
    let name = quoted_table(table);
    let literal = format!("E'{}'", name.replace('\\', "\\\\").replace('\'', "''"));
    let text = text.replace("$do$", &dollar_quote("do", table));
    filled(&text, &[("table", &name), ("table_name", &literal)])
}

/// What stands around a text that names the table: `$word$`, or, where the table's name holds that, another one.
pub(crate) fn dollar_quote(word: &str, table: &TableName) -> String {
    let name = quoted_table(table);
    let quotes = (1..).map(|n| format!("${word}{n}$"));
    let mut quotes = std::iter::once(format!("${word}$")).chain(quotes);
    // No name is long enough to hold all of them.
    quotes.find(|quote| !name.contains(quote.as_str())).unwrap_or_default()
}

/// Creates the indexes.
pub(crate) fn indexes(table: &TableName) -> String {
    index(&INDEXES.replace(" {concurrently}", ""), table)
}

/// The same, a statement for each, which builds it without keeping writers out. No transaction can do that.
pub(crate) fn indexes_apart(table: &TableName) -> impl Iterator<Item = String> {
    const CREATE: &str = "create index";
    // Before a name is in it, which may hold anything.
    let statements = INDEXES.split(CREATE).skip(1);
    statements
        .map(move |rest| index(&format!("{CREATE}{rest}").replace(" {concurrently}", " concurrently"), table))
}

fn index(text: &str, table: &TableName) -> String {
    let name = quoted_table(table);
    let indexes = INDEX_SUFFIXES.map(|it| (format!("index_{it}"), quoted(&suffixed(table, it))));
    let mut values = vec![("table", name.as_str())];
    values.extend(indexes.iter().map(|(place, index)| (place.as_str(), index.as_str())));
    filled(text, &values)
}

/// Sets autovacuum for a queue.
pub(crate) fn autovacuum(table: &TableName) -> String {
    AUTOVACUUM.replace("{table}", &quoted_table(table))
}

/// Creates the schema that the table is to live in, unless the search path finds it.
pub(crate) fn schema_create(table: &TableName) -> String {
    let create = |schema: &String| sql!("query/schema_create").replace("{schema}", &quoted(schema));
    table.schema.as_ref().map(create).unwrap_or_default()
}

/// Drops an index of the table, by its quoted name.
pub(crate) fn index_drop(index: &str) -> String {
    sql!("query/index_drop").replace("{index}", index)
}

/// The quoted names of the table's indexes, in the table's schema, in the order in which the schema makes them.
pub(crate) fn quoted_indexes(table: &TableName) -> impl Iterator<Item = String> + '_ {
    INDEX_SUFFIXES.iter().map(|suffix| {
        quoted_table(&TableName { schema: table.schema.clone(), name: suffixed(table, suffix) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::table::shape::PayloadType;

    fn table(text: &str) -> TableName {
        TableName::parse(text).unwrap()
    }

    fn all_of(table: &TableName) -> String {
        let append = crate::outbox::table::function::create(table, PayloadType::Text);
        let apart: String = indexes_apart(table).collect();
        let notify = crate::outbox::notify_sql(table);
        [columns(table), validation(table), indexes(table), apart, autovacuum(table), append, notify].concat()
    }

    #[test]
    fn every_placeholder_is_filled_in_but_none_in_the_name() {
        let plain = all_of(&table("zz"));
        for start in ["{table", "{payload", "{index", "{concurrently"] {
            assert!(!plain.contains(start), "{start}");
        }
        for odd in ["{table_name}", "{table}", "{index_keys}", "{payload_value}"] {
            assert!(plain.replace("zz", odd) == all_of(&table(odd)), "{odd}");
        }
    }

    #[test]
    fn a_dollar_quote_does_not_end_within_the_name() {
        for (name, expected) in
            [("t", "$do$"), ("a$do$b", "$do1$"), ("$do$.$do1$$do2$", "$do3$"), ("$d$o$", "$do$")]
        {
            assert_eq!(dollar_quote("do", &table(name)), expected, "{name}");
        }
    }
}

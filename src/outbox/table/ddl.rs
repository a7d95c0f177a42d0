//! Builds the statements that create or complete a table, with the table's name filled in. This file does no I/O.

use crate::config::TableName;

use crate::outbox::sql::{
    self, Fillings, Statement, quote_identifier, quoted_table, schema, suffixed, without_comments,
};
use crate::text::quote_literal;

/// This SQL creates the table, or adds the columns that an existing table lacks.
pub(super) const COLUMNS: &str = concat!(schema!("0014_event_outbox"), "\n", schema!("0017_expired_at"));
pub(super) const VALIDATION: &str = schema!("0007_validation");
const AUTOVACUUM: &str = schema!("0003_autovacuum");
const INDEXES: &str = concat!(
    schema!("0002_indexes"),
    "\n",
    schema!("0016_due"),
    "\n",
    schema!("0020_secret"),
    "\n",
    schema!("0027_expired")
);

/// This index has the whole history, so the printed SQL builds it only in a small table.
const PUBLISHED_INDEX: &str = schema!("0029_published_at");

const ABOUT_PUBLISHED_INDEX: &str = "\
-- Writers would wait while the next index is built, so this block leaves it out if the table has over 100,000 rows.
-- Then run outboxd init. Without partitions, you can also run the CREATE INDEX by itself, with the word concurrently.
";

const ABOUT_AUTOVACUUM: &str = "\
-- Each event leaves a dead row, over which the relay has to step, so autovacuum must run earlier than by default.
-- A table or partition that already has autovacuum parameters keeps them.
";

/// One of the indexes that outboxd creates on an outbox. The schema files say what each index is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Index {
    Unfinished,
    Keys,
    Held,
    Refused,
    Due,
    Expiring,
    Secret,
    Expired,
    Published,
    EventId,
    EventText,
}

impl Index {
    pub(super) const ALL: [Self; 11] = [
        Self::Unfinished,
        Self::Keys,
        Self::Held,
        Self::Refused,
        Self::Due,
        Self::Expiring,
        Self::Secret,
        Self::Expired,
        Self::Published,
        Self::EventId,
        Self::EventText,
    ];

    /// Every outbox needs these partial indexes. The other indexes are optional.
    pub(super) const REQUIRED: [Self; 4] = [Self::Unfinished, Self::Keys, Self::Held, Self::Refused];

    /// These indexes let a poll skip scheduled events. A relay also works on a table without them.
    pub(super) const FOR_SCHEDULED: [Self; 2] = [Self::Due, Self::Expiring];

    pub(super) fn is_required(self) -> bool {
        Self::REQUIRED.contains(&self)
    }

    pub(super) fn is_for_scheduled(self) -> bool {
        Self::FOR_SCHEDULED.contains(&self)
    }

    /// Returns the part of the index's name that follows the table's name.
    fn suffix(self) -> &'static str {
        match self {
            Self::Unfinished => "unfinished",
            Self::Keys => "keys",
            Self::Held => "held",
            Self::Refused => "refused",
            Self::Due => "due",
            Self::Expiring => "expiring",
            Self::Secret => "secret",
            Self::Expired => "expired",
            Self::Published => "published_at",
            Self::EventId => "event_id",
            Self::EventText => "event_text",
        }
    }

    /// Returns the name of the placeholder that stands for the index's name in the schema files.
    fn placeholder(self) -> String {
        format!("index_{}", self.suffix())
    }
}

/// Returns the SQL that creates the indexes within a transaction.
pub(super) fn indexes_create(table: &TableName) -> String {
    let in_transaction = |text: &str| text.replace(" {concurrently}", "");
    let published = sql::init::INDEX_IF_SMALL
        .with(
            "statement",
            Statement::of_schema(in_transaction(PUBLISHED_INDEX).trim_end().replace('\n', "\n    ")),
        )
        .with("index_name", quote_literal(&suffixed(table, Index::Published.suffix())));
    let others = of_schema(&in_transaction(INDEXES), table);
    format!("{others}\n{ABOUT_PUBLISHED_INDEX}{}\n", named(published, table))
}

/// Returns the SQL that sets the autovacuum parameters of the table, or of each of its partitions.
pub(super) fn autovacuum(table: &TableName) -> String {
    let statement =
        sql::init::UNTUNED.with("statement", Statement::of_schema(AUTOVACUUM).with("table", "%s"));
    format!("\n{ABOUT_AUTOVACUUM}{}\n", named(statement, table))
}

/// Returns the statement that builds one index without blocking writers. It cannot run inside a transaction.
pub(super) fn index_create(table: &TableName, index: Index) -> String {
    of_schema(&index_statement(index), table)
}

/// Returns the part of an index's statement that follows the table name: the columns and the predicate.
pub(super) fn index_definition(index: Index) -> String {
    let statement = index_statement(index);
    let (_, definition) = statement.split_once("{table}").unwrap_or_default();
    definition.into()
}

/// Returns the statement of the schema files that creates the index, with its placeholders not yet filled in.
fn index_statement(index: Index) -> String {
    let all = without_comments(&[INDEXES, PUBLISHED_INDEX, schema!("0008_event_id")].concat());
    let placeholder = format!("{{{}}}", index.placeholder());
    all.split(';').find(|statement| statement.contains(&placeholder)).unwrap_or_default().into()
}

pub(super) fn index_drop(table: &TableName, index: Index) -> String {
    sql::init::INDEX_DROP.with("index", quoted_index(table, index)).text()
}

/// Returns the quoted name of an index, in the table's schema.
pub(super) fn quoted_index(table: &TableName, index: Index) -> String {
    quoted_table(&TableName { schema: table.schema.clone(), name: suffixed(table, index.suffix()) })
}

/// Returns the statement that creates the table's schema, or an empty string if the table's name has no schema.
pub(super) fn schema_create(table: &TableName) -> String {
    let Some(schema) = table.schema.as_deref().map(quote_identifier) else { return String::new() };
    let name = quote_literal(&schema);
    let outer = dollar_quote("do", table);
    sql::init::SCHEMA_CREATE.with("schema", &schema).with("schema_name", &name).with("outer", &outer).text()
        + "\n\n"
}

/// Returns the SQL that `statement` builds for the schema-qualified table name. If `table` has no schema, the result
/// is an EXECUTE for a DO block, in which the server fills in the schema.
pub(super) fn in_schema(table: &TableName, statement: impl Fn(&TableName) -> String) -> String {
    // A NUL is a safe placeholder for the schema, because no identifier can contain one.
    const UNKNOWN: &str = "\0";
    if table.schema.is_some() {
        return statement(table);
    }
    let statement = statement(&TableName { schema: Some(UNKNOWN.into()), name: table.name.clone() });
    sql::functions::IN_SCHEMA
        .with("statement", statement.replace('%', "%%").replace(&quote_identifier(UNKNOWN), "%1$s"))
        .with("inner", dollar_quote("sql", table))
        .with("table_name", quote_literal(&quoted_table(table)))
        .text()
        + "\n"
}

/// Returns the first of the dollar quotes `$word$`, `$word1$`, `$word2$` and so on that does not occur in the table's
/// name.
pub(super) fn dollar_quote(word: &str, table: &TableName) -> String {
    let name = quoted_table(table);
    let quotes = (1..).map(|n| format!("${word}{n}$"));
    let mut quotes = std::iter::once(format!("${word}$")).chain(quotes);
    // The search always succeeds, because a table's name is too short to contain every candidate.
    quotes.find(|quote| !name.contains(quote.as_str())).unwrap_or_default()
}

/// Returns the statement's text, with the names of the table and its indexes filled in.
pub(super) fn named(statement: Statement, table: &TableName) -> String {
    let mut facts = Fillings::default()
        .with("table", quoted_table(table))
        .with("table_name", quote_literal(&quoted_table(table)))
        .with("concurrently", "concurrently")
        .with("outer", dollar_quote("do", table));
    for index in Index::ALL {
        facts.add(index.placeholder(), quote_identifier(&suffixed(table, index.suffix())));
    }
    statement.text_with(&[&facts])
}

/// Works like [`named`], for text from the schema files. Released files never change, so they have no placeholder for
/// their dollar quote.
pub(super) fn of_schema(text: &str, table: &TableName) -> String {
    named(Statement::of_schema(text.replace("$do$", &dollar_quote("do", table))), table)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(text: &str) -> TableName {
        TableName::parse(text).unwrap()
    }

    fn all_of(table: &TableName) -> String {
        let apart = Index::ALL.map(|index| index_create(table, index)).concat();
        [crate::outbox::schema_sql(table), apart, crate::outbox::notify_sql(table)].concat()
    }

    #[test]
    fn placeholders_are_replaced_in_the_sql_but_not_inside_the_table_name() {
        let plain = all_of(&table("zz"));
        for start in ["{table", "{payload", "{index", "{concurrently"] {
            assert!(!plain.contains(start), "{start}");
        }
        for odd in ["{table_name}", "{table}", "{index_keys}", "{payload_value}"] {
            assert!(plain.replace("zz", odd) == all_of(&table(odd)), "{odd}");
        }
    }

    #[test]
    fn every_index_has_a_statement_in_the_schema_files() {
        for index in Index::ALL {
            assert!(index_statement(index).trim_start().starts_with("create index"), "{index:?}");
        }
    }

    #[test]
    fn the_chosen_dollar_quote_does_not_occur_in_the_table_name() {
        for (name, expected) in
            [("t", "$do$"), ("a$do$b", "$do1$"), ("$do$.$do1$$do2$", "$do3$"), ("$d$o$", "$do$")]
        {
            assert_eq!(dollar_quote("do", &table(name)), expected, "{name}");
        }
    }
}

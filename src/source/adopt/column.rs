//! Describes a column of the application's table by its definition and its sampled values, and writes SQL that uses the
//! column. This file does no I/O.

use std::collections::BTreeSet;

use crate::text::quote_literal;

/// These words in a column's name say nothing about its role, as in `is_sent`, `ProcessedOnUtc` or
/// `event_payload_json`.
const FILLERS: &str =
    "outbox domain event message msg is was has been at on utc date time timestamp ts json flag";

// Each of these lists is a group of values of `SourceColumn::kind`.
pub(super) const WORDS: &str = "text enum";
pub(super) const TIMES: &str = "timestamptz timestamp";
pub(super) const MARKS: &str = "bool timestamptz timestamp";
pub(super) const CODES: &str = "text enum number";
pub(super) const JSON: &str = "json jsonb";

// In the sample, each timestamp is replaced by one of the words `zero`, `future` and `past`.
pub(super) const ZERO: &str = "zero";
pub(super) const FUTURE: &str = "future";

/// A time before this date is a *zero time*, which programs write in place of null to mean "never". Go and .NET write
/// the year 1, Npgsql writes `-infinity`, and others write the epoch.
const FIRST_REAL_TIME: &str = "'1971-01-01'";

/// The sample reads at most this many characters or bytes of each value.
const VALUE_MAX: usize = 128;

/// The server cannot read only the beginning of a JSON value, so one that takes more bytes than this is costly to read.
const LARGE_JSON_BYTES: usize = 8192;

/// The sample reads this many large JSON values of a column, among the pending rows and again among the other rows.
const LARGE_JSON_MAX: usize = 100;

/// A value is printed only if it has at most this many bytes. The limit is below `VALUE_MAX`, so a value that the
/// sample has cut is never printed.
const CODE_MAX: usize = 64;

/// A column as the catalog describes it (`adopt::COLUMNS`), with its values in the sampled rows.
pub(super) struct SourceColumn {
    /// The name is already quoted if SQL requires that.
    pub(super) name: String,
    /// The column's type, simplified to `text`, `enum` or `number`. Any other type has the name of its base type here.
    pub(super) kind: String,
    pub(super) is_not_null: bool,
    pub(super) is_unique: bool,
    /// The quoted names of the other columns in the narrowest unique index that has this column.
    pub(super) unique_with: Vec<String>,
    pub(super) is_serial: bool,
    /// This is true if the column's default is anything but null or false.
    pub(super) starts_set: bool,
    /// This is true if the default is `clock_timestamp()`, which is the time of the insert, and not of its
    /// transaction's start.
    pub(super) has_clock_default: bool,
    /// The column's default, if that is a text or a whole number.
    pub(super) default_value: Option<String>,
    /// The values that appear in the column's partial indexes, CHECK constraints and enum type, in that order.
    pub(super) declared_values: Vec<String>,
    /// The quoted name of the column's sequence, if that sequence has a cache of more than one number.
    pub(super) cached_sequence: Option<String>,
    /// This is true if the column's sequence steps by more than one, as it does for an ORM that reserves ids in blocks.
    pub(super) has_blocks: bool,
    pub(super) seen: Seen,
}

/// The values that were read from a column, in the form that [`SourceColumn::reading`] selects. The sampled rows are in
/// the same order for every column, except that a JSON column lacks the large values that were not read.
#[derive(Default)]
pub(super) struct Seen {
    /// These values are from the rows that are not marked as sent. If the table has no column such as `published_at`
    /// that marks them, all rows count as pending.
    pub(super) pending: Vec<Option<String>>,
    pub(super) done: Vec<Option<String>>,
    /// The distinct values that were found while counting all rows, beginning with the oldest row's. They are needed
    /// because the sample of a large table has only old rows.
    pub(super) counted: Vec<Option<String>>,
    /// The length of a text column's longest value in the whole table, in bytes.
    pub(super) longest: usize,
    /// The values that are numbers of existing large objects.
    pub(super) large_objects: BTreeSet<String>,
}

/// Says whether the sample holds all of the table's pending rows.
pub(super) enum Coverage {
    AllPendingRows,
    FirstPendingRows,
    /// The rows could not be read. The text is the error.
    Unread(String),
}

impl PartialEq for SourceColumn {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl SourceColumn {
    pub(super) fn is(&self, kinds: &str) -> bool {
        is_among(&self.kind, kinds)
    }

    pub(super) fn letters(&self) -> String {
        letters(&self.name)
    }

    /// Returns whether the column has one of these names, ignoring filler words.
    pub(super) fn is_named(&self, names: &str) -> bool {
        let letters = self.letters();
        let mut around = names.split(' ').filter_map(|name| letters.split_once(name));
        around.any(|(before, after)| is_filler(before) && is_filler(after))
    }

    /// Returns whether one of the words is anywhere in the column's name.
    pub(super) fn mentions(&self, words: &str) -> bool {
        let letters = self.letters();
        words.split(' ').any(|word| letters.contains(word))
    }

    /// Works like [`Self::reading`], but also reads the first large JSON values. The SQL has a window function, and so
    /// cannot stand in an aggregate.
    pub(super) fn sample_reading(&self) -> String {
        if !self.is(JSON) {
            return self.reading();
        }
        let name = &self.name;
        format!(
            "case when count(*) filter (where pg_column_size({name}) > {LARGE_JSON_BYTES}) \
             over (rows unbounded preceding) <= {LARGE_JSON_MAX} then left({name}::text, {VALUE_MAX}) \
             else {} end",
            self.reading()
        )
    }

    /// Returns the SQL that reads the column as a short text. A large JSON value is not read, and gives an empty text,
    /// which no JSON value is.
    pub(super) fn reading(&self) -> String {
        let name = &self.name;
        if self.is(TIMES) {
            let is_future = format!("{} > now()", self.value());
            format!(
                "case when {name} < {FIRST_REAL_TIME} then '{ZERO}' when {is_future} then '{FUTURE}' \
                 when {name} is not null then 'past' end"
            )
        } else if self.is("bytea") {
            format!("encode(substring({name} for {VALUE_MAX}), 'hex')")
        } else if self.is(JSON) {
            format!(
                "case when pg_column_size({name}) > {LARGE_JSON_BYTES} then '' \
                 else left({name}::text, {VALUE_MAX}) end"
            )
        } else {
            format!("left({name}::text, {VALUE_MAX})")
        }
    }

    pub(super) fn pending_values(&self) -> BTreeSet<Option<&str>> {
        self.seen.pending.iter().map(Option::as_deref).collect()
    }

    pub(super) fn done_values(&self) -> BTreeSet<Option<&str>> {
        self.seen.done.iter().map(Option::as_deref).collect()
    }

    pub(super) fn all_values(&self) -> BTreeSet<Option<&str>> {
        let Seen { pending, done, counted, .. } = &self.seen;
        pending.iter().chain(done).chain(counted).map(Option::as_deref).collect()
    }

    /// Returns the values of the pending rows. If no row is pending, returns the values of the done rows. Values that
    /// only the count has found are included.
    pub(super) fn expected_values(&self) -> BTreeSet<Option<&str>> {
        let Seen { pending, done, counted, .. } = &self.seen;
        let sampled = if pending.is_empty() { done } else { pending };
        sampled.iter().chain(counted).map(Option::as_deref).collect()
    }

    /// Returns whether the column is null in every row that was read. The result is false for an empty table.
    pub(super) fn is_always_null(&self) -> bool {
        self.all_values() == BTreeSet::from([None])
    }

    pub(super) fn has_zero_time(&self) -> bool {
        self.is(TIMES) && self.all_values().contains(&Some(ZERO))
    }

    /// Returns the SQL `at time zone 'UTC'` for a `timestamp` column whose name ends in "utc", and otherwise an empty
    /// string. The same clause is right for reading and for writing the column.
    pub(super) fn zone(&self) -> &'static str {
        let is_utc = self.is("timestamp") && self.letters().strip_suffix("utc").is_some();
        if is_utc { " at time zone 'UTC'" } else { "" }
    }

    pub(super) fn value(&self) -> String {
        format!("{}{}", self.name, self.zone())
    }

    /// Returns whether the moments that this column's values mean may depend on the session's time zone.
    pub(super) fn lacks_zone(&self) -> bool {
        self.is("timestamp date text") && self.zone().is_empty()
    }

    /// Returns an SQL condition that is true unless this column has a future time.
    pub(super) fn is_null_or_past(&self) -> String {
        format!("({} is null or {} <= now())", self.name, self.value())
    }

    /// Returns an SQL condition that is true while this column is unset: not true for a boolean, and null for other
    /// types.
    pub(super) fn is_unset(&self) -> String {
        match (self.is("bool"), self.is_not_null) {
            // The poller's partial index probably says `not column`. With the same wording, the relay can use that
            // index too.
            (true, true) => format!("not {}", self.name),
            (true, false) => format!("{} is not true", self.name),
            (false, _) => format!("{} is null", self.name),
        }
    }

    /// Works like [`Self::is_unset`], but also counts a time before [`FIRST_REAL_TIME`] as unset.
    pub(super) fn is_unset_or_zero(&self) -> String {
        match (self.is(TIMES), self.is_not_null) {
            (true, true) => format!("{} < {FIRST_REAL_TIME}", self.name),
            (true, false) => format!("({0} is null or {0} < {FIRST_REAL_TIME})", self.name),
            (false, _) => self.is_unset(),
        }
    }

    /// Returns the SQL assignment that sets this column: a boolean to true, and a timestamp to `now()`.
    pub(super) fn set(&self) -> String {
        format!("{} = {}{}", self.name, if self.is("bool") { "true" } else { "now()" }, self.zone())
    }

    /// Returns the SQL `column = value`, which serves as a condition or as an assignment, or `column is null` for a
    /// null. Returns `None` if the value may be confidential (see `is_code`).
    pub(super) fn equals(&self, value: Option<&str>) -> Option<String> {
        let Some(value) = value else { return Some(format!("{} is null", self.name)) };
        Some(format!("{} = {}", self.name, self.constant(value)?))
    }

    /// Returns one of the column's values as an SQL constant, or `None` if the value may be confidential.
    pub(super) fn constant(&self, value: &str) -> Option<String> {
        if !is_code(value) {
            return None;
        }
        let is_bare = self.is("bool") || (self.is("number") && value.parse::<i64>().is_ok());
        Some(if is_bare { value.into() } else { quote_literal(value) })
    }
}

pub(super) fn is_among(word: &str, words: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}

pub(super) fn letters(text: &str) -> String {
    text.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "")
}

/// Returns whether a value looks like a short code, and so is safe to print. Other values may be confidential: a column
/// named `state` can hold a document, and one named `destination` an email address or a URL with a token. Rejecting
/// braces also rejects the text `{schema}`, which the relay would replace as a placeholder.
pub(super) fn is_code(value: &str) -> bool {
    value.len() <= CODE_MAX && !value.contains(['{', '[', '<', '@']) && !value.contains("://")
}

pub(super) fn joined(columns: &[&SourceColumn], sql: fn(&SourceColumn) -> String, between: &str) -> String {
    columns.iter().map(|column| sql(column)).collect::<Vec<_>>().join(between)
}

fn is_filler(text: &str) -> bool {
    text.is_empty() || FILLERS.split(' ').any(|word| text.strip_prefix(word).is_some_and(is_filler))
}

//! Reads a sample of the table's rows, and counts all its rows. Each of those two steps has a time limit.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use postgres::Row;

use super::column::{Coverage, JSON, SourceColumn, TIMES, is_code, joined};
use super::roles::Roles;
use crate::config::TableName;
use crate::error::Result;
use crate::outbox::connect::failure::failure;
use crate::outbox::connect::session::DatabaseSession;
use crate::outbox::sql::{self, ClientExt, Values, bigint, quoted_table, values};
use crate::outbox::table::QueryResult;

/// Reading the sample may take this long for all matching tables together. Counting the rows has the same limit.
const READING_MAX: Duration = Duration::from_secs(10);

// The sample has at most this many rows, from all matching tables together.
const PENDING_MAX: usize = 5000;
const DONE_MAX: usize = 1000;

type Texts = Vec<Option<String>>;

/// The numbers of rows, summed over all matching tables.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) tables: usize,
    /// The number of rows that may be pending.
    pub(crate) pending: i64,
    /// The SQL expressions by which `by_state` groups the rows: one for each column that may say whether a row is
    /// pending. A timestamp is reduced to `x is null`, so that there are few groups.
    pub(crate) states: String,
    pub(crate) by_state: BTreeMap<String, i64>,
}

struct Reader {
    session: DatabaseSession,
    deadline: Instant,
    /// The SQL condition that selects the rows that may be pending.
    pending: String,
}

/// Reads the sample, and stores each column's values in that column.
pub(super) fn sample(
    session: DatabaseSession,
    tables: &[TableName],
    columns: &mut [SourceColumn],
) -> Coverage {
    let mut reader = Reader::new(session, &Roles::of(columns));
    let read = reader.sample(tables, columns).and_then(|coverage| {
        reader.find_large_objects(columns)?;
        Ok(coverage)
    });
    read.unwrap_or_else(|error| Coverage::Unread(error.what().into()))
}

/// Counts the rows by their state, and stores the distinct values of each state column in that column. Also looks for a
/// value of each other column that the sample shows as null, because a migration may have added it after the oldest
/// rows, and measures the longest value of each text column.
pub(super) fn count(
    session: DatabaseSession,
    tables: &[TableName],
    columns: &mut [SourceColumn],
) -> Result<Counts> {
    let roles = Roles::of(columns);
    let mut reader = Reader::new(session, &roles);
    let label_of = |state: &SourceColumn| if state.is(TIMES) { state.is_unset() } else { state.name.clone() };
    let reading = |state: &SourceColumn| {
        if state.is(TIMES) { format!("({})::text", state.is_unset()) } else { state.reading() }
    };
    let readings = joined(&roles.states, reading, ", ");
    let labels: Vec<_> = roles.states.iter().map(|state| label_of(state)).collect();
    // If no column shows how old a row is, the row's physical position (`ctid`) is the best guess.
    let age =
        roles.serial.or(roles.created).or(roles.number).map_or("ctid", |column| &column.name).to_owned();
    let blank: Vec<_> =
        columns.iter().filter(|column| column.is_always_null() && !roles.states.contains(column)).collect();
    let measured: Vec<_> = columns.iter().filter(|column| column.is("text")).collect();
    let values = blank.iter().map(|column| format!("min(min({})) over ()", column.reading()));
    let lengths = measured
        .iter()
        .map(|column| format!("(max(max(octet_length({}::text))) over ())::text", column.name));
    let examples = values.chain(lengths).collect::<Vec<_>>().join(", ");
    let blank_names: Vec<_> = blank.iter().map(|column| column.name.clone()).collect();

    let mut counts = Counts { tables: tables.len(), states: labels.join(", "), ..Counts::default() };
    for table in tables {
        let read = |row: &Row| {
            Ok((
                row.try_get("texts")?,
                row.try_get("count")?,
                row.try_get("pending")?,
                row.try_get("examples")?,
            ))
        };
        let statement = sql::adopt::COUNTS
            .with("table", quoted_table(table))
            .with("pending", &reader.pending)
            .with("values", &readings)
            .with("examples", &examples)
            .with("row_time", &age)
            .text();
        let groups: Vec<(Texts, i64, i64, Texts)> =
            reader.rows(&format!("counting the rows of {table}"), statement, values![], read)?;

        if let Some((_, _, pending, examples)) = groups.first() {
            counts.pending += pending;
            let blank_columns = columns.iter_mut().filter(|column| blank_names.contains(&column.name));
            for (column, example) in blank_columns.zip(examples) {
                column.seen.counted.push(example.clone());
            }
            let lengths = examples.iter().skip(blank_names.len());
            for (column, length) in columns.iter_mut().filter(|column| column.is("text")).zip(lengths) {
                let length = length.as_deref().and_then(|length| length.parse().ok()).unwrap_or(0);
                column.seen.longest = column.seen.longest.max(length);
            }
        }
        for (texts, count, ..) in groups {
            *counts.by_state.entry(shown(&texts)).or_default() += count;
            for (label, text) in labels.iter().zip(texts) {
                match columns.iter_mut().find(|column| label_of(column) == *label) {
                    Some(column) if !column.is(TIMES) => column.seen.counted.push(text),
                    // Of a time, the count shows only whether it is null.
                    Some(time) if text.as_deref() == Some("true") => time.seen.counted.push(None),
                    _ => {}
                }
            }
        }
    }
    Ok(counts)
}

fn shown(texts: &Texts) -> String {
    let words = texts.iter().map(|text| text.as_deref().unwrap_or("null"));
    words.map(|word| if is_code(word) { word } else { "..." }).collect::<Vec<_>>().join(", ")
}

impl Reader {
    /// Creates a reader that counts a row as pending if any of its marks is unset. The sample then includes the rows in
    /// which only some marks are set.
    fn new(session: DatabaseSession, roles: &Roles<'_>) -> Self {
        let pending = match roles.marks() {
            [] => "true".into(),
            marks => joined(marks, SourceColumn::is_unset_or_zero, " or "),
        };
        Self { session, deadline: Instant::now() + READING_MAX, pending }
    }

    fn sample(&mut self, tables: &[TableName], columns: &mut [SourceColumn]) -> Result<Coverage> {
        let readings = joined(&columns.iter().collect::<Vec<_>>(), SourceColumn::sample_reading, ", ");
        let mut pending_left = PENDING_MAX;
        let mut done_left = DONE_MAX;
        for table in tables {
            let read = |row: &Row| Ok((row.try_get("is_pending")?, row.try_get("texts")?));
            let statement = sql::adopt::SAMPLE
                .with("table", quoted_table(table))
                .with("pending", &self.pending)
                .with("values", &readings)
                .text();
            let limits = values![pending_max = bigint(pending_left), done_max = bigint(done_left)];
            let rows: Vec<(bool, Texts)> = self.rows(&format!("reading {table}"), statement, limits, read)?;
            for (is_pending, texts) in rows {
                let left = if is_pending { &mut pending_left } else { &mut done_left };
                *left -= 1;
                for (column, text) in columns.iter_mut().zip(texts) {
                    let is_unread = column.is(JSON) && text.as_deref() == Some("");
                    if is_unread {
                        continue;
                    }
                    let seen = if is_pending { &mut column.seen.pending } else { &mut column.seen.done };
                    seen.push(text);
                }
            }
        }
        Ok(if pending_left == 0 { Coverage::FirstPendingRows } else { Coverage::AllPendingRows })
    }

    fn find_large_objects(&mut self, columns: &mut [SourceColumn]) -> Result<()> {
        let name = Roles::of(columns).payload.map(|column| column.name.clone());
        let Some(payload) = columns.iter_mut().find(|column| Some(&column.name) == name.as_ref()) else {
            return Ok(());
        };

        let numbers: Vec<u32> =
            payload.expected_values().into_iter().flatten().filter_map(|value| value.parse().ok()).collect();
        let statement = sql::adopt::LARGE_OBJECTS.into();
        let read = |row: &Row| row.try_get("number");
        let found = self.rows("looking for large objects", statement, values![numbers], read)?;
        payload.seen.large_objects = found.into_iter().collect();
        Ok(())
    }

    /// Runs one statement within the time that is left.
    fn rows<T: Send + 'static>(
        &mut self,
        what: &str,
        statement: String,
        parameters: Values<'static>,
        read: fn(&Row) -> QueryResult<T>,
    ) -> Result<Vec<T>> {
        // The timeout is at least 1 ms, because PostgreSQL takes 0 to mean no timeout.
        let milliseconds = self.deadline.saturating_duration_since(Instant::now()).as_millis().max(1);
        let limits = sql::adopt::LIMITS.with("milliseconds", milliseconds.to_string()).text();
        let name = what.to_owned();
        self.session.on_connection(what, move |connection| {
            let rows = connection
                .change(&limits, |client| client.rows(&statement, parameters)?.iter().map(read).collect());
            rows.map_err(|error| failure(&name, &error))
        })
    }
}

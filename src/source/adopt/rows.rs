//! Reads a sample of the table's rows, and counts all its rows. Each of those two steps has a time limit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use postgres::Row;

use super::column::{Coverage, SourceColumn, TIMES, is_code, joined};
use super::roles::Roles;
use crate::config::TableName;
use crate::error::Result;
use crate::outbox::connect::session::DatabaseSession;
use crate::outbox::sql::{self, Run, Values, bigint, filled, quoted_table, values};
use crate::outbox::table::Queried;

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
/// value of each other column that the sample shows as null, because a migration may have added it after the oldest rows.
pub(super) fn count(
    session: DatabaseSession,
    tables: &[TableName],
    columns: &mut [SourceColumn],
) -> Result<Counts> {
    let roles = Roles::of(columns);
    let mut reader = Reader::new(session, &roles);
    let label_of = |it: &SourceColumn| if it.is(TIMES) { it.is_unset() } else { it.name.clone() };
    let reading =
        |it: &SourceColumn| if it.is(TIMES) { format!("({})::text", it.is_unset()) } else { it.reading() };
    let readings = joined(&roles.states, reading, ", ");
    let labels = Vec::from_iter(roles.states.iter().map(|it| label_of(it)));
    // If no column shows how old a row is, the row's physical position (`ctid`) is the best guess.
    let age = roles.serial.or(roles.created).or(roles.number).map_or("ctid", |it| &it.name).to_owned();
    let blank = Vec::from_iter(columns.iter().filter(|it| it.is_always_null() && !roles.states.contains(it)));
    let examples = joined(&blank, |it| format!("min(min({})) over ()", it.reading()), ", ");
    let blank_names = Vec::from_iter(blank.iter().map(|it| it.name.clone()));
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
        let statement = filled(
            sql::adopt::COUNTS,
            &[
                ("table", &quoted_table(table)),
                ("pending", &reader.pending),
                ("values", &readings),
                ("examples", &examples),
                ("column", &age),
            ],
        );
        let groups: Vec<(Texts, i64, i64, Texts)> =
            reader.rows(&format!("counting the rows of {table}"), statement, values![], read)?;
        if let Some((_, _, pending, examples)) = groups.first() {
            counts.pending += pending;
            for (column, example) in
                columns.iter_mut().filter(|it| blank_names.contains(&it.name)).zip(examples)
            {
                column.seen.counted.push(example.clone());
            }
        }
        for (texts, count, ..) in groups {
            *counts.by_state.entry(shown(&texts)).or_default() += count;
            for (label, text) in labels.iter().zip(texts) {
                match columns.iter_mut().find(|it| label_of(it) == *label) {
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
    let words = texts.iter().map(|it| it.as_deref().unwrap_or("null"));
    Vec::from_iter(words.map(|it| if is_code(it) { it } else { "..." })).join(", ")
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
        let readings = joined(&Vec::from_iter(columns.iter()), SourceColumn::reading, ", ");
        let (mut pending_left, mut done_left) = (PENDING_MAX, DONE_MAX);
        for table in tables {
            let read = |row: &Row| Ok((row.try_get("is_pending")?, row.try_get("texts")?));
            let statement = filled(
                sql::adopt::SAMPLE,
                &[("table", &quoted_table(table)), ("pending", &self.pending), ("values", &readings)],
            );
            let limits = values![pending_max = bigint(pending_left), done_max = bigint(done_left)];
            let rows: Vec<(bool, Texts)> = self.rows(&format!("reading {table}"), statement, limits, read)?;
            for (is_pending, texts) in rows {
                *(if is_pending { &mut pending_left } else { &mut done_left }) -= 1;
                for (column, text) in columns.iter_mut().zip(texts) {
                    (if is_pending { &mut column.seen.pending } else { &mut column.seen.done }).push(text);
                }
            }
        }
        Ok(if pending_left == 0 { Coverage::FirstPendingRows } else { Coverage::AllPendingRows })
    }

    fn find_large_objects(&mut self, columns: &mut [SourceColumn]) -> Result<()> {
        let name = Roles::of(columns).payload.map(|it| it.name.clone());
        let Some(payload) = columns.iter_mut().find(|it| Some(&it.name) == name.as_ref()) else {
            return Ok(());
        };
        let numbers = payload.expected_values().into_iter().flatten().filter_map(|it| it.parse::<u32>().ok());
        let numbers = Vec::from_iter(numbers);
        let (statement, read) = (sql::adopt::LARGE_OBJECTS.into(), |row: &Row| row.try_get("number"));
        let found = self.rows("looking for large objects", statement, values![numbers], read)?;
        payload.seen.large_objects = BTreeSet::from_iter(found);
        Ok(())
    }

    /// Runs one statement within the time that is left.
    fn rows<T: Send + 'static>(
        &mut self,
        what: &str,
        statement: String,
        parameters: Values<'static>,
        read: fn(&Row) -> Queried<T>,
    ) -> Result<Vec<T>> {
        // The timeout is at least 1 ms, because PostgreSQL takes 0 to mean no timeout.
        let milliseconds = self.deadline.saturating_duration_since(Instant::now()).as_millis().max(1);
        let limits = filled(sql::adopt::LIMITS, &[("milliseconds", &milliseconds.to_string())]);
        self.session.within_limits(what, move |client| {
            client.batch_execute(&limits)?;
            client.rows(&statement, parameters)?.iter().map(read).collect()
        })
    }
}

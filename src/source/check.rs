//! Examines sources for `check`. It finds everything that would keep rows from being moved, or would make moving slow.
//! This file moves no rows.

use super::describe::DescribedTable;
use super::done::{self, Predictor};
use super::fault::{SourceResult, problem};
use super::grants::Grants;
use super::held::PendingRow;
use super::listed::{IdleTables, ListedTable, with_tables};
use super::survey::{Counting, FirstRows, Scheduled, Survey, each_table, first_rows, preview_rows};
use super::tokens::{joined, tokens};
use super::{index, newest};
use crate::config::{Source, TableName};
use crate::error::finding::Finding;
use crate::error::{Error, Result};
use crate::event::Row;
use crate::outbox::Outbox;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::survey;

/// The result of checking one `[[source]]`.
pub(crate) struct Checked {
    pub(crate) survey: Survey,
    /// The reasons for which rows like the source's newest could not be sent. This is empty if the survey has an error.
    pub(crate) of_newest_rows: Vec<Finding>,
}

/// Checks each source, and calls `each` with the events that the first `limit` pending rows would become.
pub(crate) fn check(
    outbox: &mut Outbox,
    sources: &[Source],
    counting: Counting,
    limit: usize,
    mut each: impl FnMut(&TableName, Row),
) -> Result<Vec<Checked>> {
    let mut left = limit;
    let mut of_source = |pooled: &mut PooledSession, tables: &[ListedTable]| {
        // The events come first, because a role that lacks a privilege can still have their routes checked.
        for listed in tables.iter().filter(|listed| !listed.is_idle) {
            if let Err(fault) = preview(pooled, listed, &mut left, &mut each) {
                // The survey reports the table's faults.
                fault.outage()?;
            }
        }

        let survey = examine(pooled, tables, counting)?;
        let mut of_newest_rows = Vec::new();
        if survey.error().is_none() {
            of_newest_rows = newest::unsendable(pooled, tables)?;
        }
        Ok(Checked { survey, of_newest_rows })
    };
    sources.iter().map(|source| with_tables(outbox, source, IdleTables::All, &mut of_source)).collect()
}

fn preview(
    pooled: &mut PooledSession,
    listed: &ListedTable,
    left: &mut usize,
    each: &mut impl FnMut(&TableName, Row),
) -> SourceResult<()> {
    if *left == 0 {
        return Ok(());
    }
    let table = listed.described()?;
    let FirstRows { rows, findings, .. } = first_rows(pooled, table);
    findings?;
    preview_rows(pooled, table, rows, left, Scheduled::Included, each)
}

fn examine(pooled: &mut PooledSession, tables: &[ListedTable], counting: Counting) -> Result<Survey> {
    let mut grants = Grants::ask(pooled, tables)?;
    let mut predictor = Predictor::ask(pooled, tables)?;
    each_table(pooled, tables, |pooled, listed, survey| {
        grants.ensure_held(&listed.table)?;
        let table = listed.described()?;
        let rows = survey.fill(pooled, table, counting)?;

        let of_index = index::missing(pooled, table, &rows)?;
        let of_payloads = large_objects(pooled, table, &rows)?;
        survey.findings.extend(of_index.into_iter().chain(of_payloads).map(|why| table.warning(why)));

        // `done` is only planned and predicted. An update that is rolled back still overwrites the row's cmin, by which
        // `list` orders the rows of one transaction.
        done::plan(pooled, table)?;
        survey.findings.extend(predictor.failure(pooled, table, &rows)?.map(|why| table.warning(why)));
        Ok(())
    })
}

/// Returns a warning if the payloads are the numbers of large objects. Hibernate stores a `@Lob` as a large object, and
/// writes only its number into the column, even if that column has the type text.
fn large_objects(
    pooled: &mut PooledSession,
    table: &DescribedTable,
    rows: &[PendingRow],
) -> SourceResult<Option<Error>> {
    if rows.is_empty() {
        return Ok(None);
    }
    let Some(answer) = table.ask_about_rows(pooled, &table.sql(survey::ARE_LARGE_OBJECTS), rows)? else {
        return Ok(None);
    };
    if answer.try_get(0)? != Some("t") {
        return Ok(None);
    }

    let cast = match tokens(table.source.get("payload").unwrap_or_default()).as_slice() {
        [column] => format!("{}::oid", column.text),
        expression => format!("({})::oid", joined(expression)),
    };
    Ok(Some(problem(
        "the payloads of the first pending rows are OIDs of large objects, so consumers would get the OIDs \
         instead of the objects' contents",
        format!("to send the objects' contents, set `payload` in the [[source]] to: {cast}"),
    )))
}

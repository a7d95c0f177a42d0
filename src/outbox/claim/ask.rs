//! The statements of a claim on PostgreSQL: their parameters, and how their rows are read. Decides nothing.

use std::collections::HashSet;

use postgres::fallible_iterator::FallibleIterator;
use postgres::types::{ToSql, Type};
use postgres::{Client, Row, SimpleQueryMessage};

use crate::error::{Error, Kind, Result};
use crate::message::HEADERS_TEXT_MAX;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{Statements, sql};
use crate::outbox::table::ids::RENUMBER;
use crate::{clock, config};

use super::batch::{Area, Left, Wanted};
use super::fetch::{self, Fetched};
use super::order::Locked;
use super::search::{Ask, BARRED_MAX, SPAN_ROWS, count};

const WHAT: &str = "claiming events";

/// A statement's parameters with their types.
type Parameters<'a> = [(&'a (dyn ToSql + Sync), Type)];

type Read<T> = fn(&Row) -> std::result::Result<T, postgres::Error>;

/// A session's client, with all that a claim's statements need.
pub(super) struct Asker<'a> {
    client: &'a mut Client,
    statements: &'a Statements,
    config: &'a config::Claim,
    wanted: &'a Wanted,
    /// Rows that were fetched together with their locks.
    fetched: Vec<Fetched>,
    /// The server's own error, if the last query failed.
    pub(super) failed: Option<postgres::Error>,
    /// Whether a fetch was refused, because rows share an id.
    pub(super) met_twins: bool,
}

impl Ask for Asker<'_> {
    fn begin(&mut self) -> Result<()> {
        self.execute(sql!("query/claim_begin"))
    }

    fn begin_walk(&mut self) -> Result<Vec<String>> {
        // One round trip for both, as neither has parameters.
        let both = concat!(sql!("query/claim_begin"), ";\n", sql!("query/claim_may_hold"));
        let answers = self.client.simple_query(&self.statements.of(both)).map_err(|it| failure(WHAT, &it))?;
        let is_no = |it: &SimpleQueryMessage| match it {
            SimpleQueryMessage::Row(row) => row.try_get(0).is_ok_and(|it| it == Some("f")),
            _ => false,
        };
        if answers.iter().any(is_no) {
            return Ok(Vec::new());
        }
        let parameters: &Parameters = &[
            (&self.min_age(), Type::FLOAT8),
            (&self.max_age(), Type::FLOAT8),
            (&count(self.config.max_failures), Type::INT4),
            (&0.0_f64, Type::FLOAT8),
            (&integer(BARRED_MAX), Type::INT4),
        ];
        let keys: Vec<Vec<u8>> = self.query(sql!("query/claim_held"), parameters, |row| row.try_get(0))?;
        Ok(keys.into_iter().filter_map(|key| String::from_utf8(key).ok()).collect())
    }

    fn rollback(&mut self) -> Result<()> {
        self.fetched.clear();
        self.execute("rollback")
    }

    fn lock(&mut self, area: &Area, rows_max: usize) -> Result<Vec<Locked>> {
        if matches!(area, Area::Walk { fresh: true, .. } | Area::Newest { .. } | Area::Keys(_)) {
            return self.lock_within("{lock}", area, rows_max, locked);
        }
        let share = self.config.batch_bytes / rows_max.max(1);
        let along = sql!("query/claim_along").replace("{share}", &share.to_string());
        let rows = self.lock_within(&along, area, rows_max, |row| {
            let fits: bool = row.try_get(row.len() - 3)?;
            Ok((locked(row)?, fits.then(|| fetch::read(row)).transpose()?))
        })?;
        let mut locked = Vec::with_capacity(rows.len());
        self.fetched = rows
            .into_iter()
            .filter_map(|(row, fetched)| {
                locked.push(row);
                fetched
            })
            .collect();
        Ok(locked)
    }

    fn order(&mut self, keys: &[String], locked: &[i64]) -> Result<Vec<(usize, i64)>> {
        let free = &self.wanted.passed_over.free;
        let parameters: &Parameters =
            &[(&keys, Type::TEXT_ARRAY), (&locked, Type::INT8_ARRAY), (free, Type::INT8_ARRAY)];
        self.query(sql!("query/claim_order"), parameters, |row| {
            let number: i64 = row.try_get(0)?;
            Ok((usize::try_from(number - 1).unwrap_or(usize::MAX), row.try_get(1)?))
        })
    }

    fn fetch(&mut self, ids: &[i64]) -> Result<Vec<Fetched>> {
        if let Some(id) = self.twins(ids)?.first() {
            self.met_twins = true;
            let what = format!("{WHAT} failed: several unfinished rows have the id {id}");
            return Err(Error::new(Kind::Configuration, what).with_remedy(RENUMBER));
        }
        let mut rows = std::mem::take(&mut self.fetched);
        rows.retain(|it| ids.binary_search(&it.event.id).is_ok());
        if rows.len() < ids.len() {
            let known: HashSet<i64> = rows.iter().map(|it| it.event.id).collect();
            let ids: Vec<&i64> = ids.iter().filter(|id| !known.contains(id)).collect();
            rows.extend(self.query_due(
                sql!("query/claim_fetch"),
                &[(&ids, Type::INT8_ARRAY)],
                fetch::read,
            )?);
        }
        rows.sort_unstable_by_key(|it| it.event.id);
        Ok(rows)
    }

    fn left(&mut self, event_ids: &[String]) -> Result<Vec<(String, Left)>> {
        self.query_due(sql!("query/claim_left"), &[(&event_ids, Type::TEXT_ARRAY)], |row| {
            let status: Option<String> = row.try_get(1)?;
            let left = match status {
                None => Left::NotFound,
                Some(status) if status != "WAITING" && status != "FAILED" => Left::Finished(status),
                Some(_) if row.try_get(2)? => Left::Later,
                Some(_) => match (row.try_get(3)?, row.try_get(4)?) {
                    (true, Some(key)) => Left::Held(key),
                    (_, key) => Left::Locked(key),
                },
            };
            Ok((row.try_get(0)?, left))
        })
    }

    fn skip(&mut self, last: i64) -> Result<Option<i64>> {
        let passed_over = &self.wanted.passed_over;
        let parameters: &Parameters = &[
            (&last, Type::INT8),
            (&SPAN_ROWS, Type::INT8),
            (&passed_over.rows, Type::INT8_ARRAY),
            (&passed_over.free, Type::INT8_ARRAY),
        ];
        let mut rows = self.query_due(sql!("query/claim_skip"), parameters, |row| {
            let (head, end): (Option<i64>, Option<i64>) = (row.try_get(0)?, row.try_get(1)?);
            let is_full = row.try_get::<_, i64>(2)? >= SPAN_ROWS;
            Ok(head.map(|head| head.saturating_sub(1)).or(end.filter(|_| is_full)))
        })?;
        Ok(rows.pop().flatten())
    }
}

impl<'a> Asker<'a> {
    pub(super) fn new(
        client: &'a mut Client,
        statements: &'a Statements,
        config: &'a config::Claim,
        wanted: &'a Wanted,
    ) -> Self {
        Self { client, statements, config, wanted, fetched: Vec::new(), failed: None, met_twins: false }
    }

    /// Those of `ids` that several unfinished rows have.
    pub(super) fn twins(&mut self, ids: &[i64]) -> Result<Vec<i64>> {
        if !self.statements.fit.loose_ids {
            return Ok(Vec::new());
        }
        self.query(sql!("query/claim_twins"), &[(&ids, Type::INT8_ARRAY)], |row| row.try_get(0))
    }

    /// Runs `outer` with the parameters of this area. `{lock}` in it stands for the statement that locks its rows.
    pub(super) fn lock_within<T>(
        &mut self,
        outer: &str,
        area: &Area,
        rows_max: usize,
        read: Read<T>,
    ) -> Result<Vec<T>> {
        let passed_over = &self.wanted.passed_over.rows;
        let mut lock = |sql: &str, own: &Parameters| self.query_due(&outer.replace("{lock}", sql), own, read);
        match area {
            Area::Walk { after, barred, fresh } => {
                let from = if *after == i64::MIN { *after } else { after.saturating_add(1) };
                let own: &Parameters = &[
                    (&integer(rows_max), Type::INT4),
                    (&from, Type::INT8),
                    (barred, Type::TEXT_ARRAY),
                    (passed_over, Type::INT8_ARRAY),
                ];
                lock(if *fresh { sql!("query/claim_walk") } else { sql!("query/claim_backlog") }, own)
            }
            Area::Newest { barred } => {
                let own: &Parameters = &[
                    (&integer(rows_max), Type::INT4),
                    (barred, Type::TEXT_ARRAY),
                    (passed_over, Type::INT8_ARRAY),
                ];
                lock(sql!("query/claim_newest"), own)
            }
            Area::Keys(keys) => {
                let each = integer((rows_max / keys.len().max(1)).max(1));
                let own: &Parameters =
                    &[(&each, Type::INT4), (keys, Type::TEXT_ARRAY), (passed_over, Type::INT8_ARRAY)];
                lock(sql!("query/claim_keys"), own)
            }
            Area::Events(event_ids) => lock(sql!("query/claim_events"), &[(event_ids, Type::TEXT_ARRAY)]),
        }
    }

    /// Runs a statement whose first six parameters are those of `part/due.sql` and `part/size.sql`.
    pub(super) fn query_due<T>(&mut self, sql: &str, own: &Parameters, read: Read<T>) -> Result<Vec<T>> {
        let first: &Parameters = &[
            (&self.min_age(), Type::FLOAT8),
            (&self.max_age(), Type::FLOAT8),
            (&count(self.config.max_failures), Type::INT4),
            (&clock::since(self.wanted.drain_began).as_secs_f64(), Type::FLOAT8),
            (&integer(self.config.payload_max), Type::INT4),
            (&integer(HEADERS_TEXT_MAX), Type::INT4),
        ];
        self.query(sql, &[first, own].concat(), read)
    }

    pub(super) fn query<T>(&mut self, sql: &str, parameters: &Parameters, read: Read<T>) -> Result<Vec<T>> {
        // Parsing the rule once more slows a small claim, and few set `max_age`.
        let too_old = self.config.max_age.map(|_| self.statements.of("{state} = 'over_max_age'"));
        let sql = self.statements.with(sql, &[("over_max_age", too_old.as_deref().unwrap_or("false"))]);
        // Row by row, or all payloads would be in memory twice.
        let rows = self.client.query_typed_raw(&sql, parameters.iter().cloned());
        rows.and_then(|rows| rows.map(|row| read(&row)).collect())
            .map_err(|error| failure(WHAT, self.failed.insert(error)))
    }

    pub(super) fn execute(&mut self, sql: &str) -> Result<()> {
        self.client.batch_execute(&self.statements.of(sql)).map_err(|error| failure(WHAT, &error))
    }

    fn min_age(&self) -> f64 {
        match self.wanted.area {
            // Stage 1 also takes an event that its application's clock has dated ahead.
            Area::Events(_) if self.config.min_age.is_zero() => -60.0,
            _ => self.config.min_age.as_secs_f64(),
        }
    }

    fn max_age(&self) -> Option<f64> {
        self.config.max_age.map(|age| age.as_secs_f64())
    }
}

/// The id comes first in a row; size and key come last.
pub(super) fn locked(row: &Row) -> std::result::Result<Locked, postgres::Error> {
    Ok(Locked { id: row.try_get(0)?, bytes: row.try_get(row.len() - 2)?, key: row.try_get(row.len() - 1)? })
}

fn integer(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

//! Runs the statements of a claim on PostgreSQL: binds their parameters and reads their rows. The decision which
//! statement comes next belongs to `steps.rs`.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use postgres::fallible_iterator::FallibleIterator;
use postgres::{Client, SimpleQueryMessage as Answer};

use crate::clock;
use crate::config::Settings;
use crate::error::{Error, Kind, Result};
use crate::event::Row;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{self, Statements, Values, bigint, claim_values, columns, integer, seconds, values};
use crate::outbox::table::Queried;
use crate::outbox::table::ids::renumber;

use super::batch::{ClaimRequest, ClaimScope, Left, PausedDestinations};
use super::fetch;
use super::order::Locked;
use super::steps::{BLOCKED_KEYS_MAX, ClaimQueries, SPAN_ROWS};

const WHAT: &str = "claiming events";

/// When many events are scheduled for later, a claim first asks for the ids of the due rows, so that it need not read
/// the scheduled ones. This constant limits that list. If more rows are due, it is cheaper to scan the table in id
/// order.
const DUE_IDS_MAX: i64 = 5000;

/// Once the server has said that few events are scheduled for later, claims do not ask again for this long. Asking each
/// time would make a small claim a quarter slower.
const FEW_SCHEDULED_TTL: Duration = Duration::from_secs(1);

/// Two facts about the table that tell a claim which optional queries are worth running. They are read in the round
/// trip that opens the claim's transaction.
#[derive(Clone, Copy)]
pub(in crate::outbox) struct Hints {
    /// True if some ordering key may be blocked, for example by an event that is backing off. If this is false, the
    /// claim saves the query that lists the blocked keys.
    may_have_blocked_keys: bool,
    /// True if so many events are scheduled or backing off that the claim should look up the due rows by their due
    /// time.
    are_many_scheduled: bool,
}

impl Hints {
    /// Opens a claim's transaction. In the same round trip it can ask the server two questions: whether any ordering
    /// key may be blocked, and whether many events are scheduled for later. A question that is not asked counts as
    /// answered with no.
    pub(super) fn begin(
        client: &mut Client,
        sql: &Statements,
        asks_blocked: bool,
        asks_scheduled: bool,
    ) -> Result<Self> {
        let are_many = (asks_scheduled && sql.fit.has_due_indexes).then_some(sql::scheduled::ARE_MANY);
        // None of these statements has parameters, so they can share one round trip.
        let all = [Some(sql::claim::BEGIN), asks_blocked.then_some(sql::order::MAY_HOLD), are_many];
        let all = sql.of(&Vec::from_iter(all.into_iter().flatten()).join(";\n"));
        let answers = client.simple_query(&all).map_err(|error| failure(WHAT, &error))?;
        let says = |column: &str| {
            answers.iter().any(
                |answer| matches!(answer, Answer::Row(row) if matches!(row.try_get(column), Ok(Some("t")))),
            )
        };
        Ok(Self { may_have_blocked_keys: says("may_hold"), are_many_scheduled: says("are_many") })
    }
}

/// Implements [`ClaimQueries`] on the client of one PostgreSQL session, for the duration of one claim.
pub(super) struct PostgresQueries<'a> {
    client: &'a mut Client,
    statements: &'a Statements,
    config: &'a Settings,
    request: &'a ClaimRequest,
    /// Set if `ahead.rs` has already opened this claim's transaction, so that the claim need not send BEGIN. The value
    /// has the facts about the table that were read together with that BEGIN.
    pub(super) begun: Option<Hints>,
    /// Until this time the claim assumes that few events are scheduled, and does not ask the server.
    pub(super) few_scheduled_until: Instant,
    /// Narrows down where the claim looks for due rows. The first value is the lowest id that may be due, and the
    /// second lists all due rows if they were looked up. The field is set when the first transaction opens, so a claim
    /// that starts over does not look them up again.
    due_rows: Option<(i64, Option<Vec<i64>>)>,
    /// The rows that the locking statement has already returned in full, so that `fetch` need not read them again.
    fetched: Vec<Row>,
    /// The `postgres` crate's error for the last query that failed. `unreadable.rs` needs its SQLSTATE to decide
    /// whether a bad value in a row caused the failure.
    pub(super) failed: Option<postgres::Error>,
    /// True if `fetch` has failed because several unfinished rows have the same id.
    pub(super) met_duplicate_ids: bool,
}

impl ClaimQueries for PostgresQueries<'_> {
    fn begin(&mut self) -> Result<()> {
        self.open(false).map(drop)
    }

    fn begin_walk(&mut self) -> Result<Vec<String>> {
        if !self.open(true)? {
            return Ok(Vec::new());
        }
        let values = values![keys_max = integer(BLOCKED_KEYS_MAX), drain_age = 0.0];
        let keys: Vec<Vec<u8>> = self.query(sql::order::HELD_KEYS, values, |row| row.try_get(0))?;
        Ok(keys.into_iter().filter_map(|key| String::from_utf8(key).ok()).collect())
    }

    fn rollback(&mut self) -> Result<()> {
        self.fetched.clear();
        self.execute("rollback")
    }

    fn lock(&mut self, scope: &ClaimScope, rows_max: usize) -> Result<Vec<Locked>> {
        if matches!(scope, ClaimScope::Walk { fresh: true, .. }) {
            return self.lock_within("{lock}", scope, rows_max, locked_reader());
        }
        let share = self.config.batch_bytes / rows_max.max(1);
        let lock_and_fetch = sql::claim::LOCK_AND_FETCH.replace("{share}", &share.to_string());
        let (mut read_locked, mut read_fetched) = (locked_reader(), fetch::reader());
        let mut fetched = Vec::new();
        let locked = self.lock_within(&lock_and_fetch, scope, rows_max, |row| {
            let locked = read_locked(row)?;
            fetched.extend((locked.bytes <= bigint(share)).then(|| read_fetched(row)).transpose()?);
            Ok(locked)
        })?;
        self.fetched = fetched;
        Ok(locked)
    }

    fn list_unfinished(&mut self, keys: &[String], locked: &[i64]) -> Result<Vec<(usize, i64)>> {
        let values = values![keys, locked, confirmed = &self.request.excluded.confirmed];
        self.query(sql::order::UNFINISHED, values, |row| {
            let number: i64 = row.try_get("number")?;
            Ok((usize::try_from(number - 1).unwrap_or(usize::MAX), row.try_get("id")?))
        })
    }

    fn fetch(&mut self, ids: &[i64]) -> Result<Vec<Row>> {
        if let Some(id) = self.duplicate_ids(ids)?.first() {
            self.met_duplicate_ids = true;
            let what = format!("{WHAT} failed: several unfinished rows have the id {id}");
            return Err(Error::new(Kind::Configuration, what).with_remedy(renumber(None)));
        }
        let mut rows = std::mem::take(&mut self.fetched);
        rows.retain(|it| ids.binary_search(&it.id).is_ok());
        if rows.len() < ids.len() {
            let known: HashSet<i64> = rows.iter().map(|it| it.id).collect();
            let ids: Vec<&i64> = ids.iter().filter(|id| !known.contains(id)).collect();
            rows.extend(self.query(sql::claim::FETCH, values![ids], fetch::reader())?);
        }
        rows.sort_unstable_by_key(|it| it.id);
        Ok(rows)
    }

    fn why_not_claimed(&mut self, event_ids: &[String]) -> Result<Vec<(String, Left)>> {
        self.query(sql::claim::LEFT, values![event_ids], |row| {
            let status: Option<String> = row.try_get("status")?;
            let left = match status {
                None => Left::NotFound,
                Some(status) if status != "WAITING" && status != "FAILED" => Left::Finished(status),
                Some(_) if row.try_get("is_later")? => Left::Later,
                Some(_) => match (row.try_get("is_held")?, row.try_get("ordering_key")?) {
                    (true, Some(key)) => Left::Held(key),
                    (_, key) => Left::Locked(key),
                },
            };
            Ok((row.try_get("event_id")?, left))
        })
    }

    fn skip_ahead(&mut self, last: i64) -> Result<Option<i64>> {
        let excluded = &self.request.excluded;
        let values = values![
            after = last,
            span = SPAN_ROWS,
            skipped = &excluded.rows,
            confirmed = &excluded.confirmed
        ];
        let mut rows = self.query(sql::order::SKIP_AHEAD, values, |row| {
            let (head, end): (Option<i64>, Option<i64>) = (row.try_get("head")?, row.try_get("last")?);
            let is_full = row.try_get::<_, i64>("length")? >= SPAN_ROWS;
            Ok(head.map(|head| head.saturating_sub(1)).or(end.filter(|_| is_full)))
        })?;
        Ok(rows.pop().flatten())
    }
}

impl<'a> PostgresQueries<'a> {
    pub(super) fn new(
        client: &'a mut Client,
        statements: &'a Statements,
        config: &'a Settings,
        request: &'a ClaimRequest,
    ) -> Self {
        Self {
            client,
            statements,
            config,
            request,
            begun: None,
            few_scheduled_until: Instant::now(),
            due_rows: None,
            fetched: Vec::new(),
            failed: None,
            met_duplicate_ids: false,
        }
    }

    /// Opens the claim's transaction. If the claim scans the table in id order and many events are scheduled for later,
    /// also looks up the ids of the due rows. Returns true if some ordering keys may be blocked and that lookup has not
    /// already left their rows out; the caller should then list those keys.
    fn open(&mut self, is_fresh: bool) -> Result<bool> {
        let walk = self
            .request
            .scope
            .first_id()
            .filter(|_| self.due_rows.is_none() && Instant::now() >= self.few_scheduled_until);
        self.due_rows.get_or_insert((i64::MIN, None));
        let hints = match self.begun.take() {
            Some(hints) => hints,
            None => Hints::begin(self.client, self.statements, is_fresh, walk.is_some())?,
        };
        if let Some(first_id) = walk.filter(|_| hints.are_many_scheduled) {
            let read = |row: &postgres::Row| Ok((row.try_get("first_id")?, row.try_get("ids")?));
            self.due_rows =
                self.query(sql::scheduled::DUE_IDS, values![first_id, ids_max = DUE_IDS_MAX], read)?.pop();
        } else if walk.is_some() {
            self.few_scheduled_until = Instant::now() + FEW_SCHEDULED_TTL;
        }
        Ok(hints.may_have_blocked_keys && matches!(self.due_rows, Some((_, None))))
    }

    /// Returns each of `ids` that belongs to more than one unfinished row. No query is needed if the table guarantees
    /// unique ids.
    pub(super) fn duplicate_ids(&mut self, ids: &[i64]) -> Result<Vec<i64>> {
        if !self.statements.fit.loose_ids {
            return Ok(Vec::new());
        }
        self.query(sql::claim::DUPLICATE_IDS, values![ids], |row| row.try_get("id"))
    }

    /// Locks up to `rows_max` due rows of `scope`, and converts each result row with `read`. `outer` is the SQL that
    /// selects from the locked rows; its placeholder `{lock}` is replaced with the locking query.
    pub(super) fn lock_within<T>(
        &mut self,
        outer: &str,
        scope: &ClaimScope,
        rows_max: usize,
        read: impl FnMut(&postgres::Row) -> Queried<T>,
    ) -> Result<Vec<T>> {
        let skipped = &self.request.excluded.rows;
        let (lock, values) = match scope {
            ClaimScope::Walk { blocked_keys, fresh, .. } => {
                let (first_due, due_ids) = self.due_rows.clone().unzip();
                let (first_id, due_ids) = (scope.first_id().max(first_due), due_ids.flatten());
                let lock = if *fresh { sql::claim::WALK } else { sql::claim::BACKLOG };
                (
                    lock,
                    values![rows_max = integer(rows_max), first_id, among = due_ids, blocked_keys, skipped],
                )
            }
            ClaimScope::Newest { blocked_keys } => {
                (sql::claim::NEWEST, values![rows_max = integer(rows_max), blocked_keys, skipped])
            }
            ClaimScope::Keys(keys) => {
                let rows_max = integer((rows_max / keys.len().max(1)).max(1));
                (sql::claim::KEYS, values![rows_max, keys, skipped])
            }
            ClaimScope::Events(event_ids) => (sql::claim::EVENTS, values![event_ids]),
        };
        self.query(&outer.replace("{lock}", lock), values, read)
    }

    /// Runs a statement and converts each row with `read`. The caller passes the statement's specific parameters in
    /// `own`. Parameters that many statements use, such as `$min_age` and `$max_failures`, are added here.
    pub(super) fn query<T>(
        &mut self,
        sql: &str,
        own: Values<'_>,
        mut read: impl FnMut(&postgres::Row) -> Queried<T>,
    ) -> Result<Vec<T>> {
        let drain_age = seconds(clock::since(self.request.drain_began));
        let PausedDestinations { beginnings: paused, exceptions: not_paused } = &self.request.paused;
        let values = own.or(&values![drain_age, min_age = self.min_age(), paused, not_paused]);
        let values = values.or(&claim_values(self.config));
        // The test for paused destinations is added only while there are some, so that it costs nothing otherwise.
        let sql = if paused.is_empty() { sql.into() } else { sql.replace("{due}", "{due_unless_paused}") };
        // Unless the setting `max_age` is used, the SQL that tests whether an event is too old is replaced with a plain
        // `false`. The server would otherwise parse that long expression for nothing, which slows a small claim.
        let too_old = self.config.max_age.map(|_| self.statements.of("{state} = 'over_max_age'"));
        let sql = self.statements.with(&sql, &[("over_max_age", too_old.as_deref().unwrap_or("false"))]);
        let (sql, parameters) = values.bind(&sql);
        // Convert the rows as they arrive. Collecting them first would keep every payload in memory twice.
        let rows = self.client.query_typed_raw(&sql, parameters);
        rows.and_then(|rows| rows.map(|row| read(&row)).collect())
            .map_err(|error| failure(WHAT, self.failed.insert(error)))
    }

    pub(super) fn execute(&mut self, sql: &str) -> Result<()> {
        self.client.batch_execute(&self.statements.of(sql)).map_err(|error| failure(WHAT, &error))
    }

    fn min_age(&self) -> f64 {
        match self.request.scope {
            // The application is publishing its own events right after its commit (stage 1). Its clock may be ahead of
            // the server's, so a negative minimum age lets it claim events whose `created_at` is up to 60 s in the
            // future.
            ClaimScope::Events(_) if self.config.min_age.is_zero() => -60.0,
            _ => self.config.min_age.as_secs_f64(),
        }
    }
}

/// Returns a function that reads the result rows of one locking statement. It looks up the column positions only once.
pub(super) fn locked_reader() -> impl FnMut(&postgres::Row) -> Queried<Locked> {
    columns!(LockedColumns: id, bytes, key);
    let mut columns = None;
    move |row| {
        let at = columns.get_or_insert_with(|| LockedColumns::of(row));
        Ok(Locked { id: row.try_get(at.id)?, bytes: row.try_get(at.bytes)?, key: row.try_get(at.key)? })
    }
}

//! A claim locks due rows in one transaction, keeps the rows that may be sent without breaking the order of their key,
//! and fetches those rows. The row locks are the lease: no other relay can send the events until the transaction ends.
//!
//! This file runs a claim on a pooled session. `steps.rs` has the steps, `forms.rs` their statements, and `queries.rs`
//! sends those to PostgreSQL. A claim writes no outcome; `outbox/settle` does that.

mod ahead;
pub(super) mod batch;
pub(super) mod destination;
pub(crate) mod fetch;
pub(crate) mod forms;
pub(super) mod idle;
pub(super) mod lease;
pub(super) mod order;
pub(super) mod queries;
pub(super) mod steps;
pub(super) mod timeouts;
mod unreadable;

pub(crate) use batch::{
    Batch, CHEAP_TIME, Chain, ClaimRequest, ClaimScope, ExcludedRows, Expected, FEW_EVENTS, Head, LeftEvent,
    NotClaimedReason, PausedDestinations, SPAN_MAX, ScanKind, TestUpdate,
};
pub(crate) use destination::DestinationText;
pub(crate) use lease::{Claim, Lease};

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use crate::config::Settings;
use crate::error::Result;
use crate::event::Identity;

use super::Outbox;
use super::pool::{PooledSession, TakenSession};
use super::sql::{self, ClientExt, values};
use super::store::ClaimResult;
use batch::Purpose;
use idle::IdlePolls;
use queries::PostgresQueries;
use steps::{Search, take};
use timeouts::TimeoutLimit;

const WHAT: &str = "claiming events";

/// What earlier claims have shown about the table, and later ones rely on.
#[derive(Clone, Copy)]
pub(crate) struct Estimates {
    /// The number of rows that are likely to fit into `batch_bytes`.
    rows_fitting: usize,
    timeout_limit: TimeoutLimit,
    /// Until this time, claims assume that few events are scheduled, and do not ask the server.
    few_scheduled_until: Instant,
}

impl Estimates {
    pub(super) fn new() -> Self {
        Self {
            rows_fitting: usize::MAX,
            timeout_limit: TimeoutLimit::NONE,
            few_scheduled_until: Instant::now(),
        }
    }
}

/// The result of a claim on one session, with what that claim has learnt for later ones.
struct ClaimAttempt {
    batch: Batch,
    few_scheduled_until: Instant,
    idle_polls: IdlePolls,
}

/// Claims due events in a transaction that has a session to itself. Returns no [`Claim`] if the batch has no
/// events. `estimates` is updated even if the claim fails, so that the lower limit after a timeout lasts.
///
/// If the process dies before the claim is settled, the server rolls the transaction back, and the rows are due
/// again.
pub(super) fn claim_batch(
    outbox: &mut Outbox,
    estimates: &mut Estimates,
    mut request: ClaimRequest,
) -> Result<ClaimResult<Claim>> {
    let unfinished = identities(outbox, request.excluded.identities.keys().copied().collect())?;
    let stale = request.excluded.drop_stale(&unfinished);

    if request.purpose == Purpose::Send {
        ahead::prepare(&mut outbox.pool, &request.scope);
    }
    let config = &outbox.config;
    let TakenSession { mut pooled, result: attempt } =
        outbox.pool.take_session(|pooled| claim_on_session(pooled, &request, config, estimates))?;
    let ClaimAttempt { mut batch, few_scheduled_until, idle_polls } = attempt;
    estimates.timeout_limit = estimates.timeout_limit.after_success(batch.events.len());
    pooled.idle_polls = idle_polls;
    pooled.lifetime.add_rows(batch.events.len());
    estimates.few_scheduled_until = few_scheduled_until;
    estimates.rows_fitting = batch.rows_fitting;
    batch.stale = stale;

    if batch.events.is_empty() {
        outbox.pool.idle.push(pooled);
        return Ok(ClaimResult { claim: None, batch });
    }
    // More sessions help only with a backlog. A few events among many rows that cannot be sent are not a backlog.
    if request.purpose == Purpose::Send && batch.more_after.is_some() && batch.wasted_rows == 0 {
        outbox.pool.preopen_sessions();
    }
    let mut claim = Claim::new(pooled, &batch.events);
    if request.test_update != TestUpdate::None {
        claim.test_update(request.test_update)?;
    }
    Ok(ClaimResult { claim: Some(claim), batch })
}

/// Runs the steps of a claim on the session's thread. A timeout lowers the limit in `estimates` at once, because the
/// pool may repeat the claim on a new session.
fn claim_on_session(
    pooled: &mut PooledSession,
    request: &ClaimRequest,
    config: &Arc<Settings>,
    estimates: &mut Estimates,
) -> Result<ClaimAttempt> {
    if request.purpose == Purpose::Send {
        pooled.session.ensure_writable()?;
    }
    let rows_max = estimates.rows_fitting.min(estimates.timeout_limit.rows_max).min(request.rows_max);
    let mut search = Search::new(request, config, estimates.rows_fitting);
    search.rows_max = rows_max;

    let statements = Arc::clone(&pooled.statements);
    let begun = pooled.begun.take();
    let round_trip = pooled.session.round_trip;
    let idle_polls = pooled.idle_polls;
    let config = Arc::clone(config);
    let request = request.clone();
    let few_scheduled_until = estimates.few_scheduled_until;

    let began = Instant::now();
    let result = pooled.session.call_with_prepared(WHAT, move |client, prepared| {
        let mut queries = PostgresQueries::new(client, prepared, &statements, &config, &request);
        queries.begun = begun;
        queries.round_trip = round_trip;
        queries.few_scheduled_until = few_scheduled_until;
        queries.idle_polls = idle_polls;
        take_or_retry(queries, search)
    });

    if let Err(error) = &result {
        let took = began.elapsed().saturating_sub(round_trip);
        estimates.timeout_limit = estimates.timeout_limit.after_failure(rows_max, error, took);
    }
    result
}

/// Runs the steps of a claim, and repeats them if they have met a row that cannot be read.
fn take_or_retry(mut queries: PostgresQueries<'_>, search: Search) -> Result<ClaimAttempt> {
    let taken = take(&mut queries, search.clone());
    let few_scheduled_until = queries.few_scheduled_until;
    let idle_polls = queries.idle_polls;
    let batch = taken.or_else(|error| unreadable::retry_claim(queries, search, error))?;
    Ok(ClaimAttempt { batch, few_scheduled_until, idle_polls })
}

/// Looks up which event each of `rows` holds now, since a restore or a failover can give a row id to another event.
/// Rows that are finished, DEAD or deleted are left out of the result.
fn identities(outbox: &mut Outbox, rows: Vec<i64>) -> Result<HashMap<i64, Identity>> {
    if rows.is_empty() {
        return Ok(HashMap::new());
    }
    outbox.with_session(|pooled| {
        let rows = rows.clone();
        let sql = pooled.statements.of(sql::settle::LATE_IDENTITIES);
        pooled.session.change("reading the events whose outcome is not written yet", move |client| {
            client.batch_execute(&sql::session::BY_INDEX.text())?;
            let rows = client.rows(&sql, values![ids = rows])?;
            rows.iter().map(|row| Ok((row.try_get("id")?, row.try_get("identity")?))).collect()
        })
    })
}

//! A claim locks due rows in one transaction, keeps the rows that may be sent without breaking the order of their key,
//! and fetches those rows. The row locks are the lease: no other relay can send the events until the transaction ends.
//!
//! This file runs a claim on a pooled session. `steps.rs` has the steps, and `queries.rs` sends them to PostgreSQL. A
//! claim writes no outcome; `outbox/settle` does that.

mod ahead;
pub(super) mod batch;
pub(super) mod destination;
pub(crate) mod fetch;
pub(super) mod idle;
pub(super) mod lease;
pub(super) mod order;
pub(super) mod queries;
pub(super) mod steps;
pub(super) mod timeouts;
mod unreadable;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use crate::error::Result;
use crate::event::Identity;

use super::Outbox;
use super::sql::{self, ClientExt, values};
use batch::{Batch, ClaimRequest, WriteProbe};
use lease::Claim;
use queries::PostgresQueries;
use steps::{Search, take};

const WHAT: &str = "claiming events";

impl Outbox {
    /// Claims due events in a transaction that has a session to itself. Returns no [`Claim`] if the batch has no
    /// events.
    ///
    /// If the process dies before the claim is settled, the server rolls the transaction back, and the rows are due
    /// again.
    pub(crate) fn claim_batch(&mut self, mut request: ClaimRequest) -> Result<(Option<Claim>, Batch)> {
        let unfinished = identities(self, request.excluded.identities.keys().copied().collect())?;
        let stale = request.excluded.drop_stale(&unfinished);

        let config = self.config.clone();
        let rows_fitting = self.rows_fitting;
        let mut timeout_limit = self.timeout_limit;
        ahead::prepare(&mut self.pool, &request.scope);
        let few_scheduled_until = self.few_scheduled_until;
        let claimed = self.take_session(|pooled| {
            pooled.session.ensure_commits_finish()?;
            let statements = Arc::clone(&pooled.statements);
            let begun = pooled.begun.take();
            let round_trip = pooled.session.round_trip;
            let idle_polls = pooled.idle_polls;
            let rows_max = rows_fitting.min(timeout_limit.rows_max).min(request.rows_max);
            let mut search = Search::new(&request, &config, rows_fitting);
            search.rows_max = rows_max;

            let config = config.clone();
            let request = request.clone();
            let began = Instant::now();
            let result = pooled.session.call_with_prepared(WHAT, move |client, prepared| {
                let mut queries = PostgresQueries::new(client, prepared, &statements, &config, &request);
                queries.begun = begun;
                queries.round_trip = round_trip;
                queries.few_scheduled_until = few_scheduled_until;
                queries.idle_polls = idle_polls;

                let taken = take(&mut queries, search.clone());
                let until = queries.few_scheduled_until;
                let idle_polls = queries.idle_polls;
                let batch = taken.or_else(|error| unreadable::retry_claim(queries, search, error))?;
                Ok((batch, until, idle_polls))
            });

            // The limit changes here, because the pool may repeat this closure on a new session.
            if let Err(error) = &result {
                let took = began.elapsed().saturating_sub(round_trip);
                timeout_limit = timeout_limit.after_failure(rows_max, error, took);
            }
            result
        });

        self.timeout_limit = timeout_limit;
        let (mut pooled, (mut batch, few_scheduled_until, idle_polls)) = claimed?;
        self.timeout_limit = timeout_limit.after_success(batch.events.len());
        pooled.idle_polls = idle_polls;
        self.few_scheduled_until = few_scheduled_until;
        self.rows_fitting = batch.rows_fitting;
        batch.stale = stale;

        if batch.events.is_empty() {
            self.pool.idle.push(pooled);
            return Ok((None, batch));
        }
        // More sessions help only with a backlog. A few events among many rows that cannot be sent are not a backlog.
        if batch.more_after.is_some() && batch.wasted_rows == 0 {
            self.preopen_sessions();
        }
        let mut claim = Claim::new(pooled, &batch.events);
        if request.write_probe != WriteProbe::None {
            claim.probe(request.write_probe)?;
        }
        Ok((Some(claim), batch))
    }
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
        pooled.session.within_limits("reading the events whose outcome is not written yet", move |client| {
            client.batch_execute(sql::session::BY_INDEX)?;
            let rows = client.rows(&sql, values![ids = rows])?;
            rows.iter().map(|row| Ok((row.try_get("id")?, row.try_get("identity")?))).collect()
        })
    })
}

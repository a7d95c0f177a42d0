//! What the relay's statements cost, as pg_stat_statements counts it.
//!
//! The cumulative statistics system would not do: a session that stays open reports to it up to ten seconds late.

use std::time::Instant;

use postgres::Client;

use crate::harness::{Postgres, PostgresOptions};
use crate::world::World;

pub fn start_server() -> Postgres {
    let config = vec!["shared_preload_libraries = 'pg_stat_statements'".into()];
    Postgres::start(&PostgresOptions { config, ..PostgresOptions::default() })
}

/// Opens a session whose statements are not counted.
pub fn untracked_session(world: &World) -> Client {
    let mut session = world.database.connect();
    session.batch_execute("set pg_stat_statements.track = none").unwrap();
    session
}

pub struct Counts {
    pub seconds: f64,
    /// The pages that were read, from the cache or the disk.
    pub pages: f64,
    pub statements: f64,
    /// The transaction blocks that were begun.
    pub transactions: f64,
}

/// Counts the statements that end during `work`. They are the relay's alone if `work` uses only untracked sessions.
pub fn during(world: &World, work: impl FnOnce()) -> Counts {
    let mut session = untracked_session(world);
    session.batch_execute("select pg_stat_statements_reset()").unwrap();
    let began = Instant::now();
    work();
    let seconds = began.elapsed().as_secs_f64();
    let sql = "select coalesce(sum(shared_blks_hit + shared_blks_read), 0)::float8,
                   coalesce(sum(calls), 0)::float8,
                   coalesce(sum(calls) filter (where query ~* '^(begin|start transaction)'), 0)::float8
               from pg_stat_statements";
    let row = session.query_one(sql, &[]).unwrap();
    Counts { seconds, pages: row.get(0), statements: row.get(1), transactions: row.get(2) }
}

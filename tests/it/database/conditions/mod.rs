//! Runs single statements of claims and settles on prepared rows, with cases that the tests of a whole relay seldom meet.
//!
//! A case writes its rows as words, such as `a+dead a due`. Each word is one row, and the ids count from 1. A row is a
//! due WAITING event without a key, until the [`TRAITS`] in its word change that.

mod claims;
mod settles;

use postgres::Client;

use super::sql_texts::{Texts, filled, find};
use crate::harness::{Database, Servers};
use crate::world::init;

/// The assignments that give a row each trait.
const TRAITS: Texts = &[
    ("due", "available_at = null"),
    ("waiting", "status = 'WAITING'"),
    ("failed", "status = 'FAILED', fail_count = 1, last_error = 'old', last_retried_at = '2020-01-01'"),
    ("retried", "status = 'FAILED', last_error = 'retried by hand', available_at = now()"),
    ("dead", "status = 'DEAD'"),
    ("published", "status = 'PUBLISHED'"),
    // These are ordering keys. A statement that takes keys is given `a` and `b`.
    ("a", "ordering_key = 'a'"),
    ("b", "ordering_key = 'b'"),
    ("c", "ordering_key = 'c'"),
    ("young", "created_at = now()"),
    ("old", "created_at = '2020-01-01'"),
    ("later", "available_at = now() + interval '1 day'"),
    ("just_due", "available_at = now() - interval '1 minute'"),
    ("long_due", "available_at = '2020-01-01'"),
    ("expired", "expired_at = '2020-01-02'"),
    ("tried", "last_retried_at = now()"),
    ("tried_tomorrow", "last_retried_at = now() + interval '1 day'"),
    ("paused", "event_type = 'paused'"),
    ("other_type", "event_type = 'other'"),
    ("no_id", "id = null"),
    ("same_id", "id = id - 1"),
    ("below_range", "id = -id"),
    // Another session locks such a row.
    ("locked", "payload = 'locked'"),
    // The remaining traits decide what the parameters say about a row. An `other` row is not among the given ones.
    ("other", "payload = 'other'"),
    ("skipped", "payload = 'skipped'"),
    ("confirmed", "payload = 'confirmed'"),
    ("replaced", "payload = 'replaced'"),
    ("unreadable", "payload = 'unreadable'"),
    ("as_claimed", "payload = 'as_claimed'"),
];

/// The usual values for the statements' placeholders and parameters. A parameter's name begins with `$`.
const USUAL: Texts = &[
    ("among", "true"),
    ("claim_max_idle_ms", "0"),
    ("given", "from event_outbox as outbox where payload <> 'other' order by id"),
    ("holding", "'WAITING', 'FAILED', 'DEAD'"),
    ("is_paused", "{paused}"),
    ("$age", "3600"),
    ("$ages", "array(select 3600 {given})"),
    ("$backlog_age", "86400"),
    ("$confirmed", "array(select id from event_outbox where payload = 'confirmed')"),
    ("$drain_age", "3600"),
    ("$due_ids", "array(select id {given})"),
    ("$event_ids", "array(select event_id {given})"),
    ("$event_types", "array['t']"),
    ("$fail_counts", "array(select 2 {given})"),
    ("$first_id", "1"),
    ("$headers_max", "100"),
    (
        "$identities",
        "array(select case payload when 'replaced' then 1 when 'unreadable' then 0 else {identity} end {given})",
    ),
    ("$ids", "array(select id {given})"),
    ("$keys", "array['a', 'b']"),
    ("$last_id", "8"),
    ("$life_min", "3660"),
    ("$marks", "array['retried%']"),
    ("$max_age", "null"),
    ("$max_failures", "3"),
    ("$min_age", "3600"),
    ("$not_paused", "'{}'"),
    ("$paused", "array['paused']"),
    ("$payload_max", "100"),
    ("$reasons", "array(select 'new' {given})"),
    ("$retried", "array(select case payload when 'as_claimed' then last_error end {given})"),
    ("$rows_max", "3"),
    ("$skipped", "array(select id from event_outbox where payload in ('skipped', 'confirmed'))"),
    ("$span", "4"),
    ("$values", "3"),
    ("$within", "3600"),
];

/// Returns a statement of `sql/` with values in place of its parameters. `own` takes precedence over [`USUAL`].
pub fn statement(name: &'static str, own: Texts) -> String {
    let samples = [own, USUAL].concat();
    let mut sql = String::new();
    for (place, piece) in filled(name, &samples).split('\0').enumerate() {
        if place % 2 == 0 {
            sql += piece;
        } else {
            let (parameter, kind) = piece.split_once(' ').unwrap();
            let (_, value) = find(&samples, &format!("${parameter}"))
                .unwrap_or_else(|| panic!("{parameter} needs a value"));
            sql += &format!("({}::{kind})", filled(value, &samples));
        }
    }
    sql
}

/// An outbox whose ids may be null or the same, as in some tables that others made.
struct Table {
    client: Client,
    other_session: Client,
    _database: Database,
}

impl Table {
    fn new() -> Self {
        let database = Servers::shared().database_from("outbox", init);
        let mut client = database.connect();
        let loosen = "alter table event_outbox drop constraint event_outbox_pkey, alter id drop identity;
            alter table event_outbox alter id drop not null";
        client.batch_execute(loosen).unwrap();
        Self { client, other_session: database.connect(), _database: database }
    }

    /// Replaces all rows, and begins a transaction as a claim does. A row's event id is its place among the words.
    fn write(&mut self, rows: &str) {
        let mut sql = String::from("commit; delete from event_outbox;");
        for (id, row) in (1..).zip(rows.split_whitespace()) {
            sql += &format!(
                "insert into event_outbox (id, event_id, event_type, payload, created_at)
                 values ({id}, {id}, 't', '', now() - interval '2 hours');"
            );
            for name in row.split('+') {
                let (_, assignments) = find(TRAITS, name).unwrap_or_else(|| panic!("{name} is no trait"));
                sql += &format!("update event_outbox set {assignments} where event_id = '{id}';");
            }
        }
        self.other_session.batch_execute("rollback").unwrap();
        self.client.batch_execute(&sql).unwrap();

        let lock = "begin; select from event_outbox where payload = 'locked' for update";
        self.other_session.batch_execute(lock).unwrap();
        self.client.batch_execute(&statement("claim::begin", &[])).unwrap();
    }

    /// Returns the values of `aggregates` over the result of a query, without those that are null.
    fn read(&mut self, aggregates: &str, query: &str) -> String {
        let sql = format!("select concat_ws(' ', {aggregates}) from ({query}) as result");
        self.client.query_one(&sql, &[]).unwrap().get(0)
    }

    /// Each case has the rows, and the expected values of `aggregates` over the statement's result.
    fn assert_results(&mut self, name: &'static str, own: Texts, aggregates: &str, cases: &[(&str, &str)]) {
        for (rows, expected) in cases {
            self.write(rows);
            assert_eq!(self.read(aggregates, &statement(name, own)), *expected, "{name} on {rows}");
        }
    }

    /// Each case has the rows, and the ids that the statement must return.
    fn assert_ids(&mut self, name: &'static str, own: Texts, cases: &[(&str, &str)]) {
        self.assert_results(name, own, "array_agg(id)", cases);
    }
}

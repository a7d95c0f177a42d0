//! Conditions in statements that matter only if another session acts at just the wrong moment. No relay can be stopped at
//! that moment, so these tests run the statements themselves.

use super::conditions::statement;
use super::sql_texts::Texts;
use crate::world::World;

/// The values of the parameters that differ from the usual ones, as SQL.
const VALUES: Texts = &[
    ("$event_ids", "'{e1, e2, e3, e4}'"),
    ("$keys", "'{k1, k2, k3, k4}'"),
    ("$resent", "'sent again'"),
    ("$sent_before", "'{e1, e2, e3, e4}'"),
    ("$skipped", "'{4}'"),
];

/// Replaces the outbox's rows by due events with the ids 1 to `count`. Row 1 has the event id `e1` and the key `k1`.
fn write(world: &mut World, count: i64) {
    world.sql(&format!(
        "truncate event_outbox restart identity;
         insert into event_outbox (event_id, event_type, payload, ordering_key, created_at)
         select 'e' || n, 't', '{{}}', 'k' || n, '2020-01-01' from generate_series(1, {count}) as n"
    ));
}

fn ids(world: &mut World, sql: &str) -> Vec<i64> {
    world.client.query(sql, &[]).unwrap().iter().map(|row| row.get("id")).collect()
}

/// A cursor takes its snapshot when it is declared, and locks a row only when the row is fetched.
#[test]
fn a_claim_skips_the_rows_that_another_relay_has_settled_since_the_claims_statement_began() {
    let mut world = World::new();
    let mut other_relay = world.database.connect();
    for name in ["claim::lock_wanted", "claim::newest", "claim::keys", "claim::events"] {
        write(&mut world, 3);
        world.sql(&format!("begin; declare claim cursor for {}", statement(name, VALUES)));
        let settle = "update event_outbox set status = 'PUBLISHED' where id = 1;
            update event_outbox set status = 'FAILED', fail_count = 1, available_at = 'infinity' where id = 2";
        other_relay.batch_execute(settle).unwrap();
        assert_eq!(ids(&mut world, "fetch all from claim"), [3], "{name}");
        world.sql("rollback");
    }
}

/// A row that this relay has in flight is no longer locked if its claim is lost. The relay lists such rows in `skipped`.
#[test]
fn a_claim_skips_an_unlocked_row_that_its_relay_still_has_in_flight() {
    let mut world = World::new();
    write(&mut world, 4);
    world.sql("delete from event_outbox where id < 3");
    for name in ["claim::lock_wanted", "claim::newest", "claim::keys"] {
        assert_eq!(ids(&mut world, &statement(name, VALUES)), [3], "{name}");
    }
}

/// The mover has found these events finished or DEAD. An operator may have retried some of them since.
#[test]
fn a_source_that_sends_events_again_neither_deletes_nor_resets_an_unfinished_one() {
    let mut world = World::new();
    write(&mut world, 4);
    world.sql(
        "update event_outbox set status = ('{WAITING, FAILED, DEAD, PUBLISHED}'::text[])[id], fail_count = 2",
    );
    world.sql(&statement("source::resend", VALUES));
    let rows = world.client.query("select status || ' ' || fail_count from event_outbox order by id", &[]);
    let rows: Vec<String> = rows.unwrap().iter().map(|row| row.get(0)).collect();
    assert_eq!(rows, ["WAITING 2", "FAILED 2", "FAILED 0"]);
}

//! The relay handles any row id, and an `event_id` column of any text type.

use outboxd::testing::claims::{Claimer, Scope, claim};

use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

#[test]
fn rows_with_negative_zero_or_extreme_ids_are_sent_in_id_order() {
    let mut world = World::new();
    let queue = world.queue();
    let mut expected = Vec::new();
    for id in [i64::MIN, i64::MIN + 1, -48, -1, 0, 1, 2, i64::MAX] {
        let sql = "insert into event_outbox (id, event_id, event_type, payload, ordering_key, created_at) \
             overriding system value values ($1, $2, $3, '{}', 'k', now() - interval '1 hour')";
        let event_id = format!("row {id}");
        world.client.execute(sql, &[&id, &event_id, &queue]).unwrap();
        expected.push(event_id);
    }
    let seen = world.outboxd(&["once", "--dry-run", "--batch-rows", "1"]);
    assert!(expected.iter().all(|it| seen.stdout.contains(it)), "{seen:?}");
    // Each claim takes one row, so every id also serves as the start of the next claim.
    world.once(&["--batch-rows", "1"], 0);
    assert_eq!(world.arrivals(&queue), expected);
}

/// This test takes several seconds.
mod slow {
    use super::*;

    #[test]
    fn a_claim_by_event_id_uses_the_index_for_every_text_column_type() {
        for kind in ["char(26)", "varchar(26)", "text", "bpchar"] {
            let mut world = World::new();
            world.insert_many("t", 3000);
            let change = format!("alter table event_outbox alter event_id type {kind}; analyze event_outbox");
            world.sql(&change);
            let id = world.insert("t", "{}");
            let event_id = world.row(id).event_id;

            let mut claimer = Claimer::with(&world.settings());
            let asked = Scope::Events(vec![event_id.clone(), "missing".into()]);
            let claim = claim(&mut claimer, &asked).unwrap();
            assert_eq!((&claim.ids, &claim.not_found), (&vec![id], &vec!["missing".into()]), "{kind}");
            drop((claim, claimer));

            // PostgreSQL publishes a session's statistics soon after it ends. Two index scans look for the events, and one
            // finds out why the missing event was not claimed.
            let sql =
                "select idx_scan from pg_stat_user_indexes where indexrelname = 'event_outbox_event_id_key'";
            wait_until(&format!("three looks into the index on {kind}"), DEADLINE, || {
                let looks: i64 = world.client.query_one(sql, &[]).unwrap().get(0);
                (looks >= 3).then_some(())
            });
        }
    }
}

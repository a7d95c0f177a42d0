//! A settle writes an outcome only to the event that was claimed, and never over a decision that was made elsewhere.
//! These tests call the library, so they choose the outcomes, and nothing is sent.

use std::thread;
use std::time::Duration;

use outboxd::Settings;
use outboxd::policy::Settlement;
use outboxd::testing::claims::{self, Claim, Claimer, Scope};
use outboxd::testing::settles::{Confirm, Settled, published, settle, settle_late};

use super::refusing::refusals;
use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

/// With the first retention a confirm marks its row, and with the second it deletes the row.
const RETENTIONS: [&str; 2] = ["none", "0s"];

const NO_KEY: &str = "alter table event_outbox drop constraint event_outbox_pkey, alter id drop identity;";

fn claimer(url: &str, retention: &str) -> Claimer {
    Claimer::with(&Settings::builder(url, "amqp://localhost").set("retention", retention).build().unwrap())
}

/// Claims all due events, and expects `count` of them.
fn claim(claimer: &mut Claimer, count: usize) -> Claim {
    let claim = claims::claim(claimer, &Scope::After(0)).unwrap();
    assert_eq!(claim.ids.len(), count);
    claim
}

/// Returns one outcome of each kind that is written, for the rows 1 to 5.
fn outcomes() -> Vec<(i64, Settlement)> {
    let reason = || String::from("why");
    vec![
        (1, published()),
        (2, Settlement::Failed { fail_count: 1, backoff: Duration::from_secs(1), reason: reason() }),
        (3, Settlement::Dead { fail_count: 1, reason: reason() }),
        (4, Settlement::Expired { reason: reason() }),
        (5, Settlement::Unconfirmed { backoff: None, reason: "unconfirmed x1: no confirm".into() }),
    ]
}

/// Writes due events with this status into a table, one for each id of the series `ids`.
fn write(world: &mut World, table: &str, ids: &str, status: &str) {
    world.sql(&format!(
        "insert into {table} (id, event_id, event_type, payload, status, created_at) overriding system value
         select n, gen_random_uuid(), 't', '{{}}', '{status}', '2020-01-01' from generate_series({ids}) as n"
    ));
}

/// Returns each row of the table as text.
fn contents(world: &mut World, table: &str) -> Vec<String> {
    let rows = world.client.query(&format!("select it::text from {table} as it order by 1"), &[]);
    rows.unwrap().iter().map(|row| row.get(0)).collect()
}

fn rejected(settled: &Settled) -> Vec<i64> {
    settled.rejected.iter().map(|it| it.row).collect()
}

/// The three set-ups find their rows in the three ways of `sql/indexes.sql`.
#[test]
fn no_outcome_changes_a_finished_row() {
    let columns =
        "id, event_id, event_type, payload, status, created_at, last_retried_at, expired_at, fail_count,
        published_at, ordering_key, headers, exchange, routing_key, available_at, last_error";
    for (change, select) in [("", "select"), (NO_KEY, "select"), (NO_KEY, &format!("select ({columns})"))] {
        let mut world = World::new();
        world.sql(change);
        let role = world.create_role(&format!("{select}, update, delete"));
        write(&mut world, "event_outbox", "1, 5", "SKIPPED");
        write(&mut world, "event_outbox", "6, 6", "WAITING");
        let before = contents(&mut world, "event_outbox");
        for retention in RETENTIONS {
            let mut claimer = claimer(&role.url, retention);
            let claim = claim(&mut claimer, 1);
            assert_eq!(settle(&mut claimer, claim, outcomes()).unwrap().tally.gone, 5);
            assert_eq!(contents(&mut world, "event_outbox"), before, "{change} {select} {retention}");
        }
    }
}

/// A ctid is unique only within one child table or partition.
#[test]
fn no_outcome_changes_a_row_with_the_same_ctid_in_another_partition() {
    for (ids, status) in [("1, 5", "SKIPPED"), ("11, 15", "WAITING")] {
        let mut world = World::new();
        world.sql("create table child () inherits (event_outbox)");
        write(&mut world, "event_outbox", "1, 5", "WAITING");
        let mut claimer = claimer(&world.database.url, "none");
        let claim = claim(&mut claimer, 5);
        write(&mut world, "child", ids, status);
        let before = contents(&mut world, "child");
        let settled = settle(&mut claimer, claim, outcomes()).unwrap();
        assert_eq!((settled.tally.published, settled.tally.expired), (1, 1), "{status}");
        assert_eq!(contents(&mut world, "child"), before);
    }
}

#[test]
fn a_confirm_neither_marks_nor_deletes_an_unsent_row_that_got_its_id_after_the_claim() {
    for retention in RETENTIONS {
        let mut world = World::new();
        world.sql(NO_KEY);
        write(&mut world, "event_outbox", "1, 1", "WAITING");
        let mut claimer = claimer(&world.database.url, retention);
        let claim = claim(&mut claimer, 1);
        write(&mut world, "event_outbox", "1, 1", "WAITING");
        let settled = settle(&mut claimer, claim, vec![(1, published())]).unwrap();
        assert_eq!((rejected(&settled), world.count("WAITING")), (vec![1], 2), "{retention}");
    }
}

/// Once a settle notices one unwritten outcome, it checks all its rows again. That would hide a missing check for another
/// outcome, so each case settles only one.
#[test]
fn a_single_outcome_that_a_trigger_undoes_is_reported_as_not_written() {
    let mut world = World::new();
    for (row, column) in [(2, "status"), (2, "available_at"), (3, "status"), (4, "status")] {
        world.sql("drop function if exists refuse cascade; truncate event_outbox restart identity");
        write(&mut world, "event_outbox", "1, 5", "WAITING");
        let undoes = format!("new.{column} := old.{column}; return new");
        world.sql(&refusals(row)[0].replace("raise exception 'not this one'", &undoes));
        let mut claimer = claimer(&world.database.url, "none");
        let claim = claim(&mut claimer, 5);
        let outcome = outcomes().into_iter().filter(|it| it.0 == row).collect();
        assert_eq!(rejected(&settle(&mut claimer, claim, outcome).unwrap()), [row], "{column}");
    }
}

/// A rejected row ends the claim's transaction, so its rows are free until the settle has locked them again. A session
/// that waits for a lock on the table gets its turn in that gap.
#[test]
fn after_a_rejected_row_a_settle_leaves_the_rows_that_others_have_changed_or_locked() {
    const MEANWHILE: &str = "begin; lock table event_outbox in share mode;
        update event_outbox set status = 'SKIPPED' where id = 2;
        update event_outbox set event_id = 'another event' where id = 3;
        update event_outbox set status = 'FAILED', fail_count = 1, last_retried_at = clock_timestamp() where id = 4;
        update event_outbox set status = 'FAILED', available_at = clock_timestamp() where id = 5";
    let mut world = World::new();
    write(&mut world, "event_outbox", "1, 8", "WAITING");
    // Row 8 looks retried too, but it was claimed before its due time because it has expired.
    world.sql("update event_outbox set status = 'FAILED', available_at = 'infinity', expired_at = now() where id = 8");
    world.sql(&refusals(1)[0]);
    let mut claimer = claimer(&world.database.url, "none");
    let claim = claim(&mut claimer, 8);
    let mut settlements = Vec::from_iter((1..=7).map(|row| (row, published())));
    settlements.push((8, Settlement::Expired { reason: "why".into() }));

    let (mut writer, mut other_relay) = (world.database.connect(), world.database.connect());
    let settled = thread::scope(|scope| {
        let locks = scope
            .spawn(|| other_relay.batch_execute("begin; select from event_outbox where id = 6 for update"));
        scope.spawn(|| {
            writer.batch_execute(MEANWHILE).unwrap();
            locks.join().unwrap().unwrap();
            writer.batch_execute("commit").unwrap();
        });
        let waiting =
            "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'";
        wait_until("both sessions wait", DEADLINE, || {
            (world.client.execute(waiting, &[]).unwrap() == 2).then_some(())
        });
        settle(&mut claimer, claim, settlements).unwrap()
    });

    assert_eq!(rejected(&settled), [1]);
    assert_eq!(settled.pending, [2, 3, 4, 5, 6]);
    let statuses = Vec::from_iter((2..=8).map(|row| world.row(row).status));
    assert_eq!(statuses, ["SKIPPED", "WAITING", "FAILED", "FAILED", "WAITING", "PUBLISHED", "EXPIRED"]);
}

#[test]
fn a_late_confirm_stays_pending_while_another_relay_has_its_row() {
    let mut world = World::new();
    let row = world.insert("t", "{}");
    world.sql("begin; select from event_outbox for no key update");
    let late = settle_late(&mut claimer(&world.database.url, "none"), &[Confirm::of(row)]).unwrap();
    assert_eq!((late.written, late.rejected, late.pending), (vec![], vec![], vec![row]));
}

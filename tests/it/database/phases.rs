//! The relay's database session, or the relay itself, ends in each phase of a batch. Confirmed events are still
//! recorded, so a lost session alone causes no duplicate.

use super::{Batch, EVENTS, RUN, TERMINATE_CLAIMS, amqp_url, goes_on, signal, wait_for_free_rows};
use crate::harness::{Postgres, PostgresOptions, wait_until};
use crate::world::{DEADLINE, World, init};

/// Returns a batch whose settle is sleeping in a trigger.
fn settling(options: &[&str]) -> Batch {
    // The trigger is created before the relay starts, because an open claim would give way to it as to any migration.
    let slow = "create sequence calls minvalue 1 start 2;
        create function slow() returns trigger language plpgsql as $$
            begin
                if nextval('calls') = 1 then perform pg_sleep(600); end if;
                return new;
            end $$;
        create trigger slow before update on event_outbox for each row
            when (new.status = 'PUBLISHED' and old.status <> 'PUBLISHED') execute function slow()";
    let mut world = World::new();
    world.sql(slow);
    let mut batch = Batch::unconfirmed(world, options);
    batch.world.sql("select setval('calls', 1, false)");
    batch.broker.heal();
    let sleeping =
        "select from pg_stat_activity where datname = current_database() and wait_event = 'PgSleep'";
    wait_until("it settles", DEADLINE, || batch.world.client.query_opt(sleeping, &[]).unwrap());
    batch
}

fn terminate(world: &mut World) {
    let ended: i64 = world.client.query_one(TERMINATE_CLAIMS, &[]).unwrap().get(0);
    assert!(ended > 0, "no claim to end");
}

#[test]
fn a_database_session_lost_before_sending_causes_no_duplicate() {
    let mut batch = Batch::unsent(World::new(), &[]);
    terminate(&mut batch.world);
    batch.broker.heal();
    batch.recovers(0);
}

#[test]
fn a_database_session_lost_before_the_confirms_causes_no_duplicate() {
    let mut batch = Batch::unconfirmed(World::new(), &[]);
    terminate(&mut batch.world);
    batch.broker.heal();
    batch.recovers(0);
}

#[test]
fn a_database_session_lost_during_the_settle_causes_no_duplicate() {
    let mut batch = settling(&[]);
    terminate(&mut batch.world);
    batch.recovers(0);
}

/// If one backend dies, PostgreSQL ends all sessions, because the shared memory may be corrupt.
#[test]
fn a_killed_postgres_backend_causes_no_loss_or_duplicate() {
    let server = Postgres::start(&PostgresOptions::default());
    let world = World::on(server.database_from("outbox", init), amqp_url());
    let mut batch = Batch::unconfirmed(world, &[]);
    signal(batch.backend(), "KILL");
    // The other sessions keep working for a moment after the backend dies.
    wait_until("the server has noticed", DEADLINE, || batch.world.client.batch_execute("select").err());
    batch.world.client = wait_until("the server is back", DEADLINE, || {
        postgres::Client::connect(&batch.world.database.url, postgres::NoTls).ok()
    });
    batch.broker.heal();
    batch.recovers(0);
}

#[test]
fn a_relay_killed_before_sending_frees_its_rows_at_once_and_causes_no_duplicate() {
    let batch = Batch::unsent(World::new(), &["--claim-max-idle", "1h"]);
    taken_over(batch, 0);
}

#[test]
fn a_relay_killed_before_the_confirms_come_frees_its_rows_at_once() {
    let batch = Batch::unconfirmed(World::new(), &["--claim-max-idle", "1h"]);
    taken_over(batch, EVENTS as usize);
}

#[test]
fn a_relay_killed_while_it_settles_has_settled_all_or_nothing() {
    let Batch { mut world, queue, relay, broker: _broker } = settling(&[]);
    relay.kill();
    // The sleeping backend does not notice the closed connection, so the test ends it. Its update is never committed.
    let ended: i64 = world.client.query_one(TERMINATE_CLAIMS, &[]).unwrap().get(0);
    assert_eq!((ended > 0, world.published()), (true, 1));
    let next = world.start(&RUN);
    world.wait_for_published(EVENTS + 1);
    assert!(world.arrivals(&queue).len() as i64 <= 2 * EVENTS);
    goes_on(&mut world, &queue, &next);
}

/// Kills the relay and lets another one finish the batch. `twice` is the maximum number of duplicates.
fn taken_over(batch: Batch, twice: usize) {
    let Batch { mut world, queue, relay, broker } = batch;
    relay.kill();
    wait_for_free_rows(&mut world.client);
    broker.reset();
    broker.heal();
    let output = world.once(&["--min-age", "0s"], 0);
    assert!(output.stdout.contains(&format!("published {EVENTS}")), "{output:?}");
    assert_eq!(world.published(), EVENTS + 1);
    let arrived = world.arrivals(&queue);
    let surplus = arrived.len() - EVENTS as usize;
    assert!(surplus <= twice, "{surplus} came twice");
}

/// This test waits for the end of the grace in each phase.
mod slow {
    use super::*;

    /// In the later phases, only the end of the grace period stops the relay.
    #[test]
    fn sigterm_ends_a_relay_within_its_grace_in_every_phase() {
        for phase in ["unsent", "unconfirmed", "settling"] {
            let Batch { mut world, queue, mut relay, broker } = match phase {
                "unsent" => Batch::unsent(World::new(), &["--grace", "1s"]),
                "unconfirmed" => Batch::unconfirmed(World::new(), &["--grace", "1s"]),
                _ => settling(&["--grace", "1s"]),
            };
            let told = std::time::Instant::now();
            relay.signal("TERM");
            let ended = relay.wait(DEADLINE);
            // Without the grace, the relay would wait for its publish_timeout of 15 s.
            assert!(told.elapsed().as_secs() < 12, "{phase}: {:?}", told.elapsed());
            assert!([Some(0), Some(75)].contains(&ended.code), "{phase}: {ended:?}");
            let _ = world.client.query_one(TERMINATE_CLAIMS, &[]).unwrap();
            wait_for_free_rows(&mut world.client);
            broker.reset();
            broker.heal();
            world.once(&["--min-age", "0s"], 0);
            assert_eq!(world.published(), EVENTS + 1, "{phase}");
            let arrived = world.arrivals(&queue).len() as i64;
            assert!((EVENTS..=2 * EVENTS).contains(&arrived), "{phase}: {arrived}");
        }
    }
}

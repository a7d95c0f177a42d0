//! PostgreSQL is shut down in each of its shutdown modes while a relay is running.

use super::{Batch, RUN, amqp_url, goes_on};
use crate::harness::{Postgres, PostgresOptions, Servers, wait_until};
use crate::world::{DEADLINE, World, init};

/// This statement ends all sessions that would delay a shutdown, except the relay's.
pub(super) const TERMINATE_OTHERS: &str = "select count(pg_terminate_backend(pid)) from pg_stat_activity \
    where application_name <> 'outboxd' and backend_type = 'client backend' and pid <> pg_backend_pid()";

fn restarted_by(signal: &str) {
    let mut server = Postgres::start(&PostgresOptions::default());
    let world = World::on(server.database_from("outbox", init), amqp_url());
    let mut batch = Batch::unconfirmed(world, &[]);
    server.stop_by(signal);
    batch.broker.heal();
    batch.relay.wait_for_line("sending is paused until it ends", DEADLINE);
    server.restart();
    batch.world.client = batch.world.database.connect();
    batch.relay.wait_for_line("the database is usable again after", DEADLINE);
    batch.recovers(0);
}

#[test]
fn a_fast_postgres_restart_before_the_confirms_causes_no_loss_or_duplicate() {
    restarted_by("INT");
}

#[test]
fn an_immediate_postgres_restart_before_the_confirms_causes_no_loss_or_duplicate() {
    restarted_by("QUIT");
}

/// This test waits for a session's lifetime of 30 s.
mod slow {
    use super::*;

    /// A smart shutdown waits for every session, even an idle one.
    #[test]
    fn a_listening_relay_does_not_block_a_smart_shutdown_of_postgres() {
        let mut server = Postgres::start(&PostgresOptions::default());
        let mut world = World::on(server.database_from("outbox", init), amqp_url());
        let queue = world.queue();
        world.insert(&queue, "{}");
        let mut relay = world.start(&[&RUN[..], &["--listen"]].concat());
        relay.wait_for_line("claimed=1 published=1", DEADLINE);
        world.client.query_one(TERMINATE_OTHERS, &[]).unwrap();
        let elsewhere = Servers::shared().database();
        world.client = elsewhere.connect();
        // This call waits for a minute at most.
        server.stop_by("TERM");
        relay.wait_for_line("sending is paused until it ends", DEADLINE);
        server.restart();
        world.client = wait_until("a session", DEADLINE, || Some(world.database.connect()));
        goes_on(&mut world, &queue, &relay);
        assert_eq!(world.arrivals(&queue).len(), 2);
    }
}

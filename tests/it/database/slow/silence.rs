//! A database that is up but does not answer: a network that drops everything, a frozen backend, or a commit that waits
//! for a standby. Every call has a deadline, and the known outcomes are written afterwards.

use crate::database::{Batch, EVENTS, amqp_url, behind_a_proxy, goes_on, lines, signal, wait_for_free_rows};
use crate::harness::{Direction, Postgres, PostgresOptions, Proc, together, wait_until};
use crate::world::{DEADLINE, World, init};

/// These cases mostly wait, so they run in parallel.
#[test]
fn a_dead_link_to_the_database_is_detected_and_causes_no_loss_or_duplicate() {
    together(&[
        a_black_hole_in_a_claim_is_noticed_and_the_server_frees_the_rows_by_itself,
        a_commit_whose_answer_is_lost_is_no_lost_event_and_no_second_one,
        a_session_at_rest_behind_a_black_hole_is_replaced,
    ]);
}

#[test]
fn a_frozen_backend_or_a_hanging_commit_does_not_block_the_relay() {
    together(&[
        a_backend_frozen_at_rest_is_left_and_another_one_used,
        a_backend_frozen_in_a_claim_holds_its_rows_and_nothing_else,
        a_frozen_backend_does_not_keep_the_relay_from_ending,
        a_commit_that_waits_for_a_missing_standby_is_not_waited_for_and_counts_in_the_end,
    ]);
}

/// The text that the relay logs if a database call times out.
const UNANSWERED: &str = "did not answer within";

fn a_black_hole_in_a_claim_is_noticed_and_the_server_frees_the_rows_by_itself() {
    let (world, database) = behind_a_proxy();
    let mut batch = Batch::unconfirmed(world, &["--claim-max-idle", "5s"]);
    database.swallow(Direction::ToServer, true);
    database.swallow(Direction::ToClient, true);
    // The server does not see the network fault, so only its idle timeout ends the claim.
    wait_for_free_rows(&mut batch.world.client);
    batch.broker.heal();
    batch.relay.wait_for_line(UNANSWERED, DEADLINE);
    database.heal();
    // Connections opened during the fault have lost their first bytes, which a real network would retransmit.
    database.reset();
    batch.recovers(0);
}

fn a_commit_whose_answer_is_lost_is_no_lost_event_and_no_second_one() {
    let (world, database) = behind_a_proxy();
    let mut batch = Batch::unconfirmed(world, &[]);
    database.swallow(Direction::ToClient, true);
    batch.broker.heal();
    batch.relay.wait_for_line(UNANSWERED, DEADLINE);
    database.heal();
    // Connections opened during the fault have lost their first bytes, which a real network would retransmit.
    database.reset();
    batch.recovers(0);
}

/// Starts a relay, and returns it when it has published two events and waits for its next poll. One poll is not enough,
/// because the relay checks the set-up and the table right after its first one.
fn at_rest(world: &mut World, queue: &str, interval: &str) -> Proc {
    const POLLED: &str = "claimed=1 published=1 took=";
    world.insert(queue, "{}");
    let mut relay = world.start(&["--interval", interval, "--min-age", "0s"]);
    relay.wait_for_line(POLLED, DEADLINE);
    world.insert(queue, "{}");
    wait_until("the second event is published", DEADLINE, || (lines(&relay, POLLED) == 2).then_some(()));
    relay
}

fn a_session_at_rest_behind_a_black_hole_is_replaced() {
    let (mut world, database) = behind_a_proxy();
    let queue = world.queue();
    // The poll interval is long, so that the session is idle when the network fails.
    let mut relay = at_rest(&mut world, &queue, "10s");
    database.swallow(Direction::ToServer, true);
    database.swallow(Direction::ToClient, true);
    let line = relay.wait_for_line("sending is paused until it ends", DEADLINE);
    assert!(line.contains("connecting to database"), "{line}");
    database.heal();
    database.reset();
    goes_on(&mut world, &queue, &relay);
    assert_eq!(world.arrivals(&queue).len(), 3);
}

/// A server of the test's own, because a frozen backend must not outlive it.
fn own() -> (Postgres, World) {
    let server = Postgres::start(&PostgresOptions::default());
    let world = World::on(server.database_from("outbox", init), amqp_url());
    (server, world)
}

fn a_backend_frozen_at_rest_is_left_and_another_one_used() {
    let (_server, mut world) = own();
    let queue = world.queue();
    // The poll interval is long, so that the session is idle when the test freezes it.
    let relay = at_rest(&mut world, &queue, "3s");
    let idle = "select pid from pg_stat_activity where application_name = 'outboxd' and state = 'idle'";
    let frozen =
        wait_until("an idle session", DEADLINE, || world.client.query(idle, &[]).unwrap().pop()).get(0);
    signal(frozen, "STOP");
    goes_on(&mut world, &queue, &relay);
    signal(frozen, "CONT");
    assert_eq!(world.arrivals(&queue).len(), 3);
}

fn a_backend_frozen_in_a_claim_holds_its_rows_and_nothing_else() {
    let (_server, world) = own();
    let mut batch = Batch::unconfirmed(world, &[]);
    let frozen = batch.backend();
    signal(frozen, "STOP");
    batch.broker.heal();
    batch.relay.wait_for_line(UNANSWERED, DEADLINE);
    // New events are published, although the confirms for the rows that the frozen backend locks cannot be written yet.
    goes_on(&mut batch.world, &batch.queue, &batch.relay);
    assert_eq!(batch.world.published(), 2);
    assert_eq!(batch.world.arrivals(&batch.queue).len() as i64, EVENTS + 1);
    signal(frozen, "CONT");
    batch.world.wait_for_published_by(&batch.relay, EVENTS + 2);
    assert!(batch.world.arrivals(&batch.queue).is_empty());
}

fn a_frozen_backend_does_not_keep_the_relay_from_ending() {
    let (_server, world) = own();
    let mut batch = Batch::unconfirmed(world, &["--grace", "3s"]);
    let frozen = batch.backend();
    signal(frozen, "STOP");
    batch.broker.heal();
    batch.relay.signal("TERM");
    let Batch { mut world, queue, relay, broker: _broker } = batch;
    let told = std::time::Instant::now();
    let ended = relay.wait(DEADLINE);
    assert!(told.elapsed().as_secs() < 12, "{:?}", told.elapsed());
    assert!([Some(0), Some(75)].contains(&ended.code), "{ended:?}");
    // Once the backend continues, it ends the claim, and its rows are due again.
    signal(frozen, "CONT");
    wait_for_free_rows(&mut world.client);
    let missing = EVENTS + 1 - world.published();
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.published(), EVENTS + 1);
    assert_eq!(world.arrivals(&queue).len() as i64, EVENTS + missing);
}

/// `statement_timeout` does not end this wait.
fn a_commit_that_waits_for_a_missing_standby_is_not_waited_for_and_counts_in_the_end() {
    let (server, world) = own();
    let mut batch = Batch::unconfirmed(world, &[]);
    batch.world.sql("set synchronous_commit = local");
    server.set_synchronous_standby_names("nobody");
    batch.broker.heal();
    batch.relay.wait_for_line(UNANSWERED, 2 * DEADLINE);
    assert!(batch.relay.is_running(), "{}", batch.relay);
    assert_eq!(batch.world.published(), 1);
    server.set_synchronous_standby_names("");
    batch.recovers(0);
}

//! A relay that is frozen in the middle of a batch loses the batch to another relay. When it resumes, it overwrites
//! nothing that was written meanwhile.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use outboxd::relay::{Happening, Stop};
use outboxd::{Relay, Settings};

use crate::database::{Batch, EVENTS, RUN, behind_a_proxy, goes_on, wait_for_free_rows};
use crate::harness::{Direction, Proc, Servers, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, servers_env};

/// Returns every row of the outbox as text.
fn rows(world: &mut World) -> Vec<String> {
    let sql = "select row(outbox.*)::text from event_outbox as outbox order by id";
    world.client.query(sql, &[]).unwrap().iter().map(|row| row.get(0)).collect()
}

#[test]
fn a_resumed_relay_does_not_overwrite_rows_that_others_finished_while_it_was_frozen() {
    let mut batch = Batch::unconfirmed(World::new(), &["--claim-max-idle", "5s"]);
    batch.relay.signal("STOP");
    let world = &mut batch.world;
    wait_for_free_rows(&mut world.client);
    let first = "update event_outbox set status = 'SKIPPED' where id = \
        (select min(id) from event_outbox where status = 'WAITING')";
    assert_eq!(world.client.execute(first, &[]).unwrap(), 1);
    let environment = servers_env(&world.database.url, Servers::shared().amqp_url());
    let other = Proc::run(OUTBOXD, &["once", "--min-age", "0s"], &environment, DEADLINE);
    assert!(other.stdout.contains(&format!("claimed {0}: published {0}", EVENTS - 1)), "{other:?}");
    let before = rows(world);
    // The resumed relay must still publish new events, despite its stale claim.
    batch.relay.signal("CONT");
    batch.broker.heal();
    goes_on(world, &batch.queue, &batch.relay);
    goes_on(world, &batch.queue, &batch.relay);
    let after = rows(world);
    assert_eq!(after[..before.len()], before[..], "{}", batch.relay);
    assert_eq!((world.count("SKIPPED"), world.published()), (1, EVENTS + 2));
    // Both relays sent each event, except the skipped one and the two new ones.
    assert_eq!(world.arrivals(&batch.queue).len() as i64, EVENTS + (EVENTS - 1) + 2);
}

/// This relay is frozen early in its claim. When it resumes, it must stop sending the events that it still holds.
#[test]
fn a_relay_frozen_before_it_sends_does_not_send_what_others_have_sent_meanwhile() {
    const MANY: i64 = 5_000;
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, MANY);
    let options = ["--claim-max-idle", "5s", "--window", "1", "--workers", "1", "--batch-rows", "2000"];
    let mut relay = world.start(&[&RUN[..], &options].concat());
    // The first claim has begun, and many of its events are not yet sent.
    wait_until("it sends", DEADLINE, || (world.broker.queue_len(&queue) > 10).then_some(()));
    relay.signal("STOP");
    wait_for_free_rows(&mut world.client);
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.published(), MANY);
    let sent = i64::from(world.broker.queue_len(&queue));
    relay.signal("CONT");
    goes_on(&mut world, &queue, &relay);
    let late = i64::from(world.broker.queue_len(&queue)) - sent - 1;
    // The relay notices the lost claim at its next keep-alive statement, which it runs once a second.
    assert!(late < 300, "{late} were sent late:\n{relay}");
    assert_eq!(world.published(), MANY + 1);
}

/// The observer freezes the relay between its claim and its first message, until a keep-alive is due. The keep-alive
/// gets no answer, so the relay cannot know whether another relay has its events by now.
#[test]
fn a_resumed_relay_sends_nothing_while_the_database_does_not_answer() {
    let (mut world, database) = behind_a_proxy();
    let queue = world.queue();
    world.insert(&queue, "{}");
    let settings = Settings::builder(&world.database.url, &world.amqp_url).build().unwrap();
    let database = Arc::new(database);
    let network = Arc::clone(&database);
    let mut relay = Relay::with(settings).observed_by(move |happening| {
        if matches!(happening, Happening::Claimed { events: 1, .. }) {
            network.stall(Direction::ToClient);
            thread::sleep(Duration::from_millis(1100));
        }
    });
    let ticking = thread::spawn(move || relay.tick(&Stop::new()));
    let keep_alive = "select from pg_stat_activity where datname = current_database()
        and state = 'idle in transaction' and query like '%has_table_privilege%pg_locks%'";
    wait_until("the relay has sent a keep-alive", DEADLINE, || {
        world.client.query(keep_alive, &[]).unwrap().pop()
    });
    // A faulty relay would send the event within this time.
    thread::sleep(Duration::from_millis(500));
    database.refuse(true);
    database.reset();
    assert!(ticking.join().unwrap().trouble.is_some());
    assert_eq!(world.arrivals(&queue), [""; 0]);
}

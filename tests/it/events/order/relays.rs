//! Two relays share one key, and an earlier event appears while one relay has later events in flight.

use std::thread;

use outboxd::relay::{Relay, Stop};
use postgres::Client;

use super::{arrived, behind_proxy, insert_chain, set, statuses};
use crate::harness::{Direction, Proc, Proxy, Servers, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, servers_env};

/// A relay that keeps the first events of a key locked, because a proxy holds back its confirms.
struct Standing {
    world: World,
    proxy: Proxy,
    queue: String,
    relay: Proc,
}

impl Standing {
    /// Starts a relay that claims two rows at a time, lets it publish one event, and then stalls its confirms.
    fn new() -> Standing {
        let (mut world, proxy, queue) = behind_proxy();
        let relay = world.start(&["--interval", "50ms", "--batch-rows", "2", "--publish-timeout", "5m"]);
        world.insert(&queue, "{}");
        world.wait_for_published(1);
        world.arrivals(&queue);
        proxy.stall(Direction::ToClient);
        Standing { world, proxy, queue, relay }
    }

    /// Waits until the relay has locked all of `ids` and has sent the first.
    fn has_in_flight(&mut self, ids: &[i64]) {
        let free = "select from event_outbox where id = any($1) for no key update skip locked";
        let (client, broker) = (&mut self.world.client, &self.world.broker);
        wait_until(&format!("they are in flight:\n{}", self.relay), DEADLINE, || {
            (broker.queue_len(&self.queue) == 1 && client.query(free, &[&ids]).unwrap().is_empty())
                .then_some(())
        });
    }

    /// Runs `once` as a second relay, bypassing the proxy, and returns its summary.
    fn another_run(&mut self) -> String {
        let environment = servers_env(&self.world.database.url, Servers::shared().amqp_url());
        let output = Proc::run(OUTBOXD, &["once", "--min-age", "0s"], &environment, DEADLINE);
        assert_eq!(output.code, Some(0), "{output:?}");
        output.stdout
    }

    /// Lets the confirms through, waits until all events are published, and returns the ids of the rows that arrived.
    fn goes_on(&mut self) -> Vec<i64> {
        self.proxy.heal();
        let open = "select count(*) from event_outbox where status in ('WAITING', 'FAILED')";
        wait_until(&format!("all is published:\n{}", self.relay), DEADLINE, || {
            (self.world.client.query_one(open, &[]).unwrap().get::<_, i64>(0) == 0).then_some(())
        });
        arrived(&mut self.world, &self.queue)
    }
}

#[test]
fn a_relay_does_not_overtake_events_that_another_relay_has_in_flight() {
    let mut standing = Standing::new();
    let chain = insert_chain(&mut standing.world.client, &standing.queue, Some("k"), 6);
    standing.has_in_flight(&chain[..2]);
    assert!(standing.another_run().starts_with("0 due"));
    assert_eq!(statuses(&mut standing.world, &chain), ["WAITING"; 6]);
    assert_eq!(standing.goes_on(), chain);
}

/// The event keeps its low id at the commit, as it does if the other writer has not committed yet.
fn insert_uncommitted(client: &mut Client, event_type: &str) -> i64 {
    client.batch_execute("begin; set local outboxd.keep_ids = 'on'").unwrap();
    insert_chain(client, event_type, Some("k"), 1)[0]
}

#[test]
fn a_second_relay_sends_only_the_late_committed_event_of_a_key_that_the_first_relay_is_sending() {
    let mut standing = Standing::new();
    let mut writer = standing.world.database.connect();
    let late = insert_uncommitted(&mut writer, &standing.queue);
    let rest = insert_chain(&mut standing.world.client, &standing.queue, Some("k"), 5);
    assert!(late < rest[0]);
    standing.has_in_flight(&rest[..2]);
    // The first relay is frozen meanwhile, because its own searches could find the late event too.
    standing.relay.signal("STOP");
    writer.batch_execute("commit").unwrap();
    assert_eq!(standing.another_run(), "claimed 1: published 1\n");
    standing.relay.signal("CONT");
    assert_eq!(statuses(&mut standing.world, &rest), ["WAITING"; 5]);
    assert_eq!(standing.goes_on(), [&[rest[0], late], &rest[1..]].concat());
}

/// The event that commits late is FAILED. It holds back the events of its key, except those already in flight.
#[test]
fn a_failed_event_that_commits_late_holds_back_the_events_not_yet_in_flight() {
    let mut standing = Standing::new();
    let mut writer = standing.world.database.connect();
    let late = insert_uncommitted(&mut writer, &standing.queue);
    let rest = insert_chain(&mut standing.world.client, &standing.queue, Some("k"), 5);
    standing.has_in_flight(&rest[..2]);
    set(&mut writer, &[late], "status = 'FAILED', available_at = clock_timestamp() + interval '1 hour'");
    writer.batch_execute("commit").unwrap();
    assert!(standing.another_run().starts_with("0 due"));
    standing.proxy.heal();
    let world = &mut standing.world;
    wait_until("its claim is settled", DEADLINE, || world.row(rest[0]).published.then_some(()));
    // A claim that has been open for a second leaves its second event unsent, so one or two events are published.
    let sent = 1 + usize::from(world.row(rest[1]).published);
    // A later drain still sends no more events of the key.
    let later = world.insert(&standing.queue, "{}");
    wait_until("a later drain", DEADLINE, || world.row(later).published.then_some(()));
    assert_eq!(statuses(world, &rest[sent..]), vec!["WAITING"; 5 - sent], "{}", standing.relay);
    world.arrivals(&standing.queue);
    world.end_backoff();
    assert_eq!(standing.goes_on(), [&[late], &rest[sent..]].concat());
}

/// The relay locks two events that it may not send yet, because another relay holds their predecessor. The other relay
/// cannot send them either, because they are locked. So the first relay must claim them again.
#[test]
fn events_behind_a_locked_event_are_sent_in_the_same_poll_once_another_relay_has_published_it() {
    let (mut world, proxy, queue) = behind_proxy();
    let settings = world.builder().publish_timeout(DEADLINE).build().unwrap();
    let mut relay = Relay::with(settings);
    world.insert(&queue, "{}");
    assert_eq!(relay.tick(&Stop::new()).tally.published, 1);
    world.arrivals(&queue);

    let chain = insert_chain(&mut world.client, &queue, Some("k"), 3);
    let mut other = world.database.connect();
    other.batch_execute("begin").unwrap();
    set(&mut other, &chain[..1], "status = 'PUBLISHED'");
    let loose = insert_chain(&mut world.client, &queue, None, 1);
    proxy.stall(Direction::ToClient);
    let tick = thread::spawn(move || relay.tick(&Stop::new()));
    wait_until("the loose one is in flight", DEADLINE, || {
        (world.broker.queue_len(&queue) == 1).then_some(())
    });
    let free = "select from event_outbox where id = any($1) for no key update skip locked";
    assert!(world.client.query(free, &[&&chain[1..]]).unwrap().is_empty());
    other.batch_execute("commit").unwrap();
    proxy.heal();
    assert_eq!(tick.join().unwrap().tally.published, 3);
    assert_eq!(arrived(&mut world, &queue), [&loose, &chain[1..]].concat());
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn a_second_relay_sends_only_the_requeued_event_of_a_key_that_the_first_relay_is_sending() {
        for first in ["SKIPPED", "PUBLISHED"] {
            let mut standing = Standing::new();
            let client = &mut standing.world.client;
            // The first event is inserted as finished, so that the relay does not claim it.
            let mut writer = client.transaction().unwrap();
            let sql = "insert into event_outbox (event_id, event_type, payload, created_at, ordering_key, status) \
             values ('first', $1, '{}', '2020-01-01', 'k', $2) returning id";
            let head: i64 = writer.query_one(sql, &[&standing.queue, &first]).unwrap().get(0);
            writer.commit().unwrap();
            let rest = insert_chain(client, &standing.queue, Some("k"), 5);
            standing.has_in_flight(&rest[..2]);
            // The first relay is frozen meanwhile, because its own searches could find the requeued event too.
            standing.relay.signal("STOP");
            set(&mut standing.world.client, &[head], "status = 'WAITING'");
            // The last three events are unlocked and due, but wait behind those that the first relay has locked.
            assert_eq!(standing.another_run(), "claimed 1: published 1\n", "{first}");
            assert_eq!(statuses(&mut standing.world, &rest), ["WAITING"; 5]);
            assert!(standing.another_run().starts_with("0 due"));
            standing.relay.signal("CONT");
            assert_eq!(standing.goes_on(), [&[rest[0], head], &rest[1..]].concat(), "{first}");
        }
    }
}

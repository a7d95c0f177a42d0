//! Events of one key are published in id order, with any number of relays and through every fault.

pub mod oracle;

mod chains;
mod channel_errors;
mod claims;
mod commits;
mod empty_key;
mod faults;
mod heads;
mod relays;
mod slow;
mod times;

use std::collections::HashMap;

use postgres::Client;

use crate::harness::{Broker, ExchangeType, Proxy, unique};
use crate::world::World;

/// Writes `count` due events with the same key, or with none, in one statement. Returns their ids in order.
fn insert_chain(client: &mut Client, event_type: &str, key: Option<&str>, count: i64) -> Vec<i64> {
    let keys: Vec<Option<&str>> = (0..count).map(|_| key).collect();
    insert_keys(client, event_type, &keys)
}

/// Writes one due event for each entry of `keys`, and returns their ids in that order.
fn insert_keys(client: &mut Client, event_type: &str, keys: &[Option<&str>]) -> Vec<i64> {
    let event_ids: Vec<String> = keys.iter().map(|_| ulid::Ulid::generate().to_string()).collect();
    let sql = "insert into event_outbox (event_id, event_type, payload, created_at, ordering_key) \
         select event_id, $1, '{}', clock_timestamp() - interval '1 hour', key \
         from unnest($2::text[], $3::text[]) with ordinality as new (event_id, key, n) order by n \
         returning id";
    let rows = client.query(sql, &[&event_type, &event_ids, &keys]).unwrap();
    let mut ids: Vec<i64> = rows.iter().map(|row| row.get(0)).collect();
    ids.sort_unstable();
    ids
}

/// Changes rows by hand, as an operator would.
fn set(client: &mut Client, ids: &[i64], change: &str) {
    let sql = format!("update event_outbox set {change} where id = any($1)");
    assert_eq!(client.execute(&sql, &[&ids]).unwrap(), ids.len() as u64, "{change}");
}

/// The statuses of these rows, in order.
fn statuses(world: &mut World, ids: &[i64]) -> Vec<String> {
    ids.iter().map(|id| world.row(*id).status).collect()
}

/// Empties the queue, and returns the row ids of its messages in order of arrival.
fn arrived(world: &mut World, queue: &str) -> Vec<i64> {
    let rows = world.client.query("select event_id::text, id::bigint from event_outbox", &[]).unwrap();
    let ids: HashMap<String, i64> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
    world.arrivals(queue).iter().map(|event_id| ids[event_id]).collect()
}

/// An exchange and a queue. While the queue is unbound (`close`), the broker returns the events as unroutable.
struct Road {
    exchange: String,
    queue: String,
    event_type: String,
}

impl Road {
    fn new(world: &World) -> Road {
        let road = Road { exchange: unique("road"), queue: unique("queue"), event_type: unique("type") };
        world.broker.declare_queue(&road.queue, &[]);
        world.broker.declare_exchange(&road.exchange, ExchangeType::Direct);
        road.open(&world.broker);
        world.configure(&format!("exchange = \"{}\"\n", road.exchange));
        road
    }

    fn open(&self, broker: &Broker) {
        broker.bind(&self.queue, &self.exchange, &self.event_type);
    }

    fn close(&self, broker: &Broker) {
        broker.unbind(&self.queue, &self.exchange, &self.event_type);
    }
}

/// Returns a world whose relays reach the broker through a proxy, that proxy, and a queue. The test's own connection
/// bypasses the proxy.
fn behind_proxy() -> (World, Proxy, String) {
    let mut world = World::new();
    let proxy = world.proxy_broker();
    let queue = world.queue();
    (world, proxy, queue)
}

//! A node that takes logins, channels, declarations and heartbeats, and confirms no message. A load balancer leads each
//! relay to that node twice in a row, and to a good node afterwards. The relays' proxies play both.

use std::time::Duration;

use postgres::Client;

use crate::check::mute::{BROKER_MUTE, MUTE_CONNECTIONS, published_within};
use crate::harness::poll;
use crate::ledger::{Entry, Fault, Ledger, Millis, now};
use crate::setting::RELAYS;
use crate::world::World;

/// Mutes the connections of all relays, and waits until each relay publishes again, or for longer than I19 allows. No
/// other fault may strike meanwhile, because most faults would end a mute connection.
pub fn strike_alone(world: &World, ledger: &Ledger) {
    let mut client = world.connect().expect("a session");
    world.broker_proxies().for_each(|proxy| proxy.mute(MUTE_CONNECTIONS - 1));
    // The time is read after the muting, so that no event from `start` on can pass through an old connection.
    let start = now();
    let limit = Duration::from_millis(published_within() + 1000);
    if poll(limit, || all_publish_new_events(&mut client, start).then_some(())).is_none() {
        // The run frees a relay that has stayed, so that the other invariants can still be judged.
        for proxy in world.broker_proxies() {
            proxy.heal();
            proxy.reset();
        }
    }
    ledger.append(&[Entry::Fault(Fault { kind: BROKER_MUTE.into(), relay: None, start, healed: now() })]);
}

/// Whether each relay has published an event that was inserted since `since`.
fn all_publish_new_events(client: &mut Client, since: Millis) -> bool {
    let sql = "select count(distinct who) from ( \
            select max(who) filter (where new_status = 'PUBLISHED') as who from history \
            where at >= to_timestamp($1::bigint / 1000.0) \
            group by event_id having bool_or(operation = 'INSERT') \
        ) as new_events";
    client.query_one(sql, &[&(since as i64)]).expect("a count").get::<_, i64>(0) == RELAYS as i64
}

//! Cuts the broker connections during a large backlog, over a link with a long round trip. The writers alone never
//! fill a window, and on loopback even a round trip for each event would go unnoticed.

use std::thread;
use std::time::Duration;

use crate::check::backlog::{TIMEOUT_FAR, gone_within};
use crate::harness::Direction::{ToClient, ToServer};
use crate::harness::poll;
use crate::ledger::{Entry, Fault, Ledger, now};
use crate::setting::{KEPT, OF_BACKLOG, STALLING};
use crate::world::{DEADLINE, World};
use crate::writers::{Backlog, write_backlog};

/// The connections are cut once this many events are published.
const CUT_AFTER: u64 = 200;

/// A relay has this long to leave a connection that confirms nothing. After that, its wait counts against the backlog.
const LEFT_WITHIN: Duration = Duration::from_secs(10);

/// How the relays lose their connections.
#[derive(Clone, Copy, Debug)]
pub enum Cut {
    Reset,
    /// The connections drop all messages, so that a confirm times out although no queue is in trouble. Each event has a
    /// routing key of its own, so a relay that suspects its destinations has a new one to clear for each event.
    Timeout,
}

impl Cut {
    /// Returns the fault's name in the ledger.
    fn name(self) -> &'static str {
        match self {
            Cut::Reset => "BrokerCutFar",
            Cut::Timeout => TIMEOUT_FAR,
        }
    }

    fn round_trip(self) -> Duration {
        match self {
            Cut::Reset => Duration::from_millis(200),
            // A confirm takes longer than a claim waits for a probe, and far less than `publish_timeout`.
            Cut::Timeout => Duration::from_millis(300),
        }
    }

    fn backlog(self) -> Backlog {
        let (queue, event_type, count, has_own_routing_keys) = match self {
            Cut::Reset => (KEPT, OF_BACKLOG, 1_500, false),
            // Only the stalling queue is bound for every routing key. It is healthy during this fault.
            Cut::Timeout => (STALLING, "stalling.of_orders", 2_500, true),
        };
        Backlog { queue, event_type, count, has_own_routing_keys, ordering_key: None }
    }

    /// Cuts the connections of all relays, because one healthy relay would send the backlog for the others. Returns when
    /// the connections have ended.
    fn strike(self, world: &World) {
        match self {
            Cut::Reset => world.broker_proxies().for_each(|proxy| proxy.reset()),
            Cut::Timeout => {
                let before: Vec<u64> = world.broker_proxies().map(|proxy| proxy.accepted()).collect();
                world.broker_proxies().for_each(|proxy| proxy.mute(0));
                poll(LEFT_WITHIN, || {
                    let mut proxies = world.broker_proxies().zip(&before);
                    proxies.all(|(proxy, before)| proxy.accepted() > *before).then_some(())
                });
            }
        }
    }
}

/// Writes the backlog in transaction number `tx`, cuts all connections to the broker, and waits until the backlog is gone.
/// The broker stays far away until then. Returns whether the backlog was gone in time. No other fault may strike meanwhile.
pub fn cut_far_from_the_broker(world: &World, ledger: &Ledger, tx: u64, cut: Cut) -> bool {
    // The fault begins with the long round trip, which already delays the events that an earlier fault has left.
    let start = now();
    for proxy in world.broker_proxies() {
        proxy.delay(ToServer, cut.round_trip() / 2);
        proxy.delay(ToClient, cut.round_trip() / 2);
    }
    let (mut client, backlog) = (world.connect().expect("a session"), cut.backlog());
    write_backlog(&mut client, ledger, tx, &backlog).expect("a backlog");
    let mut left_at_most = |most: u64| {
        let sql = "select count(*) from event_outbox where event_type = $1 and status <> 'PUBLISHED'";
        let left: i64 = client.query_one(sql, &[&backlog.event_type]).expect("a count").get(0);
        (left as u64 <= most).then_some(())
    };
    poll(DEADLINE, || left_at_most(backlog.count - CUT_AFTER));

    cut.strike(world);
    ledger.append(&[Entry::Fault(Fault { kind: cut.name().into(), relay: None, start, healed: now() })]);
    // The checker judges the time. This waits beyond its limit, so that the next fault cannot excuse a late backlog.
    let is_gone = poll(Duration::from_millis(gone_within(cut.name())), || left_at_most(0)).is_some();
    if !is_gone {
        thread::sleep(Duration::from_secs(1));
    }
    world.broker_proxies().for_each(|proxy| proxy.heal());
    is_gone
}

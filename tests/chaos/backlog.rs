//! Resets the broker connections during a large backlog, over a link with a long round trip. The writers alone never
//! fill a window, and on loopback even a round trip for each event would go unnoticed.

use std::thread;
use std::time::Duration;

use crate::check::backlog::GONE_WITHIN;
use crate::harness::Direction::{ToClient, ToServer};
use crate::harness::poll;
use crate::ledger::{Entry, Fault, Ledger, now};
use crate::setting::{KEPT, OF_BACKLOG};
use crate::world::{DEADLINE, World};
use crate::writers::write_backlog;

const EVENTS: u64 = 1_500;

/// The connections are cut once this many events are published.
const CUT_AFTER: u64 = 200;

const ROUND_TRIP: Duration = Duration::from_millis(200);

/// Writes the backlog in transaction number `tx`, cuts all connections to the broker, and waits until the backlog is gone.
/// Returns whether it was gone in time. No other fault may strike meanwhile.
pub fn cut_far_from_the_broker(world: &World, ledger: &Ledger, tx: u64) -> bool {
    let proxies = || world.broker_roads.iter().map(|road| &road.proxy);
    for proxy in proxies() {
        proxy.delay(ToServer, ROUND_TRIP / 2);
        proxy.delay(ToClient, ROUND_TRIP / 2);
    }
    let mut client = world.connect().expect("a session");
    write_backlog(&mut client, ledger, tx, (KEPT, OF_BACKLOG), EVENTS).expect("a backlog");
    let mut left_at_most = |most: u64| {
        let sql = "select count(*) from event_outbox where event_type = $1 and status <> 'PUBLISHED'";
        let left: i64 = client.query_one(sql, &[&OF_BACKLOG]).expect("a count").get(0);
        (left as u64 <= most).then_some(())
    };
    poll(DEADLINE, || left_at_most(EVENTS - CUT_AFTER));

    let start = now();
    proxies().for_each(|proxy| proxy.reset());
    ledger.append(&[Entry::Fault(Fault { kind: "BrokerCutFar".into(), relay: None, start, healed: now() })]);
    // The checker judges the time. This waits beyond its limit, so that the next fault cannot excuse a late backlog.
    let is_gone = poll(Duration::from_millis(GONE_WITHIN), || left_at_most(0)).is_some();
    if !is_gone {
        thread::sleep(Duration::from_secs(1));
    }
    proxies().for_each(|proxy| proxy.heal());
    is_gone
}

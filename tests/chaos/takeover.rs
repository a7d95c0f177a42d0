//! A relay is killed while it sends the backlog of one ordering key, and stays away. The other relays have passed those
//! rows while they waited for that relay's claims, and have to take over all the same.

use std::thread;
use std::time::Duration;

use crate::check::backlog::GONE_WITHIN;
use crate::faults::Kind;
use crate::fleet::Fleet;
use crate::harness::Direction::ToClient;
use crate::harness::poll;
use crate::ledger::{Entry, Fault, Ledger, now};
use crate::setting::{KEPT, RELAYS, name};
use crate::world::{DEADLINE, World, lock};
use crate::writers::{Backlog, write_backlog};

const BACKLOG: Backlog = Backlog {
    queue: KEPT,
    event_type: "kept.of_one_key",
    count: 400,
    has_own_routing_keys: false,
    ordering_key: Some("backlog"),
};

/// Each confirm takes this long, so that the backlog outlasts the first searches of the other relays.
const CONFIRM_DELAY: Duration = Duration::from_millis(25);

/// The sender is killed when this many events are left.
const LEFT_AT_KILL: i64 = 100;

/// These rows make the backlog look as long as one of 100,000 events, which would take minutes to send. They wait behind
/// a DEAD event, and no trigger records them.
const FILL: &str = "set session_replication_role = replica; \
    insert into event_outbox (event_id, event_type, payload, ordering_key, status) \
    select 'filler-' || n, 'filler', '{}', 'filler', case n when 0 then 'DEAD' else 'WAITING' end \
    from generate_series(0, 100000) as n";

/// Writes the backlog in transaction number `tx`, and kills its sender. That relay is started again when the backlog is
/// gone, or is later than I17 allows. No other fault may strike meanwhile.
pub fn strike_alone(world: &World, fleet: &Fleet<'_>, ledger: &Ledger, tx: u64) {
    world.broker_proxies().for_each(|proxy| proxy.delay(ToClient, CONFIRM_DELAY));
    let (mut client, mut filler) = (world.connect().expect("a session"), world.connect().expect("a session"));
    write_backlog(&mut client, ledger, tx, &BACKLOG).expect("a backlog");
    filler.batch_execute(FILL).expect("blocked rows");
    let mut left_at_most = |most: i64| {
        let sql =
            "select count(*) from event_outbox where ordering_key = $1 and status in ('WAITING', 'FAILED')";
        let left: i64 = client.query_one(sql, &[&BACKLOG.ordering_key]).expect("a count").get(0);
        (left <= most).then_some(())
    };
    poll(DEADLINE, || left_at_most(LEFT_AT_KILL));

    let sql = "select who from history join event_outbox using (id) \
        where ordering_key = $1 and new_status = 'PUBLISHED' order by number desc limit 1";
    let last_sender = filler.query_opt(sql, &[&BACKLOG.ordering_key]).expect("the history");
    let is_sender =
        |relay: &usize| last_sender.as_ref().is_some_and(|row| row.get::<_, &str>(0) == name(*relay));
    // A table that deletes its published events does not show the sender.
    let relay = (0..RELAYS).find(is_sender).unwrap_or(1);
    let (mut ship, start) = (lock(fleet.ship(relay)), now());
    fleet.kill(&mut ship);
    let kind = Kind::RelayKill.name();
    ledger.append(&[Entry::Fault(Fault { kind, relay: Some(relay), start, healed: now() })]);
    // The checker judges the time. This waits beyond its limit, so that the new relay cannot hide a late backlog.
    if poll(Duration::from_millis(GONE_WITHIN), || left_at_most(0)).is_none() {
        thread::sleep(Duration::from_secs(1));
    }
    filler.batch_execute("delete from event_outbox where ordering_key = 'filler'").expect("a delete");
    world.broker_proxies().for_each(|proxy| proxy.heal());
    fleet.start(&mut ship);
}

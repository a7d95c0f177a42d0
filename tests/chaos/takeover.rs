//! A relay is killed while it sends the backlog of one ordering key, and stays away. The other relays have passed those
//! rows while they waited for that relay's claims, and have to take over all the same.

use std::thread;
use std::time::Duration;

use postgres::Client;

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

/// Blocked rows surround the backlog, and stand in for a long backlog, which would take minutes to send. The sweep needs
/// a minute for those before it, and those after it hide it from the claims of the newest rows.
const BLOCKED_BEFORE: i32 = 150_000;
const BLOCKED_AFTER: i32 = 6_000;

/// Adds rows that wait behind a DEAD event.
fn add_blocked(client: &mut Client, rows: i32) {
    let sql = "insert into event_outbox (event_id, event_type, payload, ordering_key, status) \
        select gen_random_uuid(), 'filler', '{}', 'filler', case n when 0 then 'DEAD' else 'WAITING' end \
        from generate_series(0, $1) as n";
    client.execute(sql, &[&rows]).expect("blocked rows");
}

/// Writes the backlog in transaction number `tx`, and kills its sender. That relay is started again when the backlog is
/// gone, or is later than I17 allows. No other fault may strike meanwhile.
pub fn strike_alone(world: &World, fleet: &Fleet<'_>, ledger: &Ledger, tx: u64) {
    // The fault begins with the slow confirms, which already delay the events that an earlier fault has left.
    let start = now();
    world.broker_proxies().for_each(|proxy| proxy.delay(ToClient, CONFIRM_DELAY));
    let (mut client, mut filler) = (world.connect().expect("a session"), world.connect().expect("a session"));
    // This session fires no triggers, so the checker does not see the blocked rows.
    filler.batch_execute("set session_replication_role = replica").expect("a setting");
    add_blocked(&mut filler, BLOCKED_BEFORE);
    write_backlog(&mut client, ledger, tx, &BACKLOG).expect("a backlog");
    add_blocked(&mut filler, BLOCKED_AFTER);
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
    let mut ship = lock(fleet.ship(relay));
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

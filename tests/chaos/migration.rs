//! Migrations meet a backlog. Only then does a relay have several claims open, so that a migration can get between two
//! of them.

use std::time::Duration;

use crate::faults::{Kind, migrate};
use crate::harness::Direction::ToClient;
use crate::ledger::{Entry, Fault, Ledger, now};
use crate::setting::{KEPT, OF_BACKLOG};
use crate::world::World;
use crate::writers::{Backlog, write_backlog};

const BACKLOG: Backlog = Backlog {
    queue: KEPT,
    event_type: OF_BACKLOG,
    count: 1_500,
    has_own_routing_keys: false,
    ordering_key: None,
};

/// Each confirm takes this long, so that the backlog outlasts several migrations on any machine.
const CONFIRM_DELAY: Duration = Duration::from_millis(50);

const MIGRATING: Duration = Duration::from_secs(3);

/// Writes the backlog in transaction number `tx`, and runs migrations. No other fault may strike meanwhile, because most
/// faults would excuse the writers' waits.
pub fn strike_alone(world: &World, ledger: &Ledger, tx: u64) {
    write_backlog(&mut world.connect().expect("a session"), ledger, tx, &BACKLOG).expect("a backlog");
    world.broker_proxies().for_each(|proxy| proxy.delay(ToClient, CONFIRM_DELAY));
    let start = migrate(world, MIGRATING);
    world.broker_proxies().for_each(|proxy| proxy.heal());
    ledger.append(&[Entry::Fault(Fault { kind: Kind::Migration.name(), relay: None, start, healed: now() })]);
}

//! Does finding the next events cost the same beside any backlog?

mod healthy;
mod keys;
mod per_event;
mod statements;

use crate::harness::Proc;
use crate::table::Table;
use crate::world::{SOON, World};

pub fn measure(world: &World) -> Vec<Table> {
    // The group has a server of its own, so that the cost of pg_stat_statements is in no other group's figures.
    let postgres = statements::start_server();
    let world = &World::on(world.servers, &postgres);
    world.execute("create extension pg_stat_statements");
    world.disable_autovacuum();
    vec![
        keys::idle(world),
        keys::dead(world),
        keys::full_queue(world),
        keys::longest_wait(world),
        per_event::one_key(world),
        per_event::one_by_one(world),
    ]
}

/// Ends a relay. It must still be running, because a relay that has ended early would seem to cost nothing.
fn stop(mut relay: Proc) {
    assert!(relay.is_running(), "the relay has ended:\n{relay}");
    relay.signal("TERM");
    relay.wait(SOON);
}

//! Events from their append to their message: what is due, in which order, and what arrives. The manual's pages are
//! `docs/events.md`, `docs/ordering.md` and `docs/scheduling.md`.

pub mod append;
mod blank;
pub mod clocks;
pub mod consumers;
mod due;
mod erasing;
mod manual;
mod order;
mod payload;
mod reused_ids;
mod routing;
mod unreadable;
mod unsendable;
mod values;
mod visibility;

use postgres::{Client, NoTls};

use crate::harness::Servers;
use crate::table::partitioned::layout;
use crate::world::{World, init};

/// Returns a world in which `sql` and then `init` have run. The two usual tables are copied from templates.
fn with_table(sql: &str) -> World {
    let servers = Servers::shared();
    if sql.is_empty() {
        return World::new();
    }
    if sql == layout() {
        let database = servers.database_from("partitioned outbox", |url| {
            Client::connect(url, NoTls).unwrap().batch_execute(layout()).unwrap();
            init(url);
        });
        return World::on(database, servers.amqp_url());
    }
    let mut world = World::on(servers.database(), servers.amqp_url());
    world.sql(sql);
    init(&world.database.url);
    world
}

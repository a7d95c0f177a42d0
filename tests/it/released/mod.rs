//! What was released goes on working: programs, the command line, and tables. `tests/released` holds what of each release
//! is promised, frozen.

mod built;
mod command_line;
mod host;
mod table;

use std::sync::LazyLock;

use crate::harness::{Rabbit, RabbitOptions, Servers, unique};
use crate::world::World;

/// The frozen folder of the first release.
const FIRST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0.1.0");

/// An empty database, and a virtual host of its own: what is frozen knows its queues by their names.
fn world() -> World {
    static OWN: LazyLock<Rabbit> = LazyLock::new(|| Rabbit::start(&RabbitOptions::default()));
    let rabbit = Servers::shared().rabbit().unwrap_or_else(|| &OWN);
    let place = unique("released");
    rabbit.ctl(&["add_vhost", &place]);
    rabbit.ctl(&["set_permissions", "-p", &place, "guest", ".*", ".*", ".*"]);
    World::on(Servers::shared().database(), &rabbit.url().replace("%2F", &place))
}

//! What was released goes on working: programs, the command line, and tables. `tests/released` holds what of each release
//! is promised, frozen.

mod built;
mod command_line;
mod host;
mod replay;
mod table;

use std::fs;

use crate::harness::{Servers, rabbit, unique};
use crate::world::World;

const FROZEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");

/// A release, and its files in `FROZEN`.
struct Release {
    commit: &'static str,
    surface: &'static str,
    table: &'static str,
}

const RELEASES: [Release; 2] = [
    Release { commit: "b8339dc", surface: "0.1.0/surface.json", table: "0.1.0/table-v1.sql" },
    Release { commit: "ccd660d", surface: "ccd660d/surface.json", table: "ccd660d/table-v2.sql" },
];

fn frozen(file: &str) -> String {
    fs::read_to_string(format!("{FROZEN}/{file}")).unwrap()
}

/// An empty database, and a virtual host of its own: what is frozen knows its queues by their names.
fn world() -> World {
    let rabbit = rabbit();
    let place = unique("released");
    rabbit.add_vhost(&place);
    rabbit.set_permissions(&place, "guest", [".*", ".*", ".*"]);
    World::on(Servers::shared().database(), &rabbit.url().replace("%2F", &place))
}

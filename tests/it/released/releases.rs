//! The last release, the files in `tests/released`, and servers to try those on.

use std::fs;

use crate::harness::{Servers, rabbit, unique};
use crate::world::World;

/// A release of outboxd.
pub struct Release {
    pub commit: &'static str,
    pub version: &'static str,
}

/// The release from which users upgrade, and to which they can go back. `make compat` builds its relay.
pub const LAST_RELEASE: Release = Release { commit: "dade44fa", version: "0.4.0" };

/// The stored table of each format, the oldest first.
pub const TABLES: [&str; 6] = [
    "tables/table-v1.sql",
    "tables/table-v2.sql",
    "tables/table-v3.sql",
    "tables/table-v4.sql",
    "tables/table-v5.sql",
    "tables/table-v6.sql",
];

/// The stored files with the texts that releases have written to `last_error`.
pub const LAST_ERRORS: [&str; 4] =
    ["last-errors/1.json", "last-errors/2.json", "last-errors/3.json", "last-errors/4.json"];

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");

/// Reads a file with data that a release has stored.
pub fn stored(file: &str) -> String {
    fs::read_to_string(format!("{FOLDER}/stored/{file}")).unwrap()
}

/// Reads a snapshot of documented behaviour.
pub fn snapshot(file: &str) -> String {
    fs::read_to_string(format!("{FOLDER}/snapshots/{file}")).unwrap()
}

/// Returns an empty database and a new virtual host, because these files use fixed queue names.
pub fn world() -> World {
    let rabbit = rabbit();
    let place = unique("released");
    rabbit.add_vhost(&place);
    rabbit.set_permissions(&place, "guest", [".*", ".*", ".*"]);
    World::on(Servers::shared().database(), &rabbit.url().replace("%2F", &place))
}

/// Otherwise `--version` and the metrics would not tell two releases apart, and apt would see no upgrade.
#[test]
fn the_version_differs_from_that_of_the_last_release() {
    let Release { commit, version } = LAST_RELEASE;
    assert_ne!(env!("CARGO_PKG_VERSION"), version, "raise the version in Cargo.toml: {commit} has it too");
}

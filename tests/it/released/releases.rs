//! The releases, their frozen files, and servers to try those on.

use std::fs;

use crate::harness::{Servers, rabbit, unique};
use crate::world::World;

pub const FROZEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");

/// A release, and the file of its table in `FROZEN`.
pub struct Release {
    pub commit: &'static str,
    pub version: &'static str,
    pub table: &'static str,
}

/// The newest release comes last, and `make semver` takes its commit as the baseline.
pub const RELEASES: [Release; 21] = [
    Release { commit: "b8339dc", version: "0.1.0", table: "0.1.0/table-v1.sql" },
    Release { commit: "ccd660d", version: "0.1.0", table: "ccd660d/table-v2.sql" },
    Release { commit: "bc84988", version: "0.1.0", table: "bc84988/table-v3.sql" },
    Release { commit: "0263ad9", version: "0.1.0", table: "bc84988/table-v3.sql" },
    Release { commit: "a36dda2", version: "0.1.0", table: "bc84988/table-v3.sql" },
    Release { commit: "b2641053", version: "0.1.5", table: "bc84988/table-v3.sql" },
    Release { commit: "3017d9f1", version: "0.1.6", table: "bc84988/table-v3.sql" },
    Release { commit: "e1ad0d77", version: "0.1.7", table: "bc84988/table-v3.sql" },
    Release { commit: "cb5e2dd0", version: "0.1.8", table: "bc84988/table-v3.sql" },
    Release { commit: "45875126", version: "0.1.9", table: "bc84988/table-v3.sql" },
    Release { commit: "92f9413b", version: "0.1.10", table: "bc84988/table-v3.sql" },
    Release { commit: "b84153d7", version: "0.1.11", table: "bc84988/table-v3.sql" },
    Release { commit: "40c5fb3f", version: "0.1.12", table: "bc84988/table-v3.sql" },
    Release { commit: "e3d9cb82", version: "0.1.13", table: "bc84988/table-v3.sql" },
    Release { commit: "c9005585", version: "0.1.14", table: "bc84988/table-v3.sql" },
    Release { commit: "be5e385c", version: "0.1.15", table: "bc84988/table-v3.sql" },
    Release { commit: "93b6eefb", version: "0.1.16", table: "bc84988/table-v3.sql" },
    Release { commit: "ae49f627", version: "0.1.17", table: "bc84988/table-v3.sql" },
    Release { commit: "493fe2a8", version: "0.1.18", table: "bc84988/table-v3.sql" },
    Release { commit: "d4cf04ba", version: "0.1.19", table: "bc84988/table-v3.sql" },
    Release { commit: "77e90a5b", version: "0.1.20", table: "bc84988/table-v3.sql" },
];

/// Returns the first release of each table format. A release that keeps the format names the file of the one before it.
pub fn table_formats() -> Vec<Release> {
    let mut releases = Vec::from(RELEASES);
    releases.dedup_by_key(|release| release.table);
    releases
}

pub fn frozen(file: &str) -> String {
    fs::read_to_string(format!("{FROZEN}/{file}")).unwrap()
}

/// Returns an empty database and a new virtual host, because the frozen files use fixed queue names.
pub fn world() -> World {
    let rabbit = rabbit();
    let place = unique("released");
    rabbit.add_vhost(&place);
    rabbit.set_permissions(&place, "guest", [".*", ".*", ".*"]);
    World::on(Servers::shared().database(), &rabbit.url().replace("%2F", &place))
}

/// Otherwise `--version` and the metrics would not tell two releases apart, and apt would see no upgrade.
#[test]
fn the_version_differs_from_that_of_every_frozen_release() {
    for Release { commit, version, .. } in RELEASES {
        assert_ne!(
            env!("CARGO_PKG_VERSION"),
            version,
            "raise the version in Cargo.toml: {commit} has it too"
        );
    }
}

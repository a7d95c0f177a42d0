//! The roles of `packaging/roles.sql`. The tests share a server, so each role's name ends with that of its database.

use std::fs;

use crate::harness::{Database, Proc, search_path};
use crate::world::{DEADLINE, World, temp_path};

const SCRIPT: &str = include_str!("../../../packaging/roles.sql");
const ROLES: [&str; 5] =
    ["outbox_relay", "outbox_writer", "outbox_purger", "outbox_oncall", "outbox_consumer"];

/// Gives each role in the text the name that it has for this database.
pub fn rename(text: &str, database: &Database) -> String {
    ROLES.iter().fold(text.to_owned(), |text, role| text.replace(role, &format!("{role}_{}", database.name)))
}

/// Returns the URL with which one of the manual's roles logs in.
pub fn url(role: &str, database: &Database) -> String {
    database.url_as(&rename(role, database))
}

/// Creates the replays' table and the roles.
pub fn create(world: &mut World, table: &str) {
    run(&rename(SCRIPT, &world.database), &world.database, table);
}

/// Creates the roles with their own names, for a test that has a server to itself.
pub fn create_as_printed(database: &Database) {
    run(SCRIPT, database, "event_outbox");
}

fn run(script: &str, database: &Database, table: &str) {
    let file = temp_path();
    fs::write(&file, script).unwrap();
    let arguments =
        [&database.url, "--no-psqlrc", "-v", &format!("table={table}"), "-f", file.to_str().unwrap()];
    let output = Proc::run("psql", &arguments, &[("PATH", &search_path())], DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
}

//! The roles of `docs/privileges.md`. The tests share a server, so each role's name ends with that of its database.

use crate::harness::{Database, manual};
use crate::world::World;

const PAGE: &str = include_str!("../../../docs/privileges.md");
const ROLES: [&str; 4] = ["outbox_relay", "outbox_writer", "outbox_purger", "outbox_oncall"];

/// Gives each role in the text the name that it has for this database.
pub fn rename(text: &str, database: &Database) -> String {
    ROLES.iter().fold(text.to_owned(), |text, role| text.replace(role, &format!("{role}_{}", database.name)))
}

/// Returns the URL with which one of the manual's roles logs in.
pub fn url(role: &str, database: &Database) -> String {
    database.url_as(&rename(role, database))
}

/// Creates the replays' table and the roles, with the grants adapted to the table's schema.
pub fn create(world: &mut World, table: &str) {
    let schema = table.split_once('.').map_or("public", |(schema, _)| schema);
    let replays = world.outboxd(&["replay", "--print-schema", "--table", table]).stdout;
    let grants =
        manual::blocks_under(PAGE, "PostgreSQL")[0].replace("schema public", &format!("schema {schema}"));
    let grants = rename(&grants, &world.database);
    world.sql(&format!("{replays} set search_path = {schema}; {grants} reset search_path"));
}

//! The roles of `packaging/roles.sql`. The tests share a server, so each role's prefix is the name of its database.

use crate::harness::{Database, Proc, search_path};
use crate::world::{DEADLINE, World};

const JOBS: [&str; 5] = ["relay", "writer", "purger", "oncall", "consumer"];

/// Gives each role in the text the name that it has for this database.
pub fn rename(text: &str, database: &Database) -> String {
    JOBS.iter().fold(text.to_owned(), |text, job| {
        text.replace(&format!("outbox_{job}"), &format!("{}_{job}", database.name))
    })
}

/// Returns the URL with which one of the manual's roles logs in.
pub fn url(role: &str, database: &Database) -> String {
    database.url_as(&rename(role, database))
}

/// Creates the roles.
pub fn create(world: &mut World, table: &str) {
    run(&world.database, table, &world.database.name);
}

/// Creates the roles with their own names, for a test that has a server to itself.
pub fn create_as_printed(database: &Database) {
    run(database, "event_outbox", "outbox");
}

fn run(database: &Database, table: &str, prefix: &str) {
    let (table, prefix) = (format!("table={table}"), format!("prefix={prefix}"));
    let arguments = [&database.url, "--no-psqlrc", "-v", &table, "-v", &prefix, "-f", "packaging/roles.sql"];
    let output = Proc::run("psql", &arguments, &[("PATH", &search_path())], DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
}

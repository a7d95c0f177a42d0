//! Which servers these tests run on.

use std::env;
use std::path::PathBuf;

use crate::harness::Servers;

/// `make matrix` reads what this prints: a run on the wrong servers must not pass for one on the right ones.
#[test]
fn the_test_servers_run_from_the_directories_named_in_environment_variables() {
    let servers = Servers::shared();
    let (postgres, rabbit) = servers.versions();
    println!("servers: PostgreSQL {postgres}, RabbitMQ {rabbit}");
    if servers.postgres().is_some() {
        let major = postgres.split(|c: char| !c.is_ascii_digit()).next().unwrap();
        let expected = path("OUTBOXD_TEST_POSTGRES_ROOT", &format!("usr/lib/postgresql/{major}/bin"), "bin");
        let row = servers
            .database()
            .connect()
            .query_one("select setting from pg_config where name = 'BINDIR'", &[]);
        let binaries: String = row.unwrap().get(0);
        // In a Debian root, the server sees only the end of the path.
        assert!(
            expected.is_dir() && expected.ends_with(&binaries[1..]),
            "{binaries} is not {}",
            expected.display()
        );
    }
    if servers.rabbit().is_some() {
        let folder = path(
            "OUTBOXD_TEST_RABBITMQ_ROOT",
            &format!("usr/lib/rabbitmq/lib/rabbitmq_server-{rabbit}"),
            &format!("lib/rabbitmq/plugins/rabbit-{rabbit}"),
        );
        assert!(folder.is_dir(), "RabbitMQ {rabbit} is not from {}", folder.display());
    }
}

fn path(root_variable: &str, in_debian: &str, in_prefix: &str) -> PathBuf {
    let folder = |variable| PathBuf::from(env::var_os(variable)?).canonicalize().ok();
    match (folder(root_variable), folder("OUTBOXD_TEST_PREFIX")) {
        (None, Some(prefix)) => prefix.join(in_prefix),
        (root, _) => root.unwrap_or_else(|| "/".into()).join(in_debian),
    }
}

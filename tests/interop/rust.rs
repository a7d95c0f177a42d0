//! The program of `docs/rust.md`, with all its additions, builds without warnings and publishes its events. Its pool must
//! verify a server that has TLS.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use crate::harness::{Certificates, Database, Identity, Postgres, PostgresOptions, Proc, Servers};
use crate::rust_page::{self, PAGE};
use crate::world::{DEADLINE, World, servers_env};
use crate::{cargo, own_vhost};

const QUEUE: &str = "billing";

/// Builds the program as a new user would, with each `cargo update` of the page and without our lock file.
fn build_application() -> TempDir {
    let manifest = format!(
        "[package]
        name = 'pooled-shop'
        edition = '2024'

        [dependencies]
        outboxd = {{ path = {:?}, default-features = false, features = ['tls'] }}
        r2d2 = '0.8'
        serde_json = '1'

        [lints.rust]
        warnings = 'deny'",
        env!("CARGO_MANIFEST_DIR")
    );
    let source = rust_page::program(&["Add a pool", "Add routes", "Add metrics", "Add a test"]);
    let updates = PAGE.split('`').filter(|code| code.starts_with("cargo update"));

    let application = TempDir::new().unwrap();
    let folder = application.path();
    fs::create_dir(folder.join("src")).unwrap();
    fs::write(folder.join("Cargo.toml"), manifest).unwrap();
    fs::write(folder.join("src/main.rs"), source).unwrap();
    for update in updates {
        cargo::run(folder, &Vec::from_iter(update.split_whitespace().skip(1)), &[]);
    }
    cargo::run(folder, &["build"], &[]);
    application
}

/// Starts a server with this certificate. The role `app` can log in only with TLS.
fn server_with(identity: &Identity) -> Postgres {
    let config = ["ssl = on", "ssl_cert_file = '{folder}/s.pem'", "ssl_key_file = '{folder}/s.key'"];
    let server = Postgres::start(&PostgresOptions {
        config: config.map(String::from).into(),
        hba: vec!["hostnossl all app 127.0.0.1/32 reject".into()],
        files: vec![("s.pem".into(), identity.certificate_text()), ("s.key".into(), identity.key_text())],
    });
    server.database().connect().batch_execute("create role app login superuser").unwrap();
    server
}

fn verify_full(ca: &Path) -> String {
    format!("sslmode=verify-full&sslrootcert={}", ca.display())
}

fn start_service(environment: &[(&str, &str)]) -> Proc {
    Proc::spawn(format!("{}/debug/pooled-shop", cargo::TARGET), &[], environment)
}

/// Expects `run` to pay exactly these orders in this database, and to publish one event for each.
fn assert_pays(database: Database, orders: &[i32], run: impl FnOnce(&World)) {
    let mut world = World::on(database, &own_vhost().0);
    world.sql("create table orders as select generate_series(1, 7) as id, 'new' as status");
    rust_page::declare_billing(&world.broker);
    run(&world);

    let paid = world.client.query("select id from orders where status = 'paid' order by id", &[]).unwrap();
    assert_eq!(Vec::from_iter(paid.iter().map(|row| row.get::<_, i32>(0))), orders);
    // Each order has its own thread and key, so the events may arrive in any order.
    let mut payloads = Vec::from_iter(world.broker.drain_ready(QUEUE).iter().map(|it| it.text().to_owned()));
    payloads.sort();
    assert_eq!(payloads, Vec::from_iter(orders.iter().map(|id| format!(r#"{{"order":{id}}}"#))));
}

/// Expects the service to pay its orders when it reaches the database through `url`.
fn assert_service_pays(database: Database, url: &str, variables: &[(&str, &str)]) {
    assert_pays(database, &[1, 2, 3], |world| {
        assert_eq!(world.outboxd(&["init"]).code, Some(0));
        let environment = [&servers_env(url, &world.amqp_url), variables].concat();
        let output = start_service(&environment).wait(DEADLINE);
        assert_eq!(output.code, Some(0), "{url}: {output:?}");
    });
}

fn assert_works_without_tls(application: &Path) {
    let database = Servers::shared().database();
    let url = database.url.clone();
    assert_service_pays(database, &url, &[]);
    assert_pays(Servers::shared().database(), &[7], |world| cargo::run(application, &["test"], &world.env()));
}

fn assert_works_with_tls(application: &Path) {
    let ca = Certificates::make().ca();
    let server = server_with(Certificates::make().server());
    let system_ca = [("SSL_CERT_FILE", ca.to_str().unwrap())];
    for (parameters, variables) in [
        (verify_full(ca), &[][..]),
        (format!("sslrootcert={}&sslmode=verify-full&application_name=shop", ca.display()), &[]),
        ("sslmode=verify-full".into(), &system_ca),
        ("sslmode=verify-full&sslrootcert=system".into(), &system_ca),
    ] {
        let database = server.database();
        let url = format!("{}?{parameters}", database.url_as("app"));
        assert_service_pays(database, &url, variables);
    }

    // Debian's server has a certificate that cannot be verified, and the URL of a first program names no `sslmode`.
    let unverifiable = server_with(Certificates::make().wrong_name());
    let database = unverifiable.database();
    let url = database.url_as("app");
    assert_service_pays(database, &url, &[]);

    assert_pays(server.database(), &[7], |world| {
        let url = format!("{}?{}", world.database.url_as("app"), verify_full(ca));
        cargo::run(application, &["test"], &servers_env(&url, &world.amqp_url));
    });
}

/// The service opens its pool before its relay, so the errors are the pool's. A pool gives up only after 30 seconds, so
/// all cases run at once.
fn assert_refuses_unverified_servers() {
    let certificates = Certificates::make();
    let (ca, other_ca) = (certificates.ca(), certificates.other_ca());
    let right = server_with(certificates.server());
    let wrong_name = server_with(certificates.wrong_name());
    let plain = Postgres::start(&PostgresOptions::default());
    let system_ca = [("SSL_CERT_FILE", ca.to_str().unwrap())];
    let cases = [
        (&right, "sslmode=verify-full".into(), &[][..]),
        (&right, verify_full(other_ca), &system_ca),
        (&right, String::new(), &[("PGSSLMODE", "verify-full")]),
        (&wrong_name, verify_full(ca), &[]),
        (&plain, "sslmode=verify-full".into(), &system_ca),
        (&plain, "sslrootcert=system".into(), &system_ca),
    ];

    let services = cases.map(|(server, parameters, variables)| {
        let url = format!("{}?{parameters}", server.url("postgres"));
        let service = start_service(&[&servers_env(&url, "amqp://127.0.0.1:1"), variables].concat());
        (url, service)
    });
    for (url, service) in services {
        let output = service.wait(DEADLINE);
        assert!(output.code == Some(1) && output.stderr.contains("TLS handshake"), "{url}: {output:?}");
    }
}

/// This is one test, because each build of the application would replace the program that another test runs.
#[test]
fn the_service_and_its_test_publish_their_events_and_the_pool_verifies_the_server() {
    let application = build_application();
    assert_works_without_tls(application.path());
    assert_works_with_tls(application.path());
    assert_refuses_unverified_servers();
}

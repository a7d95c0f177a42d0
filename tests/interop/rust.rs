//! The Rust blocks of `docs/rust.md` make one program, which builds without warnings and publishes its events. Only the
//! port of the metrics is replaced, because it may be in use.

use std::fs;

use tempfile::TempDir;

use crate::harness::{Proc, manual};
use crate::world::{DEADLINE, World};
use crate::{cargo, world_with_own_vhost};

const PAGE: &str = include_str!("../../docs/rust.md");
const QUEUE: &str = "billing";

/// Builds the program as a new user would, with the page's `cargo update` and without our lock file.
fn build_application() -> TempDir {
    let manifest = format!(
        "[package]
        name = 'pooled-shop'
        edition = '2024'

        [dependencies]
        outboxd.path = {:?}
        r2d2_postgres = '0.18'
        serde_json = '1'

        [lints.rust]
        warnings = 'deny'",
        env!("CARGO_MANIFEST_DIR")
    );
    let source = manual::blocks(PAGE, "rust").concat();
    let update = PAGE.split('`').find(|code| code.starts_with("cargo update")).unwrap();

    let application = TempDir::new().unwrap();
    let folder = application.path();
    fs::create_dir(folder.join("src")).unwrap();
    fs::write(folder.join("Cargo.toml"), manifest).unwrap();
    fs::write(folder.join("src/main.rs"), source.replace(":9790", ":0")).unwrap();
    cargo::run(folder, &Vec::from_iter(update.split_whitespace().skip(1)), &[]);
    cargo::run(folder, &["build"], &[]);
    application
}

/// Expects `run` to pay exactly these orders, and to publish one event for each.
fn assert_pays(orders: &[i32], run: impl FnOnce(&World)) {
    let (mut world, _) = world_with_own_vhost();
    world.sql("create table orders as select generate_series(1, 7) as id, 'new' as status");
    world.broker.declare_queue(QUEUE, &[]);
    run(&world);

    let paid = world.client.query("select id from orders where status = 'paid' order by id", &[]).unwrap();
    assert_eq!(Vec::from_iter(paid.iter().map(|row| row.get::<_, i32>(0))), orders);
    // Each order has its own thread and key, so the events may arrive in any order.
    let mut payloads = Vec::from_iter(world.broker.drain_ready(QUEUE).iter().map(|it| it.text().to_owned()));
    payloads.sort();
    assert_eq!(payloads, Vec::from_iter(orders.iter().map(|id| format!(r#"{{"order":{id}}}"#))));
}

#[test]
fn the_service_with_a_pool_and_its_test_publish_their_events() {
    let application = build_application();
    assert_pays(&[1, 2, 3], |world| {
        assert_eq!(world.outboxd(&["init"]).code, Some(0));
        let output = Proc::run(format!("{}/debug/pooled-shop", cargo::TARGET), &[], &world.env(), DEADLINE);
        assert_eq!(output.code, Some(0), "{output:?}");
    });
    assert_pays(&[7], |world| cargo::run(application.path(), &["test"], &world.env()));
}

//! The Rust of the README, of `docs/rust.md` and of the rustdoc's first page does its job as it is printed. Only
//! fixed addresses are replaced.

#[path = "../../../interop/rust_page.rs"]
mod rust_page;

use std::path::{Path, PathBuf};

use crate::harness::{Message, Output, Proc, manual};
use crate::released::releases;
use crate::rust::compile::compile;
use crate::world::{DEADLINE, World, init, run_in_shell, servers_env};
use rust_page::PAGE;

/// Compiles a first program, with its two URLs taken from the environment.
fn first_program(name: &str, source: &str) -> PathBuf {
    let mut source = source.to_owned();
    for (scheme, variable) in [("postgres://", "DATABASE_URL"), ("amqp://", "AMQP_URL")] {
        let url = source.split('"').find(|text| text.starts_with(scheme)).unwrap();
        source = source.replace(&format!("\"{url}\""), &format!("&std::env::var(\"{variable}\")?"));
    }
    compile(name, &source, &[])
}

/// Runs the program on a new database and virtual host, and asserts that the queue gets the event of order 7.
fn assert_publishes(program: &Path, queue: &str) -> World {
    let mut world = releases::world();
    init(&world.database.url);
    world.sql("create table orders (id integer, status text)");
    world.broker.declare_queue(queue, &[]);
    rust_page::declare_billing(&world.broker);
    let output = Proc::run(program, &[], &world.env(), DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
    let messages = world.broker.drain_ready(queue);
    assert_eq!(Vec::from_iter(messages.iter().map(Message::text)), [r#"{"order":7}"#]);
    assert_eq!(world.published(), 1);
    world
}

#[test]
fn the_program_of_the_readme_publishes_its_event_or_fails_in_words() {
    let program = compile("readme", manual::blocks(include_str!("../../../../README.md"), "rust")[0], &[]);
    let world = assert_publishes(&program, "order.created");
    world.broker.delete_queue("order.created");
    for (amqp_url, words) in [
        (world.amqp_url.as_str(), "NO_ROUTE"),
        (&world.amqp_url.replace(":guest@", ":wrong@"), "password"),
        ("localhost", "Error: amqp_url: "),
    ] {
        let Output { code, stderr, .. } =
            Proc::run(&program, &[], &servers_env(&world.database.url, amqp_url), DEADLINE);
        assert!(code == Some(1) && stderr.contains(words) && !stderr.contains('{'), "{code:?}: {stderr}");
    }
}

#[test]
fn the_first_program_of_the_rustdoc_publishes_its_event() {
    let page = include_str!("../../../../src/lib.rs").replace("//!", "");
    assert_publishes(&first_program("rustdoc", manual::blocks(&page, "no_run")[0]), "billing");
}

#[test]
fn the_whole_program_of_the_manual_prints_its_message_after_the_manuals_commands_even_if_they_ran_before() {
    let world = releases::world();
    for _ in 0..2 {
        let commands = manual::block(manual::section(PAGE, "Run it"), "sh");
        let output = run_in_shell(&format!("set -e\n{commands}"), &world.env());
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    let output = Proc::run(compile("manual", &rust_page::program(&[]), &[]), &[], &world.env(), DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");

    let transcript = manual::block(manual::section(PAGE, "Run it"), "console");
    let (fetch, message) = transcript.rsplit_once("$ ").unwrap().1.split_once('\n').unwrap();
    assert_eq!(run_in_shell(fetch, &world.env()).stdout.trim(), message.trim());
}

/// The page's pool is not among our dependencies, so only `make interop` adds it.
#[test]
fn the_program_of_the_manual_and_its_test_publish_their_events_with_routes_and_metrics() {
    let source = rust_page::program(&["Add routes", "Add metrics", "Add a test"]);
    assert_publishes(&compile("manual-routes", &source, &[]), "billing");
    assert_publishes(&compile("manual-test", &source, &["--test"]), "billing");
}

//! The frozen programs compile unchanged and without a warning, and their assertions hold.

use std::path::{Path, PathBuf};

use crate::harness::Proc;
use crate::released::messages;
use crate::released::releases::{frozen, world};
use crate::world::{DEADLINE, World};

fn compile(release: &str) -> PathBuf {
    crate::rust::compile::compile(release, &frozen(&format!("{release}/host/src/main.rs")), &[])
}

fn host_works(release: &str, program: &Path, world: &World) {
    let environment = world.env();
    let output = Proc::run(program, &[], &environment, DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_eq!(output.stdout, format!("the host of {release} works\n"));
}

fn host_sends_its_messages(release: &str) {
    let file = format!("{release}/host/messages.json");
    let program = compile(release);
    let world = world();
    messages::declare_queues(&world, &file);
    host_works(release, &program, &world);
    messages::assert_arrived(&world, &file);
}

#[test]
fn a_program_of_the_first_release_compiles_and_works() {
    let program = compile("0.1.0");
    let world = world();
    world.broker.declare_queue("order.paid", &[]);
    host_works("0.1.0", &program, &world);
}

#[test]
fn a_program_that_uses_the_builder_compiles_and_sends_the_same_messages() {
    host_sends_its_messages("bc84988");
}

#[test]
fn a_program_that_configures_everything_with_settings_compiles_and_sends_the_same_messages() {
    host_sends_its_messages("0263ad9");
}

#[test]
fn a_program_that_retries_skipped_events_compiles_and_sends_the_same_messages() {
    host_sends_its_messages("a36dda2");
}

#[test]
fn a_program_that_flushes_and_monitors_its_relay_compiles_and_sends_the_same_messages() {
    host_sends_its_messages("cb5e2dd0");
}

#[test]
fn a_program_that_gives_its_routes_and_source_in_rust_compiles_and_sends_the_same_messages() {
    host_sends_its_messages("93b6eefb");
}

#[test]
fn a_program_that_locks_its_keys_and_reads_a_sqlstate_compiles_and_sends_the_same_messages() {
    host_sends_its_messages("ae49f627");
}

//! The frozen programs compile unchanged, and their assertions hold.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::Proc;
use crate::released::cargo::{ROOT, SCRATCH, build_example, run, target};
use crate::released::messages;
use crate::released::releases::{FROZEN, world};
use crate::world::{DEADLINE, World};

/// Compiles a release's program with `rustc`, using the edition and the two dependencies of its manifest. Built as its
/// own package, it would make cargo compile today's crate a second time.
fn compile(release: &str) -> PathBuf {
    let program = Path::new(SCRATCH).join(format!("released-host-{release}"));
    let records = build_example(Path::new(ROOT), "embed");
    let externs = |name: &'static str| {
        let libraries = records.iter().filter(move |it| it["target"]["name"] == name);
        libraries.map(move |it| format!("--extern={name}={}", it["filenames"][0].as_str().unwrap()))
    };
    let mut errors = String::new();
    // A build script has a serde_json of its own, and the records do not say which is the crate's.
    for serde_json in externs("serde_json") {
        let mut rustc = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
        rustc.args(["--edition=2021", &format!("{FROZEN}/{release}/host/src/main.rs"), "-o"]).arg(&program);
        rustc.arg("-L").arg(target().join("debug/deps")).args(externs("outboxd")).arg(serde_json);
        match run(&mut rustc) {
            Ok(_) => return program,
            Err(said) => errors += &said,
        }
    }
    panic!("the host of {release} does not compile any more:\n{errors}");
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

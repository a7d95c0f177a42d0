//! Runs cargo on a Rust application that has its own manifest, so that its dependencies do not become ours.

use std::path::Path;
use std::process::Command;

/// All applications share this folder, which outlasts a test run, so that their dependencies are compiled once.
pub const TARGET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/interop/cargo");

/// Expects the command to succeed. Unlike a `Proc`, it inherits the environment, in which cargo finds its toolchain and
/// registry.
#[track_caller]
pub fn run(folder: &Path, arguments: &[&str], environment: &[(&str, &str)]) {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(folder).env("CARGO_TARGET_DIR", TARGET).envs(environment.iter().copied());
    let output = cargo.args(arguments).output().unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "cargo {arguments:?} failed:\n{stdout}\n{stderr}");
}

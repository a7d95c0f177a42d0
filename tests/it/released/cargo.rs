//! Calls cargo, to build programs other than today's binary from the dependencies that were compiled for the tests.

use std::env;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::world::BUILT_BINARY;

pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");
pub const SCRATCH: &str = env!("CARGO_TARGET_TMPDIR");

/// Builds a package's example into today's target folder, and returns cargo's record of each crate in it.
pub fn build_example(package: &Path, name: &str) -> Vec<Value> {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(package).args(["build", "--message-format=json-render-diagnostics", "--example", name]);
    let records = run(cargo.arg("--target-dir").arg(target()));
    let records = records.unwrap_or_else(|said| panic!("{name} does not build:\n{said}"));
    records.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

pub fn target() -> &'static Path {
    Path::new(BUILT_BINARY).ancestors().nth(2).unwrap()
}

/// A program's standard output or, if it fails, its standard error.
pub fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

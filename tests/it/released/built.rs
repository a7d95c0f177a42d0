//! Programs other than today's binary: the frozen host, and the relays of earlier releases. They use the dependencies that
//! were compiled for the tests.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::{env, fs};

use serde_json::Value;

use super::{FROZEN, RELEASES};
use crate::world::OUTBOXD;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const SCRATCH: &str = env!("CARGO_TARGET_TMPDIR");

/// The frozen host, with the edition and the two dependencies of its manifest. As a package of its own, it would make cargo
/// compile today's crate a second time.
pub(super) fn host() -> PathBuf {
    let program = Path::new(SCRATCH).join("released-host");
    let records = build_example(Path::new(ROOT), "embed");
    let externs = |name: &'static str| {
        let libraries = records.iter().filter(move |it| it["target"]["name"] == name);
        libraries.map(move |it| format!("--extern={name}={}", it["filenames"][0].as_str().unwrap()))
    };
    let mut errors = String::new();
    // A build script has a serde_json of its own, and the records do not say which is the crate's.
    for serde_json in externs("serde_json") {
        let mut rustc = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
        rustc.args(["--edition=2021", &format!("{FROZEN}/0.1.0/host/src/main.rs"), "-o"]).arg(&program);
        rustc.arg("-L").arg(target().join("debug/deps")).args(externs("outboxd")).arg(serde_json);
        match run(&mut rustc) {
            Ok(_) => return program,
            Err(said) => errors += &said,
        }
    }
    panic!("the frozen host does not compile any more:\n{errors}");
}

/// The relay of each release, in the order of `RELEASES`. It needs the git history.
pub(super) fn relays() -> &'static [PathBuf] {
    static RELAYS: LazyLock<Vec<PathBuf>> =
        LazyLock::new(|| RELEASES.iter().map(|it| relay(it.commit)).collect());
    &RELAYS
}

fn relay(commit: &str) -> PathBuf {
    let name = format!("outboxd-{commit}");
    let folder = Path::new(SCRATCH).join(&name);
    check_out(commit, &folder);
    // With today's version, its library would overwrite today's in the target folder.
    let version = format!("0.0.0-{commit}");
    let manifest = fs::read_to_string(Path::new(ROOT).join("Cargo.toml")).unwrap();
    let manifest = manifest.replacen(env!("CARGO_PKG_VERSION"), &version, 1);
    let (package, _targets) = manifest.split_once("\n[[").unwrap();
    // The dependencies of an example have the same features as those of the tests.
    let example = format!("[[example]]\nname = \"{name}\"\npath = \"src/main.rs\"");
    fs::write(folder.join("Cargo.toml"), format!("{package}\n{example}\n[workspace]\n")).unwrap();
    fs::copy(Path::new(ROOT).join("Cargo.lock"), folder.join("Cargo.lock")).unwrap();
    build_example(&folder, &name);
    let program = target().join("debug/examples").join(name);
    assert_eq!(run(Command::new(&program).arg("--version")), Ok(format!("outboxd {version}\n")));
    program
}

/// The files get the commit's time, so a second run compiles nothing.
fn check_out(commit: &str, folder: &Path) {
    fs::create_dir_all(folder).unwrap();
    let archive = folder.join("sources.tar");
    let mut git = Command::new("git");
    run(git.args(["-C", ROOT, "archive", "-o"]).arg(&archive).arg(commit)).unwrap_or_else(|said| {
        panic!(
            "commit {commit} is not in the history; use a full clone, or run: git fetch --unshallow\n{said}"
        )
    });
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(folder)).unwrap();
}

/// Builds a package's example into today's target folder, and returns cargo's record of each crate in it.
fn build_example(package: &Path, name: &str) -> Vec<Value> {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(package).args(["build", "--message-format=json-render-diagnostics", "--example", name]);
    let records = run(cargo.arg("--target-dir").arg(target()));
    let records = records.unwrap_or_else(|said| panic!("{name} does not build:\n{said}"));
    records.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn target() -> &'static Path {
    Path::new(OUTBOXD).ancestors().nth(2).unwrap()
}

/// A program's standard output or, if it fails, its standard error.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

//! Builds the relay of the last release from the git history. It shares the dependencies that were compiled for the tests,
//! as far as it has the same.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::cargo::{ROOT, SCRATCH, build_example, run, target};
use crate::releases::LAST_RELEASE;

/// Returns the binary of the last release.
pub fn last_relay() -> &'static Path {
    static RELAY: LazyLock<PathBuf> = LazyLock::new(|| relay(LAST_RELEASE.commit));
    &RELAY
}

fn relay(commit: &str) -> PathBuf {
    let name = format!("outboxd-{commit}");
    let folder = Path::new(SCRATCH).join(&name);
    check_out(commit, &folder);
    // The build gets its own version. With today's version, its library would overwrite today's in the target folder.
    let version = format!("0.0.0-{commit}");
    let manifest = fs::read_to_string(folder.join("Cargo.toml")).unwrap();
    let manifest = manifest.replacen(LAST_RELEASE.version, &version, 1);
    let (package, _targets) = manifest.split_once("\n[[").unwrap();
    // The relay is built as an example, because an example's dependencies have the same features as the tests'.
    let example = format!("[[example]]\nname = \"{name}\"\npath = \"src/main.rs\"");
    fs::write(folder.join("Cargo.toml"), format!("{package}\n{example}\n[workspace]\n")).unwrap();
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

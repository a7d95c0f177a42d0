//! Programs other than today's binary: a host of a release, and the relay of a release. Each is built as an example of its
//! package. That way the dependencies have the same features as in the tests, and are not built again.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::{env, fs};

use super::FIRST;
use crate::world::OUTBOXD;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The commit of the first release.
pub(super) const COMMIT: &str = "b8339dc";

/// The frozen host of the first release, with today's crate.
pub(super) fn host() -> &'static Path {
    static HOST: LazyLock<PathBuf> = LazyLock::new(|| {
        let (name, frozen) = ("released-host", Path::new(FIRST).join("host"));
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        fs::create_dir_all(folder.join("src")).unwrap();
        write(&folder.join("src/main.rs"), &read(frozen.join("src/main.rs")));
        let (ours, theirs) = (read("Cargo.toml"), read(frozen.join("Cargo.toml")));
        let section = |head: &str| ours.split("\n\n").find(|it| it.contains(head)).unwrap();
        let (profile, tools) = (section("[profile.dev]"), section("[dev-dependencies]"));
        assert!(theirs.contains("\"../../../..\""), "{theirs}");
        let manifest = theirs.replace("\"../../../..\"", &format!("{ROOT:?}"));
        write(&folder.join("Cargo.toml"), &format!("{manifest}\n{profile}\n{tools}\n{}", example(name)));
        fs::write(folder.join("Cargo.lock"), read("Cargo.lock")).unwrap();
        build(&folder, name)
    });
    &HOST
}

/// The relay of the first release.
pub(super) fn relay() -> &'static Path {
    static RELAY: LazyLock<PathBuf> = LazyLock::new(|| {
        // Beside today's binary, so not under its name.
        let name = format!("outboxd-{COMMIT}");
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(&name);
        let manifest = folder.join("Cargo.toml");
        // With today's name and version, its library would overwrite today's in the target folder.
        let version = format!("version = \"0.0.0-{COMMIT}\"");
        if !fs::read_to_string(&manifest).is_ok_and(|it| it.contains(&version)) {
            check_out(&folder);
            let renamed = read(&manifest).replacen("version = \"0.1.0\"", &version, 1);
            fs::write(&manifest, renamed + &example(&name)).unwrap();
        }
        fs::write(folder.join("Cargo.lock"), read("Cargo.lock")).unwrap();
        build(&folder, &name)
    });
    &RELAY
}

/// The section of a manifest that makes `src/main.rs` an example.
fn example(name: &str) -> String {
    format!("\n[[example]]\nname = \"{name}\"\npath = \"src/main.rs\"\n")
}

/// Puts the sources of the release there, from the repository's own history.
fn check_out(folder: &Path) {
    fs::create_dir_all(folder).unwrap();
    let archive = folder.join("sources.tar");
    let mut git = Command::new("git");
    git.args(["-C", ROOT, "archive", "-o"]).arg(&archive).arg(COMMIT);
    let said = run(&mut git).err();
    assert!(
        said.is_none(),
        "the first release, commit {COMMIT}, is not in this checkout's history; run: git fetch --unshallow \
         (or, with a full clone: git fetch origin {COMMIT})\n{}",
        said.unwrap_or_default()
    );
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(folder)).unwrap();
}

/// Builds a package's example into today's target folder.
fn build(folder: &Path, name: &str) -> PathBuf {
    let profile = Path::new(OUTBOXD).parent().unwrap();
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--example", name]);
    cargo.arg("--manifest-path").arg(folder.join("Cargo.toml"));
    cargo.arg("--target-dir").arg(profile.parent().unwrap());
    run(&mut cargo).unwrap_or_else(|said| panic!("{name} does not build any more:\n{said}"));
    profile.with_file_name("debug").join("examples").join(name)
}

/// Runs a program to its end; the error is what it said.
fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}

/// A file's text; a relative path begins at the crate's root.
fn read(path: impl AsRef<Path>) -> String {
    let path = Path::new(ROOT).join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Leaves a file alone that has this text already: what is newer is built again.
fn write(path: &Path, text: &str) {
    if !fs::read_to_string(path).is_ok_and(|it| it == text) {
        fs::write(path, text).unwrap();
    }
}

//! A copy of the Makefile and its scripts, on a machine whose tools are stand-ins. Nothing is compiled, and no package
//! is installed.

use std::fs;
use std::path::PathBuf;

use crate::harness::{Output, Proc};
use crate::world::DEADLINE;

/// This script copies the files into the folder `$0`, and links the only real programs that they get.
const COPY: &str = r#"
    cp --parents Makefile tests/prerequisites.sh tests/temp-folder.sh packaging/from-source.sh "$0"
    cd "$0"
    mkdir bin sql src
    touch Cargo.toml Cargo.lock build.rs sql/claim.sql
    for program in cat cksum env find grep install kill make mkdir readlink sed sh sort tail; do
        ln -s "$(which $program)" bin
    done"#;

/// The stand-in for cargo copies `src/main.rs` to the place of the binary.
const CARGO: &str = r#"
    [ "$1" = build ] || exit 0
    binary=${CARGO_BUILD_TARGET_DIR:-target}/release/outboxd
    install -D src/main.rs "$binary" || exit 101
    echo '{"executable":null}'
    echo '{"executable":"'"$binary"'","fresh":false}'"#;

/// The checkout of an ordinary user on Linux, who has all that `make build` needs.
pub struct Checkout(tempfile::TempDir);

impl Checkout {
    pub fn new() -> Checkout {
        let checkout = Checkout(tempfile::Builder::new().prefix("my clone").tempdir().unwrap());
        let copied = Proc::run("sh", &["-ec", COPY, checkout.0.path().to_str().unwrap()], &[], DEADLINE);
        assert_eq!(copied.code, Some(0), "{copied:?}");
        for (name, script) in [
            ("bin/cargo", CARGO),
            ("bin/cc", ""),
            ("bin/pkg-config", ""),
            ("bin/id", "echo 54321"),
            ("bin/uname", "echo Linux"),
            ("tests/install-packages.sh", r#"echo "installed $*""#),
        ] {
            checkout.stand_in(name, script);
        }
        checkout.write("src/main.rs", "first");
        checkout
    }

    /// Replaces each of these programs with BusyBox's.
    pub fn use_busybox_for(&self, programs: &[&str]) {
        let script = r#"for program; do ln -sf "$(which busybox)" "$0/$program"; done"#;
        let bin = self.path("bin");
        let linked =
            Proc::run("sh", &[&["-ec", script, bin.to_str().unwrap()], programs].concat(), &[], DEADLINE);
        assert_eq!(linked.code, Some(0), "{linked:?}");
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    pub fn remove(&self, name: &str) {
        fs::remove_file(self.path(name)).unwrap();
    }

    /// Writes a program that runs `script`.
    pub fn stand_in(&self, name: &str, script: &str) {
        // If this process wrote the program, a child of another test could inherit it while it is open for writing, and
        // running it would then fail.
        self.write("script", &format!("#!/bin/sh\n{script}\n"));
        self.succeeds(&format!("install -D script {name}"));
    }

    /// Runs a command line in the checkout, and returns all that it has printed.
    #[track_caller]
    pub fn succeeds(&self, line: &str) -> String {
        let output = self.run(line);
        assert_eq!(output.code, Some(0), "{line}: {output:?}");
        output.stdout + &output.stderr
    }

    /// Runs a command line that must fail with this `reason`, and returns its standard error.
    #[track_caller]
    pub fn fails(&self, line: &str, reason: &str) -> String {
        let output = self.run(line);
        assert!(output.code != Some(0) && output.stderr.contains(reason), "{line}: {output:?}");
        output.stderr
    }

    fn run(&self, line: &str) -> Output {
        let script = format!(r#"cd "$0" && PATH="$0/bin" && {line}"#);
        Proc::run("sh", &["-c", &script, self.0.path().to_str().unwrap()], &[], DEADLINE)
    }
}

//! `make build` and `make install` (`packaging/from-source.sh`).

use std::fs;

use super::checkout::Checkout;

const INSTALL: &str = "make install PREFIX=local";

/// The stand-in for `id` names a user who does not own the checkout, as under sudo.
const SUDO_INSTALL: &str = "SUDO_USER=ann make install PREFIX=local";

const REMEDY: &str = "make build && sudo make install";

fn installed(checkout: &Checkout) -> Option<String> {
    fs::read_to_string(checkout.path("local/bin/outboxd")).ok()
}

#[test]
fn install_alone_builds_the_present_sources() {
    let checkout = Checkout::new();
    for (source, line) in [
        ("first", INSTALL),
        ("second", "make install DESTDIR=. PREFIX=/local"),
        ("third", r#"HOME="$PWD" make install 'PREFIX=~/local'"#),
    ] {
        checkout.write("src/main.rs", source);
        checkout.succeeds(line);
        assert_eq!(installed(&checkout).unwrap(), source);
    }
}

#[test]
fn root_without_cargo_installs_the_last_build_wherever_cargo_has_put_it() {
    let checkout = Checkout::new();
    checkout.succeeds("make build");
    checkout.write("src/main.rs", "second");
    checkout.succeeds("CARGO_BUILD_TARGET_DIR='other folder' make build");
    checkout.remove("bin/cargo");
    checkout.succeeds(INSTALL);
    assert_eq!(installed(&checkout).unwrap(), "second");
}

#[test]
fn sudo_neither_builds_nor_installs_a_stale_binary() {
    let checkout = Checkout::new();
    checkout.fails(SUDO_INSTALL, REMEDY);
    for file in ["src/main.rs", "src/new.rs", "sql/claim.sql", "Cargo.lock", "target/release/outboxd"] {
        checkout.succeeds("make build");
        checkout.write(file, "changed since the build");
        checkout.fails(SUDO_INSTALL, REMEDY);
        checkout.write(file, "second");
    }
    assert_eq!(installed(&checkout), None);
    checkout.succeeds(&format!("make build && {SUDO_INSTALL}"));
    assert_eq!(installed(&checkout).unwrap(), "second");
}

#[test]
fn the_earlier_binary_is_not_installed_after_a_failed_build() {
    let checkout = Checkout::new();
    checkout.succeeds("make build");
    checkout.remove("src/main.rs");
    checkout.fails(INSTALL, "src/main.rs");
    checkout.fails(SUDO_INSTALL, REMEDY);
    assert_eq!(installed(&checkout), None);
}

#[test]
fn a_folder_that_cannot_be_written_is_reported_before_the_build() {
    let checkout = Checkout::new();
    checkout.fails("make install PREFIX=/dev/null", REMEDY);
    assert!(!checkout.path("target").exists());
}

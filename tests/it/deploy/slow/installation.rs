//! `tests/install-packages.sh` as root, on a machine that lacks the servers. Each run has an `/etc` and a `/usr/sbin` of
//! its own, and stand-ins for the package tools.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

use crate::harness::{Output, Proc};
use crate::world::DEADLINE;

const SCRIPT: &str = "tests/prerequisites.sh";

/// This script hides the servers, and all programs but a few basic ones. Its `$0` is the folder of a [`Machine`].
const ON_OWN_MACHINE: &str = r#"
    for program in cat chmod cp env find grep id kill ln mkdir mv rm sed sh sort tail uname; do
        ln -s "$(which $program)" "$0/bin"
    done
    mount --bind "$0/etc" /etc
    mount --bind "$0/sbin" /usr/sbin
    for server in /usr/lib/postgresql /usr/lib/rabbitmq; do
        [ ! -d $server ] || mount -t tmpfs none $server
    done
    PATH="$0/bin" exec /bin/sh "$@""#;

/// The stand-in for `apt-get` unpacks the packages, and then goes on as the variable `AFTER_UNPACKING` says.
/// It records whether Ubuntu would restart a service.
const APT_GET: &str = r#"
    [ "$1" = install ] || exit 0
    echo "$@" >/etc/requested
    [ -n "$NEEDRESTART_SUSPEND" ] || echo old >/etc/restarted
    echo unpacked >/etc/status
    eval "$AFTER_UNPACKING""#;

/// The stand-in for `dpkg --configure` enables services as Debian's packages do, and records whether they would start,
/// and whether PostgreSQL would get a cluster.
const DPKG: &str = r#"
    ln -s /lib/systemd/system/new.service /etc/systemd/system/multi-user.target.wants/
    mkdir /etc/systemd/system/sockets.target.wants
    ln -s /lib/systemd/system/new.socket /etc/systemd/system/sockets.target.wants/
    ln -s ../init.d/new /etc/rc2.d/S01new
    /usr/sbin/policy-rc.d new start
    [ $? = 101 ] || echo new >/etc/started
    grep -qx 'create_main_cluster = false' /etc/postgresql-common/createcluster.d/*.conf || echo main >/etc/cluster
    for server in postgres rabbitmq-server; do cp "${0%/*}/cc" "${0%/*}/$server"; done
    echo installed >/etc/status"#;

/// The stand-in for `readlink -f` takes an empty path for the current folder, as that of uutils does.
const READLINK: &str = r#"echo "${2:-$PWD}""#;

const OLD_LINKS: [&str; 2] = ["rc2.d/S01old", "systemd/system/multi-user.target.wants/old.service"];

/// A machine with one enabled service.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new() -> Machine {
        let machine = Machine(tempfile::tempdir().unwrap());
        for folder in ["bin", "sbin", "etc/rc2.d", "etc/systemd/system/multi-user.target.wants"] {
            fs::create_dir_all(machine.path(folder)).unwrap();
        }
        let stand_ins =
            [("apt-get", APT_GET), ("dpkg", DPKG), ("dpkg-query", "cat /etc/status"), ("readlink", READLINK)];
        let present = ["cargo", "cc", "pkg-config", "setpriv"].map(|name| (name, ""));
        for (name, script) in stand_ins.into_iter().chain(present) {
            let path = machine.path("bin").join(name);
            fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        for link in OLD_LINKS {
            symlink("old", machine.path("etc").join(link)).unwrap();
        }
        fs::write(machine.path("etc/status"), "installed\n").unwrap();
        // A machine with PgBouncer already has this file.
        fs::create_dir(machine.path("etc/postgresql-common")).unwrap();
        fs::write(machine.path("etc/postgresql-common/createcluster.conf"), "").unwrap();
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn prepare_demo(&self, after_unpacking: &str) -> Output {
        let folder = self.0.path().to_str().unwrap();
        let arguments = ["--map-root-user", "--mount", "sh", "-ec", ON_OWN_MACHINE, folder, SCRIPT, "demo"];
        Proc::run("unshare", &arguments, &[("AFTER_UNPACKING", after_unpacking)], DEADLINE)
    }

    /// Returns the symbolic links below `/etc`, in alphabetical order.
    fn links(&self) -> Vec<String> {
        let etc = self.path("etc");
        let found =
            Proc::run("find", &[etc.to_str().unwrap(), "-type", "l", "-printf", "%P\n"], &[], DEADLINE);
        let mut links = Vec::from_iter(found.stdout.lines().map(String::from));
        links.sort();
        links
    }
}

#[test]
fn the_demo_installs_only_the_two_servers_and_removes_no_package() {
    let machine = Machine::new();
    let output = machine.prepare_demo("dpkg --configure");
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_eq!(
        machine.read("etc/requested"),
        "install -y --no-remove --no-install-recommends postgresql rabbitmq-server\n"
    );
}

#[test]
fn only_the_earlier_services_are_enabled_after_an_installation_succeeds_fails_or_is_interrupted() {
    for (after_unpacking, code) in [
        ("dpkg --configure", 0),
        ("dpkg --configure; exit 100", 100),
        ("exit 100", 100),
        ("kill -TERM $PPID", 1),
    ] {
        let machine = Machine::new();
        let output = machine.prepare_demo(after_unpacking);
        assert_eq!(output.code, Some(code), "{after_unpacking}: {output:?}");
        assert_eq!(machine.links(), [&["rc2.d/K01new"], &OLD_LINKS[..]].concat(), "{after_unpacking}");
        assert_eq!(machine.read("etc/status"), "installed\n", "{after_unpacking}");
        for file in [
            "etc/started",
            "etc/restarted",
            "etc/cluster",
            "sbin/policy-rc.d",
            "etc/postgresql-common/createcluster.d/outboxd-tests.conf",
        ] {
            assert!(!machine.path(file).exists(), "{after_unpacking}: {file}");
        }
    }
}

#[test]
fn nothing_is_installed_while_an_earlier_installation_is_unfinished() {
    let machine = Machine::new();
    fs::write(machine.path("etc/status"), "half-configured\n").unwrap();
    let output = machine.prepare_demo("dpkg --configure");
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.stderr.contains("dpkg --configure -a"), "{output:?}");
    assert_eq!(machine.links(), OLD_LINKS);
}

//! `make dist-check`: each archive in `target/dist` is complete, and its binary works in an otherwise empty root. A
//! binary for another processor runs under qemu-user.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
#![allow(clippy::print_stdout)]

#[path = "../it/harness/mod.rs"]
mod harness;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use tempfile::TempDir;

use harness::{Certificates, Database, Output, PostgresOptions, Proc, Servers, free_port, unique};

const DEADLINE: Duration = Duration::from_secs(120);

/// Where distributions keep their bundle of CAs.
const BUNDLES: [(&str, &str); 5] = [
    ("Debian, Ubuntu, Alpine, Arch", "etc/ssl/certs/ca-certificates.crt"),
    ("Fedora, RHEL, Amazon Linux", "etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"),
    ("older RHEL", "etc/pki/tls/certs/ca-bundle.crt"),
    ("openSUSE", "etc/ssl/ca-bundle.pem"),
    ("Alpine without ca-certificates", "etc/ssl/cert.pem"),
];

/// Both servers, with TLS enabled, and the broker's TLS port.
static SERVERS: LazyLock<(Servers, u16)> = LazyLock::new(|| {
    let (identity, port) = (Certificates::make().server(), free_port());
    let config = ["ssl = on", "ssl_cert_file = '{folder}/s.pem'", "ssl_key_file = '{folder}/s.key'"];
    let postgres = PostgresOptions {
        config: config.map(String::from).into(),
        files: vec![("s.pem".into(), identity.certificate_text()), ("s.key".into(), identity.key_text())],
        ..PostgresOptions::default()
    };
    (Servers::start(postgres, identity.rabbit_options(port)), port)
});

fn dist() -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_outboxd")).parent().unwrap().with_file_name("dist")
}

/// Runs a program, and returns its standard output.
fn succeeds(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The archives that `SHA256SUMS` lists, after their sums were checked.
fn archives() -> Vec<String> {
    assert!(dist().join("SHA256SUMS").exists(), "there are no archives: run make dist");
    let checked = succeeds(Command::new("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(dist()));
    checked.lines().map(|line| line.split_once(':').unwrap().0.to_owned()).collect()
}

/// A root folder with one archive's binary and `/etc/hosts`. It has no `/dev`, no `/proc` and no libraries.
struct Root {
    folder: TempDir,
    command: Vec<&'static str>,
    database: Database,
}

impl Root {
    fn new(archive: &str) -> Self {
        println!("{archive}");
        let folder = TempDir::new().unwrap();
        let binary = archive.replace(".tar.gz", "/outboxd");
        let mut tar = Command::new("tar");
        tar.current_dir(&folder).args(["--no-same-owner", "--strip-components=1", "-xf"]);
        succeeds(tar.arg(dist().join(archive)).arg(binary));

        let mut command = vec!["/outboxd"];
        let arch = archive.rsplit('-').nth(1).unwrap();
        if arch != std::env::consts::ARCH {
            fs::copy(format!("/usr/bin/qemu-{arch}-static"), folder.path().join("qemu"))
                .expect("qemu-user-static");
            command.insert(0, "/qemu");
        }
        let root = Self { folder, command, database: SERVERS.0.database() };
        root.write("etc/hosts", "127.0.0.1 localhost\n");
        root
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.folder.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn trust(&self, path: &str, ca: &Path) {
        self.write(path, &fs::read_to_string(ca).unwrap());
    }

    /// Runs the binary with verified TLS to both servers, and expects the exit code.
    fn outboxd(&self, arguments: &[&str], code: i32) -> Output {
        let database_url = self.database.url.replace("127.0.0.1", "localhost") + "?sslmode=verify-full";
        let amqp_url = format!("amqps://guest:guest@localhost:{}/%2F", SERVERS.1);
        let environment =
            [("DATABASE_URL", &*database_url), ("AMQP_URL", &amqp_url), ("OUTBOXD_CONFIG", "/outboxd.toml")];
        self.write("outboxd.toml", "min_age = \"0s\"\n");
        let unshare = ["--map-root-user", "--root", self.folder.path().to_str().unwrap()];
        let output =
            Proc::run("unshare", &[&unshare, &*self.command, arguments].concat(), &environment, DEADLINE);
        assert_eq!(output.code, Some(code), "{arguments:?}: {output:?}");
        output
    }
}

#[test]
fn each_archive_has_the_binary_the_units_and_the_licences() {
    for archive in archives() {
        let listing = succeeds(Command::new("tar").arg("-tf").arg(dist().join(&archive)));
        for file in
            ["outboxd", "systemd/outboxd.service", "LICENSE-MIT", "LICENSE-APACHE", "LICENSE-THIRD-PARTY"]
        {
            assert!(listing.contains(&format!("/{file}\n")), "{archive} lacks {file}");
        }
    }
}

#[test]
fn each_binary_publishes_with_verified_tls_in_an_empty_root() {
    for archive in archives() {
        let (root, broker, queue) = (Root::new(&archive), SERVERS.0.broker(), unique("dist"));
        root.trust(BUNDLES[0].1, Certificates::make().ca());
        broker.declare_queue(&queue, &[]);

        root.outboxd(&["init"], 0);
        root.outboxd(&["enqueue", &queue, "{}"], 0);
        root.outboxd(&["check"], 0);
        root.outboxd(&["once"], 0);

        assert_eq!(broker.drain(&queue, 1, DEADLINE)[0].text(), "{}");
    }
}

#[test]
fn each_binary_verifies_both_servers_against_the_cas_of_common_distributions() {
    for archive in archives() {
        for (distributions, bundle) in BUNDLES {
            println!("{distributions}");
            let root = Root::new(&archive);
            root.trust(bundle, Certificates::make().ca());
            root.outboxd(&["init"], 0);
            root.outboxd(&["check"], 0);

            root.trust(bundle, Certificates::make().other_ca());
            let refused = root.outboxd(&["check"], 78);
            assert_eq!(refused.stdout.matches("certificate verify failed").count(), 2, "{refused:?}");
        }
    }
}

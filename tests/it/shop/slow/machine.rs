//! The shop's machine: two servers with TLS and passwords, an `/etc` of its own, and a stand-in for systemd.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use postgres::{Client, NoTls};
use tempfile::TempDir;

use crate::harness::{
    Broker, Certificates, Output, Postgres, PostgresOptions, Proc, Rabbit, free_port, search_path, wait_until,
};
use crate::world::{DEADLINE, OUTBOXD};

/// This script runs a command line as root, with the machine's own `/etc`. It also hides the units of an installed package.
const AS_ROOT: &str = r#"
    [ "$OUTBOXD_CONFIG" ] || unset OUTBOXD_CONFIG
    mount -t tmpfs none /usr/lib/systemd/system && mount --bind "$0" /etc && exec sh -ec "$1""#;

/// The pages show the output of a terminal with this width.
const COLUMNS: u16 = 80;

pub(super) struct Machine {
    services: BTreeMap<String, Service>,
    folder: TempDir,
    tls_port: u16,
    metrics_port: u16,
    pub(super) rabbit: Rabbit,
    postgres: Postgres,
}

/// A unit that has been started at least once.
#[derive(Default)]
struct Service {
    /// This is `None` while the unit is stopped.
    process: Option<Proc>,
    /// The results of the unit's earlier processes.
    ended: Vec<Output>,
}

impl Machine {
    pub(super) fn new() -> Machine {
        let certificates = Certificates::make();
        let server = certificates.server();
        let tls = ["ssl = on", "ssl_cert_file = '{folder}/s.pem'", "ssl_key_file = '{folder}/s.key'"];
        // Only the test's superuser may log in without TLS and a password.
        let hba = [
            "host all postgres 127.0.0.1/32 trust",
            "hostssl all all 127.0.0.1/32 scram-sha-256",
            "host all all all reject",
        ];
        let postgres = Postgres::start(&PostgresOptions {
            config: tls.map(Into::into).into(),
            hba: hba.map(Into::into).into(),
            files: vec![("s.pem".into(), server.certificate_text()), ("s.key".into(), server.key_text())],
        });
        let tls_port = free_port();
        let rabbit = Rabbit::start(&server.rabbit_options(tls_port));

        let folder = tempfile::tempdir().unwrap();
        let machine = Machine {
            services: BTreeMap::new(),
            folder,
            tls_port,
            metrics_port: free_port(),
            rabbit,
            postgres,
        };
        machine.write("/etc/ssl/ca.pem", &fs::read_to_string(certificates.ca()).unwrap());
        machine.write("/etc/passwd", "root:x:0:0::/root:/bin/sh\n");
        machine.write(
            "/etc/systemd/system/outboxd.service",
            include_str!("../../../../packaging/outboxd.service"),
        );
        // Each machine needs a port of its own for the metrics, so the package's files are localised too.
        for name in ["roles.sql", "recommended.toml"] {
            let text = fs::read_to_string(format!("packaging/{name}")).unwrap();
            machine.write(&format!("/usr/share/outboxd/{name}"), &machine.localised(&text));
        }
        machine
    }

    /// Replaces the manual's hosts, and its folders outside `/etc`, with those of this machine.
    pub(super) fn localised(&self, text: &str) -> String {
        text.replace("@db/", &format!("@127.0.0.1:{}/", self.postgres.port()))
            .replace("@mq/", &format!("@127.0.0.1:{}/", self.tls_port))
            .replace("127.0.0.1:9790", &format!("127.0.0.1:{}", self.metrics_port))
            .replace("/usr/share/outboxd/", &format!("'{}'/", self.path("/usr/share/outboxd").display()))
            .replace("/opt/shop/", &format!("'{}'/", self.path("/opt/shop").display()))
    }

    fn path(&self, on_machine: &str) -> PathBuf {
        self.folder.path().join(on_machine.trim_start_matches('/'))
    }

    pub(super) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    pub(super) fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Starts a command line on a terminal. In that line, `outboxd` is the binary under test.
    fn spawn(&self, line: &str, variables: &[(&str, &str)]) -> Proc {
        let binaries = PathBuf::from(OUTBOXD).parent().unwrap().display().to_string();
        let path = format!("{binaries}:{}", search_path());
        let etc = self.path("/etc");
        let home = self.folder.path().to_str().unwrap();
        let environment =
            [&[("PATH", path.as_str()), ("HOME", home), ("OUTBOXD_CONFIG", "")], variables].concat();
        let arguments = ["--map-root-user", "--mount", "sh", "-c", AS_ROOT, etc.to_str().unwrap(), line];
        Proc::spawn_on_terminal(COLUMNS, "unshare", &arguments, &environment)
    }

    pub(super) fn run(&self, line: &str) -> Output {
        self.spawn(line, &[("no_proxy", "127.0.0.1"), ("PAGER", "")]).wait(DEADLINE)
    }

    pub(super) fn superuser_url(&self, database: &str) -> String {
        self.postgres.url(database)
    }

    pub(super) fn superuser(&self) -> Client {
        Client::connect(&self.superuser_url("app"), NoTls).unwrap()
    }

    pub(super) fn broker(&self) -> Broker {
        Broker::open(&self.rabbit.url().replace("guest:guest", "admin:secret").replace("%2F", "shop"))
    }

    /// Starts a unit with its command, its credentials and its variables, but without its sandbox.
    pub(super) fn start(&mut self, name: &str) {
        let unit = self.read(&format!("/etc/systemd/system/{name}.service"));
        let values = |key: &'static str| unit.lines().filter_map(move |line| line.strip_prefix(key));
        assert_eq!(values("Restart=").next(), Some("always"));

        for (credential, source) in values("LoadCredential=").filter_map(|value| value.split_once(':')) {
            let source =
                if source.starts_with('/') { source.into() } else { format!("/etc/credstore/{source}") };
            self.write(&format!("/run/{name}/{credential}"), &self.read(&source));
        }
        let credentials = self.path(&format!("/run/{name}"));
        // A file whose name follows a hyphen is optional, and the shop has none of those.
        let files = values("EnvironmentFile=").filter(|path| !path.starts_with('-'));
        let assignments: String = files.map(|path| self.read(path)).collect();
        let mut variables: Vec<_> = assignments.lines().filter_map(|line| line.split_once('=')).collect();
        variables.push(("CREDENTIALS_DIRECTORY", credentials.to_str().unwrap()));

        let command =
            self.localised(values("ExecStart=").next().unwrap()).replace("/usr/bin/outboxd", "outboxd");
        let process = self.spawn(&format!("IFS=; exec {command}"), &variables);
        self.services.entry(name.into()).or_default().process = Some(process);
    }

    pub(super) fn stop(&mut self, name: &str) {
        let service = self.services.get_mut(name).unwrap();
        let Some(mut process) = service.process.take() else { return };
        process.signal("TERM");
        service.ended.push(process.wait(DEADLINE));
    }

    /// Waits for a condition. Meanwhile, it restarts each unit whose process has exited, as systemd would.
    pub(super) fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&mut Machine) -> bool) {
        wait_until(what, DEADLINE, || {
            for name in Vec::from_iter(self.services.keys().cloned()) {
                if self.services.get_mut(&name).unwrap().process.as_mut().is_some_and(|it| !it.is_running()) {
                    self.stop(&name);
                    self.start(&name);
                }
            }
            holds(self).then_some(())
        });
    }

    pub(super) fn runs_any_service(&self) -> bool {
        self.services.values().any(|service| service.process.is_some())
    }

    /// Returns the results of a unit's processes that have ended.
    pub(super) fn ended(&self, name: &str) -> &[Output] {
        &self.services[name].ended
    }

    pub(super) fn journal(&self, name: &str) -> String {
        let Service { process, ended } = &self.services[name];
        let running = process.iter().map(|process| process.output().0);
        ended.iter().map(|output| output.stdout.clone()).chain(running).collect()
    }
}

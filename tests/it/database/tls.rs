//! TLS to the database. Each `sslmode` behaves as in libpq, and errors are readable and contain no secret.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::LazyLock;

use super::amqp_url;
use crate::harness::{
    Certificates, Identity, Output, Postgres, PostgresOptions, Proc, Servers, free_port, wait_until,
};
use crate::world::{DEADLINE, FROM_WINDOWS, OUTBOXD, database_env, init, servers_env};

/// A password that must not appear in any output.
const PASSWORD: &str = "s3cr3t-marker";

struct Secured {
    server: Postgres,
    database: String,
}

/// Starts a server with this certificate. The role `app` needs TLS, and `card` needs a certificate from the test CA.
fn secured(identity: &Identity) -> Secured {
    let config = ["ssl = on", "ssl_cert_file = '{folder}/s.pem'", "ssl_key_file = '{folder}/s.key'"];
    let ca = std::fs::read_to_string(Certificates::make().ca()).unwrap();
    let options = PostgresOptions {
        config: config
            .iter()
            .map(|it| (*it).into())
            .chain(["ssl_ca_file = '{folder}/ca.pem'".into()])
            .collect(),
        hba: vec![
            "hostssl all card 127.0.0.1/32 trust clientcert=verify-ca".into(),
            "host all card 127.0.0.1/32 reject".into(),
            "hostssl all app 127.0.0.1/32 scram-sha-256".into(),
            "host all app 127.0.0.1/32 reject".into(),
        ],
        files: vec![
            ("s.pem".into(), identity.certificate_text()),
            ("s.key".into(), identity.key_text()),
            ("ca.pem".into(), ca),
        ],
    };
    let server = Postgres::start(&options);
    let database = server.database_from("outbox", init);
    database
        .connect()
        .batch_execute(&format!(
            "create role app login password '{PASSWORD}'; create role card login;
             grant insert on event_outbox to app, card"
        ))
        .unwrap();
    Secured { database: database.keep(), server }
}

fn right() -> &'static Secured {
    static SERVER: LazyLock<Secured> = LazyLock::new(|| secured(Certificates::make().server()));
    &SERVER
}

fn elsewhere() -> &'static Secured {
    static SERVER: LazyLock<Secured> = LazyLock::new(|| secured(Certificates::make().wrong_name()));
    &SERVER
}

impl Secured {
    /// Writes an event over TLS with these parameters, and expects the exit code.
    fn enqueue(&self, user: &str, host: &str, parameters: &str, code: i32) -> Output {
        let output = self.try_enqueue(user, host, parameters);
        assert_eq!(output.code, Some(code), "{parameters}: {output:?}");
        output
    }

    fn try_enqueue(&self, user: &str, host: &str, parameters: &str) -> Output {
        let password = if user == "app" { format!(":{PASSWORD}") } else { String::new() };
        let url = format!(
            "postgres://{user}{password}@{host}:{}/{}?{parameters}",
            self.server.port(),
            self.database
        );
        try_enqueue(&url)
    }
}

fn enqueue(url: &str, code: i32) -> Output {
    let output = try_enqueue(url);
    assert_eq!(output.code, Some(code), "{url}: {output:?}");
    output
}

fn try_enqueue(url: &str) -> Output {
    let environment = servers_env(url, amqp_url());
    let output = Proc::run(OUTBOXD, &["enqueue", "x", "-vv"], &environment, DEADLINE);
    let told = format!("{}{}", output.stdout, output.stderr);
    assert!(!told.contains(PASSWORD) && !told.contains("panic"), "{told}");
    output
}

fn trusting(ca: &Path) -> String {
    format!("sslrootcert={}", ca.display())
}

#[test]
fn an_sslmode_that_does_not_match_the_servers_tls_support_gives_a_clear_error() {
    let output = right().enqueue("app", "localhost", "sslmode=disable", 77);
    assert!(output.stderr.contains("no encryption") || output.stderr.contains("pg_hba.conf"), "{output:?}");
    let plain = Servers::shared().database_from("outbox", init);
    for mode in ["disable", "prefer"] {
        enqueue(&format!("{}?sslmode={mode}", plain.url), 0);
    }
    let ca = trusting(Certificates::make().ca());
    for parameters in ["sslmode=require".to_owned(), format!("sslmode=verify-full&{ca}")] {
        let output = enqueue(&format!("{}?{parameters}", plain.url), 78);
        for words in ["server does not support TLS", "set ssl = on", "cannot start a process"] {
            assert!(output.stderr.contains(words), "{output:?}");
        }
    }
}

#[test]
fn a_database_that_requires_a_client_certificate_accepts_only_a_trusted_one() {
    let certificates = Certificates::make();
    let showing = |identity: &Identity| {
        format!(
            "sslmode=require&sslcert={}&sslkey={}",
            identity.certificate.display(),
            identity.key.display()
        )
    };
    right().enqueue("card", "localhost", &showing(certificates.client()), 0);
    // The server's TLS alert may be lost when it closes the connection, so either exit code is accepted.
    let output = right().try_enqueue("card", "localhost", &showing(certificates.stranger()));
    assert!([Some(78), Some(69)].contains(&output.code), "{output:?}");
    assert!(output.stderr.contains("sslcert"), "{output:?}");
    let output = right().enqueue("card", "localhost", "sslmode=require", 77);
    assert!(output.stderr.contains("valid client certificate"), "{output:?}");
}

#[test]
fn client_keys_work_in_every_unencrypted_form() {
    let (certificates, folder) = (Certificates::make(), right().server.folder().display());
    let (ec, ca) = (certificates.client(), certificates.ca());
    let script = format!(
        "set -e; cd {folder}; cp {} ec.pem; cp {} pkcs8.key
         openssl ecparam -name prime256v1 > ec.key; openssl ec -in pkcs8.key >> ec.key
         openssl pkcs8 -topk8 -nocrypt -in pkcs8.key -outform der -out der.key
         openssl pkey -in pkcs8.key -aes128 -passout pass:word -out locked.key
         openssl genrsa -traditional -out rsa.key 2048
         openssl req -x509 -subj /CN=card -key rsa.key -CA {} -CAkey {} -out rsa.pem
         cat rsa.pem rsa.key > both.key",
        ec.certificate.display(),
        ec.key.display(),
        ca.display(),
        ca.with_extension("key").display(),
    );
    let made = Proc::run("sh", &["-c", &script], &[], DEADLINE);
    assert_eq!(made.code, Some(0), "{made:?}");
    for (certificate, key, code, words) in [
        ("ec", "ec", 0, ""),
        ("ec", "der", 0, ""),
        ("rsa", "rsa", 0, ""),
        ("rsa", "both", 0, ""),
        ("ec", "locked", 78, "openssl pkey -in"),
        ("ec", "rsa", 78, "is not the key of"),
    ] {
        let files = format!("sslmode=require&sslcert={folder}/{certificate}.pem&sslkey={folder}/{key}.key");
        let output = right().enqueue("card", "localhost", &files, code);
        assert!(output.stderr.contains(words), "{output:?}");
    }
}

#[test]
fn an_unusable_tls_file_or_parameter_exits_with_78_and_is_named_in_the_error() {
    let ca = Certificates::make().ca().display();
    for (parameters, expected) in [
        ("sslmode=verify-full&sslrootcert=/nowhere/ca.pem", "sslrootcert /nowhere/ca.pem: No such file"),
        ("sslmode=verify-full&sslrootcert=/etc/hostname", "sslrootcert /etc/hostname: "),
        ("sslmode=require&sslcert=/nowhere/c&sslkey=/nowhere/k", "sslcert /nowhere/c: No such file"),
        (
            "sslmode=require&sslcert=/etc/hostname&sslkey=/etc/hostname",
            "sslcert /etc/hostname: holds no certificate",
        ),
        ("sslmode=verify-full&sslrootcert=/dev/zero", "more than 4194304 bytes"),
        (&format!("sslrootcert={ca}"), "add sslmode=verify-full or verify-ca"),
        ("sslmode=sometimes", "expected disable, allow, prefer, require, verify-ca or verify-full"),
    ] {
        let output = right().enqueue("app", "localhost", parameters, 78);
        assert!(output.stderr.contains(expected), "{expected}: {output:?}");
    }
}

#[test]
fn every_authority_of_a_bundle_is_trusted() {
    let certificates = Certificates::make();
    let [ours, other] =
        [certificates.ca(), certificates.other_ca()].map(|it| std::fs::read_to_string(it).unwrap());
    let bundle = right().server.folder().join("bundle.pem");
    for text in [format!("{ours}{other}"), format!("# old\n{other}\n# new\n{ours}").replace('\n', "\r\n")] {
        std::fs::write(&bundle, text).unwrap();
        right().enqueue("app", "localhost", &format!("sslmode=verify-full&{}", trusting(&bundle)), 0);
    }
}

#[test]
fn certificates_and_keys_from_windows_work_like_plain_ones() {
    let certificates = Certificates::make();
    let client = certificates.client();
    let folder = tempfile::tempdir().unwrap();
    let with_latin1_note = |text: &str| [b"# f\xfcr die Kasse\n", text.as_bytes()].concat();
    for save in FROM_WINDOWS.into_iter().chain([with_latin1_note as _]) {
        let mut parameters = "sslmode=verify-full".to_owned();
        for (name, original) in
            [("sslrootcert", certificates.ca()), ("sslcert", &client.certificate), ("sslkey", &client.key)]
        {
            let copy = folder.path().join(name);
            std::fs::write(&copy, save(&std::fs::read_to_string(original).unwrap())).unwrap();
            parameters += &format!("&{name}={}", copy.display());
        }
        right().enqueue("card", "localhost", &parameters, 0);
    }
}

/// `SSL_CERT_FILE` makes the test CA one of the system's authorities.
#[test]
fn the_systems_authorities_are_not_trusted_if_the_url_names_a_ca() {
    let certificates = Certificates::make();
    for (root, code) in [("sslrootcert=system".into(), 0), (trusting(certificates.other_ca()), 78)] {
        let url = format!("{}?sslmode=verify-full&{root}", right().server.url(&right().database));
        let environment = [("DATABASE_URL", &*url), ("SSL_CERT_FILE", certificates.ca().to_str().unwrap())];
        let output = Proc::run(OUTBOXD, &["enqueue", "x"], &environment, DEADLINE);
        assert_eq!(output.code, Some(code), "{root}: {output:?}");
    }
}

#[test]
fn a_missing_client_certificate_is_reported_even_if_the_server_offers_no_tls() {
    let plain = Servers::shared().database_from("outbox", init);
    let output = enqueue(&format!("{}?sslcert=/nowhere/c&sslkey=/nowhere/k", plain.url), 78);
    assert!(output.stderr.contains("sslcert /nowhere/c: No such file"), "{output:?}");
}

#[test]
fn a_unix_socket_in_a_list_of_hosts_is_used_without_tls() {
    let Secured { server, database } = right();
    let (folder, port, closed) = (server.folder().display(), server.port(), free_port());
    let hosts = format!("host={folder},127.0.0.1 port={port},{closed}");
    enqueue(&format!("{hosts} user=postgres dbname={database} sslmode=require"), 0);
}

impl Secured {
    /// Writes an event with these `keyword=value` parameters and no host, while `PGHOST` names the socket directory.
    fn enqueue_beside_pghost(&self, parameters: &str, variables: &[(&str, &str)], code: i32) -> Output {
        let url = format!("port={} dbname={} {parameters}", self.server.port(), self.database);
        let folder = self.server.folder().to_str().unwrap();
        let environment = [&[("DATABASE_URL", url.as_str()), ("PGHOST", folder)], variables].concat();
        let output = Proc::run(OUTBOXD, &["enqueue", "x"], &environment, DEADLINE);
        assert_eq!(output.code, Some(code), "{parameters}: {output:?}");
        output
    }
}

/// The server rejects the role `app` over TCP without TLS, so each of its logins proves that the session is encrypted.
#[test]
fn hostaddr_beside_a_socket_directory_uses_tls_if_the_url_requires_it() {
    let certificates = Certificates::make();
    let (ca, other) = (trusting(certificates.ca()), trusting(certificates.other_ca()));
    let app = format!("hostaddr=127.0.0.1 user=app password={PASSWORD}");
    for tls in ["sslmode=require", &format!("sslmode=verify-ca {ca}"), &format!("sslmode=verify-full {ca}")] {
        right().enqueue_beside_pghost(&format!("{app} {tls}"), &[], 0);
    }
    right().enqueue_beside_pghost(&app, &[("PGSSLMODE", "require")], 0);
    let system = [("SSL_CERT_FILE", certificates.ca().to_str().unwrap())];
    right().enqueue_beside_pghost(&format!("{app} sslrootcert=system"), &system, 0);

    let output = right().enqueue_beside_pghost(&format!("{app} sslmode=verify-ca {other}"), &[], 78);
    assert!(output.stderr.contains("certificate verify failed"), "{output:?}");
    let output = elsewhere().enqueue_beside_pghost(&format!("{app} sslmode=verify-full {ca}"), &[], 78);
    assert!(output.stderr.contains("mismatch"), "{output:?}");
}

#[test]
fn a_socket_directory_without_hostaddr_uses_no_tls() {
    // A session that tries TLS fails on these files.
    let unusable = [("PGSSLCERT", "/dev/null"), ("PGSSLKEY", "/dev/null")];
    for parameters in ["hostaddr=127.0.0.1 sslmode=disable", "sslmode=require", "sslmode=verify-full"] {
        right().enqueue_beside_pghost(&format!("user=postgres {parameters}"), &unusable, 0);
    }
}

#[test]
fn a_missing_client_certificate_is_an_error_in_the_url_but_not_in_pgsslcert() {
    let app = format!("hostaddr=127.0.0.1 user=app password={PASSWORD} sslmode=require");
    right().enqueue_beside_pghost(&app, &[("PGSSLCERT", "/nowhere/c"), ("PGSSLKEY", "/nowhere/k")], 0);
    right().enqueue_beside_pghost(&app, &[("PGSSLCERT", "/nowhere/c")], 0);
    right().enqueue_beside_pghost(&app, &[("PGSSLCERT", "/dev/null"), ("PGSSLKEY", "/nowhere/k")], 78);
    right().enqueue_beside_pghost(&format!("{app} sslcert=/nowhere/c sslkey=/nowhere/k"), &[], 78);
}

#[test]
fn hostaddr_with_tls_finds_its_password_under_the_socket_directory() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "{}:*:*:app:{PASSWORD}", right().server.folder().display()).unwrap();
    let passfile = [("PGPASSFILE", file.path().to_str().unwrap())];
    right().enqueue_beside_pghost("hostaddr=127.0.0.1 user=app sslmode=require", &passfile, 0);
}

/// PostgreSQL requires the protocol's name with `sslnegotiation=direct`.
#[test]
fn the_tls_handshake_names_the_protocol_and_names_the_host_unless_sslsni_is_off() {
    for (sslsni, names_host) in [(1, true), (0, false)] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let url = format!("postgres://app@localhost:{port}/app?hostaddr=127.0.0.1&sslsni={sslsni}");
        let _client = Proc::spawn(OUTBOXD, &["enqueue", "x"], &database_env(&url));
        let (mut socket, _) = wait_until("the client connects", DEADLINE, || listener.accept().ok());

        // The client asks for TLS with eight bytes. The header of its first TLS record ends with the record's length.
        socket.read_exact(&mut [0; 8]).unwrap();
        socket.write_all(b"S").unwrap();
        let mut header = [0; 5];
        socket.read_exact(&mut header).unwrap();
        let mut hello = vec![0; u16::from_be_bytes([header[3], header[4]]).into()];
        socket.read_exact(&mut hello).unwrap();
        let hello = String::from_utf8_lossy(&hello);
        assert_eq!((hello.contains("postgresql"), hello.contains("localhost")), (true, names_host));
    }
}

#[test]
fn verify_full_rejects_a_certificate_for_another_host() {
    let parameters = format!("sslmode=verify-full&{}", trusting(Certificates::make().ca()));
    right().enqueue("app", "localhost", &parameters, 0);
    let output = elsewhere().enqueue("app", "localhost", &parameters, 78);
    assert!(output.stderr.contains("mismatch"), "{output:?}");
}

/// This test takes several seconds.
mod slow {
    use super::*;

    #[test]
    fn each_sslmode_verifies_the_database_server_as_libpq_does() {
        let certificates = Certificates::make();
        let (ca, other) = (trusting(certificates.ca()), trusting(certificates.other_ca()));
        for mode in ["prefer", "require"] {
            elsewhere().enqueue("app", "localhost", &format!("sslmode={mode}"), 0);
        }
        right().enqueue("app", "127.0.0.1", "", 0);
        for mode in ["verify-ca", "verify-full"] {
            right().enqueue("app", "localhost", &format!("sslmode={mode}&{ca}"), 0);
            let output = right().enqueue("app", "localhost", &format!("sslmode={mode}&{other}"), 78);
            assert!(output.stderr.contains("certificate verify failed"), "{output:?}");
            assert!(output.stderr.contains("check the server's certificate, and sslrootcert"), "{output:?}");
        }
        right().enqueue(
            "app",
            "127.0.0.1",
            &format!("sslmode=verify-full&channel_binding=require&sslsni=0&{ca}"),
            0,
        );
        // This certificate is from the right CA, but for another host name.
        elsewhere().enqueue("app", "localhost", &format!("sslmode=verify-ca&{ca}"), 0);
        // The certificate is checked against the host name, not against `hostaddr`.
        elsewhere().enqueue(
            "app",
            "elsewhere.example",
            &format!("sslmode=verify-full&hostaddr=127.0.0.1&{ca}"),
            0,
        );
        // No CA that the system trusts has signed the certificate.
        for parameters in ["sslmode=verify-full", "sslrootcert=system"] {
            right().enqueue("app", "localhost", parameters, 78);
        }
    }
}

//! With the same URL, variables and home folder, neither the program nor the library logs in where `psql` refuses, or
//! encrypts less. The server's log shows who has logged in, and how.

use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{env, fs};

use outboxd::Settings;

use super::amqp_url;
use crate::harness::{Certificates, Output, Postgres, PostgresOptions, Proc};
use crate::world::{DEADLINE, OUTBOXD, init, servers_env};

#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Login {
    None,
    Plain,
    Encrypted,
}

#[derive(Clone, Copy)]
enum Expected {
    /// All three log in, and outboxd encrypts if `psql` does.
    LogsIn,
    /// None of the three logs in. The errors of outboxd have these words.
    Refused(&'static str),
    /// outboxd refuses with these words. `psql` may log in, because it is too old to know the demand or can meet it.
    OursRefused(&'static str),
}
use Expected::{LogsIn, OursRefused, Refused};

struct Server {
    postgres: Postgres,
    database: String,
}

/// This server offers no TLS.
static PLAIN: LazyLock<Server> = LazyLock::new(|| Server::start(&[]));

/// This server offers TLS up to version 1.2, with a certificate from the test CA. It takes plain text too.
static TLS: LazyLock<Server> = LazyLock::new(|| {
    Server::start(&[
        "ssl = on",
        "ssl_cert_file = '{folder}/s.pem'",
        "ssl_key_file = '{folder}/s.key'",
        "ssl_max_protocol_version = 'TLSv1.2'",
    ])
});

impl Server {
    fn start(config: &[&str]) -> Server {
        let identity = Certificates::make().server();
        let postgres = Postgres::start(&PostgresOptions {
            config: config.iter().chain(&["log_connections = on"]).map(|line| (*line).into()).collect(),
            files: vec![("s.pem".into(), identity.certificate_text()), ("s.key".into(), identity.key_text())],
            hba: vec!["host all app 127.0.0.1/32 password".into()],
        });
        Server { database: postgres.database_from("outbox", init).keep(), postgres }
    }

    /// Runs a client with a URL that has these parameters, and returns the weakest of its logins.
    fn observe(&self, parameters: &str, client: impl FnOnce(&str) -> Output) -> (Login, Output) {
        static CLIENTS: AtomicUsize = AtomicUsize::new(0);
        let name = format!("application_name=client{}x", CLIENTS.fetch_add(1, Ordering::Relaxed));
        let Server { postgres, database } = self;
        let url = format!("postgres://postgres@127.0.0.1:{}/{database}?{name}&{parameters}", postgres.port());
        let output = client(url.trim_end_matches('&'));

        let log = fs::read_to_string(postgres.log_path()).unwrap();
        let logins: Vec<_> = log
            .lines()
            .filter(|line| line.contains("connection authorized") && line.contains(&name))
            .collect();
        let login = match logins.iter().all(|line| line.contains("SSL enabled")) {
            _ if logins.is_empty() => Login::None,
            true => Login::Encrypted,
            false => Login::Plain,
        };
        (login, output)
    }

    /// Each case has the URL's parameters, and a list of `VARIABLE=value` and `file-in-.postgresql=source`.
    fn compare(&self, cases: &[(&str, &str, Expected)]) {
        for &(parameters, surroundings, expected) in cases {
            let home = tempfile::tempdir().unwrap();
            let variables = furnish(home.path(), surroundings);
            let variables: Vec<_> = variables.iter().map(|(name, value)| (*name, value.as_str())).collect();
            let parameters = self.with_paths(parameters);

            let (psql, told) = self.observe(&parameters, |url| {
                Proc::run("psql", &["-Xwc", "select", url], &variables, DEADLINE)
            });
            let case = format!("?{parameters} with {surroundings}; psql: {told:?}");
            match expected {
                LogsIn => assert_eq!((told.code, psql > Login::None), (Some(0), true), "{case}"),
                Refused(_) => assert_eq!(psql, Login::None, "{case}"),
                OursRefused(_) => {}
            }
            for client in [program, library] {
                let (ours, told) = self.observe(&parameters, |url| client(url, &variables));
                match expected {
                    LogsIn => assert!(told.code == Some(0) && ours >= psql, "{case}; {ours:?}: {told:?}"),
                    Refused(words) | OursRefused(words) => {
                        assert_eq!(ours, Login::None, "{case}; {told:?}");
                        assert!(told.code != Some(0) && told.stderr.contains(words), "{case}; {told:?}");
                    }
                }
            }
        }
    }

    fn with_paths(&self, text: &str) -> String {
        with_certificates(text).replace("{socket}", self.postgres.folder().to_str().unwrap())
    }
}

fn with_certificates(text: &str) -> String {
    let certificates = Certificates::make();
    text.replace("{ca}", certificates.ca().to_str().unwrap())
        .replace("{other}", certificates.other_ca().to_str().unwrap())
}

/// Puts a case's files into the home folder, and returns its variables. The folder also gets a service `shop` that
/// demands TLS, and the file `{revoked}`, which revokes the server's certificate.
fn furnish<'a>(home: &Path, surroundings: &'a str) -> Vec<(&'a str, String)> {
    fs::create_dir(home.join(".postgresql")).unwrap();
    fs::write(home.join(".pg_service.conf"), "[shop]\nsslmode=require\n").unwrap();
    let revoked = home.join("revoked.crl");
    if surroundings.contains("{revoked}") {
        revoke_server(&revoked);
    }

    let mut variables = vec![("HOME", home.display().to_string())];
    for (name, value) in surroundings.split(' ').filter_map(|entry| entry.split_once('=')) {
        let value = with_certificates(value).replace("{revoked}", revoked.to_str().unwrap());
        if name.starts_with("root.") {
            fs::copy(value, home.join(".postgresql").join(name)).unwrap();
        } else {
            variables.push((name, value));
        }
    }
    variables
}

fn revoke_server(list: &Path) {
    let script = r#"set -e; cd "${1%/*}"; : >index
        printf '[ca]\ndefault_ca=test\n[test]\ndatabase=index\n' >config
        ca() { openssl ca -config config -md sha256 -cert "$CA" -keyfile "${CA%.*}.key" "$@"; }
        ca -revoke "$2"; ca -gencrl -crldays 2 -out "$1""#;
    let certificates = Certificates::make();
    let [list, server, ca] =
        [list, &certificates.server().certificate, certificates.ca()].map(|path| path.to_str().unwrap());
    let made = Proc::run("sh", &["-c", script, "sh", list, server], &[("CA", ca)], DEADLINE);
    assert_eq!(made.code, Some(0), "{made:?}");
}

fn program(url: &str, variables: &[(&str, &str)]) -> Output {
    Proc::run(OUTBOXD, &["enqueue", "x"], &[variables, &[("DATABASE_URL", url)]].concat(), DEADLINE)
}

/// A test cannot change the variables of its own process, so this starts the test program again.
fn library(url: &str, variables: &[(&str, &str)]) -> Output {
    let arguments = ["--exact", "database::psql::application", "--ignored", "--nocapture"];
    let variables = [variables, &[("APPLICATION_URL", url)]].concat();
    Proc::run(env::current_exe().unwrap(), &arguments, &variables, DEADLINE)
}

#[test]
#[ignore = "the other tests of this file run it as an application that embeds the library"]
fn application() {
    let Ok(url) = env::var("APPLICATION_URL") else { return };
    let settings =
        Settings::builder(&url, "amqp://127.0.0.1:1").build().unwrap_or_else(|why| panic!("{why}"));
    outboxd::outbox::init_with(&settings).unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn a_server_without_tls_is_refused_if_anything_demands_a_safe_login() {
    let no_tls = Refused("does not support TLS");
    PLAIN.compare(&[
        ("sslmode=require", "", no_tls),
        ("", "PGSSLMODE=require", no_tls),
        ("sslmode=disable", "PGSSLMODE=require", LogsIn),
        ("", "PGREQUIRESSL=1", no_tls),
        ("", "PGREQUIRESSL=0", LogsIn),
        ("", "PGREQUIRESSL=1 PGSSLMODE=prefer", LogsIn),
        ("", "PGSERVICE=shop", Refused("unset PGSERVICE")),
        ("sslmode=", "", Refused("sslmode is empty")),
        ("", "PGSSLMODE=", Refused("PGSSLMODE")),
        ("sslmode=disable", "PGSSLMODE=", LogsIn),
        ("channel_binding=", "", Refused("channel_binding is empty")),
        ("user=app&password=x", "PGCHANNELBINDING=require", Refused("channel_binding=prefer")),
        ("", "PGGSSENCMODE=require", Refused("gssencmode=disable")),
        ("gssencmode=disable", "PGGSSENCMODE=require", LogsIn),
        ("", "PGREQUIREAUTH=scram-sha-256", OursRefused("PGREQUIREAUTH")),
        ("", "PGSSLCERTMODE=require", OursRefused("sslcertmode=allow")),
        ("", "PGSSLNEGOTIATION=direct", OursRefused("PGSSLNEGOTIATION")),
        ("host={socket}", "PGREQUIREPEER=no-such-user", Refused("PGREQUIREPEER")),
        ("host={socket}&requirepeer=", "PGREQUIREPEER=no-such-user", LogsIn),
        ("", "PGREQUIREPEER=no-such-user PGGSSENCMODE=prefer PGSSLCERTMODE=allow PGREQUIREAUTH=", LogsIn),
        ("", "PGSSLNEGOTIATION=postgres PGSSLMINPROTOCOLVERSION=TLSv1.3 root.crt={other}", LogsIn),
        ("", "PGSSLMODE=disable PGSSLROOTCERT={other}", LogsIn),
    ]);
}

#[test]
fn the_servers_certificate_must_come_from_the_ca_that_psql_trusts() {
    let untrusted = Refused("certificate verify failed");
    TLS.compare(&[
        ("", "", LogsIn),
        ("host={socket}&hostaddr=127.0.0.1", "", LogsIn),
        ("sslmode=require", "root.crt={other}", Refused(".postgresql/root.crt are trusted")),
        ("", "PGREQUIRESSL=1 root.crt={other}", untrusted),
        ("sslmode=verify-full", "root.crt={other} SSL_CERT_FILE={ca}", untrusted),
        ("", "PGSSLMODE=verify-full PGSSLROOTCERT={other} root.crt={ca}", untrusted),
        ("sslmode=require", "PGSSLMODE=disable PGSSLROOTCERT={other} root.crt={ca}", untrusted),
        ("sslmode=verify-ca", "root.crt={ca}", LogsIn),
        ("sslmode=verify-full&sslrootcert={ca}", "root.crt={other}", LogsIn),
        ("", "root.crt={other}", LogsIn),
    ]);
}

#[test]
fn a_revoked_certificate_or_an_old_protocol_is_refused_where_psql_refuses_it() {
    TLS.compare(&[
        ("sslmode=require", "root.crt={ca} root.crl={revoked}", Refused("root.crl")),
        ("sslmode=verify-full&sslrootcert={ca}", "PGSSLCRL={revoked}", Refused("PGSSLCRL")),
        ("sslmode=require&sslcrl=/dev/null", "root.crt={ca} root.crl={revoked}", LogsIn),
        ("sslmode=require", "root.crl={revoked}", LogsIn),
        ("sslmode=require", "root.crt={ca} PGSSLCRLDIR=/nonexistent", OursRefused("PGSSLCRLDIR")),
        ("sslmode=require", "PGSSLMINPROTOCOLVERSION=TLSv1.3", Refused("ssl_min_protocol_version=TLSv1.2")),
        ("sslmode=require", "PGSSLMINPROTOCOLVERSION=TLSv1.2", LogsIn),
    ]);
}

#[test]
fn no_variable_makes_the_library_encrypt_less_or_go_elsewhere() {
    let variables = [("PGSSLMODE", "disable"), ("PGHOSTADDR", "127.0.0.2"), ("PGOPTIONS", "-c nonsense=1")];
    let (login, told) = TLS.observe("", |url| library(url, &variables));
    assert_eq!((login, told.code), (Login::Encrypted, Some(0)), "{told:?}");
}

#[test]
fn a_password_command_needs_an_sslmode_unless_the_server_is_a_socket() {
    for (parameters, variable, code) in [
        ("", ("PGTZ", ""), 78),
        ("sslmode=disable", ("PGTZ", ""), 0),
        ("", ("PGSSLMODE", "disable"), 0),
        ("host={socket}", ("PGTZ", ""), 0),
    ] {
        let variables = [("DATABASE_PASSWORD_COMMAND", "echo token"), variable];
        let (login, told) = PLAIN.observe(&PLAIN.with_paths(parameters), |url| program(url, &variables));
        assert_eq!((told.code, login == Login::None), (Some(code), code == 78), "{parameters}: {told:?}");
        assert_eq!(told.stderr.contains("add sslmode=verify-full"), code == 78, "{told:?}");
    }
}

#[test]
fn check_says_whether_the_session_is_plain_encrypted_or_verified() {
    let client = Certificates::make().client();
    let identity = format!("sslcert={}&sslkey={}", client.certificate.display(), client.key.display());
    for (server, parameters, words) in [
        (&PLAIN, "", "without TLS"),
        (&PLAIN, &*identity, "without TLS"),
        (&TLS, "sslmode=disable", "without TLS"),
        (&TLS, "host={socket}&host=127.0.0.1&sslmode=verify-full", "without TLS"),
        (&TLS, "", "over unverified TLS"),
        (&TLS, &*identity, "over unverified TLS"),
        (&TLS, "sslmode=require", "over unverified TLS"),
        (&TLS, "sslmode=require&sslrootcert={ca}", "over TLS with a verified CA"),
        (&TLS, "sslmode=verify-full&sslrootcert={ca}", "over TLS with a verified CA and name"),
    ] {
        let check = |url: &str| Proc::run(OUTBOXD, &["check"], &servers_env(url, amqp_url()), DEADLINE);
        let (login, told) = server.observe(&server.with_paths(parameters), check);
        assert!(told.stdout.contains(&format!("as postgres, {words}, round trip")), "{parameters}: {told:?}");
        assert_eq!(login == Login::Plain, words == "without TLS", "{parameters}");
    }
}

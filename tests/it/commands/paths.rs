//! A private key that is given where a path belongs is never printed, and the message asks for a path.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{ends, no_broker, no_database};
use crate::harness::{Output, Postgres, PostgresOptions, Proc};
use crate::world::{DEADLINE, OUTBOXD, World};

const EXPECTED: &str = "expected the path of a file";

/// This piece of the key has only letters and digits, so no encoding of a URL or a log line changes it.
const PIECE: &str = "k3yM4rk3r";

/// Returns the key as a file has it, on one line as platforms store it, without PEM's header and footer, and in an
/// encoding that outboxd does not know.
fn keys() -> [String; 4] {
    let body = format!("MIIEvQ{}+/{PIECE}==", PIECE.repeat(40));
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----\n");
    [pem.replace('\n', r"\n"), pem, body, format!("base64:{}", PIECE.repeat(20))]
}

#[track_caller]
fn assert_hidden_and_explained(arguments: &[&str], environment: &[(&str, &str)]) {
    let Output { code, stdout, stderr, .. } = Proc::run(OUTBOXD, arguments, environment, DEADLINE);
    let told = stdout + &stderr;
    assert!(code != Some(0) && told.contains(EXPECTED), "{arguments:?} {environment:?}: {told}");
    assert!(!told.contains(PIECE), "{arguments:?} {environment:?}: {told}");
}

#[test]
fn a_key_in_a_variable_that_takes_a_path_is_hidden() {
    let (database, broker) = (no_database() + "?sslmode=require", no_broker());
    let urls = [("DATABASE_URL", database.as_str()), ("AMQP_URL", &broker)];
    for (number, key) in keys().iter().enumerate() {
        // The commands read their settings in the same way, and `config` also prints them.
        let commands: &[&str] = if number == 0 { &["config", "check", "run"] } else { &["config"] };
        let cases: [&[(&str, &str)]; 6] = [
            &[("PGSSLCERT", "/dev/null"), ("PGSSLKEY", key)],
            &[("PGSSLCERT", key)],
            &[("PGSSLROOTCERT", key)],
            &[("OUTBOXD_CONFIG", key)],
            &[("OUTBOXD_METRICS_FILE", key)],
            &[("OUTBOXD_LISTEN_URL_FILE", key)],
        ];
        for variables in cases {
            for &command in commands {
                assert_hidden_and_explained(&[command], &[&urls, variables].concat());
            }
        }
        let audit = ["audit", "--consumer", "billing", "--type", "t"];
        assert_hidden_and_explained(&audit, &[&urls[..], &[("INBOX_URL_FILE", key)]].concat());
        assert_hidden_and_explained(&[&audit[..], &["--metrics-file", key]].concat(), &urls);
        assert_hidden_and_explained(&["replay", "--to", "billing", "--ids", key], &urls);
        assert_hidden_and_explained(&["status", "--config", key], &urls);
    }
}

#[test]
fn a_key_in_a_parameter_that_takes_a_path_is_hidden() {
    for key in &keys() {
        let encoded = utf8_percent_encode(key, NON_ALPHANUMERIC).to_string();
        for value in [key, &encoded] {
            let database = format!("{}?sslcert=/client.crt&sslkey={value}", no_database());
            let broker = format!("amqps://127.0.0.1:1?certfile=/client.crt&keyfile={value}");
            assert_hidden_and_explained(
                &["check"],
                &[("DATABASE_URL", &database), ("AMQP_URL", &no_broker())],
            );
            assert_hidden_and_explained(
                &["check"],
                &[("DATABASE_URL", &no_database()), ("AMQP_URL", &broker)],
            );
        }
        let pairs = format!("host=127.0.0.1 port=1 sslcert=/client.crt sslkey={key}");
        assert_hidden_and_explained(&["list"], &[("DATABASE_URL", &pairs)]);
    }
}

#[test]
fn a_key_in_a_variable_is_no_error_if_the_connection_uses_no_tls() {
    let (world, [key, ..]) = (World::new(), keys());
    let variables = [("PGSSLMODE", "disable"), ("PGSSLCERT", key.as_str()), ("PGSSLKEY", &key)];
    for command in ["config", "check"] {
        let output = ends(0, &[command], &[&world.env()[..], &variables].concat());
        assert!(!format!("{output:?}").contains(PIECE), "{output:?}");
    }
}

#[test]
fn the_content_of_a_password_file_in_pgpassfile_is_hidden() {
    let hba = vec!["host all app 127.0.0.1/32 scram-sha-256".to_owned()];
    let server = Postgres::start(&PostgresOptions { hba, ..PostgresOptions::default() });
    let url = format!("postgres://app@127.0.0.1:{}/postgres", server.port());
    let line = format!("*:*:*:app:{PIECE}\n");
    for content in [line.repeat(30), line].iter().chain(&keys()) {
        assert_hidden_and_explained(&["list"], &[("DATABASE_URL", &url), ("PGPASSFILE", content)]);
    }
}

//! `Settings::connect` and `outboxd::connect` give the application the relay's login, and none of its session settings.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use outboxd::config::Builder;
use outboxd::error::{Kind, Server};
use outboxd::{NewEvent, Settings};
use postgres::Client;

use crate::harness::{Behaviour, Certificates, Hostile, Postgres, PostgresOptions};
use crate::world::{World, temp_path};

fn builder(url: &str) -> Builder {
    Settings::builder(url, "amqp://127.0.0.1:1")
}

fn text(client: &mut Client, query: &str) -> String {
    client.query_one(query, &[]).unwrap().get(0)
}

#[test]
fn a_program_without_a_broker_can_append() {
    let mut world = World::new();
    let mut client = outboxd::connect(&world.database.url).unwrap();
    let mut tx = client.transaction().unwrap();
    outboxd::append(&mut tx, &NewEvent::new("order.paid")).unwrap();
    tx.commit().unwrap();
    assert_eq!(world.count("WAITING"), 1);

    let error = outboxd::connect("postgres://app:hunter2@127.0.0.1:port/app").err().unwrap();
    assert!(error.kind() == Kind::Configuration && !format!("{error:?}").contains("hunter2"), "{error}");
}

#[test]
fn the_connection_has_the_session_settings_of_a_plain_client() {
    let world = World::new();
    let all = "select string_agg(name || '=' || setting, ' ' order by name) from pg_settings";
    let mut client = world.builder().set("time_zone", "Asia/Tokyo").build().unwrap().connect().unwrap();
    assert_eq!(text(&mut client, all), text(&mut world.database.connect(), all));

    let mut named = outboxd::connect(&format!("{}?application_name=shop", world.database.url)).unwrap();
    assert_eq!(text(&mut named, "show application_name"), "shop");
}

#[test]
fn a_read_only_session_is_refused_only_if_target_session_attrs_demands_writes() {
    let world = World::new();
    let url = format!("{}?options=-c%20default_transaction_read_only%3Don", world.database.url);
    for (attrs, connects) in [("any", true), ("primary", true), ("read-only", true), ("read-write", false)] {
        let result = outboxd::connect(&format!("{url}&target_session_attrs={attrs}"));
        assert_eq!(result.is_ok(), connects, "{attrs}");
    }
    assert!(outboxd::connect(&format!("{}?target_session_attrs=read-only", world.database.url)).is_err());
}

#[test]
fn a_login_that_gets_no_answer_fails_after_open_timeout() {
    let silent = Hostile::start(Behaviour::Silent);
    let url = format!("postgres://app@127.0.0.1:{}/app", silent.port());
    let error = builder(&url).set("open_timeout", "1s").build().unwrap().connect().err().unwrap();
    assert!(error.is_transient() && error.to_string().contains("open_timeout"), "{error}");
}

/// These tests start servers of their own.
mod slow {
    use super::*;

    #[test]
    fn the_connection_skips_a_standby() {
        let primary = Postgres::start(&PostgresOptions::default());
        let standby = primary.standby();
        let url =
            format!("postgres://postgres@127.0.0.1:{},127.0.0.1:{}/postgres", standby.port(), primary.port());
        assert_eq!(text(&mut outboxd::connect(&url).unwrap(), "select pg_is_in_recovery()::text"), "false");
    }

    #[test]
    fn the_connection_verifies_the_server_and_uses_a_password_file_or_command() {
        let certificates = Certificates::make();
        let identity = certificates.server();
        let config = ["ssl = on", "ssl_cert_file = '{folder}/s.pem'", "ssl_key_file = '{folder}/s.key'"];
        let server = Postgres::start(&PostgresOptions {
            config: config.map(String::from).into(),
            hba: vec![
                "hostssl all app 127.0.0.1/32 scram-sha-256".into(),
                "host all app 127.0.0.1/32 reject".into(),
            ],
            files: vec![("s.pem".into(), identity.certificate_text()), ("s.key".into(), identity.key_text())],
        });
        let database = server.database();
        database.connect().batch_execute("create role app login password 'hunter2'").unwrap();
        let trusting = |ca: &std::path::Path| {
            // Without `sslcrl`, a list of revoked certificates in the developer's home folder would apply.
            format!(
                "{}?sslmode=verify-ca&sslcrl=/dev/null&sslrootcert={}",
                database.url_as("app"),
                ca.display()
            )
        };
        let with_command = |url: &str| {
            builder(url).set("database_password_command", "echo hunter2").build().unwrap().connect()
        };

        let url = trusting(certificates.ca());
        assert_eq!(outboxd::connect(&url).err().unwrap().kind(), Kind::Denied(Server::Database));
        assert_eq!(text(&mut with_command(&url).unwrap(), "select current_user::text"), "app");

        let file = temp_path();
        fs::write(&file, "*:*:*:app:hunter2\n").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        outboxd::connect(&format!("{url}&passfile={}", file.display())).unwrap();

        let error = with_command(&trusting(certificates.other_ca())).err().unwrap();
        assert!(error.to_string().contains("certificate"), "{error}");
    }
}

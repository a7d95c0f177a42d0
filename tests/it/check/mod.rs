//! `outboxd check`, with each item failing and passing on real servers, and `once --dry-run`. No output has a password.

mod broker;
mod comments;
mod database;
mod drift;
mod events;
pub mod grants;
mod preview;
mod routes;
mod secrets;
mod setup;
mod table;

use std::net::TcpListener;
use std::time::Instant;

use serde_json::Value;

use crate::harness::{Output, Proc, Servers};
use crate::world::{DEADLINE, OUTBOXD, World, servers_env};

/// A password that must not appear in any output.
const PASSWORD: &str = "s3cr3t-marker";

/// Runs `outboxd` with these arguments and this environment. Expects it neither to print the password nor to panic.
fn run(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let output = Proc::run(OUTBOXD, arguments, environment, DEADLINE);
    let told = format!("{}{}", output.stdout, output.stderr);
    assert!(!told.contains(PASSWORD) && !told.contains("panic"), "{arguments:?}: {output:?}");
    output
}

/// The output of `check --json`, raw and parsed.
struct Told {
    output: Output,
    document: Value,
}

impl Told {
    fn by(arguments: &[&str], environment: &[(&str, &str)]) -> Told {
        let output = run(&[&["check", "--json"], arguments].concat(), environment);
        let document = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        Told { output, document }
    }

    fn of(world: &World, arguments: &[&str]) -> Told {
        let arguments = [&["--config", world.config_path()], arguments].concat();
        Told::by(&arguments, &world.env())
    }

    /// Returns the state, text and remedy of each finding about this item.
    fn about(&self, item: &str) -> Vec<(String, String, String)> {
        let findings = self.document["findings"].as_array().unwrap();
        let text = |it: &Value, name: &str| it[name].as_str().unwrap_or_default().to_owned();
        let of_item = findings.iter().filter(|it| it["item"] == item);
        of_item.map(|it| (text(it, "state"), text(it, "text"), text(it, "remedy"))).collect()
    }

    /// Asserts that the item has exactly one finding, in this state, whose text or remedy contains each of these words.
    fn is(&self, item: &str, state: &str, words: &[&str]) -> &Told {
        let found = self.about(item);
        assert_eq!(found.len(), 1, "{item}: {found:?} in {:?}", self.output);
        assert_eq!(found[0].0, state, "{item}: {found:?}");
        let told = format!("{} -> {}", found[0].1, found[0].2);
        for word in words {
            assert!(told.contains(word), "{word:?} in {told:?}");
        }
        self
    }

    fn ends(&self, code: i32) -> &Told {
        assert_eq!(self.output.code, Some(code), "{:?}", self.output);
        self
    }

    /// Asserts that there is no finding about this item.
    fn lacks(&self, item: &str) -> &Told {
        assert_eq!(self.about(item), [], "{:?}", self.output);
        self
    }
}

#[test]
fn check_reports_every_item_as_ok_and_exits_with_0_on_a_healthy_setup() {
    let world = World::new();
    let (postgres, rabbit) = Servers::shared().versions();
    let told = Told::of(&world, &[]);
    told.ends(0);
    for (item, words) in [
        ("configuration", "valid; given by DATABASE_URL, AMQP_URL"),
        ("database", "accepts the login as postgres, without TLS, round trip"),
        ("database_version", &format!("PostgreSQL {postgres}")),
        ("writable", "takes writes"),
        ("clock", "this machine's"),
        ("time_zone", "the session's zone is"),
        ("pooler", "none"),
        ("snapshots", "no old snapshot"),
        ("durability", "no unlogged table"),
        ("grants", "role postgres may select, update the table"),
        ("table", "event_outbox has all required columns; its payload column is text"),
        ("status", "every status"),
        ("indexes", "all required indexes exist"),
        ("settle", "no trigger, rule or policy"),
        ("plan", "query uses the index event_outbox_unfinished"),
        ("broker", "accepts the login as guest, without TLS"),
        ("broker_version", &format!("RabbitMQ {rabbit}; outboxd is tested on")),
        ("alarms", "none"),
        ("events", "no event is dead"),
    ] {
        told.is(item, "ok", &[words]);
    }
    for item in
        ["command_line", "claim_max_idle", "routes", "trigger", "notify", "exchange", "route", "retention"]
    {
        told.lacks(item);
    }
    assert_eq!((&told.document["errors"], &told.document["warnings"]), (&0.into(), &0.into()));
    assert_eq!(told.document["routes"], serde_json::json!([]));
}

#[test]
fn check_warns_of_an_unexpanded_variable_in_the_config_file_except_in_a_password() {
    let world = World::new();
    let url = world.database.url.replace("postgres@", &format!("postgres:${{A}}{PASSWORD}@"));
    world.configure(&format!("database_url = '{url}'\nmetrics_file = '${{DIR}}/outboxd.prom'"));
    let told = Told::by(&["--config", world.config_path()], &[("AMQP_URL", &world.amqp_url)]);
    told.ends(0).is("database", "ok", &[]);
    assert_eq!(told.document["warnings"], 1, "{:?}", told.output);
    let (_, text, remedy) = told.about("configuration").remove(1);
    assert!(text.contains("metrics_file") && remedy.contains("not expanded"), "{text}: {remedy}");
    let logged = run(&["list", "--config", world.config_path()], &[]).stderr;
    assert_eq!(logged.matches("not expanded").count(), 1, "{logged}");
}

#[test]
fn check_prints_one_line_per_finding_with_the_remedy_below_it() {
    let mut world = World::new();
    world.sql("drop index event_outbox_held");
    let output = world.outboxd(&["check"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let lines: Vec<&str> = output.stdout.lines().collect();
    let at = lines.iter().position(|it| it.starts_with("warning  indexes ")).unwrap();
    assert!(lines[at].ends_with("lacks the index \"event_outbox_held\""), "{output:?}");
    assert_eq!(lines[at + 1].trim_start(), "-> run outboxd init");
    assert_eq!(*lines.last().unwrap(), "0 errors, 1 warning");
    assert!(lines[0].starts_with("ok       configuration     valid"), "{output:?}");
}

#[test]
fn check_still_tests_one_server_if_the_other_is_down() {
    let world = World::new();
    let nowhere = format!("amqp://app:{PASSWORD}@127.0.0.1:1/%2F");
    let told = Told::by(&[], &servers_env(&world.database.url, &nowhere));
    told.ends(69)
        .is("broker", "error", &["127.0.0.1:1", "refused", "is it running?", "AMQP_URL"])
        .is("indexes", "ok", &[])
        .lacks("alarms");
    let nowhere = format!("postgres://app:{PASSWORD}@127.0.0.1:1/app");
    let told = Told::by(&[], &servers_env(&nowhere, &world.amqp_url));
    told.ends(69)
        .is("database", "error", &["127.0.0.1:1", "refused", "is it running?", "DATABASE_URL"])
        .is("alarms", "ok", &[])
        .lacks("table");
}

#[test]
fn check_gives_up_on_silent_servers_after_open_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let (database, broker) =
        (format!("postgres://u:{PASSWORD}@{address}/d"), format!("amqp://u:{PASSWORD}@{address}"));
    let began = Instant::now();
    let told = Told::by(&["--open-timeout", "1s"], &servers_env(&database, &broker));
    told.ends(69).is("database", "error", &["longer than open_timeout 1s"]);
    told.is("broker", "error", &["longer than open_timeout 1s"]);
    assert!(began.elapsed() < DEADLINE / 2);
}

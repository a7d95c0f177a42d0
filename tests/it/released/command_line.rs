//! The command line may gain flags, fields and metrics, and keeps all that `surface.json` lists.

use std::collections::BTreeSet;

use serde_json::Value;

use super::releases::{snapshot, world};
use crate::harness::{Output, Proc, wait_until};
use crate::monitoring::{Response, address, get};
use crate::world::{DEADLINE, OUTBOXD, World};

const COMMANDS: [&str; 17] = [
    "init", "check", "run", "once", "enqueue", "status", "list", "show", "retry", "skip", "purge", "config",
    "audit", "replay", "adopt", "alerts", "declare",
];

/// Returns the entries in this `part` of `surface.json`.
fn promised(part: &str) -> BTreeSet<String> {
    let surface: Value = serde_json::from_str(&snapshot("surface.json")).unwrap();
    serde_json::from_value(surface[part].clone()).unwrap()
}

/// Asserts that `found` has every entry in this `part` of `surface.json`.
fn holds(part: &str, found: &BTreeSet<String>) {
    let promised = promised(part);
    let gone: Vec<_> = promised.difference(found).collect();
    assert!(promised.len() > 5 && gone.is_empty(), "in surface.json, but gone: {gone:#?}");
}

fn run(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    Proc::run(OUTBOXD, arguments, environment, DEADLINE)
}

/// Describes the flag in an entry of `--help`: its spelling, whether it takes a value, and its variable.
fn flag(entry: &str) -> Option<String> {
    let entry = entry.split_whitespace().collect::<Vec<_>>().join(" ");
    let (names, rest) = entry.split_at(entry.find("--")?);
    let end = rest.find(|c: char| c != '-' && !c.is_ascii_alphanumeric()).unwrap_or(rest.len());
    let (long, rest) = rest.split_at(end);
    let takes = match rest.trim_start_matches("...") {
        rest if rest.starts_with(" <") => "a value",
        rest if rest.starts_with(" [<") => "perhaps a value",
        _ => "no value",
    };
    // The default and the variable are in brackets at the end.
    let brackets = rest.rsplit_once('[').and_then(|(_, rest)| rest.split_once(']'));
    let last = brackets.and_then(|(inside, _)| inside.rsplit("; ").next());
    let variable = last.filter(|it| it.starts_with("OUTBOXD_") || ["DATABASE_URL", "AMQP_URL"].contains(it));
    let or = variable.map_or(String::new(), |name| format!(", or {name}"));
    Some(format!("{names}{long} takes {takes}{or}"))
}

#[test]
fn every_released_flag_and_variable_still_exists() {
    let mut found = BTreeSet::new();
    for command in COMMANDS {
        let help = run(&[command, "--help"], &[]).stdout;
        // An entry begins with its flag; what is indented further belongs to it.
        let entries = help.replace("\n      -", "\n\0-").replace("\n  -", "\n\0-");
        found.extend(entries.split('\0').skip(1).filter_map(flag).map(|it| format!("{command} {it}")));
    }
    holds("flags", &found);
}

#[test]
fn released_exit_codes_that_need_no_server_are_unchanged() {
    let urls = [("DATABASE_URL", "postgres://u@127.0.0.1:1/d"), ("AMQP_URL", "amqp://127.0.0.1:1")];
    let short = [("OUTBOXD_OPEN_TIMEOUT", "1s"), ("OUTBOXD_GRACE", "1s")];
    let down = [urls, short].concat();
    let cases: [(&str, &[&str], &[_]); 10] = [
        ("--version", &["--version"], &[]),
        ("no command", &[], &[]),
        ("unknown flag", &["run", "--nope"], &[]),
        ("no configuration", &["once"], &[]),
        ("unknown variable", &["once"], &[&down[..], &[("OUTBOXD_NOPE", "1")]].concat()),
        ("wrong value", &["once", "--workers", "0"], &down),
        ("no server", &["once"], &down),
        ("check without a server", &["check"], &down),
        ("alerts without a server", &["alerts"], &down),
        ("init --print", &["init", "--print"], &[]),
    ];
    let found = cases.map(|(name, arguments, environment)| {
        format!("{name}: exit {}", run(arguments, environment).code.unwrap())
    });
    holds("codes", &BTreeSet::from(found));
}

/// Every field of a JSON value, and its type where it is not null: `events[].id` and `events[].id: number`.
pub(super) fn fields(value: &Value, at: &str, found: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Null => None,
        Value::Bool(_) => Some("boolean"),
        Value::Number(_) => Some("number"),
        Value::String(_) => Some("string"),
        Value::Array(_) => Some("array"),
        Value::Object(_) => Some("object"),
    };
    if !at.is_empty() {
        found.insert(at.into());
        found.extend(kind.map(|kind| format!("{at}: {kind}")));
    }
    for (key, inner) in value.as_object().into_iter().flatten() {
        let dot = if at.is_empty() { "" } else { "." };
        fields(inner, &format!("{at}{dot}{key}"), found);
    }
    for inner in value.as_array().into_iter().flatten() {
        fields(inner, &format!("{at}[]"), found);
    }
}

/// Collects the exit codes, JSON fields and metrics of commands that run against real servers.
struct Shown {
    world: World,
    found: BTreeSet<String>,
}

impl Shown {
    /// Runs a command, and notes its exit code and the fields of its JSON under this name.
    fn tell(&mut self, name: &str, arguments: &[&str]) -> String {
        let output = run(arguments, &self.environment());
        // A command that fails must say why, and not only show in the fields that later commands then lack.
        let exit = format!("{name}: exit {}", output.code.unwrap());
        assert!(promised("served").contains(&exit), "not in surface.json: {exit}: {output:?}");
        self.found.insert(exit);
        if arguments.contains(&"--json") || arguments[0] == "show" {
            match serde_json::from_str(&output.stdout) {
                Ok(document) => {
                    let mut found = BTreeSet::new();
                    fields(&document, "", &mut found);
                    self.found.extend(found.iter().map(|field| format!("{name}: {field}")));
                }
                Err(_) => drop(self.found.insert(format!("{name}: no JSON"))),
            }
        }
        output.stdout
    }

    fn environment(&self) -> [(&str, &str); 5] {
        [
            ("DATABASE_URL", &self.world.database.url),
            ("AMQP_URL", &self.world.amqp_url),
            ("OUTBOXD_MIN_AGE", "0s"),
            ("OUTBOXD_MAX_FAILURES", "1"),
            ("OUTBOXD_INTERVAL", "200ms"),
        ]
    }

    /// Starts a relay, and records its HTTP endpoints, its metrics and the field names of its first log line.
    fn watch(&mut self) {
        let flags = ["run", "--metrics-addr", "127.0.0.1:0"];
        let mut relay = Proc::spawn(OUTBOXD, &flags, &self.environment());
        let started = relay.wait_for_line("msg=started", DEADLINE);
        let keys = started.split(' ').filter_map(|pair| pair.split_once('=')).map(|(key, _)| key);
        self.found.extend(keys.map(|key| format!("log key {key}")));
        let address = address(&mut relay);
        // Some metrics exist only after the first poll.
        let metrics = wait_until("the metrics of a poll", DEADLINE, || {
            Some(get(address, "/metrics").body).filter(|text| text.contains("\noutboxd_backlog_events{"))
        });
        for path in ["/", "/healthz", "/readyz", "/metrics"] {
            let Response { head, .. } = wait_until(&format!("{path} is well"), DEADLINE, || {
                Some(get(address, path)).filter(|it| it.status == 200)
            });
            let kind = head.lines().find_map(|it| it.strip_prefix("Content-Type: ")).unwrap();
            self.found.insert(format!("GET {path}: 200 {kind}"));
        }
        for line in metrics.lines() {
            if let Some(metric) = line.strip_prefix("# TYPE ") {
                self.found.insert(format!("metric {metric}"));
            } else if let Some((name, rest)) = line.split_once('{') {
                let labels = rest.split('}').next().unwrap_or_default().split(',');
                let labels = labels.filter_map(|it| it.split_once('=')).map(|(label, _)| label);
                self.found.extend(labels.map(|label| format!("metric {name} label {label}")));
            }
        }
        relay.signal("TERM");
        self.found.insert(format!("run after SIGTERM: exit {}", relay.wait(DEADLINE).code.unwrap()));
    }
}

/// This test runs over twenty commands, and waits for the broker to refuse a login.
mod slow {
    use super::*;

    #[test]
    fn released_json_fields_metrics_and_exit_codes_are_unchanged_with_real_servers() {
        let mut shown = Shown { world: world(), found: BTreeSet::new() };
        shown.tell("status without a table", &["status"]);
        shown.tell("alerts without a table", &["alerts"]);
        shown.tell("init", &["init"]);
        shown.tell("init again", &["init"]);
        shown.tell("init --notify", &["init", "--notify"]);
        shown.tell("init --inbox", &["init", "--inbox"]);

        let enqueue = ["enqueue", "nobody.wants", "{}", "--ordering-key", "k"];
        let more = ["--headers", r#"{"a": 1}"#, "--expires-in", "1h"];
        let event = shown.tell("enqueue", &[&enqueue[..], &more].concat());
        let event = event.trim_end();
        let more = ["--delay", "1h", "--exchange", "", "--routing-key", "x"];
        shown.tell("enqueue later", &[&enqueue[..], &more].concat());
        shown.tell("alerts quiet", &["alerts"]);
        shown.tell("enqueue too much", &["enqueue", &"x".repeat(300)]);

        shown.tell("once --dry-run", &["once", "--dry-run"]);
        shown.tell("once refused", &["once", "--json"]);
        shown.tell("once idle", &["once", "--json", "--max-duration", "1h", "--max-events", "5"]);
        shown.tell("status --json", &["status", "--json"]);
        shown.tell("alerts --json", &["alerts", "--json"]);
        shown.tell("check --json", &["check", "--json"]);
        shown.tell("list", &["list", "--json", "--limit", "1"]);
        shown.tell("show", &["show", event, "--json", "--payload"]);
        shown.world.configure("[[route]]\nevent_type = '*'\nexchange = ''\nheaders = { source = 'shop' }");
        let config = shown.world.config_path().to_owned();
        shown.tell("show with a route", &["show", event, "--json", "--payload", "--config", &config]);
        shown.tell("show nothing", &["show", "99999999"]);
        shown.tell("retry --dry-run", &["retry", "--status", "dead", "--dry-run", "--json"]);
        shown.tell("retry", &["retry", "--id", event, "--json", "--rate", "5"]);
        shown.tell("skip", &["skip", "--id", event, "--json", "--reason", "by hand"]);
        shown.tell("skip nothing said", &["skip"]);
        shown.tell("purge", &["purge", "--older-than", "0s", "--json"]);
        shown.tell("purge nothing", &["purge", "--id", "99999999", "--older-than", "0s", "--json"]);

        shown.watch();
        shown.world.amqp_url = shown.world.amqp_url.replace("//guest:guest@", "//guest:wrong@");
        assert!(shown.world.amqp_url.contains("wrong"));
        shown.tell("wrong password", &["once"]);
        holds("served", &shown.found);
    }
}

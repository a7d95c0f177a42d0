//! The commands, variables and probes of the Dockerfile, `compose.yaml` and `kubernetes.yaml` work with the binary.
//!
//! No container engine runs here. The files are read line by line, so they have to write a command as a JSON array.

use std::fs;

use serde_json::Value;

use crate::harness::{Proc, Servers, wait_until};
use crate::monitoring::{address, get};
use crate::world::{DEADLINE, OUTBOXD, World, start_shell};

/// A container has its port to itself. The tests share the machine's ports.
const FREE_PORT: (&str, &str) = ("OUTBOXD_METRICS_ADDR", "127.0.0.1:0");

fn read(file: &str) -> String {
    fs::read_to_string(format!("packaging/{file}")).unwrap()
}

/// Returns the rest of the first line that begins with `key`.
fn value<'a>(text: &'a str, key: &str) -> &'a str {
    let rest = text.lines().find_map(|line| line.trim_start().strip_prefix(key));
    rest.unwrap_or_else(|| panic!("no {key} in:\n{text}")).trim()
}

/// Returns the lines that are indented below the first line `key`, without comments.
fn block(text: &str, key: &str) -> String {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let mut lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let head = lines.find(|line| line.trim() == key).unwrap_or_else(|| panic!("no {key} in:\n{text}"));
    lines.take_while(|line| indent(line) > indent(head)).collect::<Vec<_>>().join("\n")
}

fn words(json: &str) -> Vec<String> {
    serde_json::from_str(json).unwrap_or_else(|error| panic!("{json}: {error}"))
}

/// Starts a container's command without its init process, and with the binary under test in its `PATH`.
fn start(entrypoint: &str, arguments: &str, environment: &[(&str, &str)]) -> Proc {
    let command = [words(entrypoint), words(arguments)].concat();
    let command: Vec<&str> = command.iter().map(String::as_str).collect();
    let ["tini", "--", program, arguments @ ..] = &command[..] else {
        panic!("no init process: {command:?}")
    };
    start_shell(program, arguments, &[environment, &[FREE_PORT]].concat())
}

/// Expects valid settings, a relay that others can reach at `port` over IPv4 and IPv6, and one that stops before it is killed.
fn verify_settings(environment: &[(&str, &str)], port: &str, killed_after: &str) {
    let output = Proc::run(OUTBOXD, &["config", "--json"], environment, DEADLINE);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{output:?}");
    let config: Value = serde_json::from_str(&output.stdout).unwrap();
    let setting = |name: &str| config["settings"][name]["value"].as_str().unwrap();
    assert_eq!(setting("metrics_addr"), format!("[::]:{port}"));
    let duration = |text| humantime::parse_duration(text).unwrap();
    assert!(duration(setting("grace")) < duration(killed_after), "{config}");
}

fn publishes_and_stops(world: &mut World, mut relay: Proc) {
    let queue = world.queue();
    assert_eq!(world.outboxd(&["enqueue", &queue]).code, Some(0));
    world.wait_for_published_by(&relay, 1);
    relay.signal("TERM");
    assert_eq!(relay.wait(DEADLINE).code, Some(0));
}

#[test]
fn the_compose_service_creates_the_table_becomes_healthy_and_publishes() {
    let service = block(&read("compose.yaml"), "outboxd:");
    let variables = block(&service, "environment:");
    let pairs = variables.lines().map(|line| line.trim().split_once(": ").unwrap());
    let environment: Vec<_> = pairs.map(|(name, text)| (name, text.trim_matches('"'))).collect();
    let ports = words(value(&service, "ports:"));
    let (_, port) = ports[0].rsplit_once(':').unwrap();
    verify_settings(&environment, port, value(&service, "stop_grace_period:"));

    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    // Compose reads `$$` as one dollar sign.
    let entrypoint = value(&service, "entrypoint:").replace("$$", "$");
    let mut relay =
        start(&entrypoint, value(&service, "command:"), &[&environment[..], &world.env()].concat());
    let free_port = address(&mut relay).port();
    let check = words(&value(&service, "test:").replace(&format!("/{port} "), &format!("/{free_port} ")));
    let check: Vec<&str> = check.iter().map(String::as_str).collect();
    let ["CMD", program, arguments @ ..] = &check[..] else { panic!("no command: {check:?}") };
    wait_until("the health check succeeds", DEADLINE, || {
        (Proc::run(program, arguments, &[], DEADLINE).code == Some(0)).then_some(())
    });
    publishes_and_stops(&mut world, relay);
}

#[test]
fn a_relay_configured_as_in_the_kubernetes_manifest_passes_its_probes_and_publishes() {
    let (manifest, dockerfile) = (read("kubernetes.yaml"), read("Dockerfile"));
    let mut world = World::new();
    let root = tempfile::tempdir().unwrap();
    let in_root = |path: &str| format!("{}{path}", root.path().display());
    let mount = |volume: &str, file: &str, text: &str| {
        let folder = in_root(value(&block(&manifest, &format!("- name: {volume}")), "mountPath:"));
        fs::create_dir_all(&folder).unwrap();
        fs::write(format!("{folder}/{file}"), format!("{text}\n")).unwrap();
    };
    mount("configuration", "outboxd.toml", &block(&manifest, "outboxd.toml: |"));
    mount("urls", "database_url", &world.database.url);
    mount("urls", "amqp_url", &world.amqp_url);

    let mut variables = Vec::new();
    for entry in block(&manifest, "env:").split("- ").skip(1) {
        let text = value(entry, "value:").trim_matches('"');
        let text = if text.starts_with('/') { in_root(text) } else { text.to_owned() };
        variables.push((value(entry, "name:").to_owned(), text));
    }
    let environment: Vec<_> = variables.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
    let killed_after = format!("{}s", value(&manifest, "terminationGracePeriodSeconds:"));
    verify_settings(&environment, value(&manifest, "containerPort:"), &killed_after);

    let mut relay = start(value(&dockerfile, "ENTRYPOINT"), value(&manifest, "args:"), &environment);
    let addr = address(&mut relay);
    for probe in ["livenessProbe:", "readinessProbe:"] {
        let probe = block(&manifest, probe);
        assert_eq!(value(&probe, "port:"), value(&block(&manifest, "ports:"), "- name:"));
        wait_until(&probe, DEADLINE, || (get(addr, value(&probe, "path:")).status == 200).then_some(()));
    }
    publishes_and_stops(&mut world, relay);
}

#[test]
fn the_kubernetes_manifest_has_the_same_command_and_user_as_the_dockerfile() {
    let (manifest, dockerfile) = (read("kubernetes.yaml"), read("Dockerfile"));
    assert_eq!(value(&manifest, "args:"), value(&dockerfile, "CMD"));
    let user = format!("{}:{}", value(&manifest, "runAsUser:"), value(&manifest, "runAsGroup:"));
    assert_eq!(user, value(&dockerfile, "USER"));
}

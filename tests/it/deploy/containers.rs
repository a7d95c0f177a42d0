//! The commands, variables and probes of the Dockerfile, `compose.yaml` and `kubernetes.yaml` work with the binary.
//!
//! No container engine runs here. The files are read line by line, so they have to write a command as a JSON array.

use std::fs;

use serde_json::Value;

use super::alarm;
use crate::alerts::recipe::uptime_service;
use crate::harness::{Output, Proc, Servers, manual, wait_until};
use crate::monitoring::{address, get};
use crate::world::{DEADLINE, OUTBOXD, World, run_in_shell, shell_word, start_shell};

const PAGE: &str = include_str!("../../../docs/containers.md");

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

/// Returns the services of `compose.yaml` without the lines that only its development servers need.
fn pasted(service: &str) -> String {
    let file = read("compose.yaml");
    let kept = file.lines().filter(|line| !line.ends_with("# only here"));
    block(&Vec::from_iter(kept).join("\n"), service)
}

fn variables_of(service: &str) -> Vec<(String, String)> {
    let pair = |line: &str| {
        let (name, text) = line.trim().split_once(": ").unwrap();
        (name.to_owned(), text.trim_matches('"').to_owned())
    };
    block(service, "environment:").lines().map(pair).collect()
}

fn borrowed(variables: &[(String, String)]) -> Vec<(&str, &str)> {
    variables.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect()
}

/// Runs the service's health check against the relay at `port`. Docker gives a container its client's proxy.
fn health_check(service: &str, port: u16) -> Output {
    let check = words(&value(service, "test:").replace(":9790/", &format!(":{port}/")));
    let check: Vec<&str> = check.iter().map(String::as_str).collect();
    let ["CMD", program, arguments @ ..] = &check[..] else { panic!("no command: {check:?}") };
    Proc::run(program, arguments, &[("http_proxy", "http://127.0.0.1:1")], DEADLINE)
}

#[test]
fn the_pasted_service_waits_for_its_database_and_its_table_and_says_why_it_is_unhealthy() {
    let (service, dockerfile) = (pasted("outboxd: &outboxd"), read("Dockerfile"));
    let variables = variables_of(&service);
    verify_settings(&borrowed(&variables), "9790", value(&service, "stop_grace_period:"));

    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    let database = world.proxy_database();
    database.refuse(true);
    let entrypoint = value(&dockerfile, "ENTRYPOINT");
    let mut relay =
        start(entrypoint, value(&dockerfile, "CMD"), &[&borrowed(&variables)[..], &world.env()].concat());
    let port = address(&mut relay).port();
    let is_unhealthy_with = |reason: &str| {
        wait_until(reason, DEADLINE, || {
            Some(health_check(&service, port)).filter(|it| it.code != Some(0) && it.stdout.contains(reason))
        })
    };
    is_unhealthy_with("is it running?");
    database.refuse(false);
    is_unhealthy_with("outboxd init");
    let table = world.client.query_one("select to_regclass('event_outbox')::text", &[]).unwrap();
    assert_eq!(table.get::<_, Option<String>>(0), None);

    let init = block(&read("compose.yaml"), "init:");
    assert_eq!(start(entrypoint, value(&init, "command:"), &world.env()).wait(DEADLINE).code, Some(0));
    wait_until("the health check succeeds", DEADLINE, || {
        (health_check(&service, port).code == Some(0)).then_some(())
    });
    publishes_and_stops(&mut world, relay);
}

/// Only an engine can show what these keys do, so this test keeps them as they have worked there.
#[test]
fn the_pasted_services_restart_scale_and_run_nothing_before_a_command() {
    let (relay, alarm) = (pasted("outboxd: &outboxd"), pasted("alarm:"));
    for key in ["entrypoint:", "command:", "depends_on:", "ports:", "profiles:"] {
        assert!(!relay.contains(key), "{key}");
    }
    assert_eq!(value(&relay, "restart:"), "unless-stopped");
    assert!(humantime::parse_duration(value(&relay, "start_period:")).unwrap().as_secs() >= 300);
    assert!(value(&read("compose.yaml"), "#volumes:").contains(":/etc/outboxd:"), "mount the folder");
    assert!(value(&alarm, "<<:") == "*outboxd" && !alarm.contains("profiles:"), "{alarm}");
    assert!(!alarm.contains("disable"), "up --wait fails on a disabled health check");
    // Our own file must start without the URL of an uptime service.
    assert!(block(&read("compose.yaml"), "alarm:").contains("profiles:"));
}

#[test]
fn the_manuals_commands_for_the_table_print_a_migration_and_log_in_as_the_owner() {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("owner_url"), format!("{}\n", world.database.url)).unwrap();
    fs::write(folder.path().join("database_url"), "postgres://relay@127.0.0.1:1/app").unwrap();
    let run = |line: &str| {
        let line = format!("cd {} && {line}", shell_word(folder.path().to_str().unwrap()));
        let output = run_in_shell(&line, &[("DATABASE_URL_FILE", "database_url")]);
        assert_eq!(output.code, Some(0), "{line}: {output:?}");
        output.stdout
    };
    let prefix = "docker compose run --rm -T ";
    let commands = PAGE.lines().filter(|line| line.trim_start_matches("sql=$(").starts_with(prefix));
    let [print, init, declare] = &Vec::from_iter(commands.map(|line| line.replacen(prefix, "", 1)))[..]
    else {
        panic!("three commands")
    };
    run(print);
    world.sql(&fs::read_to_string(folder.path().join("outbox.sql")).unwrap());
    let manifest = read("kubernetes.yaml");
    for line in [&init.replace("-e ", "env "), value(&manifest, r#"#   kubectl exec -i "$pod" --"#)] {
        assert!(run(line).contains("is complete already"), "{line}");
    }
    // A user without secret files has the relay's URL in a variable.
    let beside_variable = format!("DATABASE_URL=$(cat database_url) {}", init.replace("-e ", "env "));
    assert!(run(&beside_variable).contains("is complete already"));

    let queue = crate::harness::unique("billing");
    fs::write(folder.path().join("admin_url"), &world.amqp_url).unwrap();
    world.configure(&format!("[[queue]]\nname = '{queue}'"));
    run(&format!(
        "OUTBOXD_CONFIG={} {}",
        world.config_path(),
        declare.replacen("-e ", "env ", 1).replace("-e ", "")
    ));
    assert_eq!(world.broker.queue_len(&queue), 0);
}

/// The page's services take their URLs and most settings from files, so only their variables differ.
#[test]
fn the_page_prints_the_services_of_the_compose_file() {
    let (compose, printed) = (read("compose.yaml"), manual::block(PAGE, "yaml"));
    for service in ["outboxd: &outboxd", "alarm:"] {
        let is_shared = |line: &&str| {
            let is_variable = line.trim_start().starts_with(char::is_uppercase);
            !is_variable && !line.is_empty() && !line.ends_with("# only here") && !line.contains("context:")
        };
        let on_page = block(printed, service);
        for line in block(&compose, service).lines().filter(is_shared) {
            assert!(on_page.lines().any(|printed| printed == line), "the page lacks: {line}");
        }
    }
}

#[test]
fn the_variables_of_the_pages_service_lead_to_its_mounted_files() {
    let (world, root) = (World::new(), tempfile::tempdir().unwrap());
    let in_root = |path: &str| format!("{}{path}", root.path().display());
    for (folder, file, text) in [
        ("/etc/outboxd", "outboxd.toml", "interval = '7s'"),
        ("/run/secrets", "database_url", &world.database.url),
        ("/run/secrets", "amqp_url", &world.amqp_url),
    ] {
        fs::create_dir_all(in_root(folder)).unwrap();
        fs::write(in_root(&format!("{folder}/{file}")), text).unwrap();
    }
    let mut variables = variables_of(&block(manual::block(PAGE, "yaml"), "outboxd: &outboxd"));
    for (_, value) in variables.iter_mut().filter(|(_, value)| value.starts_with('/')) {
        *value = in_root(value);
    }

    let config = Proc::run(OUTBOXD, &["config"], &borrowed(&variables), DEADLINE).stdout;
    assert!(config.contains("7s") && config.contains("[::]:9790"), "{config}");
    assert_eq!(Proc::run(OUTBOXD, &["status"], &borrowed(&variables), DEADLINE).code, Some(0));
}

#[test]
fn a_relay_configured_as_in_the_kubernetes_manifest_passes_its_probes_publishes_and_has_an_alarm() {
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
    let (uptime_url, calls) = uptime_service();
    mount("urls", "uptime_url", &uptime_url);

    let mut variables = Vec::new();
    for entry in block(&manifest, "env: &env").split("- ").skip(1) {
        let text = value(entry, "value:").trim_matches('"');
        let text = if text.starts_with('/') { in_root(text) } else { text.to_owned() };
        variables.push((value(entry, "name:").to_owned(), text));
    }
    let environment = borrowed(&variables);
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

    let container = block(&manifest, "- name: alarm");
    assert_eq!([value(&container, "env:"), value(&container, "volumeMounts:")], ["*env", "*mounts"]);
    let _alarm = alarm::Alarm::start(&[], &environment);
    calls.recv_timeout(DEADLINE).unwrap();
}

#[test]
fn both_files_run_the_alarm_that_the_image_has() {
    let (manifest, compose) = (read("kubernetes.yaml"), pasted("alarm:"));
    for command in [value(&manifest, "command:"), value(&compose, "entrypoint:")] {
        assert_eq!(words(command), ["tini", "--", "outboxd-alarm"]);
    }
    let dockerfile = read("Dockerfile");
    assert!(
        dockerfile.contains(" /src/packaging/outboxd-alarm /usr/local/bin/") && dockerfile.contains(" curl ")
    );
    assert!(fs::read_to_string(".dockerignore").unwrap().contains("\n!packaging/outboxd-alarm\n"));
}

#[test]
fn the_kubernetes_manifest_has_the_same_command_and_user_as_the_dockerfile() {
    let (manifest, dockerfile) = (read("kubernetes.yaml"), read("Dockerfile"));
    assert_eq!(value(&manifest, "args:"), value(&dockerfile, "CMD"));
    let user = format!("{}:{}", value(&manifest, "runAsUser:"), value(&manifest, "runAsGroup:"));
    assert_eq!(user, value(&dockerfile, "USER"));
}

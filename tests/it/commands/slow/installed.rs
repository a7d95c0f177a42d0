//! Commands that are given no settings use those of the packaged service. Each run has an `/etc` of its own.

use crate::alerts::recipe::{job_of, system_log, uptime_service};
use crate::commands::{Folder, PASSWORD, no_broker, no_database};
use crate::harness::{Output, manual};
use crate::world::{DEADLINE, OUTBOXD, World, start_shell};

pub(super) const FILE: &str = "outboxd/outboxd.toml";
const SHOP: &str = "/etc/outboxd/shop.toml";
const DEPLOY: &str = include_str!("../../../../docs/deploy.md");
const RUNNING: &str = include_str!("../../../../docs/running.md");

/// This script also hides the units of an installed package. It drops all capabilities, so that file modes also apply
/// to root.
const WITH_OWN_ETC: &str = r#"
    [ "$OUTBOXD_CONFIG" ] || unset OUTBOXD_CONFIG
    mount -t tmpfs none /usr/lib/systemd/system &&
    mount --bind "$0" /etc &&
    exec setpriv --bounding-set=-all --inh-caps=-all "$@""#;

pub(super) fn ends(etc: &Folder, code: i32, arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    program_ends(etc, code, &[&[OUTBOXD], arguments].concat(), environment)
}

/// Works like [`ends`], for a command line in which `outboxd` is the binary under test.
fn line_ends(etc: &Folder, code: i32, line: &str) -> Output {
    program_ends(etc, code, &["sh", "-c", line], &[("no_proxy", "127.0.0.1")])
}

fn program_ends(etc: &Folder, code: i32, command: &[&str], environment: &[(&str, &str)]) -> Output {
    let output = on_machine(etc, command, environment);
    assert_eq!(output.code, Some(code), "{command:?} {environment:?}: {output:?}");
    output
}

/// Runs a program with this `/etc`.
pub(super) fn on_machine(etc: &Folder, command: &[&str], environment: &[(&str, &str)]) -> Output {
    let namespace = ["--map-root-user", "--mount", "sh", "-c", WITH_OWN_ETC, &etc.path("")];
    let environment = [&[("OUTBOXD_CONFIG", "")], environment].concat();
    let output = start_shell("unshare", &[&namespace, command].concat(), &environment).wait(DEADLINE);
    assert!(!format!("{output:?}").contains(PASSWORD), "{output:?}");
    output
}

pub(super) fn install(database_url: &str, amqp_url: &str) -> Folder {
    let etc = Folder::new();
    etc.write(FILE, "table = 'packaged'\nmin_age = '0s'");
    etc.write("credstore/outboxd.database_url", database_url);
    etc.write("credstore/outboxd.amqp_url", amqp_url);
    etc
}

#[test]
fn commands_without_settings_use_the_packaged_files_and_name_them() {
    let world = World::new();
    let (etc, queue) = (install(&world.database.url, &world.amqp_url), world.queue());
    for command in [&["init"][..], &["enqueue", &queue], &["list"], &["once"], &["check"], &["status"]] {
        let told = ends(&etc, 0, command, &[("PGPASSWORD", ""), ("PGDATA", "/x")]).stderr;
        assert!(told.contains("/etc/outboxd/outboxd.toml, /etc/credstore/outboxd.database_url"), "{told}");
    }
    assert_eq!(world.arrivals(&queue).len(), 1);
    let alerts = ends(&etc, 0, &["alerts"], &[]);
    assert_eq!(alerts.stdout + &alerts.stderr, "", "cron mails every line");

    // A demand for TLS names no other database, so it applies to the package's URL.
    assert!(ends(&etc, 78, &["list"], &[("PGREQUIRESSL", "1")]).stderr.contains("does not support TLS"));

    // An instance of the template unit has its own configuration file and its own credentials.
    etc.write("outboxd/shop.toml", "table = 'packaged'");
    let of_instance = ["list", "--config", "/etc/outboxd/shop.toml"];
    ends(&etc, 78, &of_instance, &[]);
    etc.write("credstore/outboxd.shop.database_url", &world.database.url);
    assert!(ends(&etc, 0, &of_instance, &[]).stdout.contains(&queue));

    // As in the service, the file overrides the credential store, which then need not be readable.
    etc.write(FILE, &format!("database_url = '{}'", world.database.url));
    etc.set_mode("credstore/outboxd.database_url", 0);
    etc.write(
        "default/outboxd",
        &format!("#OUTBOXD_WINDOW=1\nLANG=C\nOUTBOXD_TABLE=other\nAMQP_URL={}", no_broker()),
    );
    let told = ends(&etc, 0, &["list"], &[]).stderr;
    assert!(
        told.contains("/etc/default/outboxd: the service gets OUTBOXD_TABLE from")
            && !told.contains("credstore"),
        "{told}"
    );
}

#[test]
fn an_empty_variable_never_leads_to_the_packaged_outbox() {
    let mut world = World::new();
    let etc = install(&world.database.url, &world.amqp_url);
    etc.write(FILE, "");
    world.insert("t", "{}");
    for name in ["OUTBOXD_CONFIG", "DATABASE_URL_FILE", "AMQP_URL_FILE", "PGHOST", "PGDATABASE"] {
        for command in ["skip --all", "once", "alerts"] {
            let told = line_ends(&etc, 78, &format!("{name}= outboxd {command}")).stderr;
            assert!(
                told.contains(&format!("{name}: is empty")) && told.contains("packaged service"),
                "{told}"
            );
        }
    }
    line_ends(&etc, 78, "DATABASE_URL_FILE= outboxd skip --all --config /etc/outboxd/outboxd.toml");
    assert_eq!(world.count("WAITING"), 1);
    line_ends(&etc, 0, "outboxd skip --all");
    assert_eq!(world.count("SKIPPED"), 1);
}

#[test]
fn the_command_in_an_alert_works_on_a_machine_with_only_the_cron_recipe() {
    let (mut world, etc) = (World::new(), Folder::new());
    etc.write(FILE, "interval = '1m'");
    etc.write("outboxd/database_url", &world.database.url);
    etc.write("outboxd/amqp_url", &world.amqp_url);
    world.insert_with("order.paid", "{}", "status", "'DEAD'");
    let crontab = manual::block(manual::section(RUNNING, "From cron"), "text");
    let variables = Vec::from_iter(crontab.lines().filter_map(|line| line.split_once('=')));
    let mail = ends(&etc, 75, &["alerts"], &variables).stdout;
    let (command, _) = mail.split_once("see: ").unwrap().1.split_once(';').unwrap();
    for line in [command, "outboxd list"] {
        assert!(line_ends(&etc, 0, line).stdout.contains("order.paid"), "{line}");
    }

    // Cron's user may not read the credential store, and does not need it.
    etc.write("credstore/outboxd.database_url", &no_database());
    etc.set_mode("credstore", 0);
    ends(&etc, 0, &["list"], &[]);
    etc.set_mode("credstore", 0o700);

    // The service's URL comes before cron's, and a given URL before both.
    ends(&etc, 69, &["list"], &[]);
    ends(&etc, 0, &["list", "--config", "/etc/outboxd/outboxd.toml"], &world.env());
}

#[test]
fn an_instance_gets_its_own_urls_by_any_path_and_never_those_of_another_relay() {
    let world = World::new();
    let etc = install(&world.database.url, &world.amqp_url);
    etc.write("outboxd/database_url", &world.database.url);
    etc.write("outboxd/old/shop.toml", "");
    std::os::unix::fs::symlink("old/shop.toml", etc.path("outboxd/shop.toml")).unwrap();
    let lines = [
        "cd /etc/outboxd && outboxd list --config shop.toml",
        "cd /etc/credstore && OUTBOXD_CONFIG=../outboxd/shop.toml outboxd list",
    ];
    for line in lines {
        assert!(line_ends(&etc, 78, line).stderr.contains("database_url: missing"), "{line}");
    }
    etc.write("credstore/outboxd.shop.database_url", &world.database.url);
    for line in lines {
        assert!(line_ends(&etc, 0, line).stderr.contains("outboxd.shop.database_url"), "{line}");
    }
    line_ends(&etc, 78, "cd /etc/outboxd/old && outboxd list --config shop.toml");
    let told = line_ends(&etc, 0, "cd /etc/outboxd && outboxd init --config outboxd.toml").stderr;
    assert!(told.contains("/etc/credstore/outboxd.database_url"), "{told}");
}

#[test]
fn a_command_stops_for_the_variables_of_its_own_instance_until_they_are_exported() {
    let etc = install(&no_database(), &no_broker());
    etc.write("outboxd/shop.toml", "");
    etc.write("default/outboxd", "OUTBOXD_TABLE=main_outbox");
    let told = |code, variables| ends(&etc, code, &["init", "--print", "--config", SHOP], variables).stderr;
    assert_eq!(told(0, &[]), "");
    etc.write("default/outboxd-shop", "OUTBOXD_TABLE=shop_outbox");
    let error = told(78, &[]);
    assert!(
        error.contains("/etc/default/outboxd-shop: the service gets OUTBOXD_TABLE") && error.contains(SHOP),
        "{error}"
    );
    assert_eq!(told(0, &[("OUTBOXD_TABLE", "shop_outbox")]), "");
}

#[test]
fn a_variable_of_the_service_stops_only_the_commands_that_would_change_events_without_it() {
    let mut world = World::new();
    let etc = install(&world.database.url, &world.amqp_url);
    etc.write(FILE, "retention = '7d'");
    world.insert("t", "{}");
    for (variables, command, code) in [
        ("OUTBOXD_TABLE=mails", "skip --all", 78),
        ("OUTBOXD_TABLE=mails", "check", 78),
        ("PGOPTIONS=-csearch_path=mails", "skip --all", 78),
        ("OUTBOXD_RETENTION=365d", "purge", 78),
        ("PGSSLMODE=require", "skip --all", 78),
        ("PGSSLMODE=disable", "purge", 0),
        ("OUTBOXD_RETENTION=365d", "purge --older-than 90d", 0),
        ("OUTBOXD_TABLE=mails", "list", 0),
        ("OUTBOXD_TABLE=mails", "purge --table event_outbox", 0),
        ("OUTBOXD_TABLE=event_outbox\nOUTBOXD_RETENTION=\"7d\"", "purge", 0),
        ("OUTBOXD_MIN_AGE=1h\nOUTBOXD_LOG_FORMAT=json\nPGAPPNAME=relay", "purge", 0),
        ("OUTBOXD_BATCH_ROWS=200", "once --dry-run", 0),
        ("DATABASE_URL_FILE=/etc/credstore/outboxd.database_url", "purge", 0),
    ] {
        etc.write("default/outboxd", variables);
        let output = ends(&etc, code, &Vec::from_iter(command.split(' ')), &[]);
        assert!(code == 0 || (output.stdout + &output.stderr).contains("/etc/default/outboxd"), "{command}");
    }
    etc.write("default/outboxd", "OUTBOXD_TABLE=mails");
    ends(&etc, 78, &["skip", "--all", "--config", "/etc/outboxd/outboxd.toml"], &world.env());
    etc.write("default/outboxd", "OUTBOXD_TABEL=mails\nPGUSER=relay\nPGOPTIONS=-cstatement_timeout=5s");
    let told = ends(&etc, 0, &["init", "--config", "/etc/outboxd/outboxd.toml"], &world.env()).stderr;
    assert!(told.contains("the service gets OUTBOXD_TABEL, PGOPTIONS, PGUSER from"), "{told}");
    assert_eq!(world.count("WAITING"), 1);
}

#[test]
fn the_manuals_alarm_for_an_instance_watches_that_instance() {
    let (main, mut shop) = (World::new(), World::new());
    let etc = install(&main.database.url, &main.amqp_url);
    etc.write(FILE, "");
    etc.write("outboxd/shop.toml", "");
    etc.write("credstore/outboxd.shop.database_url", &shop.database.url);
    etc.write("credstore/outboxd.shop.amqp_url", &shop.amqp_url);
    let ((url, calls), (_log, log_path)) = (uptime_service(), system_log());
    let section = manual::section(RUNNING, "Several outboxes");
    let flag = section.split('`').find(|code| code.starts_with("--config ")).unwrap();
    let crontab = manual::block(DEPLOY, "text").replace("--config /etc/outboxd/outboxd.toml", flag);
    let job = job_of(&crontab, &url, &log_path);
    line_ends(&etc, 0, &job);
    assert_eq!(calls.try_iter().count(), 1);
    shop.insert("order.paid", "{}");
    assert!(line_ends(&etc, 0, &job).stderr.contains("--config /etc/outboxd/shop.toml"));
    assert_eq!(calls.try_iter().count(), 0);
}

#[test]
fn a_mistake_in_a_units_copy_of_the_configuration_names_the_file_to_edit() {
    let etc = Folder::new();
    for (unit, named) in [
        ("outboxd", "/etc/outboxd/outboxd.toml"),
        ("outboxd-once@shop", SHOP),
        ("outboxd-of-another-kind", "/etc/outboxd-of-another-kind.service/outboxd.toml"),
    ] {
        etc.write(&format!("{unit}.service/outboxd.toml"), "intervall = '1s'");
        let folder = format!("/etc/{unit}.service");
        let arguments = ["once", "--config", &format!("{folder}/outboxd.toml")];
        let told = ends(&etc, 78, &arguments, &[("CREDENTIALS_DIRECTORY", &folder)]).stderr;
        assert!(told.contains(&format!("intervall in {named} line 1")), "{told}");
    }
}

#[test]
fn an_explicit_config_or_url_disables_the_packaged_settings() {
    let (database, broker) = (no_database(), no_broker());
    let etc = install(&database, &broker);
    let is_used = |flags: &[&str], environment: &[(&str, &str)]| {
        let output = on_machine(&etc, &[&[OUTBOXD, "init", "--print"], flags].concat(), environment);
        // A command that has a server and names no file stops, because the package's file may be meant.
        assert!(output.code == Some(0) || output.stderr.contains("is not read"), "{output:?}");
        output.stdout.contains("packaged")
    };
    assert!(is_used(&[], &[("OUTBOXD_WORKERS", "1")]));
    assert!(!is_used(&["--config", "/dev/null"], &[]) && !is_used(&["--database-url", &database], &[]));
    for variable in [
        ("OUTBOXD_CONFIG", "/dev/null"),
        ("DATABASE_URL", &database),
        ("DATABASE_URL", ""),
        ("AMQP_URL", &broker),
        ("AMQP_URL_FILE", &etc.write("own/amqp_url", &broker)),
        ("CREDENTIALS_DIRECTORY", &etc.path("own")),
        ("PGDATABASE", "test"),
        ("PGSERVICE", "test"),
    ] {
        assert!(!is_used(&[], &[variable]), "{variable:?}");
    }
}

#[test]
fn a_command_that_is_given_its_urls_stops_if_the_file_in_etc_has_settings() {
    let (world, etc) = (World::new(), Folder::new());
    etc.write(FILE, include_str!("../../../../packaging/outboxd.toml"));
    ends(&etc, 0, &["once"], &world.env());
    etc.write(FILE, "retention = '30d'");
    for command in ["check", "once", "alerts"] {
        let output = ends(&etc, 78, &[command], &world.env());
        assert!((output.stdout + &output.stderr).contains("OUTBOXD_CONFIG=/etc/outboxd/outboxd.toml"));
    }
    for file in ["/etc/outboxd/outboxd.toml", "/dev/null"] {
        ends(&etc, 0, &["once"], &[&world.env()[..], &[("OUTBOXD_CONFIG", file)]].concat());
        ends(&etc, 0, &["once", "--config", file], &world.env());
    }
}

#[test]
fn a_command_that_is_given_its_urls_stops_if_this_user_cannot_examine_the_file_in_etc() {
    let (mut world, etc) = (World::new(), Folder::new());
    let queue = world.queue();
    let (database, broker) = (world.database.url.clone(), world.amqp_url.clone());
    let environment = [("DATABASE_URL", &*database), ("AMQP_URL", &*broker), ("OUTBOXD_MIN_AGE", "0s")];
    etc.write(FILE, "routing_key = 'elsewhere'");
    for closed in ["outboxd", FILE] {
        world.insert(&queue, "{}");
        etc.set_mode(closed, 0);
        for command in ["check", "once", "alerts"] {
            let output = ends(&etc, 78, &[command], &environment);
            let told = output.stdout + &output.stderr;
            assert!(told.contains("cannot read") && told.contains("OUTBOXD_CONFIG=/dev/null"), "{told}");
            assert!(!told.contains("as root"), "root would get the service's URLs: {told}");
        }
        assert_eq!(world.count("WAITING"), 1);
        ends(&etc, 0, &["once"], &[&environment[..], &[("OUTBOXD_CONFIG", "/dev/null")]].concat());
        assert_eq!(world.arrivals(&queue).len(), 1);
        etc.set_mode(closed, 0o700);
    }
}

#[test]
fn a_user_who_cannot_read_the_packaged_settings_is_told_to_use_sudo() {
    let etc = install(&no_database(), &no_broker());
    for (closed, named) in [("outboxd", FILE), (FILE, FILE), ("credstore", "credstore/outboxd.database_url")]
    {
        etc.set_mode(closed, 0);
        let told = ends(&etc, 78, &["list", "--type", "order.*"], &[]).stderr;
        assert!(told.contains(&format!("/etc/{named}: this user may not")), "{told}");
        assert!(told.contains("use sudo") && !told.contains("outboxd list"), "{told}");
        let told = ends(&etc, 78, &["check", "--amqp-password-command", PASSWORD], &[]).stdout;
        assert!(told.contains("use sudo"), "{told}");
        let told = ends(&etc, 78, &["list", "--config", "/etc/outboxd/outboxd.toml"], &[]).stderr;
        assert!(told.contains("use sudo") && !told.contains("outboxd list"), "{told}");
        ends(&etc, 0, &["init", "--print"], &[]);
        etc.set_mode(closed, 0o700);
    }
    // Without the package's configuration file, the credential store is not read.
    std::fs::remove_file(etc.path(FILE)).unwrap();
    assert!(ends(&etc, 78, &["list"], &[]).stderr.contains("database_url: missing"));
}

#[test]
fn the_manuals_upgrade_alarm_and_incident_guide_use_the_services_file_although_variables_hold_the_urls() {
    let mut world = World::new();
    let etc = install(&no_database(), &no_broker());
    // The command begins with the owner's URL, which the environment replaces here.
    let step =
        manual::blocks_under(include_str!("../../../../docs/upgrade.md"), "3. Bring the table up to date")[0];
    let (_, upgrade) = step.split_once("' new/usr/bin/").unwrap();
    program_ends(&etc, 0, &["sh", "-c", upgrade], &world.env());
    world.sql(
        "insert into packaged (event_id, event_type, payload, status) values ('1', 'order.paid', '', 'DEAD')",
    );

    let ((url, _calls), (_log, log_path)) = (uptime_service(), system_log());
    let job = job_of(manual::block(DEPLOY, "text"), &url, &log_path);
    let output = program_ends(&etc, 0, &["sh", "-c", &job], &world.env());
    assert!(output.stderr.contains("1 dead event"), "{output:?}");

    // The guide's first two lines copy the service's file, and name the copy.
    let guide = manual::block(include_str!("../../../../docs/incident.md"), "sh").replace("sudo ", "");
    let line = format!("{}\noutboxd list", Vec::from_iter(guide.lines().take(2)).join("\n"));
    let environment = [("DATABASE_URL", world.database.url.as_str()), ("HOME", "/etc")];
    assert!(program_ends(&etc, 0, &["sh", "-c", &line], &environment).stdout.contains("order.paid"));
}

//! The sources of settings, their precedence, and the errors for invalid settings.

use super::{Folder, PASSWORD, ends, no_broker, no_database};
use crate::harness::Output;
use crate::world::World;

const URLS: [(&str, &str); 2] = [("DATABASE_URL", "postgres://db"), ("AMQP_URL", "amqp://mq")];

/// Runs `once` with this configuration file, and returns its error lines.
fn problems_of(toml: &str, arguments: &[&str], variables: &[(&str, &str)]) -> Vec<String> {
    let folder = Folder::new();
    let file = &folder.write("o.toml", toml);
    let output = ends(78, &[&["once", "--config", file], arguments].concat(), &[&URLS, variables].concat());
    assert_eq!(output.stdout, "");
    output.stderr.lines().map(|line| line.replace(file, "FILE")).collect()
}

#[test]
fn a_flag_overrides_the_environment_which_overrides_the_config_file() {
    let mut world = World::new();
    world.insert_with("x", "{}", "created_at", "now()");
    let min_age_of = |output: Output| {
        let (_, rest) = output.stdout.split_once("younger than min_age ").unwrap();
        rest.split(':').next().unwrap().to_owned()
    };
    world.configure("min_age = \"3h\"");
    let (database, broker) = (world.database.url.as_str(), world.amqp_url.as_str());
    let urls = [("DATABASE_URL", database), ("AMQP_URL", broker)];
    let variable = [&urls[..], &[("OUTBOXD_MIN_AGE", "2h")]].concat();
    let file = ["once", "--config", world.config_path()];
    let flag = [&file[..], &["--min-age", "1h"]].concat();
    assert_eq!(min_age_of(ends(0, &file, &variable)), "2h");
    assert_eq!(min_age_of(ends(0, &flag, &variable)), "1h");
    // The file may come from the environment, and may hold the URLs.
    world.configure(&format!("min_age = \"4h\"\ndatabase_url = \"{database}\"\namqp_url = \"{broker}\""));
    assert_eq!(min_age_of(ends(0, &["once"], &[("OUTBOXD_CONFIG", world.config_path())])), "4h");
}

#[test]
fn all_invalid_settings_from_all_sources_are_reported_together() {
    let toml = "interval = \"soon\"\nbatch_row = 5\n\n[[route]]\nexchange = \"x\"\nunroutable = \"drop\"\n";
    let problems =
        problems_of(toml, &["--window", "0"], &[("OUTBOXD_WORKERS", "many"), ("OUTBOXD_WINDW", "1")]);
    let expected = [
        "batch_row in FILE line 2: unknown; did you mean batch_rows?",
        "OUTBOXD_WINDW: unknown; did you mean OUTBOXD_WINDOW?",
        "--window \"0\": expected a whole number from 1 to 10000",
        "OUTBOXD_WORKERS \"many\": expected a whole number from 1 to 32",
        "interval in FILE line 1 \"soon\": expected a duration from 10ms to 24h, such as 30s, 500ms or 3m",
        "unroutable of route 1 in FILE line 6 \"drop\": expected fail or accept",
        "event_type of route 1 in FILE line 4: missing; expected an event type, in which * matches any \
            characters",
    ];
    for line in expected {
        assert!(problems.contains(&format!("outboxd: {line}")), "{line:?} in {problems:#?}");
    }
    assert_eq!(problems.len(), expected.len(), "{problems:#?}");
}

#[test]
fn the_error_for_a_missing_url_lists_every_way_to_set_it() {
    for command in ["run", "once", "status"] {
        let output = ends(78, &[command], &[]);
        for (name, flag, variable) in
            [("database_url", "--database-url", "DATABASE_URL"), ("amqp_url", "--amqp-url", "AMQP_URL")]
        {
            let expected = format!(
                "outboxd: {name}: missing; give it as {flag} or {variable}, or in the configuration file"
            );
            assert!(output.stderr.lines().any(|line| line.starts_with(&expected)), "{output:?}");
        }
    }
    // `enqueue` only writes to the table, so it needs no broker.
    let output = ends(78, &["enqueue", "x"], &[]);
    assert!(output.stderr.contains("database_url") && !output.stderr.contains("amqp_url"), "{output:?}");
}

/// The TOML parser's own error quotes the faulty line, which may contain a password.
#[test]
fn no_configuration_error_prints_a_password() {
    let (database, broker) = (no_database(), no_broker());
    let files = [
        format!("amqp_url = \"{broker}"),
        format!("amqp_url = {broker}"),
        format!("database_url = \"{database}\"\ndatabase_url = \"{database}\""),
        format!("databse_url = \"{database}\""),
        format!("table = \"{database}\""),
        format!("interval = \"{broker}\""),
        format!("amqp_url = [\"{broker}\"]"),
        format!("[[route]]\nevent_type = \"x\"\nexchange = \"x\"\nunroutable = \"{broker}\""),
        format!("database_url = \"host=127.0.0.1 password={PASSWORD} port=x\""),
        format!("amqp_url = \"amqp://app:{PASSWORD}@host:port/\""),
        format!("database_url = \"postgres://app:{PASSWORD}@host:port/db\""),
        format!("database_url = \"postgres://app:{PASSWORD}/@host/db\""),
        format!("amqp_url = \"http://app:{PASSWORD}@host/\""),
    ];
    for toml in files {
        let folder = Folder::new();
        let file = folder.write("o.toml", &toml);
        let output = ends(78, &["once", "-vv", "--config", &file], &[]);
        assert!(output.stderr.starts_with("outboxd: "), "{toml}: {output:?}");
    }
    for (name, value) in [
        ("DATABASE_URL", format!("postgres://app:{PASSWORD}@host:port/db")),
        ("AMQP_URL", format!("amqp:/app:{PASSWORD}@host")),
        ("OUTBOXD_TABLE", database.clone()),
        ("OUTBOXD_INTERVAL", broker.clone()),
        ("OUTBOXD_DATABASE_URL", database.clone()),
        ("OUTBOXD_AMQP_URL", broker.clone()),
    ] {
        ends(78, &["run"], &[(name, &value)]);
        let flag = name.trim_start_matches("OUTBOXD_").to_lowercase().replace('_', "-");
        ends(78, &["run", &format!("--{flag}={value}")], &[]);
    }
}

/// These tests start the binary four times for each setting.
mod slow {
    use super::*;

    /// A secret that was accepted as a name would appear wherever that name does: in errors, on the page, in broker
    /// replies.
    #[test]
    fn a_url_with_a_password_given_for_any_other_setting_is_rejected_and_hidden() {
        let secret = format!("postgres://app:{PASSWORD}@db/app");
        let (database, broker) = (no_database(), no_broker());
        let urls = [("DATABASE_URL", database.as_str()), ("AMQP_URL", &broker)];
        let others = outboxd::config::SETTINGS.iter().filter(|it| !it.secret);
        for setting in others {
            for command in ["run", "check"] {
                let (flag, variable) = (format!("{}={secret}", setting.flag()), setting.variable());
                let by_flag = ends(78, &[command, &flag], &urls);
                let by_variable = ends(78, &[command], &[&urls[..], &[(&variable, &secret)]].concat());
                for output in [by_flag, by_variable] {
                    assert!(format!("{output:?}").contains("(hidden)"), "{}: {output:?}", setting.name);
                }
            }
        }
        for key in ["event_type", "exchange", "routing_key", "content_type"] {
            let mut keys = vec![("event_type", "x"), ("exchange", "x")];
            keys.retain(|(name, _)| *name != key);
            keys.push((key, &secret));
            let keys: Vec<_> = keys.iter().map(|(name, value)| format!("{name} = \"{value}\"")).collect();
            let folder = Folder::new();
            let file = folder.write("o.toml", &format!("[[route]]\n{}", keys.join("\n")));
            let output = ends(78, &["check", "--config", &file], &urls);
            assert!(output.stdout.contains("(hidden)"), "{key}: {output:?}");
        }
    }
}

#[test]
fn yaml_json_or_shell_variables_in_the_config_file_get_a_hint() {
    for (text, hint) in [
        ("routes:\n  - event_type: a", "must be TOML"),
        ("---\nworkers: 2", "must be TOML"),
        ("{\"workers\": 2}", "must be TOML"),
        ("workers = ${WORKERS}", "not expanded"),
        ("workers = '${WORKERS:-2}'", "not expanded"),
        ("listen_url = '$LISTEN_URL'", "not expanded"),
        ("[[route]]\nevent_type = 'a'\nexchange = ''\nrouting_key = '${KEY}'", "not expanded"),
    ] {
        let problems = problems_of(text, &[], &[]);
        assert!(problems[0].contains(hint), "{text}: {problems:?}");
    }
}

#[test]
fn an_unexpanded_variable_in_a_password_is_mentioned_on_a_failed_login_but_not_on_an_outage() {
    let world = World::new();
    let folder = Folder::new();
    let denied = world.amqp_url.replace(":guest@", &format!(":${{A}}{PASSWORD}@"));
    let down = no_broker().replace(PASSWORD, &format!("${{A}}{PASSWORD}"));
    for (url, code, is_named) in [(denied, 77, true), (down, 69, false)] {
        let file = folder.write("o.toml", &format!("amqp_url = '{url}'"));
        let said = ends(code, &["check", "--config", &file], &[("DATABASE_URL", &world.database.url)]).stdout;
        assert_eq!(said.contains("not expanded"), is_named, "{said}");
    }
}

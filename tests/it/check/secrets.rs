//! Secrets come from files and systemd's credentials, cause a warning on the command line, and are never printed.

use std::fs;

use super::{PASSWORD, Told, run};
use crate::harness::{Servers, unique};
use crate::world::World;

/// A temporary folder for secret files.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Folder {
        Folder(tempfile::tempdir().unwrap())
    }

    fn path(&self) -> &str {
        self.0.path().to_str().unwrap()
    }

    /// Writes a file, and returns its path.
    fn file(&self, name: &str, text: &[u8]) -> String {
        let path = self.0.path().join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().into()
    }
}

/// Returns the URL with a password, which the test server does not ask for.
fn with_password(url: &str) -> String {
    url.replace("postgres@", &format!("postgres:{PASSWORD}@"))
}

#[test]
fn urls_are_read_from_the_paths_in_environment_variables_that_end_in_file() {
    let mut world = World::new();
    let folder = Folder::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    let database = folder.file("one", format!("{}\n", with_password(&world.database.url)).as_bytes());
    let broker = folder.file("two", format!("{}\r\n\n", world.amqp_url).as_bytes());
    let environment = [("DATABASE_URL_FILE", database.as_str()), ("AMQP_URL_FILE", &broker)];
    let output = run(&["once"], &environment);
    assert_eq!((output.code, output.stdout.as_str()), (Some(0), "claimed 1: published 1\n"), "{output:?}");
    let told = Told::by(&[], &environment);
    told.ends(0).is("configuration", "ok", &["given by DATABASE_URL_FILE, AMQP_URL_FILE"]);
    // A command that needs no broker does not read the broker's file.
    let unreadable = [("DATABASE_URL_FILE", database.as_str()), ("AMQP_URL_FILE", "/nonexistent")];
    assert_eq!(run(&["enqueue", "x", "--exchange", "amq.topic"], &unreadable).code, Some(0));
    // A flag overrides a `_FILE` variable, as it does any other variable.
    let told = Told::by(&["--amqp-url", "amqp://127.0.0.1:1"], &environment);
    told.ends(69).is("configuration", "ok", &["DATABASE_URL_FILE, --amqp-url"]);
    // `listen_url` can come from a file too.
    let listen = folder.file("three", world.database.url.as_bytes());
    let told = Told::by(&["--listen"], &[&environment[..], &[("OUTBOXD_LISTEN_URL_FILE", &listen)]].concat());
    told.ends(0).is("configuration", "ok", &["OUTBOXD_LISTEN_URL_FILE"]).is("notify", "ok", &[]);
}

#[test]
fn systemd_credentials_are_used_only_if_no_other_source_gives_the_url() {
    let world = World::new();
    let folder = Folder::new();
    folder.file("database_url", with_password(&world.database.url).as_bytes());
    folder.file("amqp_url", world.amqp_url.as_bytes());
    let credentials = ("CREDENTIALS_DIRECTORY", folder.path());
    let told = Told::by(&[], &[credentials]);
    let places = "the credential database_url, the credential amqp_url";
    told.ends(0).is("configuration", "ok", &[places]);
    // Any other source overrides a credential, which is then not even read.
    folder.file("amqp_url", b"\xff");
    let told = Told::by(&[], &[credentials, ("AMQP_URL", &world.amqp_url)]);
    told.ends(0).is("configuration", "ok", &["the credential database_url, AMQP_URL"]);
    world.configure(&format!("amqp_url = \"{}\"", world.amqp_url));
    assert_eq!(run(&["config", "--config", world.config_path()], &[credentials]).code, Some(0));
    Told::by(&[], &[credentials]).ends(78).is(
        "configuration",
        "error",
        &["the credential amqp_url: cannot read it"],
    );
    // An empty variable counts as unset, and a missing credentials folder is ignored.
    let urls = [("DATABASE_URL", world.database.url.as_str()), ("AMQP_URL", &world.amqp_url)];
    let empty = [("DATABASE_URL_FILE", ""), ("CREDENTIALS_DIRECTORY", "/nonexistent")];
    assert_eq!(run(&["config"], &[urls, empty].concat()).code, Some(0));
}

#[test]
fn the_error_for_an_unusable_secret_file_names_the_file_but_not_its_content() {
    let folder = Folder::new();
    let latin =
        folder.file("latin", format!("postgres://u:{PASSWORD}\u{e9}@h").replace('\u{e9}', "").as_bytes());
    fs::write(&latin, [PASSWORD.as_bytes(), b"\xe9"].concat()).unwrap();
    let large = folder.file("large", PASSWORD.repeat(10_000).as_bytes());
    let broken = folder.file("broken", format!("postgres://u:{PASSWORD}@h:port/d").as_bytes());
    let two_lines = folder.file("two", format!("postgres://u:{PASSWORD}@h/d\n{PASSWORD}").as_bytes());
    let empty = folder.file("empty", b"\n");
    let marked = format!("postgres://u:{PASSWORD}@h");
    for (path, words) in [
        ("/nonexistent/secret", "\"/nonexistent/secret\": cannot read it: No such file"),
        (folder.path(), "cannot read it: Is a directory"),
        (&latin, "cannot read it: line 1: the text is neither UTF-8 nor UTF-16"),
        (&large, "cannot read it: more than 65536 bytes"),
        ("/dev/zero", "cannot read it: more than 65536 bytes"),
        (&broken, "DATABASE_URL_FILE"),
        (&two_lines, "cannot read it: more than one line"),
        (&empty, "DATABASE_URL_FILE: is empty"),
        (&marked, "DATABASE_URL_FILE (hidden): cannot read it"),
    ] {
        let environment = [("DATABASE_URL_FILE", path), ("AMQP_URL", "amqp://mq")];
        for command in ["once", "status", "init"] {
            let output = run(&[command], &environment);
            assert_eq!(output.code, Some(78), "{path}: {output:?}");
            assert!(output.stderr.contains(words), "{words:?}: {output:?}");
        }
    }
    let both = [("DATABASE_URL", "postgres://h"), ("DATABASE_URL_FILE", &broken), ("AMQP_URL", "amqp://mq")];
    let output = run(&["once"], &both);
    assert_eq!(output.code, Some(78), "{output:?}");
    assert!(output.stderr.contains("DATABASE_URL_FILE: DATABASE_URL is set, too"), "{output:?}");
}

#[test]
fn a_url_on_the_command_line_causes_one_warning_only_if_it_has_a_password() {
    let world = World::new();
    let secret = with_password(&world.database.url);
    let output = run(&["enqueue", "x", "--exchange", "amq.topic", "--database-url", &secret], &[]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let warning = "--database-url holds a password, which everyone on this machine can see (ps): give it as \
        DATABASE_URL, DATABASE_URL_FILE, or in the configuration file";
    assert_eq!(output.stderr.matches(warning).count(), 1, "{output:?}");
    let output =
        run(&["enqueue", "x", "--exchange", "amq.topic", "--database-url", &world.database.url], &[]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{output:?}");
    let told = Told::by(&["--database-url", &secret], &[("AMQP_URL", &world.amqp_url)]);
    told.ends(0).is("command_line", "warning", &["--database-url holds a password", "DATABASE_URL_FILE"]);
    assert_eq!(told.output.stderr, "");
}

#[test]
fn check_still_tests_one_server_if_the_url_of_the_other_is_invalid_or_missing() {
    let world = World::new();
    let broken = format!("postgres://app:{PASSWORD}@127.0.0.1:port/app");
    for (variables, words) in [
        (&[][..], "database_url: missing; give it as --database-url or DATABASE_URL"),
        (&[("DATABASE_URL", broken.as_str())], "DATABASE_URL: "),
    ] {
        let told = Told::by(&[], &[variables, &[("AMQP_URL", &world.amqp_url)]].concat());
        told.ends(78).is("configuration", "error", &[words]);
        told.is("broker", "ok", &["accepts the login"]).is("alarms", "ok", &[]).lacks("database");
    }
    let told = Told::by(&[], &[("DATABASE_URL", &world.database.url)]);
    told.ends(78).is("configuration", "error", &["amqp_url: missing; give it as --amqp-url or AMQP_URL"]);
    told.is("database", "ok", &[]).is("table", "ok", &[]).lacks("broker");
}

/// The exchanges of the routes are checked even if there is no table to take event types from.
#[test]
fn check_tests_routes_even_without_a_database_url_unless_the_config_file_is_unreadable() {
    let mut world = World::new();
    let exchange = unique("nowhere");
    world.configure(&format!("[[route]]\nevent_type = \"a\"\nexchange = \"{exchange}\""));
    let file = world.config_path().to_owned();
    let told = Told::by(&["--config", &file], &[("AMQP_URL", &world.amqp_url)]);
    told.ends(78).is("exchange", "error", &[&exchange]).lacks("database");
    world.configure("routes that nobody can read");
    let queue = unique("queue");
    world.insert(&queue, "{}");
    let told = Told::of(&world, &[]);
    told.ends(78).is("configuration", "error", &[]).is("broker", "ok", &[]).is("snapshots", "ok", &[]);
    // There is no such queue, but a route may lead elsewhere.
    told.lacks("route");
}

/// The unreadable file may name another table than the default one, which `init` would then wrongly create.
#[test]
fn check_skips_the_default_table_if_the_config_file_is_unreadable() {
    let world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    world.configure("table = \"shop.events\"\nbatch_rows =");
    for file in [world.config_path(), "/nonexistent/outboxd.toml"] {
        let urls = [("DATABASE_URL", world.database.url.as_str()), ("AMQP_URL", &world.amqp_url)];
        let check = |further: &[&str]| Told::by(&[&["--config", file], further].concat(), &urls);
        let told = check(&["--listen"]);
        told.ends(78).is("configuration", "error", &[file]).is("database", "ok", &[]);
        told.is("table", "warning", &["not checked", "a table other than event_outbox", "--table"]);
        assert!(!told.output.stdout.contains("outboxd init"), "{:?}", told.output);
        for item in ["grants", "indexes", "settle", "trigger", "notify"] {
            told.lacks(item);
        }
        let named = "table event_outbox does not exist";
        check(&["--table", "event_outbox"]).is("table", "error", &[named, "outboxd init"]);
    }
    // This file can be parsed and names no table, so the default table is checked.
    world.configure("windw = 1");
    Told::of(&world, &[]).ends(78).is("table", "error", &["event_outbox does not exist"]);
}

#[test]
fn check_still_tests_the_database_if_other_settings_are_invalid() {
    let world = World::new();
    let broken = format!("amqp://u:{PASSWORD}@h:port/");
    let told = Told::by(&[], &[("DATABASE_URL", &world.database.url), ("AMQP_URL", &broken)]);
    told.ends(78).is("configuration", "error", &["AMQP_URL"]).is("indexes", "ok", &[]).lacks("broker");
    let told = Told::by(&["--workers", "many"], &[("OUTBOXD_WORKRES", "1")]);
    assert_eq!(told.ends(78).about("configuration").len(), 4, "{:?}", told.output);
    told.lacks("database");
}

/// The test puts a password in each URL setting, valid or not, and in each source that a setting can come from.
#[test]
fn check_never_prints_a_password_from_any_source() {
    let folder = Folder::new();
    let databases = [
        format!("postgres://app:{PASSWORD}@127.0.0.1:1/app"),
        format!("postgres://app:{PASSWORD}@127.0.0.1:port/app"),
        format!("postgres://app:{PASSWORD}/@127.0.0.1/app"),
        format!("host=127.0.0.1 port=1 user=app password={PASSWORD}"),
        format!("host=127.0.0.1 port=x password={PASSWORD}"),
        PASSWORD.to_owned(),
    ];
    let brokers = [
        format!("amqp://app:{PASSWORD}@127.0.0.1:1/%2F"),
        format!("amqp://app:{PASSWORD}@127.0.0.1:port/"),
        format!("amqp://app:{PASSWORD}/x@127.0.0.1/"),
        format!("http://app:{PASSWORD}@127.0.0.1/"),
        PASSWORD.to_owned(),
    ];
    for (n, database) in databases.iter().enumerate() {
        let broker = &brokers[n % brokers.len()];
        let variables = [("DATABASE_URL", database.as_str()), ("AMQP_URL", broker)];
        let (one, two) = (folder.file("one", database.as_bytes()), folder.file("two", broker.as_bytes()));
        let files = [("DATABASE_URL_FILE", one.as_str()), ("AMQP_URL_FILE", &two)];
        let flags = ["--database-url", database, "--amqp-url", broker, "--listen-url", database, "--listen"];
        folder.file(
            "outboxd.toml",
            format!("database_url = \"{database}\"\namqp_url = \"{broker}\"").as_bytes(),
        );
        let toml = format!("{}/outboxd.toml", folder.path());
        folder.file("database_url", database.as_bytes());
        folder.file("amqp_url", broker.as_bytes());
        for format in [&["-vv"][..], &["-vv", "--json"]] {
            let check = |further: &[&str], environment: &[(&str, &str)]| {
                let output =
                    run(&[&["check", "--open-timeout", "1s"], format, further].concat(), environment);
                assert!(matches!(output.code, Some(69 | 78)), "{output:?}");
            };
            check(&[], &variables);
            check(&[], &files);
            check(&flags, &[]);
            check(&["--config", &toml], &[]);
            check(&[], &[("CREDENTIALS_DIRECTORY", folder.path())]);
        }
    }
}

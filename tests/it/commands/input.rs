//! Mistakes in input that people type, paste or pipe.

use std::fs;

use outboxd::relay::Relay;

use crate::harness::{Output, Proc};
use crate::world::{DEADLINE, FROM_WINDOWS, OUTBOXD, World, outboxd_on, start_shell};

const URLS: [(&str, &str); 3] = [
    ("DATABASE_URL", "postgres://app:hunter2@127.0.0.1:1/app"),
    ("AMQP_URL", "amqp://app:hunter2@127.0.0.1:1/shop"),
    ("OUTBOXD_LISTEN_URL", "host=127.0.0.1 port=1 password=hunter2"),
];

/// Runs `once` with `given` in place of one URL, and expects an error that names the cause and hides the password.
fn refuses(variable: &str, given: (&str, &str), cause: &str) {
    let environment: Vec<_> = URLS.into_iter().filter(|(name, _)| *name != variable).chain([given]).collect();
    let output = Proc::run(OUTBOXD, &["once"], &environment, DEADLINE);
    assert_eq!(output.code, Some(78), "{given:?}: {output:?}");
    assert!(output.stderr.contains(given.0) && output.stderr.contains(cause), "{given:?}: {output:?}");
    assert!(!output.stderr.contains("hunter2"), "{output:?}");
}

#[test]
fn quotes_or_invisible_characters_around_a_url_are_named_in_the_error() {
    for (variable, url) in URLS {
        for (before, after, cause) in [
            ("\"", "\"", "begins and ends with a quote"),
            ("'", "'\r\n", "a quote"),
            ("“", "”", "a quote"),
            ("<", ">", "an angle bracket"),
            ("\u{feff}", "", "byte order mark"),
            ("", "\u{200b}", "cannot be seen"),
        ] {
            refuses(variable, (variable, &format!("{before}{url}{after}")), cause);
        }
    }
    for (variable, url) in &URLS[..2] {
        refuses(variable, (variable, &format!("{url}\"")), "ends with a quote");
    }
    refuses("AMQP_URL", ("AMQP_URL", &format!("{}\r\n", URLS[1].1)), "ends with a line end");
}

#[test]
fn the_error_for_a_malformed_secret_file_names_the_wrong_encoding_or_the_stray_characters() {
    let world = World::new();
    let file = world.config_path();
    for (variable, url) in &URLS[..2] {
        for (bytes, cause) in [
            ([url.as_bytes(), b"\xe9"].concat(), "line 1: the text is neither UTF-8 nor UTF-16"),
            (format!("\"{url}\" \r\n").into_bytes(), "a quote"),
            (format!("{url}\n{url}\n").into_bytes(), "more than one line"),
        ] {
            fs::write(file, bytes).unwrap();
            refuses(variable, (&format!("{variable}_FILE"), file), cause);
        }
    }
    fs::write(file, format!("\n{} \r\n \r\n", world.amqp_url)).unwrap();
    let environment = [("DATABASE_URL", world.database.url.as_str()), ("AMQP_URL_FILE", file)];
    let output = Proc::run(OUTBOXD, &["once"], &environment, DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
}

#[test]
fn a_configuration_and_url_files_from_windows_work_like_plain_ones() {
    let world = World::new();
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, bytes: Vec<u8>| {
        let path = folder.path().join(name);
        fs::write(&path, bytes).unwrap();
        path.display().to_string()
    };
    let route = "[[route]]\nevent_type = '*'\nexchange = ''\nrouting_key = 'größe'\n";
    assert_eq!(world.outboxd(&["enqueue", "order.paid"]).code, Some(0));

    for save in FROM_WINDOWS {
        let config = file("config", save(&format!("min_age = '0s'\n{route}")));
        let database = file("database", save(&format!("{}\n", world.database.url)));
        let broker = file("broker", save(&format!("{}\n", world.amqp_url)));
        let environment = [("DATABASE_URL_FILE", database.as_str()), ("AMQP_URL_FILE", &broker)];
        let output = Proc::run(OUTBOXD, &["once", "--dry-run", "--config", &config], &environment, DEADLINE);
        assert!(output.stdout.contains("routing key \"größe\""), "{output:?}");
    }

    let config = file("config", b"min_age = '0s'\n# Gr\xf6\xdfe\n".into());
    let output = world.outboxd(&["once", "--config", &config]);
    assert_eq!(output.code, Some(78), "{output:?}");
    assert!(output.stderr.contains("line 2: the text is neither UTF-8 nor UTF-16"), "{output:?}");
}

#[test]
fn a_payload_keeps_its_byte_order_mark_and_the_warning_names_it() {
    let world = World::new();
    let output = world.outboxd(&["enqueue", "order.paid", "\u{feff}{}\r\n"]);
    assert!(output.stderr.contains("it begins with a byte order mark"), "{output:?}");
    let stored: String =
        world.database.connect().query_one("select payload from event_outbox", &[]).unwrap().get(0);
    assert_eq!(stored, "\u{feff}{}\r\n");
}

#[test]
fn the_error_for_a_global_setting_below_a_route_says_to_move_it_up() {
    let world = World::new();
    for line in ["table = 'other'", "database_url = 'postgres://app:hunter2@127.0.0.1:1'", "exchange = 'y'"] {
        world.configure(&format!("[[route]]\nevent_type = '*'\nexchange = 'x'\n\n{line}"));
        for command in [&["once"][..], &["enqueue", "x"]] {
            let output = world.outboxd(&[command, &["--config", world.config_path()]].concat());
            assert_eq!(output.code, Some(78), "{output:?}");
            let told = output.stderr;
            assert!(told.contains("line 5") && told.contains("above the first [[route]]"), "{told}");
            assert!(!told.contains("hunter2"), "{told}");
        }
    }
}

/// Text that is copied from a web page can have no-break spaces anywhere.
#[test]
fn a_no_break_space_in_the_config_file_is_named_in_the_error() {
    let world = World::new();
    let mut unnamed = Vec::new();
    for text in [
        "~",
        "~~workers = 2",
        "workers~= 2",
        "workers =~2",
        "workers = 2~",
        "workers = 2~# two",
        "window = 1~000",
        "grace = '5s'~",
        "listen = true~",
        "'workers~' = 2",
        "exchange = '“x”a'~",
        "exchange = 'x~'",
        "[[route]]~",
        "route = [\n~{ event_type = '*', exchange = '' },\n]",
        "database_password_command = 'echo~hunter2'",
    ] {
        world.configure(&format!("{}\n", text.replace('~', "\u{a0}")));
        let output = world.outboxd(&["config", "--config", world.config_path()]);
        if output.code != Some(78) || !output.stderr.contains("a no-break space") {
            unnamed.push((text, output.stderr));
        }
    }
    assert!(unnamed.is_empty(), "{unnamed:#?}");
}

/// Runs the binary in a shell; `line` has its arguments and redirections.
fn shell(world: &World, line: &str) -> Output {
    start_shell("bash", &["-o", "pipefail", "-c", &format!("outboxd {line}")], &world.env()).wait(DEADLINE)
}

#[test]
fn an_unwritable_stdout_exits_with_74_after_the_work_is_done() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 3);
    for line in [
        "--help >/dev/full",
        "init --print >/dev/full",
        "init --print 1</dev/null",
        "list --json >/dev/full",
        "show 1 --payload >/dev/full",
        "once --dry-run >/dev/full",
        "once --json >/dev/full",
        "enqueue x >/dev/full",
    ] {
        let output = shell(&world, line);
        assert_eq!(output.code, Some(74), "{line}: {output:?}");
        assert!(output.stderr.contains("standard output could not be written"), "{line}: {output:?}");
    }
    assert_eq!((world.published(), world.count("WAITING")), (3, 1));
}

#[test]
fn an_unwritable_stdout_does_not_replace_the_exit_code_of_a_failure() {
    let output = shell(&World::new(), "once --json --table missing >/dev/full");
    assert_eq!(output.code, Some(78), "{output:?}");
    assert!(output.stderr.contains("standard output could not be written"), "{output:?}");
}

#[test]
fn a_pipe_that_its_reader_closes_early_is_not_an_error() {
    let mut world = World::new();
    world.insert_many("x", 2000);
    let output = shell(&world, "list --limit 2000 --json | head -c 1");
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
}

#[test]
fn a_password_behind_an_encoded_colon_is_not_printed_as_the_user() {
    let world = World::new();
    let url = format!("postgres://app%3Ahunter2@{}", world.database.url.split_once('@').unwrap().1);
    let said = outboxd_on(&url, &["list"]).stderr;
    assert!(said.contains("not as %3A") && !said.contains("hunter2"), "{said}");
}

#[test]
fn a_password_behind_an_encoded_colon_is_not_printed_in_the_hint_about_the_password_file() {
    let world = World::new();
    let url = format!("postgres://app%3Ahunter2@{}", world.database.url.split_once('@').unwrap().1);
    let file = tempfile::NamedTempFile::new().unwrap();
    let environment = [("DATABASE_URL", url.as_str()), ("PGPASSFILE", file.path().to_str().unwrap())];
    let said = Proc::run(OUTBOXD, &["list"], &environment, DEADLINE).stderr;
    assert!(said.contains("no line of the password file") && !said.contains("hunter2"), "{said}");
}

#[test]
fn replay_does_not_print_a_url_that_is_given_as_an_id() {
    let world = World::new();
    let said = world.outboxd(&["replay", "--to", &world.queue(), "--id", "amqp://app:hunter2@mq"]).stderr;
    assert!(said.contains("no PUBLISHED event") && !said.contains("hunter2"), "{said}");
}

#[test]
fn the_debug_output_of_a_relay_has_no_header_of_a_route() {
    let route = "[[route]]\nevent_type = '*'\nexchange = 'orders'\nheaders = { token = 'hunter2' }";
    let settings =
        outboxd::Settings::builder("postgres://h/d", "amqp://h").toml(route).unwrap().build().unwrap();
    let shown = format!("{:?}", Relay::with(settings));
    assert!(shown.contains("orders") && !shown.contains("hunter2"), "{shown}");
}

#[test]
fn a_unit_that_can_mean_minutes_or_months_is_refused_in_each_flag_and_setting() {
    let world = World::new();
    for (line, code) in [
        ("alerts --max-wait 5M", 64),
        ("enqueue t --delay 5M", 64),
        ("list --since 5M", 64),
        ("once --grace 5M", 78),
        ("once --max-age 5M", 78),
        ("check --retention 5M", 78),
        ("alerts --retention 5m", 78),
        ("purge --retention 5m", 78),
        ("alerts --max-wait 5m --max-age 5m --retention 5min", 0),
        ("list --since 5months --older-than 5m --key 5M", 0),
    ] {
        let output = world.outboxd(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.code, Some(code), "{line}: {output:?}");
        let said = output.stdout + &output.stderr;
        assert_eq!(said.contains(r#"write "5min" or "5months""#), code != 0, "{line}: {said}");
    }
}

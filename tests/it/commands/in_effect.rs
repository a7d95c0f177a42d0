//! `outboxd config`: the settings in effect, their origins, and no secret.

use outboxd::config::SETTINGS;
use serde_json::{Value, json};

use super::{Folder, PASSWORD, ends, no_database};

#[test]
fn config_shows_each_effective_setting_with_its_origin() {
    let folder = Folder::new();
    let file =
        folder.write("o.toml", "workers = 1\nwindow = 7\n[[route]]\nevent_type = 'a.*'\nexchange = 'x'");
    let amqp = folder.write("amqp", &format!("amqp://app:{PASSWORD}@127.0.0.1:1,[::1]:2/shop"));
    let command = format!("echo {PASSWORD} >{}", folder.path("ran"));
    let environment = [
        ("OUTBOXD_CONFIG", file.as_str()),
        ("OUTBOXD_WORKERS", "3"),
        ("PGHOST", "127.0.0.1"),
        ("PGPORT", "1"),
        ("PGDATABASE", "app"),
        ("PGPASSWORD", PASSWORD),
        ("AMQP_URL_FILE", &amqp),
        ("AMQP_PASSWORD_COMMAND", &command),
    ];
    let text = ends(0, &["config", "--listen"], &environment).stdout;
    let lines: Vec<_> =
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    let json: Value = ends(0, &["config", "--listen", "--json"], &environment).stdout.parse().unwrap();
    for (name, value, origin) in [
        ("database_url", "127.0.0.1:1/app", Some("PGHOST")),
        ("amqp_url", "127.0.0.1:1,[::1]:2/shop", Some(&format!("AMQP_URL_FILE ({amqp})"))),
        ("amqp_password_command", "(hidden)", Some("AMQP_PASSWORD_COMMAND")),
        ("PGPASSWORD", "(hidden)", Some("PGPASSWORD")),
        ("workers", "3", Some("OUTBOXD_WORKERS")),
        ("window", "7", Some(&format!("window in {file} line 2"))),
        ("listen", "on", Some("--listen")),
        ("min_age", "0s", Some("listen")),
        ("grace", "10s", None),
    ] {
        assert_eq!(json["settings"][name], json!({ "value": value, "origin": origin }));
        assert!(lines.contains(&format!("{name} {value} {}", origin.unwrap_or("default"))), "{name}: {text}");
    }
    assert_eq!(json["routes"][0]["event_type"]["value"], "a.*");
    assert_eq!(json["routes"][0]["unroutable"], json!({ "value": "fail", "origin": null }));
    assert_eq!(folder.read("ran"), "");
}

#[test]
fn config_lists_invalid_settings_without_printing_secrets_or_control_characters() {
    let variables: Vec<_> = SETTINGS.iter().map(|it| it.variable()).collect();
    for value in [no_database(), format!("host=h password = {PASSWORD}"), "a\n\u{1b}[31m".into()] {
        let environment: Vec<_> = variables.iter().map(|it| (it.as_str(), value.as_str())).collect();
        let output = ends(78, &["config"], &environment);
        assert_eq!(output.stdout.lines().count(), SETTINGS.len(), "{output:?}");
        assert!(!output.stdout.contains('\u{1b}') && output.stderr.contains("OUTBOXD_WORKERS"), "{output:?}");
    }
}

#[test]
fn config_hides_a_login_in_the_headers_of_a_route_and_the_value_of_an_unknown_source_key() {
    let folder = Folder::new();
    for text in [
        format!("[[route]]\nevent_type = '*'\nheaders = {{ from = 'https://app:{PASSWORD}@shop' }}"),
        format!("[[source]]\ntable = 'mails'\ntoken = '{PASSWORD}'"),
    ] {
        let output = ends(78, &["config", "--config", &folder.write("o.toml", &text)], &[]);
        assert!(output.stdout.contains("(hidden)"), "{output:?}");
    }
}

#[test]
fn config_shows_the_names_of_headers_but_no_text_that_goes_into_a_message() {
    let text = format!(
        "[[route]]\nevent_type = '*'\nexchange = 'orders'\nheaders = {{ Authorization = 'Bearer {PASSWORD}' }}
        body = '[\"{PASSWORD}\", {{payload}}]'
        [[source]]\ntable = 'mails'\npending = 'true'\ndone = 'delete'\nevent_type = 'kind'\npayload = 'letter'
        headers = \"jsonb_build_object('key', '{PASSWORD}')\""
    );
    let folder = Folder::new();
    let file = folder.write("o.toml", &text);
    let environment = [("DATABASE_URL", "postgres://127.0.0.1:1/d"), ("AMQP_URL", "amqp://127.0.0.1:1")];
    for flags in [&[][..], &["--json"]] {
        let shown = ends(0, &[&["config", "--config", &file], flags].concat(), &environment).stdout;
        assert!(["Authorization", "orders", "letter"].iter().all(|word| shown.contains(word)), "{shown}");
    }
}

#[test]
fn the_error_for_a_mistake_in_a_routes_headers_or_body_does_not_quote_them() {
    let folder = Folder::new();
    let environment = [("DATABASE_URL", "postgres://127.0.0.1:1/d"), ("AMQP_URL", "amqp://127.0.0.1:1")];
    let headers = format!("headers = {{ a = '{PASSWORD}', b = '{{typo}}' }}");
    for line in [headers, format!("body = '[\"{PASSWORD}\", {{typo}}]'")] {
        let file =
            folder.write("o.toml", &format!("[[route]]\nevent_type = '*'\nexchange = 'orders'\n{line}"));
        let told = ends(78, &["config", "--config", &file], &environment).stderr;
        assert!(told.contains("line 4") && told.contains("{typo}") && !told.contains(PASSWORD), "{told}");
    }
}

#[test]
fn a_url_that_is_given_in_place_of_a_path_is_hidden() {
    for variable in ["OUTBOXD_CONFIG", "DATABASE_URL_FILE"] {
        let output = ends(78, &["config"], &[(variable, &no_database())]);
        assert!(output.stderr.contains("(hidden)"), "{output:?}");
    }
}

//! Tests how values from all origins are parsed, which value takes effect, and how invalid values are reported.

use std::time::Duration;

use super::unknown::{most_similar, normalized};
use super::{Input, display_value};
use crate::config::settings::part;
use crate::config::*;
use crate::route::Template;

const DB: &str = "postgres://u:hunter2@db/app";
const MQ: &str = "amqp://u:hunter2@mq/%2f";

fn file(line: usize) -> Origin {
    Origin::File { path: "o.toml".into(), line: Some(line) }
}

fn given(origin: &Origin, name: &str, value: &str) -> Given {
    Given::new(name, value, origin.clone())
}

/// Returns valid values for both URLs, followed by the values in `more`.
fn with(more: &[(Origin, &str, &str)]) -> Vec<Given> {
    let urls = [(Origin::Environment, "DATABASE_URL", DB), (Origin::Environment, "AMQP_URL", MQ)];
    urls.iter().chain(more).map(|(origin, name, value)| given(origin, name, value)).collect()
}

fn read(more: &[(Origin, &str, &str)]) -> Result<Settings, String> {
    Input::new(&with(more), &[]).for_relay().map_err(|problems| problems.to_string())
}

/// Reads a configuration file beside valid URLs.
fn read_file(text: &str) -> Result<Settings, String> {
    let mut input = Input::new(&with(&[]), &[]);
    input.add_toml(text, "o.toml").and_then(|()| input.for_relay()).map_err(|problems| problems.to_string())
}

fn database(given: &[Given], names: &[&str]) -> Result<Database, Problems> {
    Input::new(given, &[]).for_database(names)
}

fn problems(more: &[(Origin, &str, &str)]) -> String {
    read(more).map(|_| ()).unwrap_err()
}

#[test]
fn new_settings_have_the_listed_defaults() {
    let config = Settings::builder(DB, MQ).build().unwrap();
    assert_eq!((config.database.url.expose(), config.amqp_url.expose()), (DB, MQ));
    let values = [
        ("table", config.database.table.to_string()),
        ("open_timeout", format!("{:?}", config.database.open_timeout)),
        ("open_timeout", format!("{:?}", config.open_timeout)),
        ("claim_max_idle", format!("{:?}", config.database.claim_max_idle)),
        ("interval", format!("{:?}", config.interval)),
        ("grace", format!("{:?}", config.grace)),
        ("min_age", format!("{:?}", config.min_age)),
        ("batch_rows", config.batch_rows.to_string()),
        ("batch_bytes", format!("{}MiB", config.batch_bytes >> 20)),
        ("payload_max", format!("{}MiB", config.payload_max >> 20)),
        ("payload_max", format!("{}MiB", config.routing.payload_max >> 20)),
        ("workers", config.workers.to_string()),
        ("window", config.window.to_string()),
        ("window_bytes", format!("{}MiB", config.window_bytes >> 20)),
        ("publish_timeout", format!("{:?}", config.publish_timeout)),
        ("exchange", config.routing.fallback.exchange.clone()),
        ("max_failures", config.max_failures.to_string()),
        ("backoff_base", format!("{:?}", config.backoff_base)),
    ];
    for (name, value) in values {
        assert_eq!(Setting::named(name).unwrap().default, Some(value.as_str()), "{name}");
    }
    assert_eq!(config.backoff_max, Duration::from_secs(600));
    assert_eq!((config.max_age, config.retention), (None, None));
    assert!(config.routing.routes.is_empty());
    assert_eq!(config.routing.fallback.routing_key, Template::parse("{event_type}").unwrap());
    assert_eq!(config.routing.fallback.content_type, None);
    assert_eq!(config.routing.fallback.unroutable, Unroutable::Fail);
}

#[test]
fn each_setting_accepts_its_limits_and_rejects_values_beyond_them() {
    // Each case lists a setting, a value just below its minimum, its minimum, its maximum, and a value just above.
    let cases = [
        ("interval", "9ms", "10ms", "24h", "86400001ms"),
        ("min_age", "-1s", "0s", "30d", "2592000001ms"),
        ("max_age", "999ms", "1s", "3650d", "3651d"),
        ("retention", "-1s", "0s", "3650d", "3651d"),
        ("database_password_lifetime", "999ms", "1s", "30d", "31d"),
        ("amqp_password_lifetime", "999ms", "1s", "30d", "31d"),
        ("grace", "999ms", "1s", "10m", "600001ms"),
        ("open_timeout", "999ms", "1s", "5m", "300001ms"),
        ("claim_max_idle", "4999ms", "5s", "1h", "3600001ms"),
        ("publish_timeout", "999ms", "1s", "10m", "600001ms"),
        ("backoff_base", "999us", "1ms", "24h", "86400001ms"),
        ("backoff_max", "999us", "1ms", "24h", "86400001ms"),
        ("batch_rows", "0", "1", "10000", "10001"),
        ("batch_bytes", "1023B", "1KiB", "256MiB", "268435457B"),
        ("workers", "0", "1", "32", "33"),
        ("window", "0", "1", "10000", "10001"),
        ("window_bytes", "1023B", "1KiB", "64MiB", "67108865B"),
        ("payload_max", "1023B", "1KiB", "512MiB", "536870913B"),
        ("max_failures", "0", "1", "1000", "1001"),
        ("alert_queue_max", "-1", "0", "1000000000", "1000000001"),
    ];
    for (name, below, lowest, highest, above) in cases {
        let setting = Setting::named(name).unwrap();
        assert!(setting.form.contains(&format!("from {lowest} to {highest}")), "{name}: {}", setting.form);
        // These values keep the rules between settings, such as `min_age < max_age`, from rejecting the tested value.
        let aside =
            [(file(1), "min_age", "0s"), (file(2), "backoff_base", "1ms"), (file(3), "backoff_max", "24h")];
        for (value, fits) in [(below, false), (lowest, true), (highest, true), (above, false)] {
            let more = [&aside[..], &[(Origin::Code, name, value)]].concat();
            let expected = format!("{name} {value:?}: expected {}", setting.form);
            assert_eq!(read(&more).map(|_| ()), if fits { Ok(()) } else { Err(expected) });
        }
    }
    for setting in SETTINGS.iter().filter(|setting| setting.form.contains(" from ")) {
        assert!(cases.iter().any(|case| case.0 == setting.name), "{} has limits but no case", setting.name);
    }
}

#[test]
fn the_highest_ranking_origin_wins_and_only_its_value_is_parsed() {
    let all = [
        (Origin::Code, "batch_rows", "4"),
        (Origin::Flag, "--batch-rows", "3"),
        (Origin::Environment, "OUTBOXD_BATCH_ROWS", "2"),
        (file(1), "batch_rows", "1"),
    ];
    for (from, expected) in [(0, 4), (1, 3), (2, 2), (3, 1), (4, 2000)] {
        let mut some = all[from..].to_vec();
        assert_eq!(read(&some).unwrap().batch_rows, expected);
        some.reverse();
        assert_eq!(read(&some).unwrap().batch_rows, expected);
    }
    let hidden = [(Origin::Flag, "--batch-rows", "3"), (file(1), "batch_rows", "many")];
    assert_eq!(read(&hidden).unwrap().batch_rows, 3);
    let twice = [(Origin::Flag, "--batch-rows", "3"), (Origin::Flag, "--batch-rows", "4")];
    assert_eq!(read(&twice).unwrap().batch_rows, 4);
}

#[test]
fn a_problem_names_the_origin_the_value_and_the_accepted_values() {
    let rows = "expected a whole number from 1 to 10000";
    let template = "(accepted: text in which {event_type}, {ordering_key} and {event_id} are replaced \
        by the event's values)";
    let cases = [
        (Origin::Flag, "--batch-rows", "0", format!("--batch-rows \"0\": {rows}")),
        (Origin::Environment, "OUTBOXD_BATCH_ROWS", "", format!("OUTBOXD_BATCH_ROWS \"\": {rows}")),
        (file(7), "batch_rows", "a\nb", format!("batch_rows in o.toml line 7 \"a\\nb\": {rows}")),
        (Origin::Code, "batch_rows", MQ, format!("batch_rows (hidden): {rows}")),
        (
            Origin::Flag,
            "--routing-key",
            "{",
            format!("--routing-key \"{{\": a {{ has no closing }} {template}"),
        ),
        (
            Origin::Flag,
            "--max-failures",
            "-1",
            "--max-failures \"-1\": expected a whole number from 1 to 1000".into(),
        ),
        (Origin::Flag, "max-age", "5m", "max-age: unknown; did you mean --max-age?".into()),
        (Origin::Flag, "--maxage", "5m", "--maxage: unknown; did you mean --max-age?".into()),
        (Origin::Flag, "--max-delay", "5m", "--max-delay: unknown".into()),
        (Origin::Flag, "--batch-row", "5", "--batch-row: unknown; did you mean --batch-rows?".into()),
        (Origin::Flag, "batch_rows", "5", "batch_rows: unknown; did you mean --batch-rows?".into()),
        (
            Origin::Environment,
            "OUTBOXD_DATABASE_URL",
            DB,
            "OUTBOXD_DATABASE_URL: unknown; did you mean DATABASE_URL?".into(),
        ),
        (file(2), "batch-rows", "5", "batch-rows in o.toml line 2: unknown; did you mean batch_rows?".into()),
        (file(2), "a\nb", "5", "a\\nb in o.toml line 2: unknown".into()),
    ];
    for (origin, name, value, expected) in cases {
        assert_eq!(problems(&[(origin, name, value)]), expected);
    }
}

#[test]
fn all_problems_are_reported_at_once() {
    let many = [
        (Origin::Flag, "--workers", "33"),
        (Origin::Environment, "OUTBOXD_WINDOW", "none"),
        (file(3), "table", "a.b.c"),
        (file(4), "tabel", "x"),
    ];
    let expected = "tabel in o.toml line 4: unknown; did you mean table?\n\
                    table in o.toml line 3 \"a.b.c\": expected [schema.]table, each part 1 to 63 bytes long, \
                    and in double quotes if it contains a dot or a quote\n\
                    --workers \"33\": expected a whole number from 1 to 32\n\
                    OUTBOXD_WINDOW \"none\": expected a whole number from 1 to 10000";
    assert_eq!(problems(&many), expected);
}

#[test]
fn settings_that_contradict_each_other_are_rejected() {
    let cases = [
        (
            "--max-age",
            "31s",
            "--min-age",
            "31s",
            Some("--max-age \"31s\": must be more than --min-age \"31s\""),
        ),
        ("--max-age", "32s", "--min-age", "31s", None),
        (
            "--max-age",
            "30s",
            "--grace",
            "10s",
            Some("--max-age \"30s\": must be more than min_age \"30s\" (the default)"),
        ),
        ("--max-age", "none", "--min-age", "30d", None),
        (
            "--backoff-base",
            "2m",
            "--backoff-max",
            "1m",
            Some("--backoff-base \"2m\": must be at most --backoff-max \"1m\""),
        ),
        ("--backoff-base", "1m", "--backoff-max", "1m", None),
        (
            "--backoff-max",
            "1s",
            "--grace",
            "10s",
            Some("backoff_base \"30s\" (the default): must be at most --backoff-max \"1s\""),
        ),
    ];
    for (name, value, other, other_value, expected) in cases {
        let result = read(&[(Origin::Flag, name, value), (Origin::Flag, other, other_value)]);
        assert_eq!(result.map(|_| ()).err().as_deref(), expected);
    }
}

#[test]
fn listen_sets_min_age_to_zero_unless_min_age_is_given() {
    let age = |more: &[(Origin, &str, &str)]| read(more).unwrap().min_age.as_secs();
    let listen = (Origin::Flag, "--listen", "on");
    assert_eq!(age(std::slice::from_ref(&listen)), 0);
    assert_eq!(age(&[(Origin::Flag, "--listen", "off")]), 30);
    assert_eq!(age(&[listen.clone(), (file(1), "min_age", "5s")]), 5);
    let config = read(std::slice::from_ref(&listen)).unwrap();
    assert!(config.listen && config.listen_url.is_none());
    let direct = "postgres://u:hunter2@direct/app";
    let config = read(&[listen.clone(), (file(2), "listen_url", direct)]).unwrap();
    assert_eq!(config.listen_url.map(|it| it.expose().to_owned()).as_deref(), Some(direct));
    assert!(read_file("listen = true").unwrap().listen);
    assert_eq!(age(&[(file(1), "listen", "true")]), 0);
    assert_eq!(age(&[(file(1), "listen", "false")]), 30);
    let wrong =
        problems(&[(Origin::Flag, "--listen", "maybe"), (file(3), "listen_url", "mysql://u:hunter2@h")]);
    assert!(wrong.contains("--listen \"maybe\": expected on or off"), "{wrong}");
    assert!(wrong.contains("listen_url in o.toml line 3") && !wrong.contains("hunter2"), "{wrong}");
}

#[test]
fn both_urls_are_required_validated_and_never_printed() {
    let missing = "database_url: missing; give it as --database-url or DATABASE_URL, or in the configuration file, \
                   or name the server with PGHOST\n\
                   amqp_url: missing; give it as --amqp-url or AMQP_URL, or in the configuration file";
    let nothing = Input::default().for_relay().unwrap_err();
    assert_eq!(nothing.to_string(), missing);
    assert!(nothing.0.iter().all(Problem::is_missing));
    assert_eq!(database(&[], part::DATABASE).unwrap_err().0.len(), 1);

    let only_url = [given(&Origin::Environment, "DATABASE_URL", DB)];
    assert_eq!(database(&only_url, part::DATABASE).unwrap().url.expose(), DB);

    for (database, broker) in [(MQ, DB), ("", " "), ("hunter2", "hunter2")] {
        let problems = Settings::builder(database, broker).build().unwrap_err();
        assert_eq!(problems.0.len(), 2);
        assert!(!problems.0.iter().any(Problem::is_missing));
        assert!(!problems.to_string().contains("hunter2"), "{problems}");
    }
    assert!(read(&[(Origin::Flag, "--amqp-url", DB)]).is_err());

    let config = Settings::builder(DB, MQ).build().unwrap();
    assert!(!format!("{config:?}").contains("hunter2"));
    assert_eq!(format!("{} {:?}", config.amqp_url, config.database.url), "(hidden) (hidden)");
}

#[test]
fn database_commands_ignore_invalid_broker_settings_but_report_unknown_names() {
    let more = [(Origin::Environment, "OUTBOXD_WORKERS", "none"), (Origin::Flag, "--table", "\"Out.box\"")];
    assert_eq!(database(&with(&more), part::DATABASE).unwrap().table.name, "Out.box");
    assert_eq!(database(&[], &["table"]).unwrap().table.to_string(), "event_outbox");
    assert_eq!(database(&with(&more), &["table"]).unwrap().table.to_string(), "\"Out.box\"");
    let unknown = with(&[(Origin::Environment, "OUTBOXD_WORKER", "2")]);
    assert_eq!(
        database(&unknown, part::DATABASE).unwrap_err().to_string(),
        "OUTBOXD_WORKER: unknown; did you mean OUTBOXD_WORKERS?"
    );
}

#[test]
fn operator_commands_need_no_broker_url() {
    let given = |more: &[(Origin, &str, &str)]| {
        let all: Vec<Given> = more.iter().map(|(origin, name, value)| given(origin, name, value)).collect();
        Input::new(&all, &[]).for_operator().map_err(|problems| problems.to_string())
    };
    let url = (Origin::Flag, "--database-url", DB);
    let operator = given(&[url.clone(), (Origin::Flag, "--retention", "7d")]).unwrap();
    assert_eq!(operator.retention, Some(Duration::from_secs(7 * 24 * 60 * 60)));
    assert_eq!((operator.min_age, operator.max_failures), (Duration::from_secs(30), 3));
    let refused = given(&[url, (Origin::Flag, "--retention", "3651d")]).unwrap_err();
    assert!(refused.starts_with("--retention \"3651d\": expected none, or a duration from 0s"), "{refused}");
    assert!(given(&[]).unwrap_err().contains("database_url"));
}

#[test]
fn routes_are_parsed_with_defaults_for_omitted_keys() {
    let text = "[[route]]\nevent_type = 'order.*'\nexchange = 'orders'\n\n\
                [[route]]\nevent_type = 'ping'\nexchange = ''\n\
                routing_key = '{ordering_key}.pings'\ncontent_type = 'text/plain'\nunroutable = 'accept'\n";
    let routes = read_file(text).unwrap().routing.routes;
    let found = routes.iter().map(|it| {
        let texts = (it.event_type.0.as_str(), it.exchange.as_str(), it.routing_key.as_str());
        (texts, it.content_type.as_deref(), it.unroutable)
    });
    let expected = [
        (("order.*", "orders", "{event_type}"), None, Unroutable::Fail),
        (("ping", "", "{ordering_key}.pings"), Some("text/plain"), Unroutable::Accept),
    ];
    assert_eq!(Vec::from_iter(found), expected);
}

#[test]
fn a_problem_in_a_route_names_the_key_the_route_and_the_line() {
    let text = "[[route]]\nevent_type = 'x'\nexchange = 'y'\n[[route]]\nevent_type = ''\nrouting_key = '{key}'\n\
                declare = 'queue'\nunroutable = true\nevent_typ = 'z'\n[[route]]\n";
    let problems = read_file(text).unwrap_err();
    let expected = "event_typ of route 2 in o.toml line 9: unknown; did you mean event_type?\n\
        event_type of route 2 in o.toml line 5 \"\": expected an event type, in which * matches any characters\n\
        exchange of route 2 in o.toml line 4: missing; expected the name of an exchange, at most 200 bytes, \
        or \"\" for the default exchange\n\
        routing_key of route 2 in o.toml line 6 \"{key}\": unknown placeholder {key}: expected one of {event_type}, \
        {ordering_key}, {event_id} (accepted: text in which {event_type}, {ordering_key} and {event_id} are replaced \
        by the event's values)\n\
        unroutable of route 2 in o.toml line 8 \"true\": expected fail or accept\n\
        declare of route 2 in o.toml line 7 \"queue\": expected none, topic, direct, fanout or headers\n\
        event_type of route 3 in o.toml line 10: missing; expected an event type, in which * matches any characters\n\
        exchange of route 3 in o.toml line 10: missing; expected the name of an exchange, at most 200 bytes, \
        or \"\" for the default exchange";
    assert_eq!(problems, expected);
}

#[test]
fn the_error_for_a_common_mistake_in_the_file_says_what_to_write() {
    let cases = [
        ("[[routes]]\nevent_type = 'a'", "write [[route]] above each route"),
        ("[Routes.orders]\nevent_type = 'a'", "write [[route]] above each route"),
        ("[[sources]]\ntable = 'a'", "write [[source]] above each source"),
        ("[source]\ntable = 'a'", "write [[source]], with two pairs"),
        ("[route]\nevent_type = 'a'\n[route]", "write [[route]], with two pairs"),
        ("[[route]]\nevent_type = 'a'\nevent_type = 'b'", "its own [[route]]"),
        ("[database]\nurl = 'a'", "without a header"),
        ("event_type = 'a'", "below [[route]] or [[source]]"),
        ("unroutable = 'accept'", "below [[route]]"),
        ("payload = 'body'", "below [[source]]"),
        ("[[route]]\npending = 'true'", "below [[source]]"),
        ("[[source]]\ndeclare = 'topic'", "below [[route]]"),
        ("queue = 'billing'", "set routing_key to its name"),
        ("[[route]]\nqueue = 'billing'", "routing_key = \"QUEUE\""),
        ("[[source]]\nqueue = 'billing'", "routing_key = \"'QUEUE'\""),
        ("[[route]]\nexchange_type = 'topic'", "did you mean declare?"),
        ("[[route]]\nExchange = 'a'", "did you mean exchange?"),
        ("Exchange = 'a'", "did you mean exchange?"),
        ("rabbitmq_url = 'a'", "did you mean amqp_url?"),
    ];
    let unanswered = cases.map(|(text, advice)| (read_file(text).unwrap_err(), advice));
    let unanswered = Vec::from_iter(unanswered.iter().filter(|(said, advice)| !said.contains(advice)));
    assert!(unanswered.is_empty(), "{unanswered:#?}");
}

/// Reads a file with the settings `top`, and a source that has the `keys` beside its required ones.
fn read_source(top: &str, keys: &str) -> Result<(), String> {
    let text = format!(
        "{top}\n[[source]]\ntable = 'a'\npending = 'true'\ndone = 'delete'\nevent_type = 'b'\npayload = 'c'\n{keys}"
    );
    read_file(&text).map(drop)
}

#[test]
fn a_source_with_an_ordering_key_needs_order_by() {
    let problem = read_source("", "ordering_key = 'key'").unwrap_err();
    assert!(
        problem.starts_with("order_by of source 1 in o.toml line 2: missing; a source with"),
        "{problem}"
    );
    for keys in ["", "order_by = 'id'", "order_by = 'id'\nordering_key = 'key'"] {
        assert_eq!(read_source("", keys), Ok(()), "{keys}");
    }
}

#[test]
fn a_key_that_is_left_empty_is_refused_with_the_choices_that_it_has() {
    let advice = "is empty; fill in SQL that refers to the table's columns, or delete the line";
    for key in Source::keys().filter(|key| !Source::REQUIRED.contains(key)) {
        let expected = format!("{key} of source 1 in o.toml line 8: {advice}");
        assert_eq!(read_source("", &format!("{key} = \"\"")), Err(expected));
    }
    let expected =
        "table in o.toml line 1: is empty; fill in the outbox's name, or delete the line to use event_outbox";
    assert_eq!(read_source("table = \"\"", ""), Err(expected.into()));
    // The default exchange is the empty text of SQL.
    assert_eq!(read_source("", "exchange = \"''\""), Ok(()));
}

#[test]
fn routes_may_not_declare_one_exchange_with_two_types() {
    let build = |exchange: &str, kinds: [&str; 2]| {
        let route =
            |kind| format!("[[route]]\nevent_type = '{kind}'\nexchange = '{exchange}'\ndeclare = '{kind}'\n");
        read_file(&kinds.map(route).concat()).map(drop)
    };
    let problem = build("orders", ["topic", "fanout"]).unwrap_err();
    assert!(
        problem.starts_with("declare of route 2 ") && problem.contains("with the type topic"),
        "{problem}"
    );
    assert_eq!(build("orders", ["topic", "Topic"]), Ok(()));
    assert_eq!(build("orders", ["topic", "none"]), Ok(()));
    // With the default exchange, `declare` is only for the exchanges that rows name.
    assert_eq!(build("", ["topic", "fanout"]), Ok(()));
}

#[test]
fn setting_names_are_unique_and_determine_the_flag_and_the_variable() {
    let cases = [
        ("batch_rows", "--batch-rows", "OUTBOXD_BATCH_ROWS"),
        ("table", "--table", "OUTBOXD_TABLE"),
        ("database_url", "--database-url", "DATABASE_URL"),
        ("amqp_url", "--amqp-url", "AMQP_URL"),
    ];
    for (name, flag, variable) in cases {
        let setting = Setting::named(name).unwrap();
        assert_eq!((setting.flag().as_str(), setting.variable().as_str()), (flag, variable));
    }
    for (index, setting) in SETTINGS.iter().enumerate() {
        assert!(SETTINGS[..index].iter().all(|other| other.name != setting.name), "{} twice", setting.name);
    }
}

#[test]
fn metrics_settings_accept_only_socket_addresses_and_file_paths() {
    let metrics = |name: &str, value: &str| read(&[(Origin::Code, name, value)]);
    let addr =
        |text: &str| metrics("metrics_addr", text).map(|it| it.metrics_addr.map(|addr| addr.to_string()));
    assert_eq!(addr("none"), Ok(None));
    assert_eq!(addr("127.0.0.1:9790"), Ok(Some("127.0.0.1:9790".into())));
    assert_eq!(addr("[::1]:0"), Ok(Some("[::1]:0".into())));
    for wrong in ["localhost:9790", "127.0.0.1", ":9790", "9790", "", "127.0.0.1:70000"] {
        let problem = addr(wrong).unwrap_err();
        assert!(problem.contains("expected none, or an IP address with a port"), "{problem}");
    }
    let file = |text: &str| metrics("metrics_file", text).map(|it| it.metrics_file);
    assert_eq!(file("/var/lib/x/outboxd.prom"), Ok(Some("/var/lib/x/outboxd.prom".into())));
    for wrong in ["", "/", "..", "/var/lib/"] {
        assert!(file(wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn a_builders_setters_override_its_toml_and_are_validated() {
    let builder = || {
        let builder = Settings::builder(DB, MQ).set("workers", 5).max_age(Duration::from_secs(60));
        builder.set("batch_rows", 7).toml("batch_rows = 8\ngrace = '3s'").unwrap()
    };
    let built = builder().build().unwrap();
    assert_eq!((built.workers, built.batch_rows, built.grace.as_secs()), (5, 7, 3));
    assert_eq!((built.database.url.expose(), built.amqp_url.expose()), (DB, MQ));
    for (name, value, expected) in
        [("intervall", "1s", "did you mean"), ("workers", "0", "expected"), ("min_age", "2m", "more than")]
    {
        let problems = builder().set(name, value).build().unwrap_err().to_string();
        assert!(problems.contains(expected), "{problems}");
    }
}

#[test]
fn a_mistyped_name_is_matched_to_the_most_similar_setting() {
    let cases = [
        ("intervall", Some("interval")),
        ("OUTBOXD_BATCH_ROW", Some("batch_rows")),
        ("--batch-rows", Some("batch_rows")),
        ("batch-rows", Some("batch_rows")),
        ("batchrows", Some("batch_rows")),
        ("OUTBOXD_DATABASE_URL", Some("database_url")),
        ("OUTBOXD_AMQP_URI", Some("amqp_url")),
        ("backoff", Some("backoff_max")),
        ("OUTBOXD_", None),
        ("OUTBOXD_FOO", None),
        ("log", None),
        ("", None),
        ("größe", None),
    ];
    for (written, expected) in cases {
        assert_eq!(
            most_similar(&normalized(written), SETTINGS.iter().map(|setting| setting.name)),
            expected,
            "{written}"
        );
    }
}

#[test]
fn a_value_in_an_error_is_shortened_and_a_connection_string_is_hidden() {
    let (eighty, more) = ("é".repeat(80), "é".repeat(81));
    let cases = [
        ("5", r#""5""#.to_owned()),
        ("", r#""""#.into()),
        ("a\nb\u{1b}", r#""a\nb\u{1b}""#.into()),
        ("amqp://user:hunter2@host", "(hidden)".into()),
        ("host=db password=hunter2", "(hidden)".into()),
        (&eighty, format!("{eighty:?}")),
        (&more, format!("\"{eighty}...\"")),
    ];
    for (value, expected) in cases {
        assert_eq!(display_value(value), expected);
    }
}

/// `PGOPTIONS` can set any parameter, and an application may keep a key or a token in one.
#[test]
fn the_settings_in_effect_hide_pgpassword_and_pgoptions() {
    for (name, value, shown) in [
        ("PGPASSWORD", "hunter2", "(hidden)"),
        ("PGOPTIONS", "-c app.token=hunter2", "(hidden)"),
        ("PGUSER", "relay", "relay"),
    ] {
        let rows = InEffect::of(&Input::new(&with(&[(Origin::Environment, name, value)]), &[]));
        let row = rows.iter().find(|row| row.name == name).unwrap();
        assert_eq!(row.value.as_deref(), Some(shown), "{name}");
    }
}

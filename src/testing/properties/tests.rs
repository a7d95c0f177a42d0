//! Checks the properties with inputs that proptest generates. `fuzz/` checks them with inputs from libFuzzer.

use std::sync::LazyLock;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::*;
use crate::config::settings::ROUTE_KEYS;
use crate::config::{SETTINGS, Source, parse_duration};

/// Returns the size in bytes of a table as the AMQP client encodes it.
fn written(table: &FieldTable) -> usize {
    let mut buffer = vec![0; 1 << 20];
    amq_protocol_types::generation::gen_field_table((&mut buffer, 0), table).unwrap().1
}

/// Generates a text from the given words, mixed with a few random characters.
fn text(words: &'static [&'static str]) -> impl Strategy<Value = String> {
    vec(prop_oneof![3 => proptest::sample::select(words).prop_map(String::from), 1 => ".{0,3}"], 0..12)
        .prop_map(|words| words.concat())
}

/// Generates a line of a configuration file. Most lines are a known setting with a value that may or may not be valid.
fn line() -> impl Strategy<Value = String> {
    let names: Vec<&str> = SETTINGS
        .iter()
        .map(|it| it.name)
        .chain(ROUTE_KEYS.iter().map(|it| it.name))
        .chain(Source::keys())
        .collect();
    let values =
        ["30s", "0", "1", "none", "off", "500ms", "64KiB", "fail", "order.*", "{event_type}", "é", "-1"];
    let value = prop_oneof![
        proptest::sample::select(values.to_vec()).prop_map(|it| format!("{it:?}")),
        any::<i64>().prop_map(|it| it.to_string()),
        "[a-z0-9 \"'{}\\[\\].]{0,8}",
    ];
    prop_oneof![
        8 => (proptest::sample::select(names), value).prop_map(|(name, value)| format!("{name} = {value}")),
        1 => Just("[[route]]".to_owned()),
        1 => Just("[[source]]".to_owned()),
        1 => ".{0,20}",
    ]
}

fn json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        ".{0,40}".prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 40, 6, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..6).prop_map(Value::from),
            vec((".{0,20}", inner), 0..6).prop_map(|it| Value::Object(it.into_iter().collect())),
        ]
    })
}

/// Generates a connection string in any driver's format, with wrong separators, and with a password that is neither
/// quoted nor encoded.
fn malformed() -> impl Strategy<Value = String> {
    let scheme = "(postgres://|jdbc:postgresql://|postgresql\\+psycopg://|amqps?://|pgsql:|host=|)";
    let pair =
        "(host=h|Server=h:1|host=/run|port=1|dbname=d|User Id=u|sslmode=require|heartbeat=1|user=|x=y)";
    let (apart, password) = ("([;&?, \n]|; )", "sesame([@/:?#&;, ='\"%]sesame){0,2}");
    let as_pair = format!(
        "{scheme}((u@)?h(:1)?(/d)?{apart})?({pair}{apart}){{0,3}}(password|Password|PWD)( = |=){password}"
    );
    let in_url = format!("{scheme}u:{password}@h(:1)?(/d)?");
    proptest::string::string_regex(&format!("({as_pair}|{in_url})({apart}{pair}){{0,2}}")).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(3000) })]

    #[test]
    fn a_malformed_connection_string_shows_no_piece_of_its_password(text in malformed()) {
        static CONFIG: LazyLock<Settings> =
            LazyLock::new(|| Settings::builder("postgres://h", "amqp://h").build().unwrap());
        let mut database = CONFIG.database.clone();
        database.url = crate::config::Secret::new(&text);
        let shown = format!(
            "{:?}",
            (
                (DatabaseAddress::parse(&text, &[]).map(drop), database.describe()),
                (BrokerAddress::parse(&text).map(drop), publisher::describe_url(&text), publisher::login(&text)),
            )
        );
        prop_assert!(!shown.contains("sesame"), "{}", shown);
        prop_assert!(crate::config::url::may_be_secret(&text));
    }
}

proptest! {
    // Failing inputs are printed but not saved. Give each one a regression test of its own.
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(512) })]

    #[test]
    fn no_configuration_file_causes_a_panic_or_reveals_a_password(lines in vec(line(), 0..12)) {
        config_file(&lines.join("\n"));
    }

    #[test]
    fn no_environment_variable_causes_a_panic_or_reveals_a_password(
        pairs in vec(("(OUTBOXD_[A-Z_]{1,12}|AMQP_URL|PG[A-Z]{1,8}|.{0,8})", ".{0,20}"), 0..8),
    ) {
        environment(&pairs);
    }

    #[test]
    fn no_broker_url_causes_a_panic_or_reveals_a_password(text in text(&[
        "amqp://", "amqps://", "u", ":", "hunter2", "@", "h", "/", "%2F", "%ff", "?", "heartbeat=", "cacertfile=",
        "auth_mechanism=external", "&", "#", "[::1]", "5672", "99999",
    ])) {
        amqp_url(&text);
    }

    #[test]
    fn no_database_url_causes_a_panic_or_reveals_a_password(text in text(&[
        "postgres://", "u", ":", "hunter2", "@", "h", ",", "/", "d", "?", "sslmode=", "require", "verify-full", "&",
        "password=hunter2", " ", "host=", "port=", "'", "\\", "%", "options=",
    ])) {
        database_url(&text);
    }

    #[test]
    fn a_broker_url_built_from_parts_parses_to_the_same_parts(
        user in ".{0,12}", password in ".{0,12}", port in 1_u16.., vhost in ".{0,12}", heartbeat_s: u16,
    ) {
        amqp_url_of_parts(&user, &password, port, &vhost, heartbeat_s);
    }

    #[test]
    fn patterns_match_the_same_types_as_the_reference_implementation(
        wanted in "[ab*é]{0,8}",
        event_type in "[abé]{0,10}",
    ) {
        pattern(&wanted, &event_type);
    }

    #[test]
    fn filling_a_template_equals_plain_string_replacement(
        text in text(&["{event_type}", "{ordering_key}", "{", "}", ".", "é"]),
        event_type in "[a-z{}.]{0,8}",
        key in option::of(".{0,8}"),
    ) {
        template(&text, &event_type, key.as_deref());
    }

    #[test]
    fn the_computed_size_of_headers_equals_their_encoded_size(value in json(), raw in "[{}\\[\\]\":,a0. \\\\]{0,20}") {
        headers(&value.to_string(), written);
        headers(&serde_json::json!({"a": value, "CC": ["q"]}).to_string(), written);
        headers(&raw, written);
    }

    #[test]
    fn the_ledger_gives_each_message_at_most_one_verdict(steps in vec((0_u8..7, 0_u8..24), 0..120)) {
        ledger(steps.into_iter().map(|(kind, tag)| Step::of(kind, tag)));
    }

    #[test]
    fn a_formatted_duration_parses_to_the_same_duration(ms in 0_u64..100_000_000_000) {
        let duration = std::time::Duration::from_millis(ms);
        let text = humantime::format_duration(duration).to_string();
        prop_assert_eq!(parse_duration(&text), Some(duration), "{}", text);
    }
}

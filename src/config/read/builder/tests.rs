//! Tests that the builder's typed setters do what the configuration file does, and how mistakes are reported.

use std::collections::BTreeSet;

use serde_json::json;

use super::*;
use crate::config::settings::ROUTE_KEYS;
use crate::config::{Declare, Unroutable};

fn builder() -> Builder {
    Settings::builder("postgres://u:secret@h/d", "amqp://u:secret@h")
}

#[test]
fn each_typed_setter_has_the_effect_of_its_key_in_the_file() {
    let seconds = Duration::from_secs;
    for (typed, line) in [
        (builder().min_age(Duration::ZERO), "min_age = '0s'"),
        (builder().interval(Duration::new(1, 234_567_891)), "interval = '1234567891ns'"),
        (builder().listen(true), "listen = true"),
        (builder().table("shop.events"), "table = 'shop.events'"),
        (builder().exchange("shop"), "exchange = 'shop'"),
        (builder().routing_key("eu.{event_type}"), "routing_key = 'eu.{event_type}'"),
        (builder().publish_timeout(seconds(2)), "publish_timeout = '2s'"),
        (builder().max_failures(9), "max_failures = 9"),
        (builder().backoff_base(seconds(3)), "backoff_base = '3s'"),
        (builder().backoff_max(seconds(90)), "backoff_max = '90s'"),
        (builder().on_dead(OnDead::Skip), "on_dead = 'skip'"),
        (builder().max_age(seconds(3600)), "max_age = '1h'"),
        (builder().retention(seconds(30 * 60)), "retention = '30min'"),
        (builder().retention(seconds(400 * 86_400)), "retention = '400d'"),
        (builder().grace(seconds(4)), "grace = '4s'"),
    ] {
        let built = |builder: Builder| format!("{:?}", builder.build().unwrap());
        assert_eq!(built(typed), built(builder().toml(line).unwrap()), "{line}");
    }
}

#[test]
fn invalid_values_are_reported_together_in_words_and_without_a_password() {
    let builder =
        Settings::builder("postgres://u:secret@h:x/d", "").interval(Duration::ZERO).grace(Duration::MAX);
    assert!(!format!("{builder:?}").contains("secret"));
    let text = format!("{:?}", builder.build().unwrap_err());
    let subjects = Vec::from_iter(text.lines().filter_map(|line| line.split([' ', ':']).next()));
    assert_eq!(subjects, ["database_url", "amqp_url", "interval", "grace"], "{text}");
    assert!(!text.contains("secret"), "{text}");
}

/// Describes the only route, including the parts that its `Debug` leaves out.
fn only_route(builder: Builder) -> String {
    let settings = builder.build().unwrap();
    let [route] = &settings.routing.routes[..] else { panic!("{settings:?}") };
    format!("{route:?} {:?} {:?}", route.headers, route.body)
}

#[test]
fn each_key_of_a_route_has_a_setter_with_the_effect_of_its_line_in_the_file() {
    let route = || NewRoute::new("a", "x");
    let cases = [
        (route().event_type("b.*"), "event_type = 'b.*'"),
        (route().exchange("y"), "exchange = 'y'"),
        (route().routing_key("eu.{event_type}"), "routing_key = 'eu.{event_type}'"),
        (route().content_type(""), "content_type = ''"),
        (route().unroutable(Unroutable::Accept), "unroutable = 'accept'"),
        (route().unroutable(Unroutable::Accept).unroutable(Unroutable::Fail), "unroutable = 'fail'"),
        (route().declare(Declare::Topic), "declare = 'topic'"),
        (route().declare(Declare::Direct), "declare = 'direct'"),
        (route().declare(Declare::Fanout), "declare = 'fanout'"),
        (route().declare(Declare::Headers), "declare = 'headers'"),
        (route().header("a", 1).headers(json!({"b": [1.5, true]})), "headers = { b = [1.5, true] }"),
        (
            route().header("a", 1).header("b", "\"{event_id}").header("a", 2),
            "headers = { a = 2, b = '\"{event_id}' }",
        ),
        (route().headers(None::<String>).header("a", 1), "headers = { a = 1 }"),
        (route().body("[{payload}]"), "body = '[{payload}]'"),
    ];

    let mut keys_with_setter = BTreeSet::new();
    for (typed, line) in cases {
        let (key, _) = line.split_once(' ').unwrap();
        keys_with_setter.insert(key);
        let mut lines = vec!["[[route]]", "event_type = 'a'", "exchange = 'x'"];
        lines.retain(|required| !required.starts_with(key));
        lines.push(line);
        let from_file = builder().toml(&lines.join("\n")).unwrap();
        assert_eq!(only_route(builder().route(typed)), only_route(from_file), "{line}");
    }
    assert_eq!(keys_with_setter, ROUTE_KEYS.iter().map(|key| key.name).collect());
}

#[test]
fn a_route_to_a_queue_uses_the_default_exchange() {
    let from_file = builder().toml("route = [{ event_type = 'a', exchange = '', routing_key = 'billing' }]");
    let typed = builder().route(NewRoute::to_queue("a", "billing"));
    assert_eq!(only_route(typed), only_route(from_file.unwrap()));
}

#[test]
fn each_key_of_a_source_has_a_setter_with_the_effect_of_its_line_in_the_file() {
    // Each value is the name of its key, so a setter that writes to another key is noticed.
    let typed = Source::new("an invalid name that is replaced: *")
        .table("table")
        .pending("pending")
        .done("done")
        .event_type("event_type")
        .payload("payload")
        .order_by("order_by")
        .event_id("event_id")
        .ordering_key("ordering_key")
        .headers("headers")
        .exchange("exchange")
        .routing_key("routing_key")
        .created_at("created_at")
        .available_at("available_at")
        .expired_at("expired_at");
    let lines: String = Source::keys().map(|key| format!("{key} = '{key}'\n")).collect();

    let settings = builder().source(typed).toml(&format!("[[source]]\n{lines}")).unwrap().build().unwrap();
    let [typed, from_file] = &settings.sources[..] else { panic!("{settings:?}") };
    for key in Source::keys() {
        assert_eq!(typed.get(key), from_file.get(key), "{key}");
    }
}

#[test]
fn routes_count_in_the_order_of_the_calls_also_among_those_of_a_file() {
    let with_exchanges = |[first, second, third]: [&str; 3]| {
        let text = format!("route = [{{ event_type = 'b', exchange = '{second}' }}]");
        builder()
            .route(NewRoute::new("a", first))
            .toml(&text)
            .unwrap()
            .route(NewRoute::new("*", third))
            .build()
    };
    let routes = with_exchanges(["a", "b", "c"]).unwrap().routing.routes;
    assert_eq!(Vec::from_iter(routes.iter().map(|route| &route.exchange)), ["a", "b", "c"]);

    let text = with_exchanges([" a", " b", " c"]).unwrap_err().to_string();
    let subjects = Vec::from_iter(text.lines().filter_map(|line| line.split(" \"").next()));
    assert_eq!(
        subjects,
        ["exchange of route 1", "exchange of route 2 in the TOML text line 1", "exchange of route 3"]
    );
}

#[test]
fn the_mistakes_of_routes_and_sources_are_reported_together_in_words_that_fit_code() {
    let source = Source::new("mails").pending(" ").event_type("type").payload("body");
    let problems = builder()
        .set("declare", "topic")
        .route(NewRoute::new("a", "x").declare(Declare::Topic))
        .route(NewRoute::new("b", "x").declare(Declare::Fanout))
        .route(NewRoute::new("", "x").headers(json!(["secret"])).header("a", 1).body("secret"))
        .source(source.set("min_age", "0s").set("declare", "topic").set("queue", "q"))
        .build()
        .unwrap_err();
    let expected = [
        "declare: unknown; this is a key of a route, a queue or a source, and not a setting",
        "pending of source 1: is empty; fill in SQL that refers to the table's columns",
        "min_age of source 1: this is a setting, and not a key of a source; give it to the builder",
        "declare of source 1: unknown; this key belongs to a route",
        "queue of source 1: unknown; to send to one queue, set routing_key to 'QUEUE', and set no exchange",
        "done of source 1: missing",
        "declare of route 2: an earlier route declares this exchange with the type topic; declare the same type in \
         both routes",
        "event_type of route 3 \"\": expected an event type, in which * matches any characters",
        "headers of route 3: headers are not a JSON object",
        "body of route 3: the template is not JSON, given that {payload} stands without quotes, and other \
         placeholders within quotes",
    ];
    assert_eq!(format!("{problems:?}"), expected.join("\n"));
}

#[test]
fn no_debug_output_shows_a_header_or_a_body() {
    let route = NewRoute::new("a", "orders").header("token", "secret").body(r#"["secret", {payload}]"#);
    let source = Source::new("mails").pending("true").done("delete").event_type("type").payload("'secret'");
    let source = source.headers("jsonb_build_object('token', 'secret')");
    let builder = builder().route(route.clone()).source(source.clone());
    let mut shown = format!("{route:?} {source:?} {builder:?}");
    shown += &format!(" {:?}", builder.build().unwrap());
    assert!(!shown.contains("secret") && shown.contains("orders") && shown.contains("mails"), "{shown}");
}

#[test]
fn the_problems_of_a_builder_become_one_error_of_the_crate() {
    let build = || -> crate::Result<Settings> { Ok(builder().set("workers", 0).set("window", 0).build()?) };
    let error = build().unwrap_err();
    assert_eq!(error.kind(), crate::error::Kind::Configuration);
    assert!(error.what().starts_with("workers \"0\"") && error.what().contains("; window \"0\""), "{error}");
}

//! `check` shows where each event type would go, and whether that exchange or queue exists.

use outboxd::Relay;
use outboxd::config::NewRoute;
use outboxd::relay::Stop;
use serde_json::json;

use super::Told;
use crate::harness::{ExchangeType, free_port, unique, wait_until};
use crate::world::{DEADLINE, World};

#[test]
fn check_lists_the_destination_of_each_event_type_in_the_table_and_the_routes() {
    let mut world = World::new();
    let (queue, exchange) = (world.queue(), unique("orders"));
    world.broker.declare_exchange(&exchange, ExchangeType::Topic);
    world.configure(&format!(
        "[[route]]\nevent_type = \"order.*\"\nexchange = \"{exchange}\"\nrouting_key = \"o.{{event_type}}\"\n\
         [[route]]\nevent_type = \"never\"\nexchange = \"{exchange}\""
    ));
    world.insert_many("order.paid", 3);
    world.insert(&queue, "{}");
    world.insert_with("own", "{}", "exchange, routing_key", &format!("'{exchange}', 'key'"));
    world.insert_with("finished", "{}", "status", "'PUBLISHED'");
    let told = Told::of(&world, &[]);
    told.ends(0).is("exchange", "ok", &[&exchange, "is there"]).lacks("route").lacks("routes");
    let mut routes = told.document["routes"].as_array().unwrap().clone();
    routes.sort_by_key(|it| it["event_type"].as_str().unwrap().to_owned());
    let row = |event_type: &str, unfinished: Option<u64>, route: Option<&str>, exchange: &str, key: &str| {
        json!({
            "event_type": event_type, "unfinished": unfinished, "route": route, "exchange": exchange,
            "routing_key": key, "state": "ok",
        })
    };
    let mut expected = vec![
        row("never", None, Some("route 2, never"), &exchange, "never"),
        row("order.*", None, Some("route 1, order.*"), &exchange, "o.{event_type}"),
        row("order.paid", Some(3), Some("route 1, order.*"), &exchange, "o.order.paid"),
        row("own", Some(1), None, &exchange, "key"),
        row(&queue, Some(1), None, "", &queue),
    ];
    expected.sort_by_key(|it| it["event_type"].as_str().unwrap().to_owned());
    assert_eq!(routes, expected);
    let text = world.outboxd(&["check", "--config", world.config_path()]);
    let line = format!(
        "  order.paid, 3 unfinished: exchange \"{exchange}\", routing key \"o.order.paid\" (route 1, order.*)"
    );
    assert!(text.stdout.lines().any(|it| it == line), "{text:?}");
}

#[test]
fn check_reports_a_missing_exchange_or_queue_as_an_error() {
    let mut world = World::new();
    let (nobody, exchange) = (unique("nobody"), unique("missing"));
    world.insert(&nobody, "{}");
    let told = Told::of(&world, &[]);
    told.ends(78).is("route", "error", &[&nobody, "no route", "does not exist", "declare the queue"]);
    assert_eq!(told.document["routes"][0]["state"], "error");
    world.broker.declare_queue(&nobody, &[]);

    world.configure(&format!("[[route]]\nevent_type = \"a.*\"\nexchange = \"{exchange}\""));
    let told = Told::of(&world, &[]);
    told.ends(78).is("exchange", "error", &[&exchange, "404", "declare exchange"]);
    // The exchange of the default route is checked even before any event uses it.
    world.configure(&format!("exchange = \"{}\"", unique("missing")));
    Told::of(&world, &[]).ends(78).is("exchange", "error", &["404"]);
}

#[test]
fn check_warns_of_a_route_that_accepts_unroutable_events_only_if_it_uses_the_default_exchange() {
    let mut world = World::new();
    let nobody = unique("nobody");
    world.insert(&nobody, "{}");
    let route = |exchange| {
        format!("[[route]]\nevent_type = '{nobody}'\nexchange = '{exchange}'\nunroutable = 'accept'")
    };
    world.configure(&route(""));
    Told::of(&world, &[]).ends(0).lacks("route").is("routes", "warning", &["route 1", "is dropped"]);
    world.configure(&route("amq.topic"));
    Told::of(&world, &[]).ends(0).lacks("route").lacks("routes");
}

#[test]
fn check_reports_events_without_the_ordering_key_that_their_route_needs() {
    let mut world = World::new();
    let exchange = unique("orders");
    world.broker.declare_exchange(&exchange, ExchangeType::Topic);
    world.configure(&format!(
        "[[route]]\nevent_type = \"order.*\"\nexchange = \"{exchange}\"\nrouting_key = \"{{ordering_key}}\""
    ));
    world.insert("order.paid", "{}");
    let told = Told::of(&world, &[]);
    told.ends(78).is("route", "error", &["order.paid", "needs {ordering_key}"]);
    world.insert_with("order.paid", "{}", "ordering_key", "'order-7'");
    Told::of(&world, &[]).ends(0).is("route", "warning", &["events affected: 1", "no ordering key"]);
}

#[test]
fn check_samples_event_types_at_both_ends_of_a_backlog_and_lists_at_most_50() {
    let mut world = World::new();
    world.configure(&format!("exchange = \"{}\"", "amq.topic"));
    world.insert("first", "{}");
    world.insert_many("many", 20_000);
    for n in 0..60 {
        world.insert(&format!("last-{n}"), "{}");
    }
    let told = Told::of(&world, &[]);
    told.ends(0).is("routes", "ok", &["more types", "than the 50"]);
    let routes = told.document["routes"].as_array().unwrap();
    assert_eq!(routes.len(), 51);
    assert_eq!(routes[50]["event_type"], "*");
    assert_eq!((&routes[0]["event_type"], &routes[0]["unfinished"]), (&json!("many"), &json!(4_999 + 4_940)));
    assert_eq!(routes[1]["event_type"], "first");
}

#[test]
fn a_route_that_would_keep_events_from_their_consumer_is_refused() {
    let mut world = World::new();
    let route = |pattern: &str, key: &str| {
        format!("[[route]]\nevent_type = '{pattern}'\nexchange = 'amq.topic'\nrouting_key = '{key}'\n")
    };
    let (billing, event_type) = (world.queue(), unique("Order#paid"));
    world.broker.bind(&billing, "amq.topic", &event_type);
    world.insert(&event_type, "{}");
    for (routes, cause) in [
        (route("*", "k") + &route("order.*", "k"), "is never used"),
        (route("*", "${event_type}"), "write {event_type}"),
        ("exchange = 'amq.topic'\nrouting_key = '${event_type}'".into(), "write {event_type}"),
    ] {
        world.configure(&routes);
        assert!(world.once(&[], 78).stderr.contains(cause), "{routes}");
    }
    Told::of(&world, &[]).ends(78).is("configuration", "error", &["write {event_type}"]);
    world.configure(&route("*", "${event_type}"));
    for (command, code) in [("replay --to q", 78), ("status", 0), ("list", 0), ("skip --all --dry-run", 0)] {
        let line = [&Vec::from_iter(command.split(' '))[..], &["--config", world.config_path()]].concat();
        assert_eq!(world.outboxd(&line).code, Some(code), "{command}");
    }

    // The nearest healthy set-up has the wider route last, and a # within a word.
    world.configure(&(route(&event_type, "{event_type}") + &route("*", "k")));
    world.once(&[], 0);
    assert_eq!(world.arrivals(&billing).len(), 1);
}

#[test]
fn check_reports_a_missing_queue_named_in_a_row_even_if_the_route_accepts_unroutable_events() {
    let mut world = World::new();
    let missing = unique("missing");
    world.configure("[[route]]\nevent_type = 'order.*'\nexchange = 'amq.topic'\nunroutable = 'accept'");
    world.insert_with("order.paid", "{}", "exchange, routing_key", &format!("'', '{missing}'"));
    Told::of(&world, &[]).ends(78).is("route", "error", &[&missing, "does not exist"]);
}

#[test]
fn a_route_without_a_destination_is_no_error_while_the_rows_of_a_source_name_their_exchange() {
    let mut world = World::new();
    let route = "[[route]]\nevent_type = '*'\nexchange = ''\nrouting_key = ''";
    world.configure(route);
    Told::of(&world, &[]).ends(78).is("route", "error", &[]);

    world.sql("create table app (type text, exchange text); insert into app values ('named', 'amq.direct')");
    world.configure(&format!(
        "{route}\n[[source]]\ntable = 'app'\npending = 'true'\ndone = 'delete'\n\
         event_type = 'type'\npayload = 'type'\nexchange = 'exchange'"
    ));
    Told::of(&world, &[]).ends(0).lacks("route");
    world.sql("insert into app values ('nameless', null)");
    Told::of(&world, &[]).ends(78).is("route", "error", &["nameless"]);
}

#[test]
fn accept_without_an_exchange_gets_no_warning_where_rows_may_name_the_exchange() {
    let mut world = World::new();
    let route = "[[route]]\nevent_type = '*'\nexchange = ''\nunroutable = 'accept'";
    let source = "[[source]]\ntable = 'app'\npending = 'true'\ndone = 'delete'\nevent_type = 'kind'\n\
        payload = 'body'\nexchange = 'kind'";
    world.sql("create table app (kind text, body text)");
    for further in ["declare = 'fanout'", source] {
        world.configure(&format!("{route}\n{further}"));
        Told::of(&world, &[]).ends(0).lacks("routes");
    }
    world.configure(route);
    Told::of(&world, &[]).is("routes", "warning", &["is dropped"]);
    world.insert_with("t", "{}", "exchange", "'amq.topic'");
    Told::of(&world, &[]).ends(0).lacks("routes");
}

/// Returns an idle relay that sends `password.*` to the queue `mailer`. Commands see it until it is dropped.
fn relay_with_route(world: &World, mailer: &str) -> Relay {
    let route = NewRoute::to_queue("password.*", mailer);
    let mut relay = Relay::with(world.builder().route(route).build().unwrap());
    assert!(relay.tick(&Stop::new()).trouble.is_none());
    relay
}

fn route_to(queue: &str) -> String {
    format!("[[route]]\nevent_type = 'password.*'\nexchange = ''\nrouting_key = '{queue}'")
}

/// Returns the route of the first event as `show` prints it, and as its JSON gives it.
fn shown_route(world: &World) -> (String, serde_json::Value) {
    let arguments = ["show", "1", "--config", world.config_path()];
    let text = world.outboxd(&arguments).stdout;
    (text, crate::operating::json(world, &arguments)["route"].clone())
}

#[test]
fn without_routes_check_only_warns_while_the_default_route_suits_the_waiting_events() {
    let mut world = World::new();
    let _relay = relay_with_route(&world, &world.queue());
    world.insert_with(&world.queue(), "{}", "available_at", "now() + interval '30 days'");
    Told::of(&world, &[]).ends(0).is("routes", "warning", &["are not known"]);
}

#[test]
fn without_routes_check_and_show_do_not_guess_those_of_a_running_relay() {
    let mut world = World::new();
    let relay = relay_with_route(&world, &world.queue());
    world.insert("password.reset", "{}");

    // A deployment that has lost its configuration looks the same, so `check` must not pass.
    let told = Told::of(&world, &[]);
    told.ends(78).is("routes", "error", &["has different routes", "are not known"]).lacks("route");
    assert_eq!(told.document["routes"], json!([]));
    let no_broker = format!("amqp://127.0.0.1:{}", free_port());
    Told::of(&world, &["--amqp-url", &no_broker]).ends(69).is("routes", "warning", &["are not known"]);

    let (text, route) = shown_route(&world);
    assert!(text.contains("has different routes") && !text.contains("routing key"), "{text}");
    assert_eq!(route, json!(null));

    drop(relay);
    wait_until("the relay's sessions have ended", DEADLINE, || {
        Told::of(&world, &[]).about("routes").is_empty().then_some(())
    });
    Told::of(&world, &[]).ends(78).is("route", "error", &["declare the queue \"password.reset\""]);
    assert_eq!(shown_route(&world).1["routing_key"], "password.reset");
}

#[test]
fn with_the_relays_routes_check_and_show_name_its_queue() {
    let mut world = World::new();
    let mailer = world.queue();
    let _relay = relay_with_route(&world, &mailer);
    world.broker.delete_queue(&mailer);
    world.insert("password.reset", "{}");
    world.configure(&route_to(&mailer));

    let told = Told::of(&world, &[]);
    told.ends(78).lacks("routes");
    assert!(
        told.about("route")
            .iter()
            .all(|(.., remedy)| remedy.contains(&format!("declare the queue {mailer:?}")))
    );
    let (text, route) = shown_route(&world);
    assert!(text.contains(&mailer) && !text.contains("different routes"), "{text}");
    assert_eq!(route["routing_key"], mailer);
}

/// The default of `max_failures` is 3, and the relay would have made the event DEAD if that were its limit.
#[test]
fn without_the_relays_configuration_an_event_that_has_failed_often_still_backs_off() {
    let mut world = World::new();
    let mailer = world.queue();
    let _relay = relay_with_route(&world, &mailer);
    let failed = "'FAILED', 6, 'k', now() + interval '1 hour'";
    world.insert_with("password.reset", "{}", "status, fail_count, ordering_key, available_at", failed);
    let run = |command: &[&str]| {
        crate::operating::json(&world, &[command, &["--config", world.config_path()]].concat())
    };

    let status = run(&["status"]);
    assert_eq!(
        (&status["backing_off"], &status["blocked_keys"]["count"]),
        (&json!(1), &json!(1)),
        "{status}"
    );
    assert!(status["warnings"].to_string().contains("has different routes"), "{status}");
    assert_eq!(run(&["show", "1"])["due"]["state"], "backing_off");
    assert!(Told::of(&world, &[]).output.stdout.contains("1 key is blocked"));

    world.configure(&route_to(&mailer));
    assert_eq!(run(&["status"])["warnings"], json!([]));
    assert_eq!(run(&["show", "1"])["due"]["state"], "ending");
}

/// Somebody who changes a route checks the new configuration while the old one runs.
#[test]
fn new_routes_are_still_checked_and_shown_but_not_as_those_of_the_running_relay() {
    let mut world = World::new();
    let _relay = relay_with_route(&world, &world.queue());
    world.insert("password.reset", "{}");
    let mistyped = unique("mistyped");
    world.configure(&route_to(&mistyped));

    let told = Told::of(&world, &[]);
    told.ends(78).is("routes", "warning", &["has different routes"]);
    let errors = told.about("route");
    assert!(!errors.is_empty());
    for (_, text, remedy) in errors {
        assert!(text.contains(&mistyped) && text.contains("a running relay has other routes"), "{text}");
        assert!(!remedy.starts_with("declare"), "{remedy}");
    }
    let (text, route) = shown_route(&world);
    assert!(text.contains(&mistyped) && text.contains("has different routes"), "{text}");
    assert_eq!(route["routing_key"], mistyped);
}

#[test]
fn replay_and_an_audit_by_routing_key_warn_only_if_a_running_relay_has_other_routes() {
    let world = World::new();
    let mailer = world.queue();
    world.outboxd(&["init", "--inbox"]);
    let _relay = relay_with_route(&world, &mailer);
    let commands: [&[&str]; 3] = [
        &["replay", "--to", &mailer, "--since", "1d", "--dry-run"],
        &["audit", "--consumer", "mailer", "--routing-key", "password.*"],
        &["audit", "--consumer", "mailer", "--type", "password.*"],
    ];
    let warn = || {
        commands.map(|command| {
            let output = world.outboxd(&[command, &["--config", world.config_path()]].concat());
            output.stderr.contains("has different routes")
        })
    };
    world.configure(&route_to("elsewhere"));
    assert_eq!(warn(), [true, true, false]);
    world.configure(&route_to(&mailer));
    assert_eq!(warn(), [false; 3]);
}

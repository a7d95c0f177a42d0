//! An env file keeps a comment that stands behind a value, and a shell makes an unset variable empty.

use super::{PASSWORD, Told};
use crate::harness::{ExchangeType, unique};
use crate::world::{World, run_in_shell};

#[test]
fn a_mangled_exchange_or_routing_key_stops_the_relay_and_fails_its_checks() {
    let mut world = World::new();
    let queue = world.queue();
    world.configure(&format!("exchange = 'amq.topic'\nrouting_key = '{queue}'"));
    world.broker.bind(&queue, "amq.topic", &queue);
    world.insert("t", "{}");
    for (variable, value, cause) in [
        ("OUTBOXD_ROUTING_KEY", "eu.{event_type} # our region", "comment"),
        ("OUTBOXD_EXCHANGE", "amq.topic\t#ours", "comment"),
        ("OUTBOXD_ROUTING_KEY", "", "is empty"),
        ("OUTBOXD_EXCHANGE", "", "is empty"),
        ("OUTBOXD_ROUTING_KEY", "$KEY", "not expanded"),
    ] {
        let environment = [&world.env()[..], &[(variable, value)]].concat();
        // The commands read their settings in the same way, so one value is enough for most of them.
        let commands: &[&str] =
            if value.ends_with("#ours") { &["run", "once", "check", "alerts"] } else { &["once"] };
        for command in commands {
            let line = format!("outboxd {command} --config {}", world.config_path());
            let output = run_in_shell(&line, &environment);
            let said = format!("{}{}", output.stdout, output.stderr);
            assert!(output.code == Some(78) && said.contains(variable) && said.contains(cause), "{output:?}");
        }
    }
    assert!(world.once(&["--routing-key", ""], 78).stderr.contains("--routing-key: is empty"));
    assert_eq!(world.published(), 0);
    world.once(&[], 0);
    assert_eq!(world.arrivals(&queue).len(), 1);
}

#[test]
fn a_hash_sign_within_a_word_and_an_empty_exchange_that_hides_none_are_accepted() {
    let world = World::new();
    for variable in [
        ("OUTBOXD_ROUTING_KEY", "C#.{event_type}"),
        ("OUTBOXD_EXCHANGE", "shop#1 eu"),
        ("OUTBOXD_EXCHANGE", ""),
    ] {
        let output = run_in_shell("outboxd config", &[&world.env()[..], &[variable]].concat());
        assert_eq!(output.code, Some(0), "{output:?}");
    }
}

#[test]
fn the_configuration_file_may_have_an_empty_routing_key_or_one_with_a_hash_sign() {
    let mut world = World::new();
    let (queue, exchange) = (world.queue(), unique("x"));
    world.broker.declare_exchange(&exchange, ExchangeType::Direct);
    for key in ["", "eu #1"] {
        world.broker.bind(&queue, &exchange, key);
        world.configure(&format!("exchange = '{exchange}'\nrouting_key = '{key}'"));
        world.insert("t", "{}");
        Told::of(&world, &[]).ends(0);
        world.once(&[], 0);
        assert_eq!(world.broker.drain_ready(&queue)[0].routing_key, key);
    }
}

#[test]
fn the_refusal_of_a_url_names_its_comment_and_hides_its_password() {
    let world = World::new();
    let mut database = url::Url::parse(&world.database.url).unwrap();
    if database.password().is_none() {
        database.set_password(Some(PASSWORD)).unwrap();
    }
    let (host, port) = (database.host_str().unwrap(), database.port().unwrap_or(5432));
    for (variable, url, is_comment) in [
        ("AMQP_URL", format!("amqp://app:{PASSWORD}@127.0.0.1 # the shop's broker"), true),
        ("AMQP_URL", format!("amqp://app:{PASSWORD}@127.0.0.1/shop # called \"shop\""), true),
        ("DATABASE_URL", format!("postgres://app:{PASSWORD}@127.0.0.1:1 # ours"), true),
        ("DATABASE_URL", format!("host=127.0.0.1 port=1 password={PASSWORD} # ours"), true),
        // This comment becomes part of the database's name, which the server refuses.
        ("DATABASE_URL", format!("{database} # ours"), true),
        ("AMQP_URL", format!("amqp://app:a#{PASSWORD}@127.0.0.1"), false),
        // These passwords hold a space and a #. The first meets an outage, and the others an unknown role.
        ("DATABASE_URL", format!("postgres://app@127.0.0.1:1?password=a #{PASSWORD}"), false),
        ("DATABASE_URL", format!("host={host} port={port} user=nobody password='a #{PASSWORD}'"), false),
        (
            "DATABASE_URL",
            format!("postgres://nobody:a #{PASSWORD}@{}", &database[url::Position::BeforeHost..]),
            false,
        ),
    ] {
        let others = world.env().into_iter().filter(|(name, _)| *name != variable);
        let told = Told::by(&[], &Vec::from_iter(others.chain([(variable, url.as_str())])));
        assert_ne!(told.output.code, Some(0), "{:?}", told.output);
        assert_eq!(
            told.output.stdout.contains("seems to end with a comment"),
            is_comment,
            "{:?}",
            told.output
        );
    }
}

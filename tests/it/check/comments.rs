//! An env file keeps a comment that stands behind a value. `check` names that comment, and refuses nothing for it.

use super::{PASSWORD, Told};
use crate::world::World;

#[test]
fn check_warns_of_white_space_before_a_hash_sign_in_the_exchange_or_the_routing_key() {
    let mut world = World::new();
    let queue = world.queue();
    for (variable, value, is_comment) in [
        ("OUTBOXD_ROUTING_KEY", "eu.{event_type} # our region", true),
        ("OUTBOXD_EXCHANGE", "amq.topic\t#ours", true),
        ("OUTBOXD_ROUTING_KEY", "C#.{event_type}", false),
        ("OUTBOXD_EXCHANGE", "shop#1 eu", false),
    ] {
        let told = Told::by(&[], &[&world.env()[..], &[(variable, value)]].concat());
        let warns = told.about("configuration").iter().any(|(state, text, remedy)| {
            state == "warning" && text.starts_with(variable) && remedy.contains("comment")
        });
        assert_eq!(warns, is_comment, "{:?}", told.output);
    }

    // A queue may really have such a name, so the relay publishes to it, and without a warning.
    let name = format!("{queue} #1");
    world.broker.declare_queue(&name, &[]);
    world.insert("t", "{}");
    Told::of(&world, &["--routing-key", &name]).ends(0);
    let logged = world.once(&["--routing-key", &name], 0).stderr;
    assert!(!logged.contains("comment"), "{logged}");
    assert_eq!(world.published(), 1);
}

#[test]
fn check_does_not_warn_of_a_hash_sign_in_a_quoted_value_of_the_configuration_file() {
    let world = World::new();
    let queue = format!("{} #1", world.queue());
    world.broker.declare_queue(&queue, &[]);
    world.configure(&format!("routing_key = \"{queue}\""));
    let warns = |variables: &[(&str, &str)]| {
        let told = Told::by(&["--config", world.config_path()], &[&world.env()[..], variables].concat());
        told.ends(0);
        told.about("configuration").iter().any(|(state, ..)| state == "warning")
    };
    assert!(!warns(&[]));
    // A variable overrides the file, and may come from an env file.
    assert!(warns(&[("OUTBOXD_ROUTING_KEY", &queue)]));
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

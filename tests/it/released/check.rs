//! The released functions with which a program runs the checks of `outboxd check`.

use outboxd::check::{Report, State, check};
use outboxd::config::{Config, Given, Origin, Parts};
use outboxd::outbox::Inspector;

use crate::world::World;

fn config(world: &World) -> Config {
    Config::new(&world.database.url, &world.amqp_url).unwrap()
}

fn state_of(report: &Report, item: &str) -> Option<State> {
    report.findings.iter().find(|finding| finding.item == item).map(|finding| finding.state)
}

#[test]
fn check_covers_only_the_parts_that_it_is_given() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    let parts = Parts::from(config(&world));

    let whole = check(&parts);
    assert_eq!([state_of(&whole, "table"), state_of(&whole, "broker")], [Some(State::Ok); 2], "{whole:?}");
    let route = whole.routes.iter().find(|route| route.event_type == queue).unwrap();
    assert_eq!(route.to, Ok((String::new(), queue)));

    let partial = check(&Parts { broker: None, ..parts });
    assert_eq!([state_of(&partial, "table"), state_of(&partial, "broker")], [Some(State::Ok), None]);
}

#[test]
fn half_read_parts_have_no_routes_and_know_only_a_table_that_is_given() {
    let parts = || Parts::from(Config::new("postgres://h/d", "amqp://h").unwrap());
    let table = Given { name: "table".into(), value: "t".into(), origin: Origin::Code };
    for (given, is_table_known) in [(vec![], false), (vec![table], true)] {
        let half = parts().half_read(&given);
        assert_eq!((half.routing.is_some(), half.is_table_known), (false, is_table_known));
    }
}

#[test]
fn an_inspector_suggests_init_for_a_missing_index_and_nothing_for_a_complete_table() {
    let mut world = World::new();
    let config = config(&world);
    let mut inspector = Inspector::new(&config.database, &config.claim);
    assert_eq!(inspector.suggestions().unwrap(), []);

    world.sql("drop index event_outbox_keys");
    let suggestions = inspector.suggestions().unwrap();
    let [only] = &suggestions[..] else { panic!("{suggestions:?}") };
    assert_eq!(only.about, "indexes");
    assert!(only.what.contains("event_outbox_keys") && only.remedy.contains("outboxd init"), "{only:?}");
    assert_eq!(only.to_string(), format!("{}: {}", only.what, only.remedy));
}

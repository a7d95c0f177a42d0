//! These tests wait for `open_timeout` several times, or for a password's lifetime to pass.

mod renewal;

use super::*;

#[test]
fn a_running_relay_recovers_once_a_broker_replaces_an_unresponsive_server() {
    use Behaviour::{Garbage, HangUp, Silent, StallAfterStart, SynSwallowed};
    thread::scope(|scope| {
        for behaviour in [SynSwallowed, Silent, StallAfterStart, Garbage, HangUp] {
            scope.spawn(move || recovers(behaviour));
        }
    });
}

fn recovers(behaviour: Behaviour) {
    let mut world = World::new();
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    let before = world.row(id);
    let target = address_of(&world.amqp_url);
    let hostile = Hostile::start(behaviour);
    world.amqp_url = with_port(&world.amqp_url, hostile.port());
    let mut relay = world.start(&HASTY);
    relay.wait_for_line("sending is paused until it ends, and events use up no attempts", DEADLINE);
    // The relay retries without logging again. A server that drops SYN packets cannot count the attempts.
    if behaviour != Behaviour::SynSwallowed {
        wait_until("another try", DEADLINE, || (hostile.accepted() > 2).then_some(()));
    }
    assert_eq!(world.row(id), before, "{behaviour:?}");
    let address = SocketAddr::from(([127, 0, 0, 1], hostile.port()));
    drop(hostile);
    hand_on(address, target);
    relay.wait_for_line("claimed=1 published=1", DEADLINE);
    assert_published(&world.row(id));
    assert_eq!(world.arrivals(&queue), [before.event_id], "{behaviour:?}");
    let (_, log) = relay.output();
    // If the server goes away in the middle of a login, the relay cannot know why, and logs a second error.
    let told = if behaviour == Behaviour::StallAfterStart { 2 } else { 1 };
    assert!(
        (1..=told).contains(&log.matches("level=error msg=\"outage began").count()),
        "{behaviour:?}: told once\n{log}"
    );
    assert_discreet(&log);
}

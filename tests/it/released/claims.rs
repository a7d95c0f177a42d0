//! The released functions with which a program claims events itself.

use std::time::Duration;

use outboxd::Outbox;
use outboxd::event::Event;
use outboxd::outbox::{Left, Scope};
use outboxd::policy::is_risky;

use crate::world::World;

#[test]
fn a_claim_by_event_id_takes_only_that_event_and_says_why_it_leaves_another() {
    let mut world = World::new();
    let [_, wanted] = [world.insert("t", "{}"), world.insert("t", "{}")];
    let scope = Scope::Events(vec![world.row(wanted).event_id, "absent".into()]);
    let look = Outbox::with(&world.settings()).claim(&scope, Duration::ZERO).unwrap();
    assert_eq!(Vec::from_iter(look.claimed.unwrap().events.iter().map(|(event, _)| event.id)), [wanted]);
    assert_eq!(look.left, [("absent".into(), Left::NotFound)]);
}

#[test]
fn touching_a_claim_asks_the_server_only_after_the_given_time() {
    let mut world = World::new();
    let row = world.insert("t", "{}");
    let scope = Scope::Events(vec![world.row(row).event_id]);
    let look = Outbox::with(&world.settings()).claim(&scope, Duration::ZERO).unwrap();
    let mut claim = look.claimed.unwrap().claim;
    claim.touch(Duration::ZERO).unwrap();

    world.sql(
        "select pg_terminate_backend(pid, 60000) from pg_stat_activity
        where datname = current_database() and state = 'idle in transaction'",
    );
    claim.touch(Duration::MAX).unwrap();
    assert!(claim.touch(Duration::ZERO).unwrap_err().is_transient());
}

#[test]
fn the_debug_output_of_a_claim_has_nothing_of_its_session_or_its_events() {
    let mut world = World::new();
    let row = world.insert("t", "{}");
    let scope = Scope::Events(vec![world.row(row).event_id]);
    let look = Outbox::with(&world.settings()).claim(&scope, Duration::ZERO).unwrap();
    assert_eq!(format!("{:?}", look.claimed.unwrap().claim), "claim");
}

#[test]
fn an_event_is_risky_after_a_lost_connection_but_not_after_a_timeout_or_a_refusal() {
    for (last_error, expected) in [
        ("unconfirmed x1: the connection ended", true),
        ("unconfirmed x1: no confirm within 15s", false),
        ("there is no queue", false),
    ] {
        let mut event = Event::new(1, "e", "t");
        event.last_error = Some(last_error.into());
        assert_eq!(is_risky(&event), expected, "{last_error}");
    }
}

//! What became of the events, and whether anybody sends them.

use super::Told;
use crate::world::World;

#[test]
fn events_that_need_a_person_are_counted_with_the_command_that_shows_them() {
    let mut world = World::new();
    world.configure("exchange = \"amq.topic\"");
    world.insert_with("x", "{}", "status, ordering_key", "'DEAD', 'a'");
    world.insert_with("x", "{}", "status", "'DEAD'");
    let later = "'FAILED', 1, now() + interval '1 hour'";
    world.insert_with("x", "{}", "status, fail_count, available_at", later);
    let expected = [
        ("2 dead events wait", "see: outboxd list --status dead"),
        ("events were refused", "see: outboxd list --status failed"),
        ("1 key is blocked", "see: outboxd status"),
    ];
    let expect = |told: &Told, flag: &str| {
        let found = told.ends(0).about("events");
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (it, (text, see)) in found.iter().zip(expected) {
            let see = format!("{see}{flag} --config {}", world.config_path());
            assert!(it.0 == "warning" && it.1.starts_with(text) && it.2.starts_with(&see), "{it:?}");
        }
    };
    expect(&Told::of(&world, &[]), "");
    expect(&Told::of(&world, &["--table", "public.event_outbox"]), " --table public.event_outbox");
}

#[test]
fn events_that_nobody_sends_ask_for_a_relay_unless_something_else_is_wrong() {
    let mut world = World::new();
    world.configure("exchange = \"amq.topic\"");
    world.insert("x", "{}");
    let found = Told::of(&world, &[]).ends(0).about("events");
    assert_eq!((found.len(), found[1].0.as_str()), (2, "warning"));
    assert!(found[1].2.starts_with("is a relay running?"), "{found:?}");
    world.configure("exchange = \"missing\"");
    Told::of(&world, &[]).ends(78).is("events", "ok", &["none is dead"]);
}

//! `check` on the events: dead, failed and blocked ones, and whether a relay is sending them.

use super::Told;
use crate::world::World;

#[test]
fn check_warns_of_dead_failed_and_blocked_events_and_names_the_command_to_list_them() {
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
    let found = Told::of(&world, &["--table", "public.event_outbox"]).ends(0).about("events");
    assert_eq!(found.len(), expected.len(), "{found:?}");
    for (it, (text, see)) in found.iter().zip(expected) {
        let see = format!("{see} --table public.event_outbox --config {}", world.config_path());
        assert!(it.0 == "warning" && it.1.starts_with(text) && it.2.starts_with(&see), "{it:?}");
    }
}

#[test]
fn check_asks_whether_a_relay_runs_if_events_are_overdue_and_nothing_else_is_wrong() {
    let mut world = World::new();
    world.configure("exchange = \"amq.topic\"");
    world.insert("x", "{}");
    let found = Told::of(&world, &[]).ends(0).about("events");
    assert_eq!((found.len(), found[1].0.as_str()), (2, "warning"));
    assert!(found[1].2.starts_with("is a relay running?") && !found[1].2.contains("once"), "{found:?}");
    world.configure("exchange = \"missing\"");
    Told::of(&world, &[]).ends(78).is("events", "ok", &["no event is dead"]);
}

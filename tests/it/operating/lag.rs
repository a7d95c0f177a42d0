//! The age of the oldest due event in `status`, for events that waited behind others of their key.

use super::{DEAD, PUBLISHED, WAITING, json, says, write, write_keyed};
use crate::world::World;

/// Returns the age of the oldest due event, rounded to ten minutes, and whether `status` asks if a relay is running.
fn lag(world: &World) -> (u64, bool) {
    let status = json(world, &["status"]);
    let seconds = status["oldest_due_age_seconds"].as_f64().unwrap_or_else(|| panic!("{status}"));
    ((seconds / 600.0).round() as u64 * 10, status["warnings"].to_string().contains("is a relay running?"))
}

#[test]
fn the_lag_of_events_behind_a_retried_one_counts_from_the_retry() {
    let mut world = World::new();
    for kind in [DEAD, WAITING, WAITING] {
        write_keyed(&mut world, "k", kind);
    }
    let queue = world.queue();
    world.sql(&format!("update event_outbox set event_type = '{queue}'"));
    says(&world, &["retry", "--status", "dead"]);
    assert_eq!(lag(&world), (0, false));
    for published in 1..=2 {
        world.outboxd(&["once", "--max-events", "1"]);
        assert_eq!(world.published(), published);
        assert_eq!(lag(&world), (0, false), "after {published} events");
    }
    world.sql("update event_outbox set available_at = available_at - interval '20 minutes'");
    assert_eq!(lag(&world), (20, true));
}

#[test]
fn status_reports_the_lag_of_a_slow_key_but_not_of_a_just_unblocked_one() {
    let mut world = World::new();
    write_keyed(&mut world, "released", DEAD);
    write_keyed(&mut world, "released", ("created_at", "now() - interval '2 hours'"));
    says(&world, &["skip", "--status", "dead"]);
    assert_eq!(lag(&world), (0, false));
    write_keyed(&mut world, "slow", ("status, published_at, last_retried_at", "'PUBLISHED', now(), now()"));
    write_keyed(&mut world, "slow", WAITING);
    assert_eq!(lag(&world), (60, true));
}

/// These tests write 200,000 events.
mod slow {
    use super::*;

    #[test]
    fn status_reports_a_due_event_even_behind_200000_events_of_a_blocked_key() {
        let mut world = World::new();
        write_keyed(&mut world, "k", PUBLISHED);
        write_keyed(&mut world, "k", DEAD);
        world.sql(
            "insert into event_outbox (event_id, event_type, payload, ordering_key, created_at)
             select n, 'x', '{}', 'k', now() - interval '2 hours' from generate_series(1, 200100) as n",
        );
        write(&mut world, WAITING);
        let status = json(&world, &["status"]);
        assert_eq!(
            [&status["counts"]["WAITING"], &status["held_back"], &status["due"]],
            [200_101, 199_999, 1]
        );
        assert_eq!(status["backlog_more"], true);
        assert_eq!(lag(&world), (60, true));
        assert!(says(&world, &["status"]).contains("\nheld back    199999+\n"));
    }

    #[test]
    fn status_gives_exact_counts_of_scheduled_and_due_events_among_200000_rows() {
        let mut world = World::new();
        for half in ["a", "b"] {
            world.sql(&format!(
                "insert into event_outbox (event_id, event_type, payload, available_at)
                 select '{half}' || n, 'x', '{{}}', now() + interval '1 day' from generate_series(1, 100100) as n"
            ));
            if half == "a" {
                write(&mut world, WAITING);
            }
        }
        let status = json(&world, &["status"]);
        assert_eq!([&status["scheduled"], &status["due"]], [200_200, 1]);
        assert_eq!(status["backlog_more"], false);
    }
}

//! Tables that round their times, as `timestamp(0)` does. Doctrine and Laravel create such columns.
//!
//! Each test acts at the part of a second where the rounding does harm. A test that is late there still passes.

use std::ops::Range;

use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

/// Times in this part of a second are rounded up, by nearly half a second.
const ROUNDS_UP: Range<f64> = 0.5..0.7;

/// Times in this part of a second are rounded down, and so are those of the next moments.
const ROUNDS_DOWN: Range<f64> = 0.0..0.2;

fn world_with(columns: &[&str], time_type: &str) -> World {
    let mut world = World::new();
    world.sql("create domain whole_seconds as timestamptz(0)");
    for column in columns {
        world.sql(&format!("alter table event_outbox alter {column} type {time_type}"));
    }
    world
}

fn wait_for_part_of_second(world: &mut World, part: Range<f64>) {
    let sql = "select (extract(epoch from clock_timestamp())::numeric % 1)::float8";
    wait_until("the part of the second has come", DEADLINE, || {
        part.contains(&world.client.query_one(sql, &[]).unwrap().get::<_, f64>(0)).then_some(())
    });
}

#[test]
fn an_unconfirmed_event_is_resent_at_once_although_last_retried_at_was_rounded_up() {
    for time_type in ["timestamp(0)", "whole_seconds"] {
        let mut world = world_with(&["last_retried_at"], time_type);
        let queue = world.queue();
        wait_for_part_of_second(&mut world, ROUNDS_UP);
        world.insert_with(&queue, "{}", "last_retried_at, last_error", "now(), 'unconfirmed x1: lost'");
        let output = world.once(&["--min-age", "0s"], 0);
        assert_eq!(output.stdout, "claimed 1: published 1\n", "{time_type}");
    }
}

#[test]
fn a_new_event_is_due_without_min_age_although_its_time_was_rounded_up() {
    let mut world = world_with(&["created_at"], "timestamptz(0)");
    let queue = world.queue();
    wait_for_part_of_second(&mut world, ROUNDS_UP);
    world.insert_with(&queue, "{}", "created_at", "now()");
    assert_eq!(world.once(&["--min-age", "0s"], 0).stdout, "claimed 1: published 1\n");
}

#[test]
fn a_drain_tries_a_refused_event_only_once_although_its_retry_time_was_rounded_down() {
    let mut world = world_with(&["last_retried_at", "available_at"], "timestamptz(0)");
    let id = world.insert("nobody.there", "{}");
    wait_for_part_of_second(&mut world, ROUNDS_DOWN);
    world.once(&["--backoff-base", "1ms"], 75);
    let row = world.row(id);
    assert_eq!((row.status.as_str(), row.fail_count), ("FAILED", 1));
}

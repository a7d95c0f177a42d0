//! Checks the events that are committed after an outage, while the writers go on at a rate that the relay can carry.
//!
//! The other runs wait only for the events that existed when the faults ended, and accept EXPIRED as an outcome. They
//! cannot see a relay that starts a piece of work again whenever a new event arrives, and so never finishes it.
//!
//! Each run has two writers. One keeps a single ordering key busy, and the other writes to ever new customers. In half
//! of the runs, one customer's queue is silent and has a long backlog.

use std::ops::Range;
use std::time::Duration;

use crate::outbox::claim::SPAN_MAX;
use crate::outbox::tests::rows::{ModelRow, ModelStatus};

use super::checks;
use super::faults::lose_connections;
use super::incidents::{SILENT, STEADY, WELL, pass_time, quiet_world, seeds, write};
use super::traffic::Routing;
use super::world::{SECOND, World};

/// This time is enough for a relay to connect, to find the silent queue, and to catch up with the writers.
const AMPLE: u64 = 20 * SECOND;

/// The busy key gets one event in each step, and a new customer gets one after every few steps.
const STEP: u64 = SECOND / 15;
const STEPS_PER_CUSTOMER: u64 = 5;

#[test]
fn no_event_expires_that_had_ample_time_left_when_the_faults_ended() {
    let max_age = AMPLE + 5 * SECOND;
    for seed in seeds() {
        let mut world = draw_world(seed);
        world.relays[0].config.max_age = Some(Duration::from_micros(max_age));
        let faults_ended = play_faults(&mut world, max_age - 2 * SECOND..max_age + 5 * SECOND);
        write_steadily(&mut world, 2 * AMPLE, |world| {
            let had_time = |row: &ModelRow| row.created_at + max_age > faults_ended + AMPLE;
            let expired = first_sendable(world, |row| row.status == ModelStatus::Expired && had_time(row));
            assert!(expired.is_none(), "with SIM_SEED={seed}, this event has expired: {expired:?}");
        });
        finish(world);
    }
}

#[test]
fn no_sendable_event_stays_behind_while_later_ones_keep_leaving() {
    for seed in seeds() {
        let mut world = draw_world(seed);
        let faults_ended = play_faults(&mut world, 0..10 * SECOND);
        write_steadily(&mut world, 2 * AMPLE, |world| {
            let is_late = |row: &ModelRow| row.created_at.max(faults_ended) + AMPLE < world.now;
            let late = first_sendable(world, |row| row.is_unfinished() && is_late(row));
            assert!(late.is_none(), "with SIM_SEED={seed}, this event waits at {} µs: {late:?}", world.now);
        });
        finish(world);
    }
}

/// Draws a relay whose database is so far away that a claim takes longer than a [`STEP`].
fn draw_world(seed: u64) -> World {
    let mut world = quiet_world(seed, Routing::KeyForEachEvent);
    let config = &mut world.relays[0].config;
    config.interval = Duration::from_millis(world.chance.pick(&[200, 1000, 3000]).unwrap());
    config.publish_timeout = Duration::from_secs(2);
    {
        let (mut rows, mut hub) = (world.servers.rows.borrow_mut(), world.servers.hub.borrow_mut());
        (rows.distance, rows.weight) = (world.chance.between(5_000, 10_000), SPAN_MAX / 5);
        hub.broker.round_trip = world.chance.between(1_000, 5_000);
        hub.broker.confirm_time = hub.broker.round_trip;
    }
    world
}

/// Plays an outage of the broker or of the database, whose length is drawn from `outage`. Returns the time of its end.
/// A silent queue stays silent.
fn play_faults(world: &mut World, outage: Range<u64>) -> u64 {
    if world.chance.one_in(2) {
        world.servers.hub.borrow_mut().broker.silent.insert(SILENT);
        // These rows fill 30 to 50 spans, so a pass over them takes longer than the shortest drain.
        let backlog = world.chance.between(150, 250);
        write(world, backlog, SILENT, |row| {
            to_customer(row);
            (row.key, row.routing_key) = (Some("silent"), Some(format!("{SILENT}.0")));
        });
    }
    write_steadily(world, 10 * SECOND, |_| ());
    if world.chance.one_in(2) {
        lose_connections(world, true);
        world.servers.hub.borrow_mut().broker.is_up = false;
    } else {
        world.duplicates_max += world.at_stake();
        let mut rows = world.servers.rows.borrow_mut();
        rows.is_up = false;
        rows.end_all();
    }
    let time = world.chance.between(outage.start, outage.end);
    write_steadily(world, time, |_| ());
    world.servers.hub.borrow_mut().broker.is_up = true;
    world.servers.rows.borrow_mut().is_up = true;
    world.now
}

/// Lets both writers go on for `time`, and calls `check` about three times a second.
fn write_steadily(world: &mut World, time: u64, check: impl Fn(&World)) {
    let began = world.now;
    for step in 0..time / STEP {
        // The time may have jumped past this step, but a gap between two events would let the relay catch up.
        let at = began + step * STEP;
        write(world, 1, STEADY, |row| (row.key, row.routing_key, row.created_at) = (Some("busy"), None, at));
        if step % STEPS_PER_CUSTOMER == 0 {
            write(world, 1, WELL, to_customer);
            check(world);
        }
        pass_time(world, (at + STEP).saturating_sub(world.now));
    }
}

fn to_customer(row: &mut ModelRow) {
    row.event_type = "paid";
}

/// Returns the first row for which `is_meant` is true, except for the rows of the silent queue.
fn first_sendable(world: &World, is_meant: impl Fn(&ModelRow) -> bool) -> Option<ModelRow> {
    let rows = world.servers.rows.borrow();
    rows.rows.iter().find(|row| is_meant(row) && row.key != Some("silent")).cloned()
}

fn finish(mut world: World) {
    world.finish();
    checks::at_the_end(&world);
}

//! Plays the incidents that a random run is too small or too short for. Most have one relay, with the default timeout
//! and back-offs. The seed decides the moment of each fault, the broker's distance, and the order of all steps.

use std::ops::Range;
use std::time::Duration;

use crate::config::Settings;
use crate::outbox::claim::SPAN_MAX;
use crate::outbox::tests::rows::{ModelRow, ModelStatus, event_id, micros};

use super::faults::{FaultMix, lose_connections};
use super::traffic::{FREED_KEY, QUEUES, Routing, Stream, Writers};
use super::world::{SECOND, World};
use super::{SEEDS, checks, number, search};

/// The steady writer's events go to this queue.
pub(super) const STEADY: &str = QUEUES[0];
pub(super) const WELL: &str = "queue-2";
pub(super) const SILENT: &str = "queue-3";

/// An incident takes much longer than a random run, so it is played once for this many of those.
const RUNS_PER_INCIDENT: u64 = 2_000;

pub(super) fn seeds() -> Range<u64> {
    match number("SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SIM_SEEDS").unwrap_or(SEEDS).div_ceil(RUNS_PER_INCIDENT),
    }
}

/// Returns a world with one relay and an empty table, in which no fault strikes and no writer acts by itself.
pub(super) fn quiet_world(seed: u64, routing: Routing) -> World {
    let mut config = Settings::builder("postgres://u@h/d", "amqp://u@h").build().unwrap();
    (config.interval, config.min_age, config.batch_rows) = (Duration::from_secs(1), Duration::ZERO, 500);
    let mut world = World::new(seed);
    (world.faults.kind, world.faults.next_at) = (FaultMix::Servers, u64::MAX);
    (world.writers, world.on_dead) = (Writers::new(0, true, routing), config.on_dead);
    {
        let (mut rows, mut hub) = (world.servers.rows.borrow_mut(), world.servers.hub.borrow_mut());
        (rows.weight, rows.time_for_dead_rows) = (1, 0);
        rows.claim_max_idle = micros(config.database.claim_max_idle);
        hub.broker.round_trip = world.chance.between(5_000, 20_000);
        hub.broker.confirm_time = hub.broker.round_trip;
    }
    world.relays.truncate(1);
    world.relays[0].config = config;
    world
}

/// Plays an incident for each seed, and checks that nothing is lost or reordered.
fn play(routing: Routing, incident: impl Fn(&mut World)) {
    for seed in seeds() {
        let mut world = quiet_world(seed, routing);
        incident(&mut world);
        world.finish();
        checks::at_the_end(&world);
    }
}

pub(super) fn write(world: &mut World, count: u64, queue: &'static str, adjust: impl Fn(&mut ModelRow)) {
    world.writers.write(count, queue, world.now, &mut world.chance, adjust);
}

pub(super) fn pass_time(world: &mut World, time: u64) {
    let until = world.now + time;
    while world.now < until {
        world.step();
    }
}

/// Silences the queue [`SILENT`], and plays for a number of seconds that is drawn from `seconds`.
fn keep_silent(world: &mut World, seconds: Range<u64>) {
    world.servers.hub.borrow_mut().broker.silent.insert(SILENT);
    let time = world.chance.between(seconds.start * SECOND, seconds.end * SECOND);
    pass_time(world, time);
}

/// Writes `blocked` rows that wait behind DEAD events, and then a backlog that the relay can only send slowly.
/// Each blocked row counts as 1,000 real ones. So the sweep, which is the relay's slow search of older rows, needs two
/// seconds for every five of them.
fn write_backlog_behind_blocked_rows(world: &mut World, blocked: u64) {
    world.servers.rows.borrow_mut().weight = SPAN_MAX / 5;
    world.servers.hub.borrow_mut().broker.confirm_time = SECOND / 2;
    world.relays[0].config.batch_rows = 5;
    world.writers.write_blocked(blocked, &mut world.chance);
    write(world, 1000, WELL, |_| ());
}

fn first_waiting(world: &World, is_meant: impl Fn(&ModelRow) -> bool) -> Option<ModelRow> {
    world.servers.rows.borrow().rows.iter().find(|row| row.is_unfinished() && is_meant(row)).cloned()
}

#[track_caller]
fn assert_sent(world: &World, is_meant: impl Fn(&ModelRow) -> bool) {
    let row = first_waiting(world, is_meant);
    assert!(
        row.is_none(),
        "with SIM_SEED={}, this event still waits at {} µs: {row:?}",
        world.seed,
        world.now
    );
}

#[test]
fn one_silent_customer_holds_up_neither_thousands_of_others_nor_another_type() {
    // On a named exchange the customers form one group. On the default exchange, each is a group of its own.
    for exchange in [Some("shop"), None] {
        play(Routing::KeyForEachEvent, |world| {
            let of_customer = |row: &mut ModelRow| (row.event_type, row.exchange) = ("paid", exchange);
            world.writers.stream = Some(Stream::of_events(1, SECOND / 2));
            write(world, 1, SILENT, of_customer);
            keep_silent(world, 40..100);
            let began = world.now;
            write(world, 3000, WELL, of_customer);
            while world.now < began + 15 * SECOND {
                pass_time(world, SECOND / 2);
                assert_sent(world, |row| row.event_type == STEADY && row.created_at + 4 * SECOND < world.now);
            }
            assert_sent(world, |row| row.event_type == "paid" && row.created_at == began);
        });
    }
}

#[test]
fn many_new_types_for_a_silent_queue_do_not_hold_up_another_type() {
    let types_for = |queue: &str, count: usize| {
        Vec::from_iter((0..count).map(|number| &*format!("{queue}.{number}").leak()))
    };
    let (healthy_types, new_types) = (types_for(WELL, 150), types_for(SILENT, 16));
    play(Routing::ByType, |world| {
        let to_shop = |row: &mut ModelRow| row.exchange = Some("shop");
        world.writers.stream = Some(Stream::of_events(1, SECOND / 2));
        write(world, 1, SILENT, to_shop);
        keep_silent(world, 40..60);
        for event_type in &healthy_types {
            write(world, 1, event_type, to_shop);
            pass_time(world, SECOND / 5);
        }
        for event_type in &new_types {
            write(world, 20, event_type, to_shop);
        }
        for _ in 0..20 {
            pass_time(world, SECOND);
            assert_sent(world, |row| row.event_type == STEADY && row.created_at + 4 * SECOND < world.now);
        }
    });
}

#[test]
fn another_type_is_sent_while_a_distant_broker_answers_the_probes_of_many_customers() {
    play(Routing::KeyForEachEvent, |world| {
        let of_customer = |row: &mut ModelRow| (row.event_type, row.exchange) = ("paid", Some("shop"));
        world.servers.hub.borrow_mut().broker.round_trip = 300_000;
        world.servers.hub.borrow_mut().broker.confirm_time = 300_000;
        world.writers.stream = Some(Stream::of_events(1, SECOND / 2));
        write(world, 1, SILENT, of_customer);
        keep_silent(world, 50..100);
        write(world, 3000, WELL, of_customer);
        for _ in 0..30 {
            pass_time(world, SECOND);
            assert_sent(world, |row| row.event_type == STEADY && row.created_at + 6 * SECOND < world.now);
        }
    });
}

#[test]
fn customers_that_have_missed_their_turn_for_a_probe_wait_at_most_one_drain_for_the_backlog_behind_them() {
    play(Routing::KeyForEachEvent, |world| {
        let of_customer = |row: &mut ModelRow| (row.event_type, row.exchange) = ("paid", Some("shop"));
        (world.relays[0].config.interval, world.relays[0].config.batch_rows) = (Duration::from_secs(60), 100);
        write(world, 1, SILENT, of_customer);
        write(world, 1, STEADY, |_| ());
        world.writers.stream = Some(Stream::of_events(1, 10 * SECOND));
        keep_silent(world, 130..170);
        world.servers.hub.borrow_mut().broker.confirm_time = SECOND / 20;
        let began = world.now;
        write(world, 50, WELL, of_customer);
        write(world, 2000, STEADY, |row| row.key = Some("a"));
        let received = world.servers.hub.borrow().broker.received.len();
        while world.servers.hub.borrow().broker.received.len() < received + 10 {
            world.step();
        }
        pass_time(world, micros(world.relays[0].config.interval) + 30 * SECOND);
        assert_sent(world, |row| row.event_type == "paid" && row.created_at == began);
        assert!(first_waiting(world, |row| row.key == Some("a")).is_some(), "the backlog is too short");
    });
}

#[test]
fn a_queue_gets_its_events_soon_after_a_nack_has_ended_its_silence() {
    play(Routing::ByType, |world| {
        world.writers.stream = Some(Stream::of_events(1, SECOND / 2));
        write(world, 20, SILENT, |_| ());
        keep_silent(world, 40..80);
        world.servers.hub.borrow_mut().restart_queue(SILENT);
        pass_time(world, 5 * SECOND);
        assert_sent(world, |row| row.event_type == SILENT);
    });
}

#[test]
fn two_lost_connections_after_a_long_silence_make_no_event_back_off() {
    play(Routing::ByType, |world| {
        write(world, 20, SILENT, |row| row.key = Some("a"));
        keep_silent(world, 100..200);
        for _ in 0..2 {
            lose_connections(world, false);
            keep_silent(world, 2..10);
        }
        world.servers.hub.borrow_mut().broker.resume(SILENT);
        pass_time(world, 10 * SECOND);
        assert_sent(world, |_| true);
    });
}

#[test]
fn an_event_does_not_become_expired_while_its_probe_waits_for_the_confirm() {
    play(Routing::ByType, |world| {
        write(world, 1, SILENT, |_| ());
        keep_silent(world, 100..200);
        // The relay now and then sends the event again, as a probe. The test waits until such a probe begins. The
        // relay then waits a minute for the confirm, so the event's `expired_at` passes during that wait.
        let repeats = world.repeats;
        while world.repeats == repeats {
            world.step();
        }
        world.servers.rows.borrow_mut().rows[0].expired_at = Some(world.now + SECOND);
        pass_time(world, 10 * SECOND);
        world.servers.hub.borrow_mut().broker.resume(SILENT);
        pass_time(world, 5 * SECOND);
        let status = world.servers.rows.borrow().rows[0].status;
        assert_eq!(status, ModelStatus::Published, "with SIM_SEED={}", world.seed);
    });
}

#[test]
fn events_that_a_lost_connection_left_unconfirmed_do_not_wait_for_the_backlog_behind_them() {
    play(Routing::ByType, |world| {
        write_backlog_behind_blocked_rows(world, 200);
        // Row 250 is near the start of the backlog. The connection is lost between its message and its confirm.
        while !world.sent.contains(&event_id(250)) {
            world.step();
        }
        lose_connections(world, false);
        let sent = world.sent.clone();
        // The broker stays away for a second. A relay's simulated clock may be 10% fast, so a drain that began at once
        // could take the previous drain's attempts for its own, and skip the unconfirmed events.
        world.servers.hub.borrow_mut().broker.is_up = false;
        pass_time(world, SECOND);
        world.servers.hub.borrow_mut().broker.is_up = true;
        pass_time(world, 15 * SECOND);
        assert_sent(world, |row| sent.contains(&row.event_id()));
        assert!(first_waiting(world, |row| row.event_type == WELL).is_some(), "the backlog is too short");
    });
}

#[test]
fn the_event_behind_a_skipped_one_does_not_wait_for_the_first_pass_to_end() {
    play(Routing::ByType, |world| {
        write_backlog_behind_blocked_rows(world, 30);
        pass_time(world, 5 * SECOND);
        search::free_a_key(world);
        pass_time(world, 30 * SECOND);
        assert_sent(world, |row| row.key == Some(FREED_KEY));
        assert!(first_waiting(world, |row| row.event_type == WELL).is_some(), "the backlog is too short");
    });
}

#[test]
fn an_event_does_not_wait_for_a_poll_if_its_nudge_finds_the_key_with_another_replica() {
    play(Routing::ByType, |world| {
        world.relays[0].config.interval = Settings::defaults().interval;
        world.start_replica();
        world.servers.hub.borrow_mut().broker.confirm_time = SECOND / 5;
        pass_time(world, 2 * SECOND);
        for _ in 0..20 {
            // The nudges come at any step of the other relay's claim, or just after it.
            for _ in 0..3 {
                write(world, 1, WELL, |row| row.key = Some("a"));
                let relay = usize::from(world.chance.one_in(2));
                world.nudge(relay);
                for _ in 0..world.chance.below(30) {
                    world.step();
                }
            }
            pass_time(world, 2 * SECOND);
            assert_sent(world, |_| true);
        }
    });
}

//! Draws what makes events hard to find in a simulated run: many rows that wait for their key, and dead rows that a
//! search has to step over. Beside either, a relay stops reading the whole table at each poll.

use std::time::Duration;

use crate::config::OnDead;
use crate::outbox::claim::SPAN_MAX;
use crate::outbox::tests::rows::ModelStatus;

use super::faults::FaultMix;
use super::traffic::{FREED_KEY, Stream};
use super::world::{SECOND, World};

/// Draws the table of a run, and the writer that goes on steadily beside the others.
pub(super) fn draw_table(world: &mut World) {
    let (chance, mut rows) = (&mut world.chance, world.servers.rows.borrow_mut());
    if chance.one_in(4) {
        rows.time_for_dead_rows = chance.between(25_000, 200_000);
    }
    // A run with blocked keys takes several times as long as another, so most of them have no fault that hides a delay.
    let has_blocked_keys = chance.one_in(if world.faults.kind == FaultMix::Calm { 2 } else { 12 });
    if has_blocked_keys && world.on_dead == OnDead::Block {
        // These rows fill four to twelve spans.
        rows.weight = SPAN_MAX / 5;
        world.writers.write_blocked(chance.between(20, 60), chance);
        // A sweep reads a span in two seconds, and this writer is faster.
        world.writers.stream = chance.one_in(2).then(|| Stream::of_blocked_rows(SECOND / 4));
    }
}

/// Turns some backlogs into those of many spans, which take many claims and several seconds.
pub(super) fn draw_long_backlog(world: &mut World) {
    let chance = &mut world.chance;
    let Some(backlog) = &mut world.backlog else { return };
    if !chance.one_in(if world.faults.kind == FaultMix::Calm { 1 } else { 4 }) {
        return;
    }
    backlog.keys = chance.pick(&[0, 1, 4, 4, 20, 300]).unwrap();
    world.servers.rows.borrow_mut().weight = SPAN_MAX / 5;
    world.relays.iter_mut().for_each(|relay| relay.config.batch_rows = relay.config.batch_rows.min(20));
    let broker = &mut world.servers.hub.borrow_mut().broker;
    (broker.round_trip, broker.confirm_time) = (5_000, chance.between(30_000, 150_000));
}

/// Turns a few runs with dead rows into those of a busy relay, which finds more than a few events at every poll.
pub(super) fn draw_busy_relay(world: &mut World) {
    let has_dead_rows = world.servers.rows.borrow().time_for_dead_rows > 0;
    let is_plain =
        world.faults.kind == FaultMix::Calm && world.backlog.is_none() && world.writers.stream.is_none();
    if !(has_dead_rows && is_plain && world.chance.one_in(6)) {
        return;
    }
    world.writers.stream = Some(Stream::of_events(70, SECOND / 2));
    world.relays.truncate(1);
    let config = &mut world.relays[0].config;
    (config.batch_rows, config.batch_bytes, config.window) = (200, 100_000, 100);
    config.interval = Duration::from_millis(600);
    let broker = &mut world.servers.hub.borrow_mut().broker;
    (broker.round_trip, broker.confirm_time) = (1_000, 1_000);
}

/// Lets the operator skip the DEAD event of [`FREED_KEY`], if the table has one.
pub(super) fn free_a_key(world: &mut World) {
    let mut rows = world.servers.rows.borrow_mut();
    let dead = rows.rows.iter().find(|it| it.key == Some(FREED_KEY) && it.status == ModelStatus::Dead);
    if let Some(id) = dead.map(|row| row.id) {
        rows.skip(id);
    }
}

/// Returns the time until the sweep has read each row that the table has now, in microseconds.
pub(super) fn time_of_sweep(world: &World) -> u64 {
    let rows = world.servers.rows.borrow();
    let unfinished = rows.weight * rows.rows.iter().filter(|it| it.is_unfinished()).count();
    let spans = u64::try_from(unfinished.div_ceil(SPAN_MAX)).unwrap();
    // The sweep pauses two seconds after each span, and fifty times as long as it took to step over the dead rows. A
    // relay's clock may be a tenth slow.
    let time = (spans * 2 * SECOND + 50 * rows.time_for_dead_rows) * 12 / 10;
    // A sweep that is under way does not cover the rows that have arrived since it began.
    2 * time
}

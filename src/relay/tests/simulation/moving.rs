//! Plays a relay whose source has a backlog. The relay's loop beside the move is real, and the mover is a model: it
//! moves rows at a steady rate, and returns after [`MOVING_MAX`] even if rows are left.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::clock;
use crate::error::Result;
use crate::relay::concurrency::DrainMode;
use crate::relay::limits::MovePause;
use crate::relay::sources::{RunningMove, drain_beside};
use crate::relay::walk::Walk;
use crate::relay::{Stop, Tick};
use crate::source::UnsettledCount;
use crate::testing::simulated::{Pause, Wish};

use super::checks;
use super::incidents::{WELL, pass_time, quiet_world, seeds, write};
use super::relays::{ModelEngine, Role};
use super::traffic::Routing;
use super::world::{SECOND, World};

const MOVING_MAX: u64 = 10 * SECOND;

/// A running move takes one row in each step, which is faster than the broker confirms the events of one key.
const STEP: u64 = SECOND / 20;

/// The source's table, which the test shares with the relay's process.
#[derive(Default)]
pub(super) struct ModelSource {
    pending: Cell<u64>,
    running: RefCell<Option<ModelMove>>,
    has_second_session: bool,
}

struct ModelMove {
    time_left: u64,
    pause: MovePause,
}

impl ModelSource {
    /// Runs a tick like `Sources::tick`.
    pub(super) fn tick(
        &self,
        engine: &mut ModelEngine<'_>,
        walk: &mut Walk,
        stop: &Stop,
        pause: &Pause<'_>,
    ) -> Tick {
        let mut tick = engine.tick_with(walk, DrainMode::Poll, stop, |engine, walk| {
            engine.limits.move_pause.set(false);
            self.running
                .replace(Some(ModelMove { time_left: MOVING_MAX, pause: engine.limits.move_pause.clone() }));
            drain_beside((self, pause), engine, walk, &UnsettledCount::default(), stop)
        });
        tick.more |= self.pending.get() > 0;
        tick
    }

    /// Does one step of the move's thread. Returns whether a row was moved.
    fn step(&self, world: &mut World) -> bool {
        let Some(mut running) = self.running.take() else { return false };
        write(world, 1, WELL, |row| row.key = Some("busy"));
        self.pending.set(self.pending.get() - 1);
        running.time_left = running.time_left.saturating_sub(STEP);
        if running.time_left > 0 && self.pending.get() > 0 {
            self.running.replace(Some(running));
        } else {
            running.pause.set(self.pending.get() > 0);
        }
        true
    }
}

impl<'y> RunningMove<ModelEngine<'y>> for (&ModelSource, &Pause<'_>) {
    type End = ();

    fn wait(&mut self, until: Instant) -> Option<()> {
        let (source, pause) = *self;
        pause(Wish::Time(until.saturating_duration_since(clock::now())));
        (source.pending.get() == 0 || source.running.borrow().is_none()).then_some(())
    }

    fn halt(&self) {
        let (source, _) = *self;
        source.running.take();
    }

    fn open_second_session(&self, _: &mut ModelEngine<'y>, _: &Stop) -> bool {
        let (source, _) = *self;
        source.has_second_session
    }

    fn finish(self, (): (), engine: &mut ModelEngine<'y>) -> Result<()> {
        engine.limits.moved_until = Some(clock::now());
        Ok(())
    }
}

#[test]
fn the_move_of_a_backlog_does_not_wait_for_the_events_of_a_busy_key() {
    for seed in seeds() {
        let mut world = quiet_world(seed, Routing::ByType);
        world.relays[0].config.interval = Duration::from_secs(world.chance.pick(&[1, 30, 3600]).unwrap());
        world.servers.hub.borrow_mut().broker.confirm_time = SECOND / 5;
        let source = Rc::new(ModelSource {
            pending: Cell::new(world.chance.between(250, 500)),
            has_second_session: !world.chance.one_in(3),
            ..ModelSource::default()
        });
        world.relays[0].role = Role::RunWithSource(Rc::clone(&source));

        let mut moved_at = world.now;
        while source.pending.get() > 0 {
            pass_time(&mut world, STEP);
            if source.step(&mut world) {
                moved_at = world.now;
            }
            let paused = world.now - moved_at;
            assert!(paused < 5 * SECOND, "with SIM_SEED={seed}, the move has paused for {paused} µs");
        }
        world.finish();
        checks::at_the_end(&world);
    }
}

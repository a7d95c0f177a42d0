//! Plays a new relay that may have another broker than the working one, and so stands by.

use std::time::Duration;

use crate::config::Settings;

use super::checks;
use super::incidents::{pass_time, quiet_world, seeds, write};
use super::traffic::Routing;
use super::world::{SECOND, World};

const NEWCOMER: usize = 1;

fn newcomer_works(world: &World) -> bool {
    let rows = world.servers.rows.borrow();
    rows.backends.values().any(|backend| backend.relay == NEWCOMER && backend.announcement.is_some())
}

/// Writes an event each second, and returns after how many seconds the newcomer has begun to work, if it has.
fn play(world: &mut World, seconds: u64) -> Option<u64> {
    (0..seconds).find(|_| {
        write(world, 1, "queue-1", |_| ());
        pass_time(world, SECOND);
        newcomer_works(world)
    })
}

#[test]
fn a_relay_stands_by_through_a_restart_of_the_database_and_takes_over_once_the_other_is_gone() {
    for seed in seeds() {
        let mut world = quiet_world(seed, Routing::ByType);
        let interval = world.chance.pick(&[1, 30, 90]).unwrap();
        world.relays[0].config.interval = Duration::from_secs(interval);
        pass_time(&mut world, 3 * SECOND);
        world.start_replica();
        world.relays[NEWCOMER].config =
            Settings::builder("postgres://u@h/d", "amqp://u@other").build().unwrap();
        assert_eq!(play(&mut world, 10), None, "SIM_SEED={seed}");

        // The working relay is invisible until its next poll.
        world.servers.rows.borrow_mut().end_all();
        assert_eq!(play(&mut world, interval + 40), None, "SIM_SEED={seed}");

        world.relays[0].stays_away = true;
        world.kill(0);
        assert!(play(&mut world, interval + 40).is_some(), "SIM_SEED={seed}");
        world.finish();
        checks::at_the_end(&world);
    }
}

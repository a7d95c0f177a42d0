//! Plays both stages at the default settings: a relay, and up to three processes that call stage 1 after each commit.
//!
//! All processes write to the same few ordering keys. Some calls come late, so that others overtake them, and some
//! never come. The relay sends nothing for half a minute, so only stage 1 can keep such a key on time.

use std::time::Duration;

use crossbeam_channel::{Sender, bounded, unbounded};

use crate::clock;
use crate::config::Settings;
use crate::outbox::tests::rows::{ModelRow, event_id};
use crate::relay::host::requests::Request;

use super::checks;
use super::faults::lose_connections;
use super::incidents::{self, pass_time, quiet_world, write};
use super::traffic::Routing;
use super::world::{SECOND, World};

const KEYS: [&str; 3] = ["a", "b", "c"];

/// Each service has one of these event types, which are also the names of their queues.
const TYPES: [&str; 3] = ["queue-1", "queue-2", "queue-3"];

/// One event is committed in each step.
const STEP: u64 = SECOND / 15;

/// An event is late if it is unfinished this long after a call for it. The modelled servers are slow, and several
/// processes may have to take turns on a key.
const ON_TIME: u64 = 2 * SECOND;

struct Stages {
    world: World,
    processes: Vec<Sender<Request>>,
    /// True if each process has an event type of its own, as separate services have.
    has_services: bool,
    /// The ordering keys of the events. Without keys, no process makes up for another one that is late.
    keys: &'static [&'static str],
    last_row: i64,
    coming: Vec<Call>,
    made: Vec<Call>,
}

struct Call {
    at: u64,
    process: usize,
    row: i64,
}

/// These runs are long, so they take only every fourth seed of the incidents.
fn seeds() -> impl Iterator<Item = u64> {
    incidents::seeds().step_by(4)
}

#[test]
fn a_busy_key_stays_on_time_although_calls_are_left_out_or_overtake_each_other() {
    for seed in seeds() {
        let mut stages = Stages::draw(seed);
        stages.play(5 * SECOND, 0, Stages::assert_on_time);
        stages.play(40 * SECOND, 20, Stages::assert_on_time);
        assert_eq!(stages.finish(), 0, "with SIM_SEED={seed}, events were sent twice");
    }
}

/// No call is left out here, because only the next call of the same service would make up for it.
#[test]
fn services_that_share_their_keys_stay_on_time() {
    for seed in seeds() {
        let mut stages = Stages { has_services: true, ..Stages::draw(seed) };
        for _ in 0..8 {
            stages.play(2 * SECOND, 0, Stages::assert_on_time);
            // The writers pause, so that no further call hides a key that a service has given up.
            pass_time(&mut stages.world, SECOND / 2);
            stages.make_calls();
            pass_time(&mut stages.world, ON_TIME);
            stages.assert_on_time();
        }
        assert_eq!(stages.finish(), 0, "with SIM_SEED={seed}, events were sent twice");
    }
}

#[test]
fn busy_keys_are_on_time_again_after_an_outage() {
    for seed in seeds() {
        let mut stages = Stages::draw(seed);
        stages.play(5 * SECOND, 20, |_| ());
        lose_connections(&mut stages.world, true);
        stages.world.servers.hub.borrow_mut().broker.is_up = false;
        // The first seed has a short outage, because `make check` plays only that one.
        let outage = (1 + seed % 12) * 10 * SECOND;
        stages.play(outage, 20, |_| ());
        stages.world.servers.hub.borrow_mut().broker.is_up = true;
        stages.play(20 * SECOND + outage / 3, 20, |_| ());
        stages.play(5 * SECOND, 20, Stages::assert_on_time);
        stages.finish();
    }
}

#[test]
fn stage_1_does_not_interrupt_the_relay_on_a_key_that_has_events_of_another_service() {
    for seed in seeds() {
        let mut stages = Stages::draw(seed);
        stages.world.relays[0].config.batch_rows = 5;
        // These events are due for the relay at its third poll, about a minute after its start.
        pass_time(&mut stages.world, 10 * SECOND);
        write(&mut stages.world, 150, TYPES[0], |row| {
            (row.key, row.event_type) = (Some(KEYS[0]), TYPES[usize::from(row.id % 7 == 1)]);
        });
        stages.last_row = 150;
        pass_time(&mut stages.world, 43 * SECOND);
        stages.play(27 * SECOND, 0, |_| ());
        let is_left = stages.world.servers.rows.borrow().get(150).unwrap().is_unfinished();
        assert!(!is_left, "with SIM_SEED={seed}, the key waits for a further poll");
    }
}

#[test]
fn a_call_for_a_silent_queue_delays_no_other_call() {
    for seed in seeds() {
        let mut stages = Stages { keys: &[], ..Stages::draw(seed) };
        stages.play(2 * SECOND, 0, Stages::assert_on_time);
        stages.world.servers.hub.borrow_mut().broker.silent.insert(incidents::SILENT);
        stages.make_slow_call(1, incidents::SILENT, None);
        // The silence ends before `publish_timeout`, so the event waits for its confirm all this time.
        stages.play(10 * SECOND, 0, Stages::assert_on_time);
        stages.world.servers.hub.borrow_mut().broker.resume(incidents::SILENT);
        assert_eq!(stages.finish(), 0, "with SIM_SEED={seed}, events were sent twice");
    }
}

#[test]
fn a_call_with_many_events_of_one_key_delays_no_other_call() {
    for seed in seeds() {
        let mut stages = Stages { keys: &[], ..Stages::draw(seed) };
        stages.play(2 * SECOND, 0, Stages::assert_on_time);
        stages.make_slow_call(1500, incidents::WELL, Some("long"));
        stages.play(10 * SECOND, 0, Stages::assert_on_time);
        assert_eq!(stages.finish(), 0, "with SIM_SEED={seed}, events were sent twice");
    }
}

impl Stages {
    fn draw(seed: u64) -> Self {
        let mut world = quiet_world(seed, Routing::ByType);
        let mut processes = Vec::new();
        for _ in 0..3 - seed % 3 {
            let (requests, inbox) = unbounded();
            world.start_stage1(inbox);
            processes.push(requests);
        }
        let defaults = Settings::defaults();
        for relay in &mut world.relays {
            (relay.config.interval, relay.config.min_age) = (defaults.interval, defaults.min_age);
        }
        Self {
            world,
            processes,
            has_services: false,
            keys: &KEYS,
            last_row: 0,
            coming: Vec::new(),
            made: Vec::new(),
        }
    }

    /// Commits events for `time`, and calls `check` after each. If `misses_one_in` is zero, no call is left out.
    fn play(&mut self, time: u64, misses_one_in: u64, check: impl Fn(&mut Self)) {
        let until = self.world.now + time;
        while self.world.now < until {
            let call = self.commit();
            if !self.world.chance.one_in(misses_one_in) {
                self.coming.push(call);
            }
            pass_time(&mut self.world, STEP);
            self.make_calls();
            check(self);
        }
    }

    fn commit(&mut self) -> Call {
        let chance = &mut self.world.chance;
        let process = usize::try_from(chance.below(self.processes.len() as u64)).unwrap();
        let delay = if chance.one_in(5) { chance.below(SECOND / 2) } else { 0 };
        let (key, queue) = (chance.pick(self.keys), TYPES[if self.has_services { process } else { 0 }]);
        write(&mut self.world, 1, queue, |row| row.key = key);
        self.last_row += 1;
        Call { at: self.world.now + delay, process, row: self.last_row }
    }

    fn make_calls(&mut self) {
        while let Some(index) = self.coming.iter().position(|call| call.at <= self.world.now) {
            let call = self.coming.remove(index);
            self.request(call.process, vec![event_id(call.row)]);
            self.made.push(call);
        }
    }

    /// Commits `count` events, and names them all in one call of the first process. These events may be late.
    fn make_slow_call(&mut self, count: u32, queue: &'static str, key: Option<&'static str>) {
        // The call gets a claim of its own, because the events of one claim are settled together.
        pass_time(&mut self.world, SECOND / 2);
        write(&mut self.world, count.into(), queue, |row| row.key = key);
        let first_row = self.last_row + 1;
        self.last_row += i64::from(count);
        self.request(0, (first_row..=self.last_row).map(event_id).collect());
    }

    fn request(&self, process: usize, event_ids: Vec<String>) {
        let (answers, _) = bounded(1);
        let until = clock::after(Duration::MAX);
        assert!(self.processes[process].send(Request { event_ids, answers, until }).is_ok());
    }

    fn assert_on_time(&mut self) {
        let World { seed, now, servers, .. } = &self.world;
        let rows = servers.rows.borrow();
        self.made.retain(|call| rows.get(call.row).is_some_and(ModelRow::is_unfinished));
        let late = self.made.iter().find(|call| call.at + ON_TIME < *now).and_then(|call| rows.get(call.row));
        assert!(late.is_none(), "with SIM_SEED={seed}, this event still waits at {now} µs: {late:?}");
    }

    /// Checks that no event is lost or reordered, and returns the number of duplicates.
    fn finish(mut self) -> u64 {
        self.world.finish();
        checks::at_the_end(&self.world)
    }
}

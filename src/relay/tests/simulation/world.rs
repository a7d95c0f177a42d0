//! Schedules the simulation in virtual time. Each relay runs until it waits for something; between two such steps,
//! other actors take their turn, servers fail, and the relay may die.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corosensei::CoroutineResult;

use crate::config::OnDead;
use crate::config::Settings;
use crate::outbox::tests::rows::ModelDatabase;
use crate::publisher::tests::session::BrokerHub;
use crate::relay::Stop;
use crate::testing::simulated::{Chance, Wish, set_clock};

use super::checks;
use super::faults::{self, FaultMix, Faults};
use super::relays::{Life, Servers, life};
use super::traffic::{Writers, keep, meddle, tidy_up};

/// Virtual time is counted in microseconds.
pub(super) const SECOND: u64 = 1_000_000;

/// Every simulated run must have finished all its events by this virtual time. An event that is still unfinished counts
/// as stuck, and fails the test.
const HEALED_BY: u64 = 900 * SECOND;

/// One simulated relay process, with the time at which it runs next.
pub(super) struct RelayProcess {
    pub(super) life: Option<Life>,
    pub(super) stop: Stop,
    config: Settings,
    wakes_at: u64,
    /// True if an answer from the broker wakes the relay before `wakes_at`.
    wakes_on_answer: bool,
    pub(super) frozen_until: u64,
    /// The speed of the relay's clock, to simulate drift. 1000 is the speed of the database's clock, and 1100 is 10%
    /// faster.
    pace: u64,
}

pub(super) struct World {
    pub(super) chance: Chance,
    pub(super) now: u64,
    pub(super) servers: Servers,
    pub(super) writers: Writers,
    pub(super) relays: Vec<RelayProcess>,
    pub(super) faults: Faults,
    pub(super) on_dead: OnDead,
    /// The highest number of duplicates that the faults so far can explain.
    pub(super) duplicates_max: u64,
    connections_act_at: u64,
    in_transit_at: u64,
    start: Instant,
    pub(super) is_healed: bool,
    pub(super) steps: u64,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut chance = Chance::new(seed);
        let kind = FaultMix::of(seed);
        let on_dead = if chance.one_in(3) { OnDead::Skip } else { OnDead::Block };
        let idle = chance.between(3, 10) * SECOND;
        let rows = Rc::new(RefCell::new(ModelDatabase::new(seed, idle)));
        let hub = Rc::new(RefCell::new(BrokerHub::new(seed)));
        let servers = Servers { rows, hub };
        let to_come = chance.between(3, 14);
        let mut world = Self {
            writers: Writers::new(to_come, !kind.has_guilty()),
            faults: Faults::new(kind),
            relays: Vec::new(),
            now: SECOND,
            on_dead,
            duplicates_max: 0,
            connections_act_at: 0,
            in_transit_at: 0,
            start: Instant::now(),
            is_healed: false,
            steps: 0,
            servers,
            chance,
        };
        let relays = if kind.has_one_relay() { 1 } else { world.chance.between(1, 3) };
        for _ in 0..relays {
            let config = world.config();
            let pace = world.chance.between(900, 1_100);
            let mut relay = RelayProcess {
                life: None,
                stop: Stop::new(),
                config,
                wakes_at: 0,
                wakes_on_answer: false,
                frozen_until: 0,
                pace,
            };
            relay.wakes_at = world.chance.between(0, 2 * SECOND);
            world.relays.push(relay);
        }
        if kind.has_guilty() {
            world.servers.hub.borrow_mut().broker.accepts_all = false;
        }
        world
    }

    fn config(&mut self) -> Settings {
        let mut config =
            Settings::from(crate::config::Config::new("postgres://u@h/d", "amqp://u@h").unwrap());
        let chance = &mut self.chance;
        let mut count = |least, most| usize::try_from(chance.between(least, most)).unwrap();
        config.batch_rows = count(1, 12);
        config.batch_bytes = count(40, 600);
        config.workers = count(1, 2);
        config.window = count(1, 5);
        config.on_dead = self.on_dead;
        config.min_age = Duration::from_millis(chance.between(0, 1) * 500);
        config.max_age = chance.one_in(10).then(|| Duration::from_secs(20));
        config.interval = Duration::from_millis(chance.between(2, 40) * 100);
        config.publish_timeout = Duration::from_millis(chance.between(10, 40) * 100);
        config.grace = Duration::from_secs(2);
        config.backoff_base = Duration::from_secs(1);
        config.backoff_max = Duration::from_secs(8);
        config.max_failures = 3;
        config
    }

    /// Runs the simulation to its end: first with faults, and then without them until every event is finished.
    pub(super) fn play(&mut self) {
        while !self.is_over() {
            self.step();
        }
        let stopped: Vec<Life> = self.relays.iter_mut().filter_map(|it| it.life.take()).collect();
        drop(stopped);
    }

    fn is_over(&mut self) -> bool {
        if !self.is_healed {
            if self.writers.acts_at().is_none() && self.now > self.faults.until {
                self.heal();
            }
            return false;
        }
        assert!(self.now < HEALED_BY, "{:#?} are stuck", self.unfinished());
        let mut rows = self.servers.rows.borrow_mut();
        tidy_up(&mut rows);
        let is_done = !rows.rows.iter().any(|it| it.holds(OnDead::Block));
        is_done && self.servers.hub.borrow().broker.in_transit.is_empty()
    }

    fn unfinished(&self) -> Vec<crate::outbox::tests::rows::ModelRow> {
        let rows = self.servers.rows.borrow();
        rows.rows.iter().filter(|it| it.holds(OnDead::Block)).cloned().collect()
    }

    fn heal(&mut self) {
        self.is_healed = true;
        let mut rows = self.servers.rows.borrow_mut();
        (rows.is_up, rows.loses_one_in) = (true, 0);
        rows.rows.iter_mut().for_each(|it| it.is_kept = false);
        let mut hub = self.servers.hub.borrow_mut();
        (hub.broker.is_up, hub.broker.has_alarm) = (true, false);
        hub.broker.set_slow(false);
        hub.broker.accepts_all = true;
    }

    /// Advances the time to the next actor, and lets that actor take one step.
    fn step(&mut self) {
        self.steps += 1;
        let relay = (0..self.relays.len())
            .min_by_key(|it| self.relays[*it].wakes_at.max(self.relays[*it].frozen_until));
        let relay = relay.unwrap();
        let relay_at = self.relays[relay].wakes_at.max(self.relays[relay].frozen_until);
        let is_busy = self.servers.hub.borrow().is_busy();
        let connections_at = if is_busy { self.connections_act_at.max(self.now) } else { u64::MAX };
        let writers_at = self.writers.acts_at().unwrap_or(u64::MAX);
        let faults_at = if self.is_healed { u64::MAX } else { self.faults.next_at };
        let has_in_transit = !self.servers.hub.borrow().broker.in_transit.is_empty();
        let in_transit_at = if has_in_transit { self.in_transit_at.max(self.now) } else { u64::MAX };
        let at = relay_at.min(connections_at).min(writers_at).min(faults_at).min(in_transit_at);
        self.now = self.now.max(at);
        self.set_time();
        if at == relay_at {
            self.run(relay);
        } else if at == connections_at {
            self.connections_act();
        } else if at == writers_at {
            self.writers.act(self.now, &mut self.chance, &mut self.servers.rows.borrow_mut());
        } else if at == faults_at {
            faults::strike(self);
        } else {
            self.servers.hub.borrow_mut().broker.deliver_in_transit();
            self.in_transit_at = self.now + self.chance.between(1, 2 * SECOND);
        }
        checks::after_each_step(self);
    }

    fn set_time(&mut self) {
        self.servers.hub.borrow_mut().now = self.now;
        let mut rows = self.servers.rows.borrow_mut();
        rows.now = self.now;
        rows.enforce_limits();
        self.duplicates_max += std::mem::take(&mut rows.lost_rows);
        self.duplicates_max += std::mem::take(&mut self.servers.hub.borrow_mut().broker.duplicates_max);
    }

    fn clock_of(&self, relay: usize) -> Instant {
        self.start + Duration::from_micros(self.now / 1000 * self.relays[relay].pace + self.now % 1000)
    }

    /// Converts a moment on a relay's own clock to virtual time.
    fn time_of(&self, relay: usize, shown: Instant) -> u64 {
        let micros = u64::try_from(shown.saturating_duration_since(self.start).as_micros()).unwrap();
        (micros / self.relays[relay].pace + 1) * 1000
    }

    fn run(&mut self, number: usize) {
        set_clock(Some(self.clock_of(number)));
        let relay = &mut self.relays[number];
        if relay.life.is_none() {
            relay.stop = Stop::new();
            relay.life = Some(life(number, &self.servers, &relay.config, &relay.stop));
        }
        let Some(life) = relay.life.as_mut() else { return };
        let wish = match life.resume(()) {
            CoroutineResult::Yield(wish) => wish,
            // The relay has exited on request, and is started again a second later.
            CoroutineResult::Return(()) => {
                relay.life = None;
                Wish::Time(Duration::from_secs(1))
            }
        };
        let (at, wakes_on_answer) = match wish {
            Wish::Time(time) => (self.now + u64::try_from(time.as_micros()).unwrap().max(1), false),
            Wish::News(until) => (self.time_of(number, until).max(self.now + 1), true),
        };
        let relay = &mut self.relays[number];
        (relay.wakes_at, relay.wakes_on_answer) = (at, wakes_on_answer);
        if self.faults.kills_now(&mut self.chance) {
            self.kill(number);
        }
    }

    /// Kills a relay. Its sessions end, and the messages that it had written to the network may arrive or not.
    pub(super) fn kill(&mut self, number: usize) {
        self.duplicates_max += self.at_stake();
        set_clock(Some(self.clock_of(number)));
        let again_at = self.now + self.chance.between(1, 5 * SECOND);
        let relay = &mut self.relays[number];
        relay.life = None;
        (relay.wakes_at, relay.frozen_until) = (again_at, 0);
    }

    /// Returns an upper limit for the events that are sent but not yet PUBLISHED. A fault at this moment may duplicate
    /// them.
    pub(super) fn at_stake(&self) -> u64 {
        let rows = self.servers.rows.borrow();
        let unfinished = rows.rows.iter().filter(|it| it.is_unfinished());
        let hub = self.servers.hub.borrow();
        let in_transit = u64::try_from(hub.broker.in_transit.len() + hub.broker.held()).unwrap();
        let in_flight: u64 = hub.connections.values().map(|it| it.in_flight()).sum();
        let received = unfinished.filter(|it| hub.broker.received.contains(&it.event_id()));
        in_transit + in_flight + u64::try_from(received.count()).unwrap()
    }

    fn connections_act(&mut self) {
        let hub = Rc::clone(&self.servers.hub);
        let mut hub = hub.borrow_mut();
        let BrokerHub { broker, connections, .. } = &mut *hub;
        let mut is_quick = false;
        for connection in connections.values_mut() {
            if !connection.is_busy(broker) {
                continue;
            }
            let number = connection.relay;
            set_clock(Some(self.clock_of(number)));
            let relay = &mut self.relays[number];
            for _ in 0..=broker.chance.below(4) {
                connection.step(broker, self.now, relay.frozen_until > self.now);
            }
            is_quick |= connection.is_quick(broker);
            if relay.wakes_on_answer && connection.has_results() {
                relay.wakes_at = relay.wakes_at.min(self.now + 1);
            }
        }
        // Advance the virtual time in larger steps while all broker connections are only waiting, so that the run needs
        // fewer steps.
        let delay_max = if is_quick { 6_000 } else { 200_000 };
        self.connections_act_at = self.now + self.chance.between(50, delay_max);
    }

    /// Returns the number of rows whose updates a simulated trigger discards. These rows cannot be marked as PUBLISHED,
    /// so each may be sent again when a relay restarts and forgets its confirms.
    pub(super) fn kept(&self) -> u64 {
        let rows = self.servers.rows.borrow();
        u64::try_from(rows.rows.iter().filter(|it| it.is_kept).count()).unwrap()
    }

    pub(super) fn keep(&mut self) {
        let relays = u64::try_from(self.relays.len()).unwrap();
        self.duplicates_max += keep(&mut self.chance, &mut self.servers.rows.borrow_mut(), relays);
    }

    pub(super) fn meddle(&mut self) {
        self.duplicates_max += meddle(&mut self.chance, &mut self.servers.rows.borrow_mut());
    }
}

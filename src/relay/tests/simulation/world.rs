//! Schedules the simulation in virtual time. Each relay runs until it waits for something; between two such steps,
//! other actors take their turn, servers fail, and the relay may die.

use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corosensei::CoroutineResult;
use crossbeam_channel::Receiver;

use crate::config::OnDead;
use crate::config::Settings;
use crate::outbox::tests::rows::{ModelDatabase, micros};
use crate::publisher::tests::session::BrokerHub;
use crate::relay::Stop;
use crate::relay::host::requests::Request;
use crate::testing::simulated::{Chance, Wish, set_clock};

use super::checks;
use super::faults::{self, FaultMix, Faults};
use super::recovery;
use super::relays::{Life, Role, Servers, life};
use super::search;
use super::traffic::{Backlog, QUEUES, Routing, Writers, keep, meddle, stays_blocked, tidy_up};

/// Virtual time is counted in microseconds.
pub(super) const SECOND: u64 = 1_000_000;

/// Every simulated run must have finished all its events by this virtual time. An event that is still unfinished counts
/// as stuck, and fails the test.
const HEALED_BY: u64 = 3600 * SECOND;

/// The broker's round trip is at most this long. A busy broker takes longer for a confirm.
const ROUND_TRIP_MAX: u64 = 400_000;

/// A connection that has work takes its next step within this time.
const QUICK_STEP_MAX: u64 = 6_000;

/// One simulated relay process, with the time at which it runs next.
pub(super) struct RelayProcess {
    pub(super) role: Role,
    pub(super) life: Option<Life>,
    pub(super) stop: Stop,
    pub(super) config: Settings,
    wakes_at: u64,
    /// True if an answer from the broker wakes the relay before `wakes_at`.
    wakes_on_answer: bool,
    pub(super) frozen_until: u64,
    /// True if nobody starts the process again when it ends.
    pub(super) stays_away: bool,
    /// The speed of the relay's clock, to simulate drift. 1000 is the speed of the database's clock, and 1100 is 10%
    /// faster.
    pace: u64,
}

impl RelayProcess {
    fn new(role: Role, config: Settings, pace: u64) -> Self {
        Self {
            role,
            life: None,
            stop: Stop::new(),
            config,
            wakes_at: 0,
            wakes_on_answer: false,
            frozen_until: 0,
            stays_away: false,
            pace,
        }
    }

    /// Returns the time from which the process is neither frozen nor waiting for its start, or has ended for good.
    pub(super) fn is_steady_from(&self, now: u64) -> u64 {
        match (&self.life, self.stays_away) {
            (Some(_), false) => self.frozen_until,
            (None, false) => self.wakes_at.max(self.frozen_until),
            (Some(_), true) => now,
            (None, true) => 0,
        }
    }

    fn next_step_at(&self) -> u64 {
        if self.life.is_none() && self.stays_away { u64::MAX } else { self.wakes_at.max(self.frozen_until) }
    }
}

pub(super) struct World {
    pub(super) seed: u64,
    pub(super) chance: Chance,
    pub(super) now: u64,
    pub(super) servers: Servers,
    pub(super) writers: Writers,
    pub(super) relays: Vec<RelayProcess>,
    pub(super) faults: Faults,
    pub(super) on_dead: OnDead,
    /// The highest number of duplicates that the faults so far can explain.
    pub(super) duplicates_max: u64,
    /// The events that a relay has published, and the number of times that one of them was published again.
    pub(super) sent: HashSet<String>,
    pub(super) repeats: u64,
    pub(super) backlog: Option<Backlog>,
    connections_act_at: u64,
    in_transit_at: u64,
    start: Instant,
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
        let routing =
            chance.pick(&[Routing::ByType, Routing::KeyForEachEvent, Routing::KeyForEachQueue]).unwrap();
        // A run with a backlog takes several times as long as another, so most backlogs go to the runs in which no
        // rejected events hide a delay.
        let has_backlog = chance.one_in(match kind {
            FaultMix::Servers | FaultMix::Calm => 3,
            _ => 16,
        });
        let mut world = Self {
            seed,
            backlog: has_backlog.then(|| Backlog {
                events: chance.between(100, 300),
                keys: chance.pick(&[0, 0, 20, 300]).unwrap(),
            }),
            sent: HashSet::new(),
            repeats: 0,
            writers: Writers::new(to_come, !kind.has_guilty(), routing),
            faults: Faults::new(kind),
            relays: Vec::new(),
            now: SECOND,
            on_dead,
            duplicates_max: 0,
            connections_act_at: 0,
            in_transit_at: 0,
            start: Instant::now(),
            steps: 0,
            servers,
            chance,
        };
        // Several relays can hide that one of them is slow, so most backlogs with faults have a single relay.
        let is_alone =
            kind.has_one_relay() || (has_backlog && kind != FaultMix::Calm && world.chance.one_in(2));
        let relays = if is_alone { 1 } else { world.chance.between(1, 3) };
        for _ in 0..relays {
            let config = world.config();
            let pace = world.chance.between(900, 1_100);
            let mut relay = RelayProcess::new(Role::Run, config, pace);
            relay.wakes_at = world.chance.between(0, 2 * SECOND);
            world.relays.push(relay);
        }
        world.draw_broker();
        search::draw_table(&mut world);
        search::draw_long_backlog(&mut world);
        search::draw_busy_relay(&mut world);
        world
    }

    /// Adds a process that runs stage 1, with the settings of the first relay.
    pub(super) fn start_stage1(&mut self, inbox: Receiver<Request>) {
        let (config, pace) = (self.relays[0].config.clone(), self.chance.between(900, 1_100));
        self.relays.push(RelayProcess::new(Role::Stage1(inbox), config, pace));
    }

    /// Adds a relay with the settings of the first one.
    pub(super) fn start_replica(&mut self) {
        let (config, pace) = (self.relays[0].config.clone(), self.chance.between(900, 1_100));
        self.relays.push(RelayProcess::new(Role::Run, config, pace));
    }

    pub(super) fn nudge(&mut self, relay: usize) {
        self.relays[relay].stop.nudge();
        self.relays[relay].wakes_at = self.now;
    }

    /// Draws the broker's speed. A confirm takes from 1 ms to half of the shortest `publish_timeout`.
    fn draw_broker(&mut self) {
        let longest = self.relays.iter().map(|it| micros(it.config.publish_timeout)).min().unwrap() / 2;
        // A slow broker makes a run long, and matters most beside a backlog.
        let is_near = self.chance.below(if self.backlog.is_some() { 4 } else { 12 }) > 2;
        let round_trip = self.chance.between(1_000, if is_near { 10_000 } else { ROUND_TRIP_MAX });
        let is_busy = !is_near && self.chance.one_in(3);
        let broker = &mut self.servers.hub.borrow_mut().broker;
        broker.round_trip = round_trip;
        broker.confirm_time = if is_busy { self.chance.between(round_trip, longest) } else { round_trip };
        broker.accepts_all = !self.faults.kind.has_guilty();
    }

    fn config(&mut self) -> Settings {
        let mut config = Settings::builder("postgres://u@h/d", "amqp://u@h").build().unwrap();
        let chance = &mut self.chance;
        let mut count = |least, most| usize::try_from(chance.between(least, most)).unwrap();
        // Small limits divide a few events among many claims and windows. A backlog needs larger ones, or a relay that
        // sends its events one by one would be as fast as any other.
        let scale = if self.backlog.is_some() { 10 } else { 1 };
        config.batch_rows = scale * count(1, 12);
        config.batch_bytes = scale * scale * count(40, 600);
        config.workers = count(1, 2);
        config.window = scale * count(1, 5);
        config.on_dead = self.on_dead;
        config.min_age = Duration::from_millis(chance.between(0, 1) * 500);
        config.max_age = chance.one_in(8).then(|| Duration::from_secs(chance.between(2, 20)));
        config.interval = Duration::from_millis(chance.between(2, 40) * 100);
        config.publish_timeout = Duration::from_millis(chance.between(10, 40) * 100);
        config.grace = Duration::from_secs(2);
        config.backoff_base = Duration::from_secs(1);
        config.backoff_max = Duration::from_secs(8);
        config.max_failures = 3;
        config
    }

    /// Runs the simulation to its end. Faults strike in the first half. In the second half they stay as they are, and
    /// the sendable events must leave in time. Then all faults end, and every event must be finished.
    pub(super) fn play(&mut self) {
        self.play_first_half();
        recovery::check(self);
        self.finish();
    }

    /// Ends all faults, and plays until every event is finished.
    pub(super) fn finish(&mut self) {
        self.heal();
        while !self.is_over() {
            self.step();
        }
        self.relays.iter_mut().for_each(|it| it.life = None);
    }

    /// Lets the writers finish, and then runs all relays once, at about the same time. Returns the events that they
    /// leave behind, except those of the keys that were blocked from the beginning.
    pub(super) fn play_once(&mut self) -> Vec<i64> {
        self.writers.stream = None;
        self.relays.iter_mut().for_each(|relay| (relay.role, relay.wakes_at) = (Role::Once, u64::MAX));
        while self.writers.acts_at().is_some() {
            self.step();
        }
        search::free_a_key(self);
        // By this time every event is due.
        let start = self.now + 4 * SECOND;
        self.relays.iter_mut().for_each(|relay| relay.wakes_at = start + self.chance.below(50_000));
        while self.relays.iter().any(|relay| relay.next_step_at() < u64::MAX) {
            self.step();
        }
        self.unfinished().iter().filter(|row| !stays_blocked(row)).map(|row| row.id).collect()
    }

    pub(super) fn play_first_half(&mut self) {
        // A relay takes over the backlog of another only if it has searched that backlog before.
        let (least, most) = if self.faults.kind == FaultMix::Calm { (3, 6) } else { (0, 2) };
        let backlog_at = self.faults.until - self.chance.between(least, most) * SECOND;
        while self.now < backlog_at {
            self.step();
        }
        if let Some(backlog) = self.backlog {
            let were_probes = self.faults.kind != FaultMix::Calm && self.chance.one_in(3);
            self.writers.write_backlog(backlog, were_probes, self.now, &mut self.chance);
        }
        // A few more transactions follow, so that writers go on into the second half.
        self.writers.to_come += self.chance.between(0, 6);
        let until = self.now.max(self.faults.until);
        while self.now <= until {
            self.step();
        }
        faults::stop_striking(self);
    }

    fn heal(&mut self) {
        self.writers.stream = None;
        self.servers.rows.borrow_mut().rows.iter_mut().for_each(|it| it.is_kept = false);
        let broker = &mut self.servers.hub.borrow_mut().broker;
        QUEUES.into_iter().for_each(|queue| broker.resume(queue));
        broker.accepts_all = true;
    }

    fn is_over(&mut self) -> bool {
        let mut rows = self.servers.rows.borrow_mut();
        tidy_up(&mut rows);
        let is_done = !rows.rows.iter().any(|it| it.holds(OnDead::Block));
        is_done && self.writers.acts_at().is_none() && self.servers.hub.borrow().broker.in_transit.is_empty()
    }

    fn unfinished(&self) -> Vec<crate::outbox::tests::rows::ModelRow> {
        let rows = self.servers.rows.borrow();
        rows.rows.iter().filter(|it| it.holds(OnDead::Block)).cloned().collect()
    }

    /// Advances the time to the next actor, and lets that actor take one step.
    pub(super) fn step(&mut self) {
        assert!(self.now < HEALED_BY, "{:#?} are stuck", self.unfinished());
        self.steps += 1;
        let (relay_at, relay) = self.relays.iter().map(RelayProcess::next_step_at).zip(0..).min().unwrap();
        let is_busy = self.servers.hub.borrow().is_busy();
        let connections_at = if is_busy { self.connections_act_at.max(self.now) } else { u64::MAX };
        let writers_at = self.writers.acts_at().unwrap_or(u64::MAX);
        let faults_at = self.faults.next_at;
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
            relay.life = Some(life(number, &self.servers, &relay.config, &relay.stop, relay.role.clone()));
            relay.stays_away |= matches!(relay.role, Role::Once);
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
        // The relay may have handed messages to its channel workers, which do not wait for a sleeping connection.
        self.connections_act_at = self.connections_act_at.min(self.now + QUICK_STEP_MAX);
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

    /// Replaces every relay with a newly started one, on a node that works. The new relays find no locks, and no row
    /// has a `last_error`.
    pub(super) fn restart_relays(&mut self) {
        for number in 0..self.relays.len() {
            self.kill(number);
            self.relays[number].wakes_at = self.now;
        }
        self.servers.hub.borrow_mut().broker.mute_connections = 0;
        let mut rows = self.servers.rows.borrow_mut();
        rows.end_all();
        rows.rows.iter_mut().for_each(|row| row.last_error = None);
    }

    /// Returns an upper limit for the events that are sent but not yet PUBLISHED. A fault at this moment may duplicate
    /// them.
    pub(super) fn at_stake(&self) -> u64 {
        let rows = self.servers.rows.borrow();
        let unfinished = rows.rows.iter().filter(|it| it.is_unfinished());
        let hub = self.servers.hub.borrow();
        let in_transit = u64::try_from(hub.broker.in_transit.len() + hub.broker.held()).unwrap();
        let in_flight: u64 = hub.connections.values().map(|it| it.in_flight()).sum();
        let received = unfinished.filter(|it| hub.broker.has_received.contains(&it.event_id()));
        in_transit + in_flight + u64::try_from(received.count()).unwrap()
    }

    fn connections_act(&mut self) {
        let hub = Rc::clone(&self.servers.hub);
        let mut hub = hub.borrow_mut();
        let BrokerHub { broker, connections, .. } = &mut *hub;
        // Some steps only wait for a timeout, and those can be far apart.
        let mut next_at = self.now + self.chance.between(50, 200_000);
        for connection in connections.values_mut() {
            if !connection.is_busy(broker) {
                continue;
            }
            let number = connection.relay;
            set_clock(Some(self.clock_of(number)));
            let relay = &mut self.relays[number];
            for _ in 0..=broker.chance.below(4) + u64::try_from(connection.window).unwrap() / 4 {
                connection.step(broker, self.now, relay.frozen_until > self.now);
            }
            if let Some(at) = connection.has_work_at(broker) {
                next_at = next_at.min(at.max(self.now) + self.chance.between(50, QUICK_STEP_MAX));
            }
            if relay.wakes_on_answer && connection.has_results() {
                relay.wakes_at = relay.wakes_at.min(self.now + 1);
            }
        }
        self.connections_act_at = next_at;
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

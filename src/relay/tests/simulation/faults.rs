//! Chooses which faults occur in a simulated run, and when.

use crate::testing::simulated::Chance;

use super::search;
use super::traffic::QUEUES;
use super::world::{SECOND, World};

/// The kinds of faults that may occur in one simulated run. The run's random seed selects the variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultMix {
    /// No faults occur, except that one of several relays ends for good.
    Calm,
    /// Servers, relays and the network between them fail.
    Servers,
    /// Only the database fails, and there is a single relay. The relay remembers the confirms that it could not write,
    /// so no event may be sent twice.
    Database,
    /// The broker raises resource alarms, and there is a single relay. The relay waits for the confirms that an alarm
    /// delays, so no event may be sent twice.
    Alarms,
    /// Single events are rejected, or changed by an operator.
    Events,
    All,
}

impl FaultMix {
    pub(super) fn of(seed: u64) -> Self {
        match seed % 8 {
            0 => Self::Calm,
            1 => Self::Database,
            2 => Self::Alarms,
            3 => Self::Servers,
            4 => Self::Events,
            _ => Self::All,
        }
    }

    pub(super) fn has_guilty(self) -> bool {
        matches!(self, Self::Events | Self::All)
    }

    pub(super) fn has_one_relay(self) -> bool {
        matches!(self, Self::Database | Self::Alarms)
    }

    fn has_broker_faults(self) -> bool {
        matches!(self, Self::Servers | Self::All)
    }

    /// Returns whether a run with these faults must deliver every event without duplicates.
    pub(super) fn makes_no_duplicates(self) -> bool {
        matches!(self, Self::Calm) || self.has_one_relay()
    }
}

/// `strike` picks a fault by number. `ALARM` turns a broker alarm on or off, and `KEEPS` does the same for a trigger
/// that discards the updates of one row.
const ALARM: u64 = 9;
const KEEPS: u64 = 13;

pub(super) struct Faults {
    pub(super) kind: FaultMix,
    pub(super) next_at: u64,
    pub(super) until: u64,
    /// A relay is killed once in this many steps, on average. Zero means never.
    kills_one_in: u64,
    pub(super) struck: u64,
    /// True once a queue has been silent.
    pub(super) had_silence: bool,
}

impl Faults {
    pub(super) fn new(kind: FaultMix) -> Self {
        let next_at = if kind == FaultMix::Calm { u64::MAX } else { 0 };
        Self {
            kind,
            next_at,
            until: match kind {
                FaultMix::Alarms | FaultMix::Events => 15 * SECOND,
                FaultMix::Calm => 8 * SECOND,
                _ => 6 * SECOND,
            },
            kills_one_in: 0,
            struck: 0,
            had_silence: false,
        }
    }

    pub(super) fn kills_now(&mut self, chance: &mut Chance) -> bool {
        let kills = chance.one_in(self.kills_one_in);
        // Disarm the random kill, so that no other relay is killed until `strike` arms it again.
        if kills {
            self.kills_one_in = 0;
        }
        kills
    }
}

/// Starts a fault, or ends one.
pub(super) fn strike(world: &mut World) {
    world.faults.struck += 1;
    // Leave up to 6 s between turning an alarm on and off, so that some alarms last longer than `publish_timeout`.
    let longest = if world.faults.kind == FaultMix::Alarms { 6 } else { 1 };
    world.faults.next_at = world.now + world.chance.between(1, longest * SECOND);
    if world.faults.kind == FaultMix::Events {
        // Runs with these faults last long enough for an event to use up all its attempts and become DEAD.
        return match world.chance.below(6) {
            0 => fix(world),
            1 => world.keep(),
            _ => world.meddle(),
        };
    }
    let number = usize::try_from(world.chance.below(u64::try_from(world.relays.len()).unwrap())).unwrap();
    let what = match world.faults.kind {
        FaultMix::Database => world.chance.pick(&[0, 1, 2, 3, KEEPS]).unwrap(),
        FaultMix::Alarms => ALARM,
        _ => world.chance.below(KEEPS + 3),
    };
    match what {
        0 => world.servers.rows.borrow_mut().loses_one_in = 20,
        1 => world.servers.rows.borrow_mut().loses_one_in = 0,
        2 => {
            // A restart of the database ends every session.
            world.duplicates_max += world.at_stake();
            let is_up = world.chance.one_in(2);
            let mut rows = world.servers.rows.borrow_mut();
            rows.is_up = is_up;
            rows.end_all();
        }
        3 => world.servers.rows.borrow_mut().is_up = true,
        4 => world.kill(number),
        5 => world.faults.kills_one_in = world.chance.between(1, 60),
        6 => lose_connections(world, true),
        7 => lose_connections(world, false),
        8 => world.servers.hub.borrow_mut().broker.is_up = true,
        ALARM | 10 => {
            world.duplicates_max += world.at_stake();
            let mut hub = world.servers.hub.borrow_mut();
            hub.broker.has_alarm = !hub.broker.has_alarm;
        }
        11 => silence_or_resume_a_queue(world),
        12 => {
            // The relay freezes, as with SIGSTOP or a paused machine. Some freezes last so long that the database ends
            // the relay's idle transactions.
            let long = world.chance.between(1, 15) * SECOND;
            let now = world.now;
            world.duplicates_max += world.at_stake();
            world.relays[number].frozen_until = now + long;
        }
        KEEPS => world.keep(),
        14 => cut_off_a_node(world),
        _ => {
            if world.chance.one_in(2) {
                // A relay that exits forgets the confirms that it could not write, so their events are sent again.
                world.duplicates_max += world.kept();
                world.relays[number].stop.request();
            } else {
                fix(world);
                world.meddle();
            }
        }
    }
}

/// Ends the faults under which no event at all can be sent, and leaves the others as they are. One more fault may
/// strike first, so that many runs have a fault that is still fresh.
pub(super) fn stop_striking(world: &mut World) {
    if world.faults.kind.has_broker_faults() {
        match world.chance.below(4) {
            0 => silence_or_resume_a_queue(world),
            1 | 2 => cut_off_a_node(world),
            _ => {}
        }
    }
    if world.relays.len() > 1 && (world.faults.kind == FaultMix::Calm || world.chance.one_in(3)) {
        end_a_relay_for_good(world);
    }
    search::free_a_key(world);
    (world.faults.next_at, world.faults.kills_one_in) = (u64::MAX, 0);
    let (mut rows, mut hub) = (world.servers.rows.borrow_mut(), world.servers.hub.borrow_mut());
    (rows.is_up, rows.loses_one_in) = (true, 0);
    (hub.broker.is_up, hub.broker.has_alarm) = (true, false);
}

/// Kills or stops the relay that has locked the most rows. The other relays have to take over.
fn end_a_relay_for_good(world: &mut World) {
    let locked_by = |relay: &usize| {
        let rows = world.servers.rows.borrow();
        rows.rows
            .iter()
            .filter_map(|row| rows.backends.get(&row.lock?))
            .filter(|it| it.relay == *relay)
            .count()
    };
    let number = (0..world.relays.len()).max_by_key(locked_by).unwrap();
    world.relays[number].stays_away = true;
    if world.chance.one_in(2) {
        world.kill(number);
    } else {
        world.duplicates_max += world.kept();
        world.relays[number].stop.request();
    }
}

fn silence_or_resume_a_queue(world: &mut World) {
    world.duplicates_max += world.at_stake();
    world.faults.had_silence = true;
    let queue = world.chance.pick(&QUEUES).unwrap();
    let broker = &mut world.servers.hub.borrow_mut().broker;
    if !broker.silent.insert(queue) {
        broker.resume(queue);
    }
}

/// Makes the open connections confirm nothing for as long as they last. A load balancer may lead up to two further
/// connections to the same node.
fn cut_off_a_node(world: &mut World) {
    let mut hub = world.servers.hub.borrow_mut();
    hub.connections.values_mut().for_each(|connection| connection.is_mute = true);
    hub.broker.mute_connections = world.chance.pick(&[0, 0, 1, 2]).unwrap();
}

/// Models an operator who repairs or breaks the broker's exchanges and queues: switches between a broker that accepts
/// all event types and one that rejects some.
fn fix(world: &mut World) {
    if world.faults.kind.has_guilty() {
        let mut hub = world.servers.hub.borrow_mut();
        hub.broker.accepts_all = !hub.broker.accepts_all;
    }
}

/// Makes the broker close one connection, or all of them if `all` is true. In the second case the broker may also stay
/// down.
pub(super) fn lose_connections(world: &mut World, all: bool) {
    world.duplicates_max += world.at_stake();
    let mut hub = world.servers.hub.borrow_mut();
    let hub = &mut *hub;
    hub.broker.is_up = !all || hub.broker.chance.one_in(2);
    let most = if all { usize::MAX } else { 1 };
    for connection in hub.connections.values_mut().take(most) {
        connection.lose(&mut hub.broker, "CONNECTION_FORCED (320)");
    }
}

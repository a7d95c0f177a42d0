//! Checks that a restart never helps. In the second half of a simulated run the faults stay as they are, nobody
//! restarts a relay, and the sendable events must leave in time.
//!
//! An event is *sendable* if it is due, its ordering key is free, and its queue answers on some node that a relay can
//! reach. The yardstick is the same run with newly started relays, on rows without a `last_error`. The relays that have
//! lived through the faults may take twice as long as those, plus [`Limits::allowance`].
//!
//! Three kinds of events may also wait for the sweep: those that were committed long after their insert, those behind
//! an event that an operator has skipped, and those behind an event with a due time, if a relay has ended for good.
//! That relay may have sent the earlier event before any other has seen that the key is free.

use std::collections::HashSet;

use crate::event::last_error;
use crate::outbox::tests::rows::{ModelRow, micros};
use crate::publisher::tests::broker::{self, Nature};

use super::search::time_of_sweep;
use super::traffic::{skip_killers, stays_blocked};
use super::world::{SECOND, World};

/// The table is searched for sendable events this often.
const CHECK_EVERY: u64 = SECOND / 5;

/// Plays the second half of a run, and checks its time and its costs.
pub(super) fn check(world: &mut World) {
    let (limits, before) = (Limits::of(world), Costs::of(world));
    let mut wait = Wait::begin(world);
    // Most runs end within the allowance alone, and those need no yardstick.
    if !wait.ends_within(world, limits.allowance) {
        let yardstick = time_of_new_relays(world.seed, limits.allowance + limits.for_sending);
        assert!(
            wait.ends_within(world, 2 * yardstick + limits.allowance),
            "a restart would help: new relays need {yardstick} µs, \
             and with {limits:?} these events still wait: {:?}",
            wait.sendable_ids(world),
        );
    }
    let mut wait = Wait { includes_swept: true, since: world.now, ..wait };
    let limit = limits.allowance + limits.for_sending + time_of_sweep(world);
    assert!(
        wait.ends_within(world, limit),
        "these events still wait after a sweep and {limit} µs in all: {:?}",
        wait.sendable_ids(world)
    );
    check_costs(world, &limits, &before);
    check_search_costs(world, &before);
}

/// Plays the run's first half again, restarts all relays, and returns the time until the sendable events have left. The
/// new relays may share a defect with the old ones, so their time has a limit too.
fn time_of_new_relays(seed: u64, limit: u64) -> u64 {
    let mut world = World::new(seed);
    world.play_first_half();
    // A relay with a low `max_age` is quick only because it sends nothing, and chance decides which relay gets a key.
    let highest = world.relays.iter().map(|it| it.config.max_age).max_by_key(|age| (age.is_none(), *age));
    world.relays.iter_mut().for_each(|it| it.config.max_age = highest.flatten());
    world.restart_relays();
    let mut wait = Wait::begin(&world);
    assert!(
        wait.ends_within(&mut world, limit),
        "even new relays leave these events for {limit} µs: {:?}",
        wait.sendable_ids(&world)
    );
    world.now.saturating_sub(wait.since)
}

/// The times that a run's settings and faults allow for its second half, in microseconds.
#[derive(Debug)]
struct Limits {
    /// The time that noticing the faults may take:
    ///
    /// - three polls;
    /// - one timeout for the messages in flight;
    /// - if a queue has been silent, two more timeouts for each relay, to learn which queues are;
    /// - for each connection to a node that confirms nothing, one timeout and one poll. If a queue has been silent,
    ///   that timeout is the long one of its probe;
    /// - six reconnects for each poison message that is still to be sent (see [`time_for_poison`]).
    allowance: u64,
    /// The time that the slowest relay needs for all unfinished events at the speed of the model's servers.
    for_sending: u64,
    /// The number of connections, open or still to come, that lead to a node which confirms nothing.
    mute_connections: u64,
}

impl Limits {
    fn of(world: &World) -> Self {
        let (hub, rows) = (world.servers.hub.borrow(), world.servers.rows.borrow());
        let configs = || world.relays.iter().map(|it| &it.config);
        let poll = configs().map(|it| micros(it.interval)).max().unwrap();
        // A timeout ends with a new connection, and with a probe on it.
        let timeout =
            configs().map(|it| micros(it.publish_timeout)).max().unwrap() + time_to_reconnect(world);
        let mute_connections =
            count(hub.connections.values().filter(|it| it.is_mute)) + hub.broker.mute_connections;
        let for_silence = if world.faults.had_silence { 2 * timeout * count(configs()) } else { 0 };
        let for_mute_connection = poll + timeout * if world.faults.had_silence { 4 } else { 1 };

        let unfinished = || rows.rows.iter().filter(|it| it.is_unfinished() && !stays_blocked(it));
        let at_once = configs().map(|it| it.batch_rows.min(it.window * it.workers)).min().unwrap();
        let with_key = |key| count(unfinished().filter(|it| it.key == Some(key)));
        let keys: HashSet<&str> = unfinished().filter_map(|it| it.key).collect();
        let one_after_another = keys.into_iter().map(with_key).max().unwrap_or(0);
        let rounds = count(unfinished()).div_ceil(u64::try_from(at_once).unwrap()) + one_after_another;
        let for_poison = time_for_poison(world, unfinished());
        Self {
            allowance: 3 * poll + timeout + for_silence + mute_connections * for_mute_connection + for_poison,
            // A round is a claim, a confirm and a settle. The factor leaves room for events that are written meanwhile.
            for_sending: 3 * rounds * (hub.broker.confirm_time + SECOND / 5),
            mute_connections,
        }
    }
}

fn time_to_reconnect(world: &World) -> u64 {
    let broker = &world.servers.hub.borrow().broker;
    10 * broker.round_trip + broker.confirm_time
}

/// Returns the time that is allowed for the poison messages among `rows`. A poison message makes the broker close the
/// channel or the connection, and a relay may take six reconnects to find out which message it is.
fn time_for_poison<'a>(world: &World, rows: impl Iterator<Item = &'a ModelRow>) -> u64 {
    let is_poison = |row: &&ModelRow| matches!(row.event_type, broker::KILLER | broker::MALFORMED);
    6 * time_to_reconnect(world) * count(rows.filter(is_poison))
}

/// The wait for the events that were committed when the second half began.
struct Wait {
    committed: HashSet<i64>,
    /// True if the wait includes the events that may have to wait for a sweep.
    includes_swept: bool,
    /// The time from which the wait counts. It is the moment at which the last of the events became sendable.
    since: u64,
}

impl Wait {
    fn begin(world: &World) -> Self {
        Self { committed: world.writers.committed.clone(), includes_swept: false, since: world.now }
    }

    /// Plays until no sendable event is left. Returns false if the wait lasts longer than `limit`, plus the time for
    /// the poison messages that the writers have added meanwhile.
    fn ends_within(&mut self, world: &mut World, limit: u64) -> bool {
        while let Some(sendable_at) = self.sendable(world).into_iter().map(|(_, at)| at).max() {
            self.since = self.since.max(sendable_at);
            if world.now > self.since + limit + self.time_for_later_poison(world) {
                return false;
            }
            let next_check = world.now + CHECK_EVERY;
            while world.now < next_check {
                world.step();
                limit_killers(world);
            }
        }
        true
    }

    fn time_for_later_poison(&self, world: &World) -> u64 {
        let rows = world.servers.rows.borrow();
        time_for_poison(world, rows.rows.iter().filter(|row| !self.committed.contains(&row.id)))
    }

    /// Returns the id of each unfinished event that is sendable or will be, and the time from which it is.
    fn sendable(&self, world: &World) -> Vec<(i64, u64)> {
        let (hub, rows) = (world.servers.hub.borrow(), world.servers.rows.borrow());
        let can_arrive = |row: &ModelRow| {
            let routing_key = row.routing_key.as_deref().unwrap_or(row.event_type);
            hub.broker.nature_of(row.exchange.unwrap_or_default(), routing_key) == Nature::Fine
                && hub.broker.answers_to(routing_key)
        };
        // The wait counts once every relay runs or has ended for good, and the database has freed the rows of sessions
        // that have vanished.
        let has_orphan = rows.backends.values().any(|it| it.is_orphan);
        let thaw = world.relays.iter().map(|it| it.is_steady_from(world.now)).max().unwrap();
        let unlocked_at = if has_orphan { world.now.max(thaw) } else { thaw };
        let (mut sendable, mut blocked) = (Vec::new(), HashSet::new());
        let has_lost_relay = world.relays.iter().any(|it| it.stays_away);
        let has_freed_key = |row: &ModelRow| row.available_at.is_some() && !row.holds(world.on_dead);
        let is_left_to_sweep = |row: &ModelRow| {
            !self.includes_swept && (row.waits_for_sweep || (has_lost_relay && has_freed_key(row)))
        };
        for row in rows.rows.iter().filter(|it| it.holds(world.on_dead) || is_left_to_sweep(it)) {
            if !row.is_unfinished() || row.is_kept || !can_arrive(row) || is_left_to_sweep(row) {
                blocked.extend(row.key);
            } else if self.committed.contains(&row.id) && row.key.is_none_or(|key| !blocked.contains(key)) {
                sendable.push((row.id, row.available_at.unwrap_or(0).max(unlocked_at)));
            }
        }
        sendable
    }

    fn sendable_ids(&self, world: &World) -> Vec<i64> {
        self.sendable(world).into_iter().map(|(id, _)| id).collect()
    }
}

/// Leaves at most one event whose message ends its connection, because the model's back-off is so short that several
/// would leave no time for other events. Beside a silent queue none is left: it would end every probe before its
/// timeout, so the relay could not learn which queue is silent.
fn limit_killers(world: &World) {
    if world.faults.kind.has_guilty() {
        let kept = usize::from(world.servers.hub.borrow().broker.silent.is_empty());
        skip_killers(&mut world.servers.rows.borrow_mut(), kept);
    }
}

/// The state of a run at the beginning of its second half.
struct Costs {
    at: u64,
    connections: u64,
    repeats: u64,
    unfinished: u64,
    wasted_time: u64,
    /// True if an event has timed out in the first half, so that its destination may still get a probe.
    has_timeout: bool,
}

impl Costs {
    fn of(world: &World) -> Self {
        let rows = world.servers.rows.borrow();
        let was_sent = |row: &&ModelRow| row.is_unfinished() && world.sent.contains(&row.event_id());
        Self {
            at: world.now,
            connections: world.servers.hub.borrow().opened,
            repeats: world.repeats,
            unfinished: count(rows.rows.iter().filter(was_sent)),
            wasted_time: rows.wasted_time,
            has_timeout: rows.rows.iter().any(|it| last_error::timed_out(it.last_error.as_deref())),
        }
    }
}

/// Checks that the relays have not bought their time with connections or duplicates.
fn check_costs(world: &World, limits: &Limits, before: &Costs) {
    // An event that the broker rejects is sent again and again, and may end its connection each time.
    if world.faults.kind.has_guilty() {
        return;
    }
    let hub = world.servers.hub.borrow();
    let configs = || world.relays.iter().map(|it| &it.config);
    let timeout = configs().map(|it| micros(it.publish_timeout)).min().unwrap();
    let timeouts = if hub.broker.silent.is_empty() { 0 } else { 1 + (world.now - before.at) / timeout };

    // A relay replaces a connection that was lost or is mute. Beside a silent queue it may do so at each timeout.
    let connections = hub.opened - before.connections;
    let connections_max = limits.mute_connections + count(configs()) * (2 + timeouts);
    assert!(connections <= connections_max, "{connections} connections, but {connections_max} are enough");

    // Each connection that ends repeats its messages in flight, and a silent queue gets a few probes at each timeout.
    let in_flight = u64::try_from(configs().map(|it| it.window * it.workers).max().unwrap()).unwrap();
    let probes = 10 * count(hub.broker.silent.iter()) * count(configs()) * timeouts;
    let repeats = world.repeats - before.repeats;
    let repeats_max = before.unfinished + (connections + count(configs())) * (in_flight + 10) + probes;
    assert!(repeats <= repeats_max, "{repeats} messages were sent again, but {repeats_max} are enough");
}

/// Checks that the relays do not read the dead and the blocked rows at every poll, while a writer goes on steadily.
fn check_search_costs(world: &mut World, before: &Costs) {
    // These runs are left out, because a relay rightly reads the whole table after each probe or lost connection.
    if world.writers.stream.is_none() || world.faults.kind.has_guilty() || world.faults.had_silence {
        return;
    }
    while world.now < before.at + 6 * SECOND {
        world.step();
    }
    let (hub, rows) = (world.servers.hub.borrow(), world.servers.rows.borrow());
    let old_rows = rows.weight * rows.rows.iter().filter(|it| it.created_at == 0).count();
    let full_scan = rows.time_for_dead_rows + u64::try_from(old_rows).unwrap();
    // A new relay reads the whole table twice, and its sweep may have just begun. A lost connection costs further
    // passes, and so does the probe after a timeout.
    let passes = (3 + u64::from(before.has_timeout)) * count(world.relays.iter())
        + 2 * (hub.opened - before.connections);
    // Each relay's sweep may use 2 % of the time.
    let time_max = passes * full_scan + count(world.relays.iter()) * (world.now - before.at) / 45;
    let time = rows.wasted_time - before.wasted_time;
    assert!(time <= time_max, "searches have spent {time} µs on old rows, but {time_max} µs are enough");
}

fn count<T>(items: impl Iterator<Item = T>) -> u64 {
    u64::try_from(items.count()).unwrap()
}

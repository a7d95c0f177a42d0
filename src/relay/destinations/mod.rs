//! Tracks the destinations (exchange and routing key) that fail to confirm messages, and decides for each event whether
//! it is sent, is sent as a test, or stays in the table. This file does no I/O; it only reads the clock.
//!
//! A queue can be *silent*: it takes messages and never confirms them, as a quorum queue without a majority does. Its
//! messages would keep their claims open and fill the channels, so the relay keeps them out of the way:
//!
//! 1. A confirm for the queue `billing` is overdue, and the publisher resets the connection. The destinations of the
//!    unconfirmed events are now *in doubt*. Another relay, or the next run of `once`, reads the same from
//!    `last_error`.
//! 2. While any destination is in doubt or silent, every destination has to pass a *test* once: one of its events is
//!    sent on a channel of its own. The queue `orders` confirms at once, so its events are sent as usual from then on.
//! 3. `billing` does not confirm within [`PATIENCE`]. The claim is settled without that confirm, and `billing` is
//!    *paused*: claims leave its events out, so their rows are neither locked nor written.
//! 4. The test goes on waiting on its channel, and is repeated when it ends. Its confirm marks its event as published,
//!    and ends the pause.
//!
//! A relay that has published nothing yet also pauses the destinations that `check` would reject; see
//! `first_confirm.rs`. The broker's refusals come quickly and delay no other event, so they are not tracked here; the
//! publisher caches them for each connection.

mod destination;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::clock;
use crate::config::Settings;
use crate::diagnosis::broker::RejectedDestination;
use crate::event::last_error::{self, Doubt};
use crate::event::{Attempt, Event, Outcome, Reason, Row, Version};
use crate::message::Message;
use crate::outbox::PausedDestinations;
use crate::publisher::JobId;
use crate::route::RouteTable;

use destination::Address;
use destination::Destination;

/// A claim waits this long for the confirm of a test, and not at all if the test is likely to fail. The wait can be
/// short, because a later confirm still counts.
const PATIENCE: Duration = Duration::from_millis(250);

/// A nack that takes longer than this is treated like a timeout. A full queue nacks at once, but a quorum queue without
/// a leader blocks the whole channel for seconds before its nack.
const SLOW_NACK: Duration = Duration::from_secs(5);

/// While this many destinations of one group are being tested, the rest of the group is paused. The limit rises by one
/// for each destination of the group that has passed its test, because a group with both silent and working
/// destinations must lead to several queues.
const TESTS_PER_GROUP: usize = 8;

/// A test waits for its confirm for this many times `publish_timeout`. The wait is long, because the confirm comes as
/// soon as the destination is back, and each further test leaves a duplicate in its queue.
const TEST_TIMEOUTS: u32 = 4;

/// At most this many tests run at once, each with a channel and a thread. Once three quarters of that number are
/// running, only groups without a silent destination get a new test, and that test ends after [`PATIENCE`]. So an
/// untested destination never waits long for its test, however many others are silent.
const TESTS_MAX: usize = 64;

/// At most this many tests run at once after the broker's limit on channels was reached. Our manual tells operators to
/// allow this many channels in addition to those of the workers.
const TESTS_AT_CHANNEL_LIMIT: usize = 2;

/// Groups in which no destination has passed a test may together run this many tests, not counting each group's first
/// test. The limit keeps a few silent groups from using up all tests.
const FURTHER_TESTS_MAX: usize = 16;

/// The relay tracks at most this many groups, and as many destinations that have passed their tests. Events of further
/// groups are sent as usual.
const ENTRIES_MAX: usize = 1000;

/// The decision on an event that is ready to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    Send,
    /// The event is sent as a test. The caller reports that with [`Destinations::begin_test`].
    Test,
    /// The event stays in its claim until a test has its outcome, which takes at most [`PATIENCE`].
    Wait,
    /// The event is left in the table, unchanged.
    Pause,
}

#[derive(Debug)]
pub(super) struct Destinations {
    routing: RouteTable,
    publish_timeout: Duration,
    /// The groups that have failed to confirm, each with its destinations that are in doubt or silent. A group with no
    /// such destination has not had its first test yet.
    troubled: BTreeMap<String, BTreeMap<String, Trouble>>,
    /// The destinations of each group that have passed a test since the last timeout.
    passed: BTreeMap<String, BTreeSet<String>>,
    tests: BTreeMap<JobId, Test>,
    tests_max: usize,
    rejected: Vec<RejectedDestination>,
    /// The groups whose events were seen to go to one of the `rejected` destinations.
    rejected_groups: BTreeSet<String>,
    /// True if a pause has ended since the last drain began, so that the table has events which that drain skipped.
    pub(super) has_resumed: bool,
    /// The number of events that were settled as unconfirmed, and whose test was confirmed afterwards.
    pub(super) confirmed_late: u64,
}

#[derive(Debug)]
struct Trouble {
    /// The last time at which the destination failed to confirm.
    seen: Instant,
    /// This is set once the destination has failed a test. Until then it is only in doubt.
    silence: Option<Silence>,
}

#[derive(Debug, Clone)]
struct Silence {
    since: Instant,
    address: Address,
    address_of_group: Address,
    /// True if logs and metrics report the address of the whole group, such as `order.*`, instead of this destination's
    /// own address.
    is_of_group: bool,
}

#[derive(Debug)]
struct Test {
    /// The destination under test. This is `None` if the destination has already passed a test, and only this one event
    /// had an overdue confirm.
    destination: Option<Destination>,
    version: Version,
    /// If the test fails, this is stored to mark the destination as not confirming. Its `since` is the start of the test.
    silence: Silence,
    /// How long the test's claim waits for its outcome.
    patience: Duration,
    /// True if the test ends as soon as its claim stops waiting.
    is_short: bool,
    /// True while the test's claim waits for its outcome.
    is_awaited: bool,
}

// These methods decide what is done with events.
impl Destinations {
    pub(super) fn new(config: &Settings) -> Self {
        Self {
            routing: config.routing.clone(),
            publish_timeout: config.publish_timeout,
            troubled: BTreeMap::new(),
            passed: BTreeMap::new(),
            tests: BTreeMap::new(),
            tests_max: TESTS_MAX,
            rejected: Vec::new(),
            rejected_groups: BTreeSet::new(),
            has_resumed: false,
            confirmed_late: 0,
        }
    }

    /// Sorts the ready events, because the first ones are chosen as tests. Destinations in doubt come first, because
    /// they have probably caused the timeout, and silent ones last, so that untested ones get their turn. Within a
    /// destination, the event with the fewest tries comes first, so that one odd event cannot fail every test.
    pub(super) fn sort(&self, ready: &mut [Box<Row>]) {
        if self.troubled.is_empty() {
            return;
        }
        ready.sort_by_cached_key(|row| {
            let tries = last_error::unconfirmed_in_a_row(row.last_error.as_deref());
            match self.trouble(&Destination::of(row, &self.routing)) {
                Some(Trouble { silence: None, .. }) => (0, tries),
                None => (1, 0),
                Some(_) => (2, tries),
            }
        });
    }

    pub(super) fn admit(&mut self, row: &Row) -> Admission {
        let was_overdue = last_error::was_overdue(row.last_error.as_deref());
        let is_all_well = self.troubled.is_empty() && self.rejected.is_empty() && !was_overdue;
        if is_all_well || row.unreadable.is_some() {
            return Admission::Send;
        }
        let destination = Destination::of(row, &self.routing);
        if self.is_rejected(row) && self.rejected_groups.len() < ENTRIES_MAX {
            self.rejected_groups.insert(destination.group.clone());
        }
        match self.admission(&destination) {
            _ if self.rejected_groups.contains(&destination.group) => Admission::Pause,
            // An event may be the only one of its destination that gets no confirm, for example because a header routes
            // it to another queue. It must not stall an ordinary channel again.
            Admission::Send if was_overdue && self.has_room_for_long_test() => self.test_or_wait(),
            // A message that may have ended earlier connections is not used as a test. The publisher sends it on a
            // separate channel, and its event backs off if the connection ends again.
            Admission::Test if crate::policy::is_suspect(row) && !self.has_silent(&destination.group) => {
                Admission::Send
            }
            // Claims skip only the groups that are tracked here. If no further group can be tracked, the event is sent,
            // because claims would otherwise take it over and over.
            Admission::Pause if !self.record_group(&destination.group) => Admission::Send,
            admission => admission,
        }
    }

    fn admission(&self, destination: &Destination) -> Admission {
        let Destination { group, key } = destination;
        let tests_of_group = || self.tests_of_destinations().filter(|(tested, _)| tested.group == *group);
        if let Some((_, test)) = tests_of_group().find(|(tested, _)| tested.key == *key) {
            return if test.is_awaited { Admission::Wait } else { Admission::Pause };
        }
        let passed = self.passed.get(group);
        if self.troubled.is_empty() || passed.is_some_and(|keys| keys.contains(key)) {
            return Admission::Send;
        }
        let has_silent = self.has_silent(group);
        // As long as no destination of the group is silent, one test is enough for the whole group.
        if !has_silent && tests_of_group().any(|(_, test)| test.is_awaited) {
            Admission::Wait
        } else if !has_silent && passed.is_some() && self.trouble(destination).is_none() {
            Admission::Send
        } else if self.has_room_for_test(group) {
            if has_silent { Admission::Test } else { self.test_or_wait() }
        } else if self.tests.values().any(|test| test.is_awaited) {
            Admission::Wait
        } else {
            Admission::Pause
        }
    }

    fn has_room_for_test(&self, group: &str) -> bool {
        let groups: Vec<&String> = self.tests_of_destinations().map(|(tested, _)| &tested.group).collect();
        let of_group = groups.iter().filter(|tested| **tested == group).count();
        let passed = self.passed.get(group).map_or(0, BTreeSet::len);
        if !self.has_silent(group) {
            self.tests.len() < self.tests_max
        } else if of_group >= TESTS_PER_GROUP + passed || !self.has_room_for_long_test() {
            false
        } else {
            let further_tests = groups.len() - BTreeSet::from_iter(&groups).len();
            of_group == 0 || passed > 0 || further_tests < FURTHER_TESTS_MAX
        }
    }

    fn has_room_for_long_test(&self) -> bool {
        self.tests.len() < self.tests_max * 3 / 4
    }

    /// Returns whether a new test may start now or has to wait. One test runs at a time, plus one more for each test
    /// whose confirm is overdue. After an outage of the whole broker, the tests thus need only one further channel,
    /// which matters where the broker limits channels.
    fn test_or_wait(&self) -> Admission {
        let awaited = self.tests.values().filter(|test| test.is_awaited).count();
        if awaited <= self.tests.len() - awaited { Admission::Test } else { Admission::Wait }
    }

    /// Returns the destinations whose events the next claim leaves out.
    pub(super) fn paused(&self) -> PausedDestinations {
        let mut paused = PausedDestinations::default();
        paused.beginnings.extend(self.rejected_groups.iter().cloned());
        let unanswered = self.tests_of_destinations().filter(|(_, test)| !test.is_awaited);
        paused.beginnings.extend(unanswered.map(|(tested, _)| tested.key.clone()));
        for (group, troubles) in &self.troubled {
            let is_paused = |key: &&String| {
                self.admission(&Destination { group: group.clone(), key: (*key).clone() }) == Admission::Pause
            };
            // The decision for the group's prefix applies to every destination of the group that has no entry of its
            // own.
            if is_paused(&group) {
                paused.beginnings.push(group.clone());
                paused.exceptions.extend(self.passed.get(group).into_iter().flatten().cloned());
            } else {
                paused.beginnings.extend(troubles.keys().filter(is_paused).cloned());
            }
        }
        paused.beginnings.sort_unstable();
        paused.beginnings.dedup();
        paused
    }

    /// Returns the ids of the rows whose messages were sent as tests that are still running. Claims skip these rows,
    /// because their confirms may still come.
    pub(super) fn rows_in_test(&self) -> impl Iterator<Item = i64> {
        self.tests.keys().map(|job| job.row)
    }

    /// Returns the exchange and routing key of each destination that has been silent for at least `publish_timeout`,
    /// without duplicates.
    pub(super) fn silent(&self) -> Vec<Address> {
        let silences = self.troubled.values().flat_map(BTreeMap::values).flat_map(|trouble| &trouble.silence);
        let lasting = silences.filter(|silence| clock::since(silence.since) >= self.publish_timeout);
        let addresses = lasting.map(|it| if it.is_of_group { &it.address_of_group } else { &it.address });
        BTreeSet::from_iter(addresses).into_iter().cloned().collect()
    }

    /// Returns whether a test has failed or is still running, so that events may have been left in the table.
    pub(super) fn is_any_silent(&self) -> bool {
        self.has_tests() || self.troubled.keys().any(|group| self.has_silent(group))
    }

    fn trouble(&self, destination: &Destination) -> Option<&Trouble> {
        self.troubled.get(&destination.group)?.get(&destination.key)
    }

    fn has_silent(&self, group: &str) -> bool {
        self.troubled.get(group).is_some_and(|troubles| troubles.values().any(|it| it.silence.is_some()))
    }

    fn is_rejected(&self, event: &Event) -> bool {
        let goes_there = |rejected: &RejectedDestination| {
            let address = self.routing.route(&event.event_type).address(event);
            address.is_ok_and(|(exchange, routing_key)| rejected.covers(&exchange, &routing_key))
        };
        self.rejected.iter().any(goes_there)
    }

    fn tests_of_destinations(&self) -> impl Iterator<Item = (&Destination, &Test)> {
        self.tests.values().filter_map(|test| Some((test.destination.as_ref()?, test)))
    }
}

// These methods learn about destinations from rows and outcomes.
impl Destinations {
    /// Marks as in doubt (needing a test) the destinations of claimed events whose last attempt has timed out, in this
    /// process or in another.
    pub(super) fn claimed(&mut self, rows: &[Row]) {
        for row in rows.iter().filter(|row| last_error::timed_out(row.last_error.as_deref())) {
            let destination = Destination::of(row, &self.routing);
            let passed = self.passed.get(&destination.group);
            // If the event's own confirm was overdue, its own destination must have passed a test. If the event was
            // only in flight on the same connection as an overdue event, any passed test in its group is enough.
            let is_refuted = match last_error::was_overdue(row.last_error.as_deref()) {
                true => passed.is_some_and(|keys| keys.contains(&destination.key)),
                false => passed.is_some(),
            };
            if !is_refuted {
                self.doubt(destination);
            }
        }
    }

    /// Updates the state of an event's destination from the outcome of publishing that event. `claimed_at` is the time
    /// at which the event was claimed.
    pub(super) fn received(&mut self, job: JobId, event: &Event, attempt: &Attempt, claimed_at: Instant) {
        if let Some(test) = self.tests.get_mut(&job) {
            // A test without an answer may still be running.
            test.is_awaited = false;
            if !matches!(attempt.outcome, Outcome::Unknown(_)) {
                self.end_test(job, attempt);
            }
            return;
        }
        let has_timed_out = match &attempt.outcome {
            Outcome::Unknown(why) => last_error::timed_out(Some(&last_error::unconfirmed(1, why))),
            Outcome::Busy(_) => clock::since(claimed_at) > SLOW_NACK,
            _ => false,
        };
        if has_timed_out {
            // Several queues often stop confirming at the same time, so every destination has to be tested again.
            self.passed.clear();
            self.doubt(Destination::of(event, &self.routing));
        }
    }

    fn doubt(&mut self, destination: Destination) {
        self.record_group(&destination.group);
        let Some(troubles) = self.troubled.get_mut(&destination.group) else { return };
        if troubles.values().filter(|it| clock::since(it.seen) < self.publish_timeout).count()
            < TESTS_PER_GROUP
        {
            troubles.entry(destination.key).or_insert(Trouble { seen: clock::now(), silence: None });
        }
    }

    /// Starts tracking the group, if it is not tracked yet. Returns false if [`ENTRIES_MAX`] other groups are tracked
    /// already.
    fn record_group(&mut self, group: &str) -> bool {
        if self.troubled.len() < ENTRIES_MAX && !self.troubled.contains_key(group) {
            self.troubled.insert(group.into(), BTreeMap::new());
        }
        self.troubled.contains_key(group)
    }

    /// Replaces the list of destinations that `check` would reject.
    pub(super) fn reject(&mut self, rejected: Vec<RejectedDestination>) {
        if self.rejected != rejected {
            self.rejected = rejected;
            self.has_resumed |= !std::mem::take(&mut self.rejected_groups).is_empty();
        }
    }

    /// Stops reporting a destination as silent if it has had no event to test with for a long time. The destination
    /// stays in doubt, so that its next event is sent as a test.
    pub(super) fn forget_unused(&mut self) {
        let unused_after = 2 * TEST_TIMEOUTS * self.publish_timeout;
        let tested: Vec<&String> =
            self.tests.values().flat_map(|it| &it.destination).map(|it| &it.key).collect();
        for troubles in self.troubled.values_mut() {
            let mut kept = 0;
            troubles.retain(|key, trouble| {
                if clock::since(trouble.seen) < unused_after || tested.contains(&key) {
                    return true;
                }
                // Some routing keys, such as `order.17`, occur once and never again. Their entries would pile up, so
                // only a few unused entries are kept.
                trouble.silence = None;
                kept += 1;
                kept <= TESTS_PER_GROUP
            });
        }
    }
}

// These methods follow a test from its beginning to its end.
impl Destinations {
    /// Records that an event is sent as a test. Returns how long the test waits for its confirm.
    pub(super) fn begin_test(&mut self, job: JobId, row: &Row, message: &Message) -> Duration {
        let is_short = !self.has_room_for_long_test();
        let destination = Destination::of(row, &self.routing);
        let passed = self.passed.get(&destination.group);
        let has_passed = passed.is_some_and(|keys| keys.contains(&destination.key));
        let is_likely_to_fail = match self.trouble(&destination) {
            Some(Trouble { silence: Some(_), .. }) => true,
            _ => passed.is_none() && self.has_silent(&destination.group),
        };
        let patience = if is_likely_to_fail { Duration::ZERO } else { PATIENCE };
        let address = (message.exchange.clone(), message.routing_key.clone());
        let silence = Silence {
            since: clock::now(),
            address_of_group: destination.address_of_group(row, &address),
            address,
            is_of_group: false,
        };
        let destination = (!has_passed).then_some(destination);
        self.tests.insert(
            job,
            Test { destination, version: row.version(), silence, patience, is_short, is_awaited: true },
        );
        if is_short { PATIENCE } else { TEST_TIMEOUTS * self.publish_timeout }
    }

    /// Marks a destination as silent if its test has not been confirmed in time. Returns each such test, with the
    /// outcome that its claim should write to the table.
    pub(super) fn fail_overdue_tests(&mut self) -> Vec<(JobId, Attempt)> {
        let mut outcomes = Vec::new();
        for (job, test) in &mut self.tests {
            if !test.is_awaited || clock::since(test.silence.since) < test.patience {
                continue;
            }
            test.is_awaited = false;
            // An event that tests its destination is not at fault, so it does not back off.
            let is_shared = test.destination.is_some();
            outcomes.push((*job, Attempt { is_shared, ..Attempt::unknown(&Doubt::Overdue) }));
            let Some(Destination { group, key }) = test.destination.clone() else { continue };
            let troubles = self.troubled.entry(group).or_default();
            let earlier = troubles.remove(&key).and_then(|trouble| trouble.silence);
            let silence = earlier.or_else(|| Some(test.silence.clone()));
            troubles.insert(key, Trouble { seen: clock::now(), silence });
        }
        if !outcomes.is_empty() {
            self.tests.retain(|_, test| test.is_awaited || !test.is_short);
            self.name_silent_groups();
        }
        outcomes
    }

    /// Marks the groups to report under one address, such as `order.*`. A group is marked if it is paused as a whole,
    /// or if several of its destinations are silent and none has passed a test.
    fn name_silent_groups(&mut self) {
        let is_whole = |(group, troubles): &(&String, &BTreeMap<String, Trouble>)| {
            let silent = troubles.values().filter(|trouble| trouble.silence.is_some()).count();
            !self.has_room_for_test(group) || (silent > 1 && !self.passed.contains_key(*group))
        };
        let groups: Vec<String> =
            self.troubled.iter().filter(is_whole).map(|(group, _)| group.clone()).collect();
        for group in groups {
            let troubles = self.troubled.get_mut(&group).into_iter().flat_map(BTreeMap::values_mut);
            troubles.flat_map(|trouble| &mut trouble.silence).for_each(|silence| silence.is_of_group = true);
        }
    }

    /// Ends a test with its last outcome, and returns the version of its event.
    pub(super) fn end_test(&mut self, job: JobId, attempt: &Attempt) -> Option<Version> {
        let test = self.tests.remove(&job)?;
        // An error of the message itself says nothing about its destination.
        let has_answered = match attempt.reason {
            None => matches!(attempt.outcome, Outcome::Confirmed(_)),
            Some(Reason::Nacked) => clock::since(test.silence.since) <= SLOW_NACK,
            Some(reason) => matches!(reason, Reason::Unroutable | Reason::NoExchange | Reason::Denied),
        };
        if let Some(destination) = test.destination.filter(|_| has_answered) {
            self.pass(destination);
        }
        Some(test.version)
    }

    fn pass(&mut self, Destination { group, key }: Destination) {
        if let Some(troubles) = self.troubled.get_mut(&group) {
            let trouble = troubles.remove(&key);
            self.has_resumed |= trouble.as_ref().is_none_or(|it| it.silence.is_some());
            // The group's other silent destinations may lead to the same queue, which now works. So each of them that
            // has no running test goes back from silent to in doubt. Otherwise they would keep the whole group paused.
            let silence = trouble.and_then(|it| it.silence);
            if silence.is_some() {
                let tested: Vec<_> = self.tests.values().flat_map(|it| &it.destination).collect();
                for (_, other) in
                    troubles.iter_mut().filter(|(key, _)| tested.iter().all(|it| it.key != **key))
                {
                    other.silence = None;
                }
            }
            // If this destination was never silent, or only for less than `publish_timeout`, the group's other
            // destinations are reported under their own addresses again.
            if silence.is_none_or(|it| clock::since(it.since) < self.publish_timeout) {
                troubles
                    .values_mut()
                    .flat_map(|other| &mut other.silence)
                    .for_each(|it| it.is_of_group = false);
            }
            if troubles.is_empty() {
                self.troubled.remove(&group);
            }
        }
        if self.passed.values().map(BTreeSet::len).sum::<usize>() >= ENTRIES_MAX {
            // To limit memory use, keep only one passed destination per group. A group without silent destinations
            // needs no more than one.
            self.passed.values_mut().for_each(|keys| *keys = keys.pop_first().into_iter().collect());
        }
        if self.passed.len() >= ENTRIES_MAX {
            self.passed.pop_first();
        }
        self.passed.entry(group).or_default().insert(key);
    }

    /// Runs only a few tests at once from now on, because the broker limits the number of channels.
    pub(super) fn use_few_channels(&mut self) {
        self.tests_max = TESTS_AT_CHANNEL_LIMIT;
    }

    /// Forgets the tests that have ended with their connection.
    pub(super) fn keep_tests(&mut self, is_running: impl Fn(JobId) -> bool) {
        self.tests.retain(|job, _| is_running(*job));
    }

    pub(super) fn has_tests(&self) -> bool {
        !self.tests.is_empty()
    }

    /// Returns the moment at which every running test will have waited for `publish_timeout`.
    pub(super) fn tests_overdue_at(&self) -> Option<Instant> {
        self.tests.values().map(|test| test.silence.since + self.publish_timeout).max()
    }
}

#[cfg(test)]
mod tests;

//! Decides whether a relay may begin to work. All relays of a table must publish to one broker, so a newcomer claims
//! nothing while a working relay has, or may have, another broker. Nor does a newcomer without routes beside a relay
//! that has some. A working relay never yields.
//!
//! A relay is visible only while it has a database session. After a restart of the database, a working relay opens its
//! next session at its next poll. So a newcomer that has met an obstacle goes on waiting until that poll is overdue.

use std::time::{Duration, Instant};

use crate::clock;
use crate::diagnosis::split::{self, Obstacle};
use crate::error::{Error, Result};
use crate::outbox::inspect::{Announcement, Conditions, Likeness, Peers};
use crate::outbox::store::Store;
use crate::publisher::ConnectedNode;

use super::Stop;
use super::broker::{Connection, Connector};
use super::concurrency::DrainMode;
use super::engine::Engine;

/// A relay counts as gone once it has been invisible for its poll interval and this time. That covers its pause between
/// two retries, and a login.
const GONE_MARGIN: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) enum Admission {
    /// The relay has not looked for other relays yet.
    Newcomer,
    Waiting(Waiting),
    Working {
        since: Instant,
    },
}

#[derive(Debug)]
pub(super) struct Waiting {
    since: Instant,
    /// The obstacle as it was first seen. Later sightings name other sessions, and so would each be logged.
    obstacle: Obstacle,
    /// The first of the latest looks in a row that have found no obstacle.
    clear_since: Option<Instant>,
}

impl Waiting {
    fn is_over(&self) -> bool {
        self.clear_since.is_some_and(|since| clock::since(since) > self.obstacle.interval + GONE_MARGIN)
    }
}

impl Admission {
    /// Returns the reason why the relay waits, if it does.
    pub(super) fn obstacle(&self) -> Option<&Obstacle> {
        match self {
            Self::Waiting(waiting) => Some(&waiting.obstacle),
            Self::Newcomer | Self::Working { .. } => None,
        }
    }

    /// Returns the error of a relay that waits because the other relay probably has another broker.
    pub(super) fn refusal(&self) -> Option<Error> {
        self.obstacle().filter(|obstacle| obstacle.refuses).map(Obstacle::error)
    }

    pub(super) fn is_working(&self) -> bool {
        matches!(self, Self::Working { .. })
    }

    /// Records a look after which the relay may not work yet.
    fn keep_waiting(&mut self, seen: Option<Obstacle>) {
        match (self, seen) {
            (Self::Waiting(waiting), Some(seen)) => {
                waiting.clear_since = None;
                waiting.obstacle.interval = seen.interval;
                if seen.remedy != waiting.obstacle.remedy {
                    waiting.obstacle = seen;
                }
            }
            (Self::Waiting(waiting), None) => {
                waiting.clear_since.get_or_insert_with(clock::now);
            }
            (admission, Some(obstacle)) => {
                *admission = Self::Waiting(Waiting { since: clock::now(), obstacle, clear_since: None });
            }
            (_, None) => {}
        }
    }

    /// Records a look that has failed. The outage may hide the other relay too, so the wait for it begins anew.
    fn could_not_look(&mut self) {
        if let Self::Waiting(waiting) = self {
            waiting.clear_since = None;
        }
    }
}

impl<T: Store, B: Connector> Engine<T, B> {
    /// Looks for other relays, unless this relay works already. It then works or waits, unless a stop has ended the
    /// look.
    ///
    /// The look takes the place of the announcement that every new session makes, so it costs a lone relay no round
    /// trip.
    pub(super) fn seek_admission(&mut self, mode: DrainMode, stop: &Stop) -> Result<()> {
        if self.admission.is_working() || stop.requested() {
            return Ok(());
        }
        let looked = self.look_for_obstacle(mode, stop);
        if looked.is_err() {
            self.admission.could_not_look();
        }
        looked
    }

    fn look_for_obstacle(&mut self, mode: DrainMode, stop: &Stop) -> Result<()> {
        let node = self.connect_broker(stop)?;
        let since = clock::now();
        let Some(node) = node else {
            // The scripted broker of the unit tests has no name.
            self.admission = Admission::Working { since };
            return Ok(());
        };

        let facts = facts(&node, &self.id, &self.routes_fact, mode);
        let own = Announcement { facts, interval: self.config.interval, working_since: since };
        let (may_work, waited) = match &self.admission {
            Admission::Waiting(waiting) => (waiting.is_over(), clock::since(waiting.since)),
            Admission::Newcomer | Admission::Working { .. } => (true, Duration::ZERO),
        };
        // Stage 1 never takes over other events than its own, so nobody needs to be told that it waits.
        let waited = (mode != DrainMode::OnRequest).then_some(waited);
        let mut obstacles = split::obstacles(&node);
        let lacks_routes = mode != DrainMode::OnRequest && split::is_default(&self.config.routing);
        if lacks_routes {
            obstacles.extend(Likeness::all().filter(|other| other.has_other_routes()));
        }
        let conditions = Conditions { may_work, obstacles, waited };
        let Some(meeting) = self.table.meet_peers(own.clone(), conditions, &|| stop.requested()) else {
            return Ok(());
        };
        let meeting = meeting?;

        if !meeting.works {
            let mut obstacle = split::obstacle(&node, &meeting.peers);
            if lacks_routes && obstacle.is_none() {
                obstacle = split::relay_with_routes(&meeting.peers);
            }
            self.admission.keep_waiting(obstacle);
            return Ok(());
        }
        if self.admission.obstacle().is_some() {
            self.report.took_over();
        }
        self.admission = Admission::Working { since };
        // The broker may fail before the first drain, and the relay's next session must announce it all the same.
        self.table.announce(own);
        self.report.saw_peers(&meeting.peers);
        Ok(())
    }

    /// Reports the other relays that a session has found. Stage 1 is only a shortcut, so unlike a relay it yields
    /// to a relay that has begun to work with another broker.
    pub(super) fn saw_peers(&mut self, peers: &Peers, mode: DrainMode) {
        let node = self.link.connection.as_ref().and_then(Connection::node);
        match node.and_then(|node| split::obstacle(node, peers)) {
            Some(obstacle) if mode == DrainMode::OnRequest => {
                self.table.withdraw();
                self.admission.keep_waiting(Some(obstacle));
            }
            Some(_) | None => self.report.saw_peers(peers),
        }
    }
}

/// Returns the facts that the relay with this `id` announces. Stage 1 sends only its own application's events, so it
/// need not have the routes of the others, and announces none.
pub(super) fn facts(node: &ConnectedNode, id: &str, routes: &str, mode: DrainMode) -> Vec<String> {
    split::facts(node, id, (mode != DrainMode::OnRequest).then_some(routes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::simulated::set_clock;

    fn obstacle(interval_s: u64) -> Option<Obstacle> {
        let interval = Duration::from_secs(interval_s);
        Some(Obstacle { is_certain: false, refuses: false, text: String::new(), remedy: "".into(), interval })
    }

    fn is_over_after(admission: &Admission, seconds: u64) -> bool {
        set_clock(Some(clock::after(Duration::from_secs(seconds))));
        matches!(admission, Admission::Waiting(waiting) if waiting.is_over())
    }

    #[test]
    fn a_relay_waits_until_the_next_poll_of_an_invisible_relay_is_overdue() {
        set_clock(Some(Instant::now()));
        for (interval_s, wait_s) in [(1, 16), (900, 915)] {
            let mut admission = Admission::Newcomer;
            admission.keep_waiting(obstacle(interval_s));
            assert!(!is_over_after(&admission, 1000), "no look has missed the other relay yet");
            admission.keep_waiting(None);
            assert!(!is_over_after(&admission, wait_s));
            admission.keep_waiting(None);
            assert!(is_over_after(&admission, 1));
        }
    }

    #[test]
    fn the_wait_begins_anew_after_a_sighting_or_an_outage() {
        set_clock(Some(Instant::now()));
        let sighting = |admission: &mut Admission| admission.keep_waiting(obstacle(1));
        for interrupt in [sighting, Admission::could_not_look] {
            let mut admission = Admission::Newcomer;
            sighting(&mut admission);
            admission.keep_waiting(None);
            assert!(!is_over_after(&admission, 10));
            interrupt(&mut admission);
            admission.keep_waiting(None);
            assert!(!is_over_after(&admission, 10));
            assert!(is_over_after(&admission, 10));
        }
    }
}

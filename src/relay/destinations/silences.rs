//! Describes the silent destinations for the log, the page and the metrics. This file does no I/O.

use std::collections::BTreeSet;

use crate::diagnosis::broker::Silence;

use super::destination::Destination;
use super::state::{State, Tracked};
use super::{Admission, Destinations, PROBES_PER_GROUP};

impl Destinations {
    /// Returns the destinations whose probes have timed out, without duplicates.
    pub(in crate::relay) fn silences(&self) -> Vec<Silence> {
        let failed = || self.tracked.values().filter(|it| it.has_failed_probe());
        let groups: BTreeSet<&String> = failed().map(|it| &it.group).collect();
        let mut silences = BTreeSet::new();
        for group in groups {
            let is_group = self.is_reported_whole(group);
            let is_queue_at_fault = self.has_member(group, State::Silent);
            for Tracked { addresses, .. } in self.members(group).filter(|it| it.has_failed_probe()) {
                let routing_key = if is_group { &addresses.pattern } else { &addresses.routing_key };
                silences.insert(Silence {
                    exchange: addresses.exchange.clone(),
                    routing_key: routing_key.clone(),
                    is_group,
                    is_queue_at_fault,
                });
            }
        }
        silences.into_iter().collect()
    }

    /// Returns whether a group is reported under one pattern, such as `order.*`. That is so if its untried destinations
    /// have to wait too, or if several of its destinations are unconfirmed and none confirms.
    pub(super) fn is_reported_whole(&self, group: &str) -> bool {
        let unconfirmed = self.members(group).filter(|it| it.state() != State::Confirming).count();
        let has_one_destination = self.tracked.contains_key(group);
        let waits = unconfirmed >= PROBES_PER_GROUP
            || self.admission(&Destination::untried(group)) == Admission::Pause;
        !has_one_destination && (waits || (unconfirmed > 1 && !self.has_member(group, State::Confirming)))
    }
}

//! Describes the silent destinations for the log, the page and the metrics. This file does no I/O.

use std::collections::BTreeSet;

use crate::diagnosis::broker::Silence;

use super::destination::{Addresses, Destination};
use super::state::{State, Tracked};
use super::{Admission, Destinations, PROBES_PER_GROUP};

impl Destinations {
    /// Returns the destinations whose probes have timed out, without duplicates. `reported` is the previous result.
    pub(in crate::relay) fn silences(&self, reported: &[Silence]) -> Vec<Silence> {
        let failed = || self.tracked.values().filter(|it| it.has_failed_probe());
        let groups: BTreeSet<&String> = failed().map(|it| &it.group).collect();
        let mut silences = BTreeSet::new();
        for group in groups {
            let is_group = self.is_reported_whole(group) || self.may_be_recovering(group, reported);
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

    /// Returns whether `silence` has ended without an answer: it names a `forgotten` destination, and no tracked
    /// destination whose probe has failed.
    pub(in crate::relay) fn has_forgotten(&self, silence: &Silence, forgotten: &[Addresses]) -> bool {
        let is_named = |Addresses { exchange, routing_key, pattern }: &Addresses| {
            *exchange == silence.exchange && [routing_key, pattern].contains(&&silence.routing_key)
        };
        let mut failed = self.tracked.values().filter(|it| it.has_failed_probe()).map(|it| &it.addresses);
        forgotten.iter().any(is_named) && !failed.any(is_named)
    }

    /// Returns whether a group that was reported under one pattern has just begun to answer. Its silent destinations may
    /// only be waiting for their next probes, so a new warning for each of them would be a false alarm.
    fn may_be_recovering(&self, group: &str, reported: &[Silence]) -> bool {
        let confirming = self.members(group).filter(|it| it.state() == State::Confirming);
        let Some(first) = confirming.max_by_key(|it| it.idle_time()) else { return false };
        let Addresses { exchange, pattern, .. } = &first.addresses;
        first.idle_time() < self.long_wait()
            && reported.iter().any(|it| it.is_group && it.exchange == *exchange && it.routing_key == *pattern)
    }

    /// Returns whether a group is reported under one pattern, such as `order.*`. That is so if its untried destinations
    /// have to wait too, or if several of its destinations are unconfirmed and none confirms.
    pub(super) fn is_reported_whole(&self, group: &str) -> bool {
        let has_one_destination = self.tracked.contains_key(group);
        if has_one_destination {
            return false;
        }
        let unconfirmed = self.members(group).filter(|it| it.state() != State::Confirming).count();
        let waits = unconfirmed >= PROBES_PER_GROUP
            || self.admission(&Destination::untried(group)) == Admission::Pause;
        waits || (unconfirmed > 1 && !self.has_member(group, State::Confirming))
    }
}

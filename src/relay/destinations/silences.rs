//! Describes the silent destinations for the log, the page and the metrics. This file does no I/O.

use std::collections::BTreeSet;

use crate::diagnosis::broker::Silence;

use super::destination::{Addresses, Destination};
use super::state::{Entry, State};
use super::{Admission, Destinations, PROBES_PER_GROUP};

impl Destinations {
    /// Returns the destinations whose probes have timed out, without duplicates.
    pub(in crate::relay) fn silences(&self) -> Vec<Silence> {
        let failed = self.tracked.values().filter(|entry| entry.has_failed_probe());
        let groups: BTreeSet<&String> = failed.map(|entry| &entry.group).collect();

        let mut silences = BTreeSet::new();
        for group in groups {
            let is_group = self.is_reported_as_group(group);
            let is_queue_at_fault = self.has_member(group, State::Silent);
            for Entry { addresses, .. } in self.members(group).filter(|member| member.has_failed_probe()) {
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
        let mut failed = self.tracked.values().filter(|entry| entry.has_failed_probe());
        forgotten.iter().any(is_named) && !failed.any(|entry| is_named(&entry.addresses))
    }

    /// Returns whether a group is reported under one pattern, such as `order.*`. That is so if its untried destinations
    /// have to wait too, or if several of its destinations are unconfirmed and none confirms.
    pub(super) fn is_reported_as_group(&self, group: &str) -> bool {
        let has_one_destination = self.tracked.contains_key(group);
        if has_one_destination {
            return false;
        }
        let unconfirmed = self.members(group).filter(|member| member.state() != State::Confirming).count();
        let waits = unconfirmed >= PROBES_PER_GROUP
            || self.admission(&Destination::untried(group)) == Admission::Pause;
        waits || (unconfirmed > 1 && !self.has_member(group, State::Confirming))
    }
}

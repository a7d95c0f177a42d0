//! Pauses the destinations that `check` would reject, for as long as a relay has published nothing. `first_confirm.rs`
//! says why, and finds those destinations. This file does no I/O.

use std::collections::BTreeSet;

use crate::diagnosis::broker::RejectedDestination;
use crate::event::Event;
use crate::route::RouteTable;

use super::ENTRIES_MAX;
use super::destination::Destination;

#[derive(Debug, Default)]
pub(super) struct Rejected {
    destinations: Vec<RejectedDestination>,
    /// The groups whose events were seen to go to one of the `destinations`. Claims leave these groups out.
    pub(super) groups: BTreeSet<String>,
}

impl Rejected {
    /// Replaces the rejected destinations. Returns whether that may have ended a pause.
    pub(super) fn replace(&mut self, destinations: Vec<RejectedDestination>) -> bool {
        if self.destinations == destinations {
            return false;
        }
        self.destinations = destinations;
        let resumed_groups = std::mem::take(&mut self.groups);
        !resumed_groups.is_empty()
    }

    /// Returns whether the event goes to a rejected destination. If so, later claims leave its group out.
    pub(super) fn pause_if_rejected(&mut self, event: &Event, routing: &RouteTable) -> bool {
        let goes_there = |rejected: &RejectedDestination| {
            let address = routing.route(&event.event_type).address(event);
            address.is_ok_and(|address| rejected.covers(&address.exchange, &address.routing_key))
        };
        let is_rejected = self.destinations.iter().any(goes_there);
        if is_rejected && self.groups.len() < ENTRIES_MAX {
            self.groups.insert(Destination::of(event, routing).group);
        }
        is_rejected
    }
}

//! Decides which events count as having the same destination. This file does no I/O.
//!
//! AMQP does not say to which queues a message was routed, so the relay compares the values that determine the routing:
//! the event's type, and its row's exchange and routing key, or its ordering key if the route puts that into the
//! routing key.
//!
//! If each order has its own routing key, no two events may ever have the same destination. So destinations whose keys
//! begin with the same words before an id form a *group*, and the relay probes only a few destinations of each group:
//!
//! | routing key | group |
//! |---|---|
//! | `order.paid`, made from the type | this destination alone |
//! | `billing-2`, on the default exchange | this destination alone, because the key names its queue |
//! | `eu.order.17` | the events of this type and exchange whose key has `eu.order.` before an id |
//! | `tenant-a` | the events of this type and exchange whose key has no words before an id |

use crate::event::Event;
use crate::message::Address;
use crate::outbox::claim::DestinationText;
use crate::route::RouteTable;

/// An event's destination (`key`) and the group that the destination belongs to (`group`). Both are prefixes of the
/// event's [`DestinationText`], so that the claim query can skip paused events by prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) group: String,
    pub(super) key: String,
}

/// A destination and its group, as an operator knows them.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(in crate::relay) struct Addresses {
    pub(super) exchange: String,
    pub(super) routing_key: String,
    /// The routing key of the whole group, in which `*` stands for the part that differs from event to event.
    pub(super) pattern: String,
}

impl Destination {
    pub(super) fn of(event: &Event, routing: &RouteTable) -> Self {
        let text = DestinationText::of(event);
        let route = routing.route(&event.event_type);
        let uses_ordering_key = route.routing_key.fill("", None, Some("")).is_err();
        if !text.has_own_routing_key && !uses_ordering_key {
            return Self { group: text.head.clone(), key: text.head };
        }

        let exchange = route.overrides(event).exchange.unwrap_or(&route.exchange);
        let group = if exchange.is_empty() { text.full() } else { text.up_to_stem() };
        Self { group, key: text.full() }
    }

    /// Returns a destination to which only the event in this row goes. Its key is the beginning of no
    /// [`DestinationText`].
    pub(super) fn of_row(id: i64) -> Self {
        let key = format!("row {id}\nalone");
        Self { group: key.clone(), key }
    }

    /// Returns a destination that stands for all those of the group which the relay does not track.
    pub(super) fn untried(group: &str) -> Self {
        Self { group: group.into(), key: group.into() }
    }
}

impl Addresses {
    pub(super) fn of(event: &Event, routing: &RouteTable) -> Self {
        let Address { exchange, routing_key } =
            routing.route(&event.event_type).address(event).unwrap_or_default();
        let pattern = match routing_key.rsplit_once(DestinationText::of(event).rest) {
            Some((before, after)) => format!("{before}*{after}"),
            None => routing_key.clone(),
        };
        Self { exchange, routing_key, pattern }
    }
}

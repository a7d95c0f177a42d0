//! The released routes to the private ones, and back without the options that they have no field for.

use crate::config;
use crate::event::{Event, Outcome, Payload};
use crate::message::Message;
use crate::route::{self, Destination};
use crate::route::{RouteEntry, RouteTable};

impl From<config::Routing> for RouteTable {
    fn from(config::Routing { routes, fallback, payload_max }: config::Routing) -> Self {
        let of = |it| {
            let Destination { exchange, routing_key, content_type, unroutable } = it;
            RouteEntry { exchange, routing_key, content_type, unroutable, ..RouteEntry::default() }
        };
        let routes =
            routes.into_iter().map(|it| RouteEntry { event_type: it.event_type, ..of(it.destination) });
        Self { routes: routes.collect(), fallback: of(fallback), payload_max }
    }
}

impl From<RouteTable> for config::Routing {
    fn from(RouteTable { routes, fallback, payload_max }: RouteTable) -> Self {
        let of =
            |RouteEntry { event_type, exchange, routing_key, content_type, unroutable, .. }| route::Route {
                event_type,
                destination: Destination { exchange, routing_key, content_type, unroutable },
            };
        Self { routes: routes.into_iter().map(of).collect(), fallback: of(fallback).destination, payload_max }
    }
}

/// The message for an event.
///
/// # Errors
/// The event's outcome, when it cannot be sent: [`Outcome::Invalid`] when it never can, [`Outcome::Refused`] when
/// the configuration decides so.
pub fn encode(event: &Event, payload: Payload, routing: &config::Routing) -> Result<Message, Outcome> {
    Message::of(&event.clone().into(), payload, &routing.clone().into()).map_err(|attempt| attempt.outcome)
}

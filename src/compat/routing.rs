//! Converts the released route types to the internal ones, and back. Converting back drops the options that the
//! released types have no field for.

use crate::config;
use crate::event::{Event, Outcome, Payload};
use crate::message::Message;
use crate::route::{self, Destination};
use crate::route::{RouteEntry, RouteTable};

impl From<config::Routing> for RouteTable {
    fn from(config::Routing { routes, fallback, payload_max }: config::Routing) -> Self {
        let to_entry = |destination| {
            let Destination { exchange, routing_key, content_type, unroutable } = destination;
            // A `Destination` cannot leave its content type unset, so its default counts as unset.
            let content_type = (content_type != route::CONTENT_TYPE).then_some(content_type);
            RouteEntry { exchange, routing_key, content_type, unroutable, ..RouteEntry::default() }
        };
        let routes = routes
            .into_iter()
            .map(|route| RouteEntry { event_type: route.event_type, ..to_entry(route.destination) });
        Self { routes: routes.collect(), fallback: to_entry(fallback), payload_max }
    }
}

impl From<RouteTable> for config::Routing {
    fn from(RouteTable { routes, fallback, payload_max }: RouteTable) -> Self {
        let to_route = |entry| {
            // Every field is named, so that a new key of a route cannot be dropped unnoticed. `Config::from_given` has
            // to refuse each key that is dropped here.
            let RouteEntry {
                event_type,
                exchange,
                routing_key,
                content_type,
                unroutable,
                headers: _,
                body: _,
                declare: _,
            } = entry;
            let content_type = content_type.unwrap_or_else(|| route::CONTENT_TYPE.into());
            route::Route {
                event_type,
                destination: Destination { exchange, routing_key, content_type, unroutable },
            }
        };
        Self {
            routes: routes.into_iter().map(to_route).collect(),
            fallback: to_route(fallback).destination,
            payload_max,
        }
    }
}

/// Builds the message for an event.
///
/// # Errors
/// If the event cannot be sent, the error is its outcome: [`Outcome::Invalid`] if it can never be sent, or
/// [`Outcome::Refused`] if the cause is the configuration, such as `payload_max` or a route.
pub fn encode(event: &Event, payload: Payload, routing: &config::Routing) -> Result<Message, Outcome> {
    Message::of(&event.clone().into(), payload, &routing.clone().into()).map_err(|attempt| attempt.outcome)
}

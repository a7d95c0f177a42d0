//! Builds the AMQP message for an event. An event that cannot be sent is rejected here, before it reaches a channel.
//! This module does no I/O.

pub(crate) mod envelope;
mod headers;
mod limits;
mod numbers;
pub(crate) mod properties;
pub(crate) mod secret;

use std::fmt;

use serde_json::{Map, Value};

use crate::event::Outcome;
use crate::event::Row;
use crate::event::last_error::{BlankColumn, may_be_duplicate};
use crate::event::{Event, Payload};
use crate::route;
use crate::route::{Declare, Pattern, Route, RouteTable};

pub(crate) use headers::{FRAME_MAX, HEADERS_TEXT_MAX, check_frame, headers_size};
pub(crate) use limits::{EXCHANGE_MAX, SHORT_STRING_MAX, expiration_ms};
pub(crate) use numbers::parse_exactly;
pub(crate) use secret::{ERASED, SECRET};

/// The `app_id` of every message.
pub(crate) const APP_ID: &str = "outboxd";

/// The name of the header that marks a message which may have been delivered before.
pub(crate) const POSSIBLE_DUPLICATE: &str = "x-outboxd-possible-duplicate";

/// An AMQP message that is ready to be published.
#[derive(Clone, PartialEq)]
pub(crate) struct Message {
    /// The name of the exchange. It is empty for the default exchange.
    pub(crate) exchange: String,
    /// The routing key, which has at most 255 bytes.
    pub(crate) routing_key: String,
    /// If this is true, the broker returns the message when it cannot route it to any queue.
    pub(crate) mandatory: bool,
    /// The content type, unless a reserved header sets another. An empty one is not sent.
    pub(crate) content_type: String,
    /// The event id.
    pub(crate) message_id: String,
    /// The event type.
    pub(crate) event_type: String,
    /// The event's creation time, in seconds since 1970.
    pub(crate) timestamp: Option<u64>,
    /// The time until the event expires, in milliseconds. The broker drops the message from a queue after this time.
    pub(crate) expiration_ms: Option<u64>,
    /// The event's headers, with their JSON types. Some reserved headers are sent as [`properties`] instead.
    pub(crate) headers: Map<String, Value>,
    /// The payload's exact bytes. If the route has a `body` template, this is the filled-in template.
    pub(crate) body: Vec<u8>,
}

/// The headers and the body are left out, because they may hold a secret.
impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message")
            .field("exchange", &self.exchange)
            .field("routing_key", &self.routing_key)
            .field("message_id", &self.message_id)
            .field("event_type", &self.event_type)
            .finish_non_exhaustive()
    }
}

impl Message {
    /// Builds the message for an event. The error says why the event cannot be sent.
    pub(crate) fn of(event: &Row, payload: Payload, routing: &RouteTable) -> Result<Self, Outcome> {
        if let Some(why) = &event.unreadable {
            return Err(Outcome::Invalid(why.clone()));
        }
        if secret::has_mark(&event.headers, ERASED) {
            return Err(Outcome::Invalid(
                "its secret payload has been erased; append a new event instead".into(),
            ));
        }

        let route = routing.route(&event.event_type);
        limits::check_texts(event)?;
        let Address { exchange, routing_key } = route.address(event)?;
        let mut message = Self {
            exchange,
            routing_key,
            mandatory: !route.accepts_unroutable(event),
            content_type: route.content_type.as_deref().unwrap_or(route::CONTENT_TYPE).into(),
            message_id: event.event_id.clone(),
            event_type: event.event_type.clone(),
            timestamp: event.created_at,
            expiration_ms: event.expires_in.and_then(expiration_ms),
            headers: headers::parse(&event.headers).map_err(Outcome::Invalid)?,
            body: limits::body(payload, routing.payload_max)?,
        };

        if !route.headers.is_empty() {
            envelope::add_headers(&mut message.headers, &route.headers, event)?;
        }
        let own_type = message.headers.get(properties::CONTENT_TYPE).and_then(Value::as_str);
        properties::reject_cast_bytes(&message.body, own_type.or(route.content_type.as_deref()))
            .map_err(Outcome::Invalid)?;
        if let Some(template) = &route.body {
            message.body = envelope::body(template, event, &message.body, routing.payload_max)?;
        } else if route.content_type.is_none() && !message.describes_its_body() {
            message.content_type = properties::content_type_of(&message.body).into();
        }
        if may_be_duplicate(event.last_error.as_deref()) {
            message.headers.insert(POSSIBLE_DUPLICATE.into(), Value::Bool(true));
        }
        check_frame(&message, FRAME_MAX)?;
        Ok(message)
    }

    /// Returns a test message, which is meant to reach no queue. The relay needs it because the broker reports its
    /// alarms only to a connection that has published.
    pub(crate) fn test_message() -> Self {
        const TEST_KEY: &str = "outboxd.probe";
        Self {
            exchange: String::new(),
            routing_key: TEST_KEY.into(),
            mandatory: false,
            content_type: route::CONTENT_TYPE.into(),
            message_id: TEST_KEY.into(),
            event_type: TEST_KEY.into(),
            timestamp: None,
            expiration_ms: None,
            headers: Map::new(),
            body: Vec::new(),
        }
    }
}

/// The exchange and the routing key to which a message is published.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    pub(crate) exchange: String,
    pub(crate) routing_key: String,
}

/// The exchange and the routing key with which an event's row overrides its route.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Overrides<'a> {
    pub(crate) exchange: Option<&'a str>,
    pub(crate) routing_key: Option<&'a str>,
}

impl Overrides<'_> {
    pub(crate) const NONE: Self = Self { exchange: None, routing_key: None };
}

impl RouteTable {
    /// Returns the queue to which the event's route sends all its events straight, so that no other queue can have got
    /// the event. Returns `None` if an operator who has selected these `types` must mean the event all the same: one of
    /// them is the event's type or its route's pattern, or all events of the outbox go to that queue.
    pub(crate) fn only_queue(&self, event: &Event, types: &[Pattern]) -> Option<&str> {
        let route = self.routes.iter().find(|route| route.event_type.matches(&event.event_type))?;
        let varies =
            ["event_type", "ordering_key", "event_id"].iter().any(|name| route.routing_key.uses(name));
        if !route.exchange.is_empty() || varies || route.overrides(event) != Overrides::NONE {
            return None;
        }

        let names_it = |given: &Pattern| *given == route.event_type || given.to_string() == event.event_type;
        let is_alike = |other: &Route| other.exchange.is_empty() && other.routing_key == route.routing_key;
        let takes_all = self.routes.iter().all(is_alike)
            && self.routes.iter().any(|other| other.event_type.to_string() == "*");
        (!types.iter().any(names_it) && !takes_all).then(|| route.routing_key.as_str())
    }
}

impl Route {
    /// Returns the event's exchange and routing key. Each comes from the row if the row overrides it, and otherwise
    /// from this route.
    pub(crate) fn address(&self, event: &Event) -> Result<Address, Outcome> {
        let own = self.overrides(event);
        let routing_key = match own.routing_key {
            Some(key) => key.to_owned(),
            None => limits::routing_key(event, &self.routing_key)?,
        };
        Ok(Address { exchange: own.exchange.unwrap_or(&self.exchange).to_owned(), routing_key })
    }

    /// Returns the exchange and the routing key with which the event's row overrides this route.
    ///
    /// ORMs write an empty string for an unset column, so a blank routing key counts only if the row names an exchange
    /// too. An empty exchange is the default exchange, unless the routing key would be empty: no queue has that name.
    pub(crate) fn overrides<'a>(&self, event: &'a Event) -> Overrides<'a> {
        let own =
            Overrides { exchange: event.exchange.as_deref(), routing_key: event.routing_key.as_deref() };
        let is_unset = match (own.exchange, own.routing_key) {
            (None | Some(""), Some(key)) => is_blank(key),
            (Some(""), None) => limits::routing_key(event, &self.routing_key).is_ok_and(|key| key.is_empty()),
            _ => false,
        };
        if is_unset { Overrides::NONE } else { own }
    }

    /// Returns whether the event counts as published if the broker routes it to no queue.
    ///
    /// `accept` is meant for an exchange that may have no subscriber yet. A row that names the default exchange is
    /// meant for one queue, and would be lost if that queue is missing. A message that a blank column has diverted
    /// would be lost although its subscribers exist.
    pub(crate) fn accepts_unroutable(&self, event: &Event) -> bool {
        self.unroutable == route::Unroutable::Accept
            && self.overrides(event).exchange != Some("")
            && self.diverting_blank(event).is_none()
    }

    /// Returns a blank column that sends the event's message elsewhere than this route would.
    ///
    /// The application probably meant such a column to be unset. The message is sent as the row says all the same,
    /// because the value may be intended: a fanout exchange ignores the routing key.
    pub(crate) fn diverting_blank(&self, event: &Event) -> Option<BlankColumn> {
        let is_routes_key =
            |key| limits::routing_key(event, &self.routing_key).is_ok_and(|built| built == key);
        let own = self.overrides(event);
        match (own.exchange, own.routing_key) {
            (Some(exchange), _) if is_blank(exchange) && exchange != self.exchange => {
                Some(BlankColumn::Exchange)
            }
            (exchange, _) if self.ignores_routing_key(exchange.unwrap_or(&self.exchange)) => None,
            (_, Some(key)) if !is_blank(key) => None,
            (_, Some(key)) if !is_routes_key(key) => Some(BlankColumn::RoutingKey),
            _ => {
                let columns = [
                    (BlankColumn::OrderingKey, event.ordering_key.as_deref()),
                    (BlankColumn::EventType, Some(&event.event_type)),
                    (BlankColumn::EventId, Some(&event.event_id)),
                ];
                columns
                    .into_iter()
                    .find(|(column, value)| {
                        value.is_some_and(is_blank) && self.routing_key.uses(column.name())
                    })
                    .map(|(column, _)| column)
            }
        }
    }

    /// Returns whether this route declares `exchange` with a type that ignores the routing key. An exchange that only a
    /// row names may exist with any type.
    ///
    /// Such an exchange may still forward to a topic exchange, where a blank key matches nothing. A route that accepts
    /// unroutable messages then drops the event unnoticed.
    fn ignores_routing_key(&self, exchange: &str) -> bool {
        let is_own = !exchange.is_empty() && exchange == self.exchange;
        is_own && matches!(self.declare, Some(Declare::Fanout | Declare::Headers))
    }
}

/// Returns whether a column is empty or has only whitespace.
fn is_blank(text: &str) -> bool {
    text.trim().is_empty()
}

#[cfg(test)]
mod tests;

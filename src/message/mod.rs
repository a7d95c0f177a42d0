//! From an event to the message that carries it. What cannot be sent is refused before it touches a channel. Pure.

pub(crate) mod envelope;
mod headers;
mod limits;
pub mod properties;

use serde_json::{Map, Value};

pub use crate::compat::routing::encode;
use crate::event::Attempt;
use crate::event::Row;
use crate::event::last_error::may_be_duplicate;
use crate::event::{Event, Payload};
use crate::route;
use crate::route::{RouteEntry, RouteTable};

pub use headers::{FRAME_MAX, HEADERS_TEXT_MAX};
pub(crate) use headers::{check_frame, headers_size};
pub use limits::{EXCHANGE_MAX, SHORT_STRING_MAX};

/// The `app_id` of every message.
pub const APP_ID: &str = "outboxd";

/// The header on a message that may have been delivered before.
pub const POSSIBLE_DUPLICATE: &str = "x-outboxd-possible-duplicate";

/// A message, ready for a channel in confirm mode.
#[derive(Debug, Clone, PartialEq)]
pub struct Message {
    /// Empty for the default exchange.
    pub exchange: String,
    /// At most 255 bytes.
    pub routing_key: String,
    /// Whether the broker returns it when no queue is bound for it.
    pub mandatory: bool,
    /// The route's content type. An empty one is not sent.
    pub content_type: String,
    /// The event id.
    pub message_id: String,
    /// The event type.
    pub event_type: String,
    /// The event's creation, in seconds since 1970.
    pub timestamp: Option<u64>,
    /// What is left of its life, in milliseconds: the broker drops it from a queue after that.
    pub expiration_ms: Option<u32>,
    /// The event's headers, with their JSON types. Some are sent as [`properties`].
    pub headers: Map<String, Value>,
    /// The payload's exact bytes, within its route's `body` if there is one.
    pub body: Vec<u8>,
}

impl Message {
    /// The message for an event, or why the event cannot be sent.
    pub(crate) fn of(event: &Row, payload: Payload, routing: &RouteTable) -> Result<Self, Attempt> {
        event.unreadable.clone().map_or(Ok(()), |why| Err(Attempt::invalid(why)))?;
        let route = routing.route(&event.event_type);
        limits::check_texts(event)?;
        let (exchange, routing_key) = route.address(event)?;
        let mut message = Self {
            exchange,
            routing_key,
            mandatory: !route.accepts_unroutable(event),
            content_type: route.content_type.clone(),
            message_id: event.event_id.clone(),
            event_type: event.event_type.clone(),
            timestamp: event.created_at,
            expiration_ms: event.expires_in.and_then(limits::expiration_ms),
            headers: headers::parse(&event.headers).map_err(Attempt::invalid)?,
            body: limits::body(payload, routing.payload_max)?,
        };
        if !route.headers.is_empty() {
            envelope::add_headers(&mut message.headers, &route.headers, event)?;
        }
        if let Some(template) = &route.body {
            message.body = envelope::body(template, event, &message.body, routing.payload_max)?;
        }
        if may_be_duplicate(event.last_error.as_deref()) {
            message.headers.insert(POSSIBLE_DUPLICATE.into(), Value::Bool(true));
        }
        check_frame(&message, FRAME_MAX)?;
        Ok(message)
    }

    /// A message for no queue. The broker tells its alarms only to a connection that has published.
    pub fn probe() -> Self {
        const PROBE_KEY: &str = "outboxd.probe";
        Self {
            exchange: String::new(),
            routing_key: PROBE_KEY.into(),
            mandatory: false,
            content_type: route::CONTENT_TYPE.into(),
            message_id: PROBE_KEY.into(),
            event_type: PROBE_KEY.into(),
            timestamp: None,
            expiration_ms: None,
            headers: Map::new(),
            body: Vec::new(),
        }
    }
}

impl RouteEntry {
    /// Returns the event's exchange and routing key. Each comes from the row if the row overrides it, and otherwise
    /// from this route.
    pub(crate) fn address(&self, event: &Event) -> Result<(String, String), Attempt> {
        let (own_exchange, own_key) = self.overrides(event);
        let routing_key = match own_key {
            Some(key) => key.to_owned(),
            None => limits::routing_key(event, &self.routing_key)?,
        };
        Ok((own_exchange.unwrap_or(&self.exchange).to_owned(), routing_key))
    }

    /// Returns the exchange and the routing key with which the event's row overrides this route.
    ///
    /// ORMs write an empty text for an unset one. No queue has the empty name, so a row overrides nothing if it would
    /// go to the default exchange with an empty routing key. In any other destination an empty text has a meaning.
    pub(crate) fn overrides<'a>(&self, event: &'a Event) -> (Option<&'a str>, Option<&'a str>) {
        let own = (event.exchange.as_deref(), event.routing_key.as_deref());
        let is_blank = match own {
            (Some(""), Some("")) => true,
            (None, Some("")) => self.exchange.is_empty(),
            (Some(""), None) => limits::routing_key(event, &self.routing_key).is_ok_and(|key| key.is_empty()),
            _ => false,
        };
        if is_blank { (None, None) } else { own }
    }

    /// Returns whether the event counts as published if the broker routes it to no queue.
    ///
    /// `accept` is meant for an exchange that may have no subscriber yet. A row that names the default exchange is
    /// meant for one queue, and would be lost if that queue is missing.
    pub(crate) fn accepts_unroutable(&self, event: &Event) -> bool {
        let (own_exchange, _) = self.overrides(event);
        self.unroutable == route::Unroutable::Accept && own_exchange != Some("")
    }
}

#[cfg(test)]
mod tests;

//! Defines one route, and the table that finds the route of an event type. This file does no I/O.

use std::fmt;

use serde_json::{Map, Value};

use crate::route::{Pattern, Template, Unroutable};

#[derive(Debug, Clone)]
pub(crate) struct RouteTable {
    pub(crate) routes: Vec<Route>,
    /// The route for events that match none of `routes`.
    pub(crate) fallback: Route,
    /// The largest body that is sent, in bytes.
    pub(crate) payload_max: usize,
}

/// One `[[route]]`; `ROUTE_KEYS` describes the fields.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) event_type: Pattern,
    pub(crate) exchange: String,
    pub(crate) routing_key: Template,
    /// With `None`, the content type depends on whether the payload is JSON, other text or binary.
    pub(crate) content_type: Option<String>,
    pub(crate) unroutable: Unroutable,
    /// `headers` and `body` may contain placeholders, which `message/envelope.rs` checks and fills in.
    pub(crate) headers: Map<String, Value>,
    pub(crate) body: Option<String>,
    /// If this is set and an event's exchange is missing, the relay declares the exchange with this type.
    pub(crate) declare: Option<Declare>,
}

/// The headers and the body are left out, because they may hold a secret, such as a consumer's token.
impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Route")
            .field("event_type", &self.event_type)
            .field("exchange", &self.exchange)
            .field("routing_key", &self.routing_key)
            .field("content_type", &self.content_type)
            .field("unroutable", &self.unroutable)
            .field("declare", &self.declare)
            .finish_non_exhaustive()
    }
}

/// The type with which the relay declares a route's exchange. See
/// [`NewRoute::declare`](crate::config::NewRoute::declare).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Declare {
    /// A topic exchange matches the routing key against the patterns of its bindings.
    Topic,
    /// A direct exchange delivers to the queues that are bound with exactly the routing key.
    Direct,
    /// A fanout exchange delivers to all bound queues.
    Fanout,
    /// A headers exchange matches the message's headers against its bindings.
    Headers,
}

impl Declare {
    pub(crate) const ALL: [Self; 4] = [Self::Topic, Self::Direct, Self::Fanout, Self::Headers];

    /// Returns the type's name in AMQP and in the configuration.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Headers => "headers",
        }
    }
}

impl RouteTable {
    /// Returns the first route that matches the event type, or the fallback route if none matches.
    pub(crate) fn route(&self, event_type: &str) -> &Route {
        self.routes.iter().find(|route| route.event_type.matches(event_type)).unwrap_or(&self.fallback)
    }

    /// Returns whether a route names this queue as its routing key on the default exchange.
    pub(crate) fn sends_straight_to(&self, queue: &str) -> bool {
        let mut routes = self.routes.iter().chain([&self.fallback]);
        routes.any(|route| route.exchange.is_empty() && route.routing_key.as_str() == queue)
    }

    /// Returns the exchanges that the relay declares when it connects. Several routes may name the same one.
    pub(crate) fn declared(&self) -> impl Iterator<Item = (&str, Declare)> {
        self.routes.iter().filter_map(Route::declared)
    }

    /// Returns the exchange type for declaring the missing `exchange`, or `None` if the relay must not declare it.
    ///
    /// The type comes from a route that declares this exchange by name, and otherwise from the route of `event_type`.
    /// This order keeps the type from depending on which event is published first.
    pub(crate) fn type_to_declare(&self, exchange: &str, event_type: &str) -> Option<Declare> {
        if !is_declarable(exchange) {
            return None;
        }
        let by_name = self.declared().find(|(name, _)| *name == exchange).map(|(_, kind)| kind);
        by_name.or(self.route(event_type).declare)
    }
}

/// Returns whether a client may create an exchange of this name. The broker owns the default exchange and the prefix
/// `amq.`. It also strips line ends from a name when it declares, but not when it routes.
fn is_declarable(exchange: &str) -> bool {
    const RESERVED_PREFIX: &str = "amq.";
    !exchange.is_empty() && !exchange.starts_with(RESERVED_PREFIX) && !exchange.contains(['\r', '\n'])
}

impl Route {
    /// Returns the route's own exchange and its type, if the relay declares that exchange.
    pub(crate) fn declared(&self) -> Option<(&str, Declare)> {
        let kind = self.declare?;
        is_declarable(&self.exchange).then_some((self.exchange.as_str(), kind))
    }

    pub(crate) fn has_envelope(&self) -> bool {
        !self.headers.is_empty() || self.body.is_some()
    }
}

impl Default for Route {
    fn default() -> Self {
        Self {
            event_type: Pattern("*".into()),
            exchange: String::new(),
            routing_key: Template::default(),
            content_type: None,
            unroutable: Unroutable::Fail,
            headers: Map::new(),
            body: None,
            declare: None,
        }
    }
}

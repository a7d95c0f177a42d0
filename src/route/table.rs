//! The routes as the relay uses them. Unlike the public ones in `route.rs`, these can gain options. Pure.

use serde_json::{Map, Value};

use crate::route::{CONTENT_TYPE, Pattern, Template, Unroutable};

#[derive(Debug, Clone)]
pub(crate) struct RouteTable {
    pub(crate) routes: Vec<RouteEntry>,
    /// For events that no route names.
    pub(crate) fallback: RouteEntry,
    /// The largest body that is sent, in bytes.
    pub(crate) payload_max: usize,
}

/// One `[[route]]`; `ROUTE_KEYS` describes the fields.
#[derive(Debug, Clone)]
pub(crate) struct RouteEntry {
    pub(crate) event_type: Pattern,
    pub(crate) exchange: String,
    pub(crate) routing_key: Template,
    pub(crate) content_type: String,
    pub(crate) unroutable: Unroutable,
    /// These two hold placeholders; `message/envelope.rs` checks and fills them.
    pub(crate) headers: Map<String, Value>,
    pub(crate) body: Option<String>,
}

impl RouteTable {
    /// The first route that matches.
    pub(crate) fn route(&self, event_type: &str) -> &RouteEntry {
        self.routes.iter().find(|it| it.event_type.matches(event_type)).unwrap_or(&self.fallback)
    }
}

impl RouteEntry {
    pub(crate) fn has_envelope(&self) -> bool {
        !self.headers.is_empty() || self.body.is_some()
    }
}

impl Default for RouteEntry {
    fn default() -> Self {
        Self {
            event_type: Pattern("*".into()),
            exchange: String::new(),
            routing_key: Template::default(),
            content_type: CONTENT_TYPE.into(),
            unroutable: Unroutable::Fail,
            headers: Map::new(),
            body: None,
        }
    }
}

/// A warning and its remedy for each route that uses `#` as a RabbitMQ binding would. Here it is an ordinary character.
pub(crate) fn false_wildcards(routes: &[RouteEntry]) -> impl Iterator<Item = (String, String)> {
    routes.iter().zip(1..).filter_map(|(route, number)| {
        let pattern = route.event_type.to_string();
        let words: Vec<_> = pattern.split('.').map(|word| if word == "#" { "*" } else { word }).collect();
        let meant = words.join(".");
        (meant != pattern).then(|| {
            (
                format!("route {number}, {pattern}, matches only event types with a literal #"),
                format!("write {meant}; the wildcard of routes is *, and it matches dots too"),
            )
        })
    })
}

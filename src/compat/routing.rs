//! The released routes to the private ones, and back without the options that they have no field for.

use crate::config;
use crate::route::{self, Destination};
use crate::routing::{Route, Routing};

impl From<config::Routing> for Routing {
    fn from(config::Routing { routes, fallback, payload_max }: config::Routing) -> Self {
        let of = |it| {
            let Destination { exchange, routing_key, content_type, unroutable } = it;
            Route { exchange, routing_key, content_type, unroutable, ..Route::default() }
        };
        let routes = routes.into_iter().map(|it| Route { event_type: it.event_type, ..of(it.destination) });
        Self { routes: routes.collect(), fallback: of(fallback), payload_max }
    }
}

impl From<Routing> for config::Routing {
    fn from(Routing { routes, fallback, payload_max }: Routing) -> Self {
        let of = |Route { event_type, exchange, routing_key, content_type, unroutable, .. }| route::Route {
            event_type,
            destination: Destination { exchange, routing_key, content_type, unroutable },
        };
        Self { routes: routes.into_iter().map(of).collect(), fallback: of(fallback).destination, payload_max }
    }
}

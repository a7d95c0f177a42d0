//! Works out the route and destination of each event type. This file does no I/O.

use crate::config::Settings;
use crate::error::Kind;
use crate::error::remedy::Remedy;
use crate::event::{Event, Outcome, Payload};
use crate::message::Message;
use crate::outbox::inspect::EventKind;
use crate::route::{COMPARED_MAX, Route, RouteTable, Unroutable};

use super::{Finding, State};

/// Placeholders that are shown where the ordering key, the type or the id is not known.
const KEY: &str = "{ordering_key}";
const TYPE: &str = "{event_type}";
const ID: &str = "{event_id}";

/// The event id of the sample events with which routes are tried. It is a valid ULID, because `{event_uuid}` needs one.
const SAMPLE_ID: &str = "7ZZZZZZZZZZZZZZZZZZZZZZZZZ";

/// The wildcard in a route's pattern. By itself it matches every event type.
const ANY: &str = "*";

/// Says where `check` found an event type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Seen {
    /// The type was found in the table, in this many of the sampled unfinished events.
    Table(u64),
    /// The type is the pattern of a configured route.
    Route,
}

/// Says whether a route's exchange or queue exists on the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum There {
    /// The exchange or queue exists.
    Yes,
    /// The exchange or queue does not exist.
    No,
    /// The broker was not asked, or the user lacks the permission to ask.
    NotKnown,
}

/// The route and destination that the events of one type would get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Routed {
    /// The event type, or the pattern of a route.
    pub(crate) event_type: String,
    /// Says whether the type was found in the table or in a route.
    pub(crate) seen: Seen,
    /// The matching route, such as `route 2, order.*`, or `None` if no route matches the type.
    pub(crate) by: Option<String>,
    /// The exchange and the routing key, or the reason why events of this type cannot be sent.
    pub(crate) to: std::result::Result<(String, String), String>,
    /// Says whether the exchange exists. For the default exchange, it says whether the queue exists.
    pub(crate) there: There,
    /// This is true if an event counts as published even when no queue receives it.
    pub(crate) accepts_unroutable: bool,
    /// The number of these events that have no ordering key although the route's routing key needs one.
    pub(crate) without_key: u64,
}

/// Returns the destinations that `check` and a new relay ask the broker about.
pub(super) fn destinations(settings: &Settings, kinds: &[EventKind]) -> Vec<Routed> {
    let mut routes = routes(&settings.routing, kinds);
    if rows_name_exchanges(settings) {
        routes.retain(|routed| !routed.leaves_exchange_to_rows());
    }
    routes
}

/// Returns whether one of the `destinations` is the default exchange, or nothing names another exchange.
pub(super) fn uses_default_exchange(settings: &Settings, destinations: &[Routed]) -> bool {
    let is_default = |routed: &Routed| routed.to().is_some_and(|(exchange, _)| exchange.is_empty());
    destinations.iter().any(is_default) || (destinations.is_empty() && !rows_name_exchanges(settings))
}

fn rows_name_exchanges(settings: &Settings) -> bool {
    settings.sources.iter().any(|source| source.get("exchange").is_some())
}

/// Returns the destinations of the event types in the table, of each route, and of events that match no route.
fn routes(routing: &RouteTable, kinds: &[EventKind]) -> Vec<Routed> {
    let numbered = routing.routes.iter().zip(1..);
    let of_routes = numbered.map(|(route, number)| of_route(routing, route, Some(name(route, number))));
    let rest = of_route(routing, &routing.fallback, None);
    // The entry for events that match no route is left out if they go to a queue whose name depends on the event.
    let rest = (rest.queue().is_some() || !routing.fallback.exchange.is_empty()).then_some(rest);

    let mut all: Vec<Routed> = kinds.iter().map(|kind| of_kind(routing, kind)).collect();
    for routed in of_routes.chain(rest) {
        // The entry is skipped if the same type and destination are already listed, for example from the table.
        let is_same = |listed: &Routed| listed.event_type == routed.event_type && listed.to == routed.to;
        if !all.iter().take(kinds.len() + COMPARED_MAX).any(is_same) {
            all.push(routed);
        }
    }
    all
}

fn of_kind(routing: &RouteTable, kind: &EventKind) -> Routed {
    let found = routing.routes.iter().zip(1..).find(|(route, _)| route.event_type.matches(&kind.event_type));
    let by = found.map(|(route, number)| name(route, number));
    let route = routing.route(&kind.event_type);
    let sample = |key| Event {
        exchange: kind.exchange.clone(),
        routing_key: kind.routing_key.clone(),
        ..sample_event(&kind.event_type, key)
    };

    let has_keys = kind.keyless < kind.count;
    let to = destination(sample(has_keys.then_some(KEY)), route, routing);
    let needs_key = to.is_ok() && destination(sample(None), route, routing).is_err();
    Routed {
        event_type: kind.event_type.clone(),
        seen: Seen::Table(kind.count),
        to,
        accepts_unroutable: route.accepts_unroutable(&sample(Some(KEY))),
        without_key: if needs_key { kind.keyless } else { 0 },
        ..of_route(routing, route, by)
    }
}

/// Returns the destination of the events that match a route's pattern.
fn of_route(routing: &RouteTable, route: &Route, by: Option<String>) -> Routed {
    let pattern = route.event_type.to_string();
    let sample_type = if pattern.contains(ANY) { TYPE } else { &pattern };
    Routed {
        to: destination(sample_event(sample_type, Some(KEY)), route, routing),
        event_type: pattern,
        seen: Seen::Route,
        by,
        there: There::NotKnown,
        accepts_unroutable: route.unroutable == Unroutable::Accept,
        without_key: 0,
    }
}

fn name(route: &Route, number: usize) -> String {
    format!("route {number}, {}", route.event_type)
}

fn sample_event(event_type: &str, key: Option<&str>) -> Event {
    Event { ordering_key: key.map(Into::into), created_at: Some(0), ..Event::new(0, SAMPLE_ID, event_type) }
}

fn destination(event: Event, route: &Route, routing: &RouteTable) -> Result<(String, String), String> {
    let alone = RouteTable { routes: Vec::new(), fallback: route.clone(), ..*routing };
    let message =
        Message::of(&event.into(), Payload::Stored("0".into()), &alone).map_err(Outcome::into_text)?;
    Ok((message.exchange, message.routing_key.replace(SAMPLE_ID, ID)))
}

impl Routed {
    /// Returns the exchange and the routing key, or `None` if these events cannot be sent.
    pub(crate) fn to(&self) -> Option<(&str, &str)> {
        self.to.as_ref().ok().map(|(exchange, key)| (exchange.as_str(), key.as_str()))
    }

    /// Returns the name of the matching route, or `no route`.
    pub(crate) fn by(&self) -> &str {
        self.by.as_deref().unwrap_or("no route")
    }

    /// Returns the queue that these events reach through the default exchange. Returns `None` if they go to another
    /// exchange, or if the queue's name depends on the event.
    pub(super) fn queue(&self) -> Option<&str> {
        let (exchange, key) = self.to()?;
        let depends_on_event = [KEY, TYPE, ID].iter().any(|placeholder| key.contains(placeholder));
        (exchange.is_empty() && !depends_on_event).then_some(key)
    }

    /// Returns true for a route with neither an exchange nor a routing key. It has no destination that could be
    /// checked, and only gives an empty routing key to rows that name their own exchange.
    fn leaves_exchange_to_rows(&self) -> bool {
        self.seen == Seen::Route && self.to() == Some(("", ""))
    }

    /// Returns `State::Ok` if these events can be sent, and otherwise the severity of their problem.
    pub(crate) fn state(&self) -> State {
        self.finding().map_or(State::Ok, |finding| finding.state)
    }

    /// Returns a warning or an error if some or all of these events cannot be sent.
    pub(super) fn finding(&self) -> Option<Finding> {
        let event_type = &self.event_type;
        let by = self.by();
        let error = |what: String| {
            Finding::error(
                "route",
                Kind::Configuration,
                format!("events of type {event_type:?} ({by}) {what}"),
            )
        };
        match (&self.to, self.there) {
            (Err(why), _) => Some(
                error(format!("cannot be sent: {why}"))
                    .with_remedy("fix the route, or the application that writes these events"),
            ),
            (Ok((exchange, key)), There::No) if exchange.is_empty() && !self.accepts_unroutable => {
                let remedy = format!("declare the queue {key:?}, or route this event type to an exchange");
                Some(error(format!("go to the queue {key:?}, which does not exist")).with_remedy(remedy))
            }
            _ if self.without_key > 0 => Some(Finding::warning(
                "route",
                format!(
                    "events of type {event_type:?} ({by}) are refused if they have no ordering key, \
                     because the route uses {{ordering_key}}; events affected: {}",
                    self.without_key
                ),
                "give the events an ordering key, or take {ordering_key} out of the route",
            )),
            // This error needs no remedy, because the finding about the missing exchange gives one.
            (Ok((exchange, _)), There::No) if !exchange.is_empty() => {
                Some(error(format!("go to exchange {exchange:?}, which does not exist")))
            }
            _ => None,
        }
    }
}

/// Rewords the finding of a [`Routed`] for a configuration whose routes are not those of a running relay. The usual
/// remedy could make somebody declare a queue to which that relay sends nothing.
pub(super) fn beside_other_routes(finding: Finding) -> Finding {
    let text = format!("with this configuration, {}; a running relay has other routes", finding.text);
    let mut remedy = Remedy::from("to see where events go now, give check that relay's configuration");
    if !finding.steps.is_empty() {
        remedy = remedy.then(finding.steps.clone().after("before you start a relay with this one, "));
    }
    Finding { text, ..finding }.with_remedy(remedy)
}

/// Warns about routes that accept unroutable events on the default exchange. That exchange has no subscribers that
/// could bind later: an event is unroutable there only if its queue is missing, and the event is then dropped.
///
/// A route gets no warning if its events may name their own exchange, because those may need `accept`.
pub(super) fn dropping(settings: &Settings, kinds: &[EventKind]) -> Vec<Finding> {
    if rows_name_exchanges(settings) {
        return Vec::new();
    }
    let names_exchange = |kind: &&EventKind| kind.exchange.as_ref().is_some_and(|name| !name.is_empty());
    let drops = |route: &Route| {
        // The default exchange cannot be declared, so `declare` is meant for the events' own exchanges.
        let has_other_exchanges = route.declare.is_some()
            || kinds.iter().filter(names_exchange).any(|kind| route.event_type.matches(&kind.event_type));
        route.unroutable == Unroutable::Accept && route.exchange.is_empty() && !has_other_exchanges
    };
    let warning = |(route, number)| {
        let text = format!(
            "{}, has unroutable = \"accept\" and no exchange: an event whose queue is missing is dropped, and \
             counts as published",
            name(route, number)
        );
        Finding::warning(
            "routes",
            text,
            "unless the events name their own exchange, remove the setting unroutable from the route, or give the \
             route an exchange",
        )
    };
    settings.routing.routes.iter().zip(1..).filter(|(route, _)| drops(route)).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::{Pattern, Template};

    fn routing(routes: &[(&str, &str, &str)]) -> RouteTable {
        let to = |exchange: &str, key: &str| Route {
            exchange: exchange.into(),
            routing_key: Template::parse(key).unwrap(),
            ..Route::default()
        };
        let route = |(pattern, exchange, key): &(&str, &str, &str)| Route {
            event_type: Pattern::parse(pattern).unwrap(),
            ..to(exchange, key)
        };
        RouteTable {
            routes: routes.iter().map(route).collect(),
            fallback: to("", "{event_type}"),
            payload_max: 10,
        }
    }

    fn kind(event_type: &str, count: u64, keyless: u64) -> EventKind {
        EventKind { event_type: event_type.into(), exchange: None, routing_key: None, count, keyless }
    }

    fn routed(routes: &[(&str, &str, &str)], kind: EventKind) -> Routed {
        super::routes(&routing(routes), &[kind]).remove(0)
    }

    #[test]
    fn an_event_type_follows_its_route_or_else_goes_to_the_queue_named_after_it() {
        let routes = [("order.*", "orders", "o.{event_type}.{ordering_key}")];
        let it = routed(&routes, kind("order.paid", 3, 0));
        assert_eq!(it.to(), Some(("orders", "o.order.paid.{ordering_key}")));
        assert_eq!((it.by(), it.queue(), it.without_key), ("route 1, order.*", None, 0));
        let it = routed(&routes, kind("user.made", 1, 1));
        assert_eq!((it.to(), it.queue()), (Some(("", "user.made")), Some("user.made")));
        let own =
            EventKind { exchange: Some("x".into()), routing_key: Some("k".into()), ..kind("order.a", 1, 1) };
        assert_eq!(routed(&routes, own).to(), Some(("x", "k")));
    }

    #[test]
    fn events_that_lack_the_ordering_key_that_their_route_needs_are_reported() {
        let routes = [("order.*", "orders", "{ordering_key}")];
        let some = routed(&routes, kind("order.a", 5, 2));
        assert_eq!((some.without_key, some.state()), (2, State::Warning));
        let all = routed(&routes, kind("order.a", 5, 5));
        assert!(all.to.is_err() && all.state() == State::Error(Kind::Configuration), "{all:?}");
        assert_eq!(routed(&routes, kind("order.a", 5, 0)).state(), State::Ok);
    }

    #[test]
    fn each_route_is_listed_once_whether_or_not_it_has_events() {
        let routes = [("order.*", "orders", "{event_type}"), ("a", "", "q"), ("b", "x", "{ordering_key}")];
        let all = super::routes(&routing(&routes), &[kind("a", 1, 1)]);
        let shown: Vec<_> = all.iter().map(|it| (it.event_type.as_str(), it.to().unwrap())).collect();
        let expected =
            [("a", ("", "q")), ("order.*", ("orders", "{event_type}")), ("b", ("x", "{ordering_key}"))];
        assert_eq!(shown, expected);
        assert_eq!(all[0].queue(), Some("q"));
        let mut rest = routing(&[]);
        rest.fallback.exchange = "rest".into();
        let all = super::routes(&rest, &[]);
        assert_eq!(
            (all[0].event_type.as_str(), all[0].to(), all[0].by()),
            ("*", Some(("rest", TYPE)), "no route")
        );
    }

    #[test]
    fn the_default_exchange_counts_as_used_only_if_events_go_there() {
        let is_used = |routing: &RouteTable, kinds: &[EventKind]| {
            let settings = Settings { routing: routing.clone(), ..Settings::defaults() };
            uses_default_exchange(&settings, &destinations(&settings, kinds))
        };
        let mut some = routing(&[("order.*", "orders", "k")]);
        assert!(is_used(&routing(&[]), &[]));
        assert!(!is_used(&some, &[]));
        assert!(!is_used(&some, &[kind("order.a", 1, 1)]));
        assert!(is_used(&some, &[kind("user.made", 1, 1)]));
        some.fallback.exchange = "rest".into();
        assert!(!is_used(&some, &[kind("user.made", 1, 1)]));
    }

    #[test]
    fn a_missing_queue_is_an_error_unless_the_route_accepts_unroutable_events() {
        let mut it = routed(&[], kind("a", 1, 1));
        assert_eq!(it.state(), State::Ok);
        it.there = There::No;
        assert_eq!(it.state(), State::Error(Kind::Configuration));
        it.accepts_unroutable = true;
        assert_eq!(it.state(), State::Ok);
    }
}

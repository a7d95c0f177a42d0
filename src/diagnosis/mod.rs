//! Diagnoses the configuration, the servers, the table and its events, and reports the results as [`Finding`]s.
//!
//! The modules `outbox` and `publisher` query the servers, and this module interprets the answers. `check` prints all
//! findings. `observation.rs` reads the facts that `check`, `alerts`, `status` and the status page share, and
//! `alerts.rs` decides which of them are urgent. This module changes no event and no table.

pub(crate) mod alerts;
pub(crate) mod broker;
mod consumers;
mod copies;
mod database;
pub(crate) mod durability;
pub(crate) mod events;
mod listen;
mod observation;
pub(crate) mod peers;
pub(crate) mod queues;
mod routing;
mod secrets;
mod server_state;
pub(crate) mod sources;
pub(crate) mod split;
mod table;
mod verdict;

use crate::config::read::Input;
use crate::config::settings::{Settings, part};
use crate::error::finding::{Finding, State};
use crate::error::item;
use crate::outbox::inspect::{Inspector, Peers};
use split::OtherRoutes;

pub(crate) use observation::{Depth, Observation};
pub(crate) use routing::{Routed, Seen};
pub(crate) use server_state::ServerState;
pub(crate) use verdict::{Alert, Verdict};

/// The settings to check. Each `has_` field is true if that part of the settings is valid, so that the valid parts can
/// be checked even if another part is not.
pub(crate) struct Subject {
    pub(crate) settings: Settings,
    pub(crate) has_database: bool,
    pub(crate) has_table: bool,
    pub(crate) has_broker: bool,
    pub(crate) has_routing: bool,
    pub(crate) has_interval: bool,
}

impl Subject {
    /// Reads the settings from `input`. `is_half_read` is true if a part of the configuration could not be read. That
    /// part may set the routes and the table's name, so their defaults are then not checked.
    pub(crate) fn of(input: &Input, is_half_read: bool) -> Self {
        let mut reading = input.read();
        reading.settings.listen &= reading.is_valid(part::LISTEN);
        Self {
            has_database: reading.is_valid(part::DATABASE),
            has_table: !is_half_read || input.has("table"),
            has_broker: reading.is_valid(part::BROKER),
            has_routing: !is_half_read && reading.is_valid(part::ROUTING),
            has_interval: reading.is_valid(&["interval"]),
            settings: reading.settings,
        }
    }
}

/// The result of all checks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Report {
    /// The findings, in the order in which the checks ran.
    pub(crate) findings: Vec<Finding>,
    /// The destination of each event type. A type that cannot be sent also appears in `findings`.
    pub(crate) routes: Vec<Routed>,
}

/// Checks the routes, the database, the table, the sources and the broker. It waits at most `open_timeout` for each
/// connection, and 20 s for each answer.
pub(crate) fn check(subject: &Subject) -> Report {
    let Subject { settings, has_database, has_broker, .. } = subject;
    let mut findings = Vec::new();
    if *has_database && *has_broker {
        findings.extend(broker::short_claim(settings));
    }
    findings.extend(alerts::switched_off(settings));
    findings.extend(queues::needless_max(settings));

    let mut kinds = None;
    let mut peers = Peers::default();
    let mut inspector = Inspector::with(settings);
    if *has_database {
        match database::check(&settings.database, &mut inspector, &mut findings) {
            Some(_) if !subject.has_table => findings.push(table::unknown(&settings.database.table)),
            Some(role) => {
                kinds = table::check(settings, &mut inspector, &role, &mut findings);
                if kinds.is_some() {
                    // The check of the broker asks for the relays too, and reports it if that fails.
                    peers = inspector.peers(OtherRoutes::facts(&settings.routing)).unwrap_or_default();
                }
                if settings.listen {
                    findings.extend(listen::check(settings));
                }
            }
            None => {}
        }
    }
    if let Some(kinds) = &mut kinds {
        findings.extend(table::or_failure(item::SOURCE, sources::check(inspector.outbox(), settings, kinds)));
    }

    let mut routes = Vec::new();
    let mut other_routes = None;
    if subject.has_routing {
        other_routes = OtherRoutes::of(&settings.routing, &peers);
        let kinds = kinds.as_deref().unwrap_or_default();
        findings.extend(routing::dropping(settings, kinds));
        routes = routing::destinations(settings, kinds);
    }
    let mut queues = Vec::new();
    if *has_broker {
        let knows_routes =
            subject.has_routing && other_routes.as_ref().is_none_or(|other| !other.are_unknown);
        findings.extend(broker::check(
            settings,
            &mut routes,
            &mut queues,
            knows_routes,
            kinds.is_some().then_some(&mut inspector),
        ));
    }
    let of_routes: Vec<_> = routes.iter().filter_map(Routed::finding).collect();
    match other_routes {
        Some(other) if other.are_unknown => {
            findings.push(other.for_check(of_routes.iter().any(Finding::is_error)));
            routes.clear();
        }
        Some(other) => {
            findings.push(other.warning);
            findings.extend(of_routes.into_iter().map(routing::beside_other_routes));
        }
        None => findings.extend(of_routes),
    }

    if kinds.is_some() {
        // The warning that no relay seems to run is left out if an error already explains why events wait.
        let could_send = *has_broker && subject.has_interval && !findings.iter().any(Finding::is_error);
        findings.extend(events::check(inspector.outbox(), settings, &peers, &queues, could_send));
    }
    Report { findings, routes }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Given, Origin};

    #[test]
    fn an_invalid_setting_invalidates_only_its_own_part_of_the_configuration() {
        let right = [
            ("database_url", "postgres://h/d"),
            ("amqp_url", "amqp://h"),
            ("workers", "3"),
            ("exchange", "x"),
            ("max_age", "1h"),
            ("retention", "30d"),
            ("listen", "on"),
        ];
        let there = |wrong: &[(&str, &str)]| {
            let given: Vec<_> = right
                .iter()
                .filter(|(name, _)| !wrong.iter().any(|(it, _)| it == name))
                .chain(wrong.iter().filter(|(_, value)| !value.is_empty()))
                .map(|(name, value)| Given::new(*name, *value, Origin::Code))
                .collect();
            let it = Subject::of(&Input::new(&given, &[]), false);
            let Settings { max_age, retention, listen, .. } = it.settings;
            [it.has_database, max_age.is_some(), it.has_broker, it.has_routing, retention.is_some(), listen]
        };
        assert_eq!(there(&[]), [true; 6]);
        for (wrong, index) in [
            (("database_url", ""), 0),
            (("database_url", "mysql://h"), 0),
            (("max_age", "0s"), 1),
            (("amqp_url", ""), 2),
            (("workers", "none"), 2),
            (("routing_key", "{x}"), 3),
            (("retention", "never"), 4),
            (("listen_url", "mysql://h"), 5),
        ] {
            let mut expected = [true; 6];
            expected[index] = false;
            assert_eq!(there(&[wrong]), expected, "{wrong:?}");
        }
    }

    #[test]
    fn after_a_file_that_cannot_be_read_the_routes_are_unknown_and_so_is_a_table_that_is_not_given() {
        for (given, has_table) in [(vec![], false), (vec![Given::new("table", "t", Origin::Code)], true)] {
            let subject = Subject::of(&Input::new(&given, &[]), true);
            assert_eq!((subject.has_routing, subject.has_table), (false, has_table));
        }
    }
}

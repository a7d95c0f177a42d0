//! Checks the configuration, both servers and the table. Each item is ok, a warning or an error, with a remedy. One
//! failure does not hide the other items. Publishes no event and changes nothing.
//!
//! `outbox` and `publisher` ask the servers. The files in this folder decide what the answers mean.

mod broker;
mod database;
mod events;
mod listen;
mod routing;
mod table;

use crate::config::Parts;
use crate::outbox::Inspector;
use crate::routing::Routing;

pub use crate::finding::{Finding, State};
pub use routing::{Routed, Seen};

/// Everything that was found.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// In the order of the checks.
    pub findings: Vec<Finding>,
    /// Where each type of event would go. A type that cannot be sent is also a finding.
    pub routes: Vec<Routed>,
}

/// Checks everything that the configuration names. Waits `open_timeout` at most for a session, and 20 s for an answer.
pub fn check(parts: &Parts) -> Report {
    check_routed(parts, parts.routing.clone().map(Routing::from).as_ref())
}

/// With routes that may have `headers` and a `body`.
pub(crate) fn check_routed(parts: &Parts, routing: Option<&Routing>) -> Report {
    let mut findings = routing.map(routing::unreachable).unwrap_or_default();
    findings.extend(broker::short_claim(parts));
    let (mut kinds, mut at_table) = (None, None);
    if let (Some(database), Some(claim)) = (&parts.database, &parts.claim) {
        let mut inspector = Inspector::new(database, claim);
        let (seen, role) = database::look(database, &mut inspector);
        findings.extend(seen);
        match role {
            Some(_) if !parts.is_table_known => findings.push(table::unknown(&database.table)),
            Some(role) => {
                let (seen, found) = table::look(&database.table, parts.retention, &mut inspector, &role);
                findings.extend(seen);
                if let (Some(routing), Some(_)) = (routing, &found) {
                    // Only a hint. What makes this fail is among the findings already.
                    let delayed = inspector.delayed_kinds(table::KINDS_MAX).unwrap_or_default();
                    findings.extend(routing::delayed(routing, &delayed));
                }
                // A new one, so that its session is not held while others are opened.
                at_table = found.is_some().then(|| Inspector::new(database, claim));
                kinds = found;
                findings.extend(listen::look(database, parts.listen.as_ref()));
            }
            None => {}
        }
    }
    let known = kinds.as_deref().unwrap_or_default();
    let mut routes = routing.map(|it| routing::routes(it, known)).unwrap_or_default();
    if let Some(broker) = &parts.broker {
        let without_default = routing::without_default(routing, &routes);
        findings.extend(broker::look(broker, &mut routes, without_default, at_table));
    }
    findings.extend(routes.iter().filter_map(Routed::finding));
    if let (Some(database), Some(claim), Some(_)) = (&parts.database, &parts.claim, kinds) {
        // An error already explains why events wait.
        let is_wrong =
            findings.iter().any(|it| matches!(it.state, State::Error(_))) || parts.broker.is_none();
        findings.extend(events::look(database, claim, parts.interval.filter(|_| !is_wrong)));
    }
    Report { findings, routes }
}

//! Finds the running relays for a command, which has to know them before it judges any event.

use super::split::{self, OtherRoutes};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::inspect::{self, Peers};
use crate::publisher::ConnectedNode;

/// Says which relays a command cannot see, so that nobody takes an empty list for proof.
pub(crate) const UNSEEN: &str =
    "a relay cannot be seen if it connects through a pooler, runs from cron, or has not reached its broker";

/// Returns the relays of the table, compared with the command's routes, and with its `broker` if it has one. Also
/// applies [`doubt_max_failures`].
pub(crate) fn read(outbox: &mut Outbox, broker: Option<&ConnectedNode>) -> Result<Peers> {
    let routing = &outbox.config.routing;
    let facts = match broker {
        Some(node) => split::facts(node, "alerts", Some(&split::routes_fact(routing))),
        None => OtherRoutes::facts(routing),
    };
    let peers = inspect::peers(outbox, facts)?;
    doubt_max_failures(outbox, &peers);
    Ok(peers)
}

/// Returns how the command's routes differ from those of a running relay, if they do.
pub(crate) fn other_routes(outbox: &mut Outbox) -> Result<Option<OtherRoutes>> {
    let peers = read(outbox, None)?;
    Ok(OtherRoutes::of(&outbox.config.routing, &peers))
}

/// Lets `outbox` judge events without `max_failures`, if the command lacks the relay's configuration. The relay makes
/// an event DEAD at its own limit, so a FAILED event above the default limit is only waiting for its next attempt.
pub(super) fn doubt_max_failures(outbox: &mut Outbox, peers: &Peers) {
    if OtherRoutes::of(&outbox.config.routing, peers).is_some_and(|other| other.are_unknown) {
        outbox.knows_max_failures = false;
    }
}

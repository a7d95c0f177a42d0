//! What a run would do, without doing it: events are claimed as a run claims them, looked at, and given back.

use std::collections::BTreeMap;

use crate::config::Config;
use crate::config::Settings;
use crate::error::Result;
use crate::error::finding::Finding;
use crate::event::Event;
use crate::event::Row;
use crate::message::Message;
use crate::outbox::{Claim, ClaimRequest, ClaimScope, Outbox};
use crate::policy::{Settlement, decide, end_unsent};
use crate::source;

use crate::relay::walk::START;

/// Most looks for the events that are listed: behind many that are held back there may be none for long.
const LOOKS_MAX: usize = 20;

/// What a run would do, as far as it was looked at.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Preview {
    /// The first events that are due, in the order in which they would leave.
    pub events: Vec<Previewed>,
    /// Whether there are, or may be, more.
    pub more: bool,
    /// How many are due in all, where there are more; none when that could not be counted.
    pub due: Option<u64>,
}

/// An event that is due, and what a run would do with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Previewed {
    /// Its row.
    pub id: i64,
    /// Its id.
    pub event_id: String,
    /// Its type.
    pub event_type: String,
    /// Its ordering key.
    pub ordering_key: Option<String>,
    /// What would become of it.
    pub plan: Plan,
}

/// What a run would do with an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Plan {
    /// It would be published there. What the broker says of it, nobody knows before.
    Publish {
        /// Empty for the default exchange.
        exchange: String,
        /// Its routing key.
        routing_key: String,
    },
    /// It would be refused unsent, and due again later.
    Refuse(String),
    /// It would become DEAD.
    Dead(String),
    /// It would become EXPIRED.
    Expire(String),
}

impl Preview {
    /// How many of the events are of each type.
    pub fn types(&self) -> BTreeMap<&str, usize> {
        let mut types = BTreeMap::new();
        for event in &self.events {
            *types.entry(event.event_type.as_str()).or_default() += 1;
        }
        types
    }
}

/// Looks at the first `limit` events that are due, under their locks, and gives them back. Speaks to no broker.
///
/// # Errors
/// The database cannot be reached, refuses, or does not hold the table.
pub fn preview(config: &Config, limit: usize) -> Result<Preview> {
    preview_with(&config.clone().into(), limit).map(|(seen, _)| seen)
}

/// Runs [`preview`] with the options of a [`Builder`](crate::config::Builder).
///
/// The pending rows of sources are listed after the outbox's events, with the id 0. The findings say what is wrong with
/// the sources.
///
/// # Errors
/// As [`preview`].
pub fn preview_with(config: &Settings, limit: usize) -> Result<(Preview, Vec<Finding>)> {
    let mut outbox = Outbox::with(config);
    let mut seen = Preview { more: true, ..Preview::default() };
    let (mut after, mut blocked_keys) = (START, Vec::new());
    let previewed = |mut row: Row| {
        let plan = plan(&mut row, config);
        let Event { id, event_id, event_type, ordering_key, .. } = row.event;
        Previewed { id, event_id, event_type, ordering_key, plan }
    };
    for look in 0..LOOKS_MAX {
        let scope = ClaimScope::Walk { after, fresh: look == 0, blocked_keys: blocked_keys.clone() };
        let (claim, batch) =
            outbox.claim_batch(ClaimRequest::new(scope, limit, std::time::Instant::now()))?;
        claim.map_or(Ok(()), Claim::give_back)?;
        blocked_keys.extend(batch.blocked_keys);
        seen.events.extend(batch.events.into_iter().map(previewed));
        match batch.more_after {
            Some(last) if seen.events.len() < limit => after = last,
            more => {
                seen.more = more.is_some() || seen.events.len() > limit;
                break;
            }
        }
    }
    let room = limit.saturating_add(1).saturating_sub(seen.events.len());
    let sources =
        source::preview(&mut outbox, &config.sources, room, |row| seen.events.push(previewed(row)))?;
    seen.more |= seen.events.len() > limit;
    seen.events.truncate(limit);
    if seen.more {
        seen.due = outbox.backlog().ok().map(|it| it.due + sources.iter().map(|it| it.pending).sum::<u64>());
    }
    Ok((seen, sources.into_iter().flat_map(|it| it.findings).collect()))
}

fn plan(event: &mut Row, config: &Settings) -> Plan {
    let payload = event.take_payload();
    let unsent = match (end_unsent(event, config), Message::of(event, payload, &config.routing)) {
        (Some(ended), _) => ended,
        (None, Err(attempt)) => decide(event, attempt, config),
        (None, Ok(Message { exchange, routing_key, .. })) => return Plan::Publish { exchange, routing_key },
    };
    match unsent {
        Settlement::Dead { reason, .. } => Plan::Dead(reason),
        Settlement::Expired { reason } => Plan::Expire(reason),
        Settlement::Failed { reason, .. } | Settlement::Unconfirmed { reason, .. } => Plan::Refuse(reason),
        Settlement::Published(_) | Settlement::Released => Plan::Refuse("it cannot be sent".into()),
    }
}

//! Shows what the relay would do with the due events, without doing it. The events are claimed as usual, and each claim
//! is then rolled back. This file must not change a row or contact the broker.

use std::collections::BTreeMap;

use crate::config::{Settings, Source, TableName};
use crate::error::Result;
use crate::error::finding::Finding;
use crate::event::Event;
use crate::event::Row;
use crate::message::secret::has_mark;
use crate::message::{Message, SECRET};
use crate::outbox::Outbox;
use crate::outbox::claim::{ClaimRequest, ClaimScope, Expected, SPAN_MAX, ScanKind};
use crate::outbox::claimer::Claimer;
use crate::outbox::store::ClaimResult;
use crate::policy::{Settlement, decide, end_unsent};
use crate::source::{self, NewestEvent, Scheduled};

use crate::relay::walk::START;

/// A preview claims until it has enough events to list, but at most this many times. Events with blocked ordering keys
/// are not listed, so a long run of them could otherwise take very many claims.
const CLAIMS_MAX: usize = 200;

/// The result of a dry run: the first due events, and what the relay would do with each of them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Preview {
    /// The first due events. The outbox's events come first, in id order, followed by the pending rows of any source
    /// tables.
    pub events: Vec<Previewed>,
    /// True if more events are due than `events` lists, or if the preview stopped before the table's end.
    pub more: bool,
    /// The total number of due events. This is `None` if `more` is false, or if the query that counts them failed.
    pub due: Option<u64>,
    /// The sources that have no pending row, for example because the application's own poller has already sent them
    /// all.
    pub(crate) idle_sources: Vec<Source>,
}

/// One due event in a preview, and what the relay would do with it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Previewed {
    /// The `id` of the event's row in the outbox table. This is 0 for a row that is still in a source table.
    pub id: i64,
    /// The event's unique id, from the `event_id` column.
    pub event_id: String,
    /// The event's type, such as `order.paid`.
    pub event_type: String,
    /// The event's ordering key, if it has one. Events that share a key are published in order.
    pub ordering_key: Option<String>,
    /// Says whether the relay would publish the event, and if not, why not.
    pub plan: Plan,
}

/// The action that the relay would take for an event, as predicted by a preview.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Plan {
    /// The relay would publish the event to this exchange with this routing key. A preview cannot predict whether the
    /// broker would accept the message.
    Publish {
        /// The name of the exchange. An empty name means RabbitMQ's default exchange.
        exchange: String,
        /// The routing key that the message would have.
        routing_key: String,
    },
    /// The relay could not build a message from the event, for the given reason. It would try the event again later.
    Refuse(String),
    /// The relay would mark the event DEAD without sending it, for the given reason.
    Dead(String),
    /// The relay would mark the event EXPIRED without sending it, for the given reason.
    Expire(String),
}

impl Preview {
    /// Returns the number of listed events for each event type.
    pub fn types(&self) -> BTreeMap<&str, usize> {
        let mut types = BTreeMap::new();
        for event in &self.events {
            *types.entry(event.event_type.as_str()).or_default() += 1;
        }
        types
    }
}

/// Returns the first `limit` due events, and what the relay would do with each. The rows are locked briefly and left
/// unchanged. The broker is not contacted. Rows that another session has locked are left out. Each event is judged
/// alone, so its plan does not show that a failing event with the same ordering key would hold it back.
///
/// The pending rows of sources are listed after the outbox's events, with the id 0. The returned findings describe any
/// problems with those tables.
///
/// # Errors
/// Fails if the database cannot be reached, rejects the login or a statement, or has no outbox table.
pub fn preview_with(settings: &Settings, limit: usize) -> Result<(Preview, Vec<Finding>)> {
    preview_each(&mut Claimer::with(settings), limit, |_, _| {})
}

/// A message as a dry run may show it.
pub(crate) struct ShownMessage {
    /// The message, whose `body` has been moved out.
    pub(crate) head: Message,
    /// The message's body, or `None` if the event is secret.
    pub(crate) body: Option<Vec<u8>>,
}

impl ShownMessage {
    fn of(mut head: Message, event: &Event) -> Self {
        let body = std::mem::take(&mut head.body);
        Self { head, body: (!has_mark(&event.headers, SECRET)).then_some(body) }
    }
}

/// An example of a source's messages, built from its newest row. A dry run shows it when the source has no pending row.
pub(crate) struct Sample {
    pub(crate) table: TableName,
    pub(crate) event: Previewed,
    pub(crate) message: Option<ShownMessage>,
}

/// Returns a sample for the source, unless it has no row at all. If the row cannot be read, a warning is added to
/// `findings`.
pub(crate) fn sample(
    config: &Settings,
    source: &Source,
    findings: &mut Vec<Finding>,
) -> Result<Option<Sample>> {
    let found = source::sample(&mut Outbox::with(config), source, findings)?;
    let Some(NewestEvent { table, mut row }) = found else { return Ok(None) };
    // An old row may have expired since it was sent, but the sample should still show its message.
    row.event.over_max_age = false;
    row.event.expires_in = row.event.expires_in.filter(|left| !left.is_zero());
    let PreviewedRow { event, message } = previewed(row, config);
    Ok(Some(Sample { table, event, message }))
}

/// Runs [`preview_with`], and passes each listed event to `show`, with its message if it would be published. The
/// messages are not collected, because each may be as large as `payload_max`. No row is locked while `show` runs.
pub(crate) fn preview_each(
    claimer: &mut Claimer,
    limit: usize,
    mut show: impl FnMut(&Previewed, Option<&ShownMessage>),
) -> Result<(Preview, Vec<Finding>)> {
    let config = &*claimer.outbox.config.clone();
    let mut seen = Preview { more: true, ..Preview::default() };
    let mut after = START;
    let mut list = |events: &mut Vec<Previewed>, row: Row| {
        let PreviewedRow { event, message } = previewed(row, config);
        // Events beyond the limit only prove that more are due.
        if events.len() < limit {
            show(&event, message.as_ref());
        }
        events.push(event);
    };

    for claim_number in 0..CLAIMS_MAX {
        let scope = ClaimScope::Span {
            scan: ScanKind::Pass,
            after,
            rows: SPAN_MAX.max(limit),
            is_first: claim_number == 0,
            expected: Expected::Unknown,
        };
        let request = ClaimRequest::new(scope, limit, std::time::Instant::now()).for_preview();
        let ClaimResult { claim, batch } = claimer.claim(request)?;
        if let Some(claim) = claim {
            claim.give_back(&mut claimer.outbox)?;
        }
        for row in batch.events {
            list(&mut seen.events, row);
        }
        match batch.more_after {
            Some(last) if seen.events.len() < limit => after = last,
            more => {
                seen.more = more.is_some() || seen.events.len() > limit;
                break;
            }
        }
    }

    let outbox = &mut claimer.outbox;
    let room = limit.saturating_add(1).saturating_sub(seen.events.len());
    let surveys = source::preview(outbox, &config.sources, room, Scheduled::LeftOut, |_, row| {
        list(&mut seen.events, row)
    })?;
    seen.more |= seen.events.len() > limit;
    seen.events.truncate(limit);
    if seen.more {
        let pending: Option<u64> = surveys.iter().map(|survey| survey.pending).sum();
        seen.due = outbox.backlog().ok().zip(pending).map(|(backlog, pending)| backlog.due + pending);
    }

    seen.idle_sources = config
        .sources
        .iter()
        .zip(&surveys)
        .filter(|(_, survey)| survey.pending == Some(0) && survey.error().is_none())
        .map(|(source, _)| source.clone())
        .collect();
    let findings = source::grouped(surveys.iter().flat_map(|survey| &survey.findings));
    Ok((seen, findings))
}

struct PreviewedRow {
    event: Previewed,
    /// The event's message, if the relay would publish one.
    message: Option<ShownMessage>,
}

fn previewed(mut row: Row, config: &Settings) -> PreviewedRow {
    let PlanAndMessage { plan, message } = plan(&mut row, config);
    let Event { id, event_id, event_type, ordering_key, .. } = row.event;
    PreviewedRow { event: Previewed { id, event_id, event_type, ordering_key, plan }, message }
}

struct PlanAndMessage {
    plan: Plan,
    message: Option<ShownMessage>,
}

/// Returns what the relay would do with the event, and the message if it would publish one.
fn plan(event: &mut Row, config: &Settings) -> PlanAndMessage {
    let payload = event.take_payload();
    let unsent = match (end_unsent(event, config), Message::of(event, payload, &config.routing)) {
        (Some(ended), _) => ended,
        (None, Err(outcome)) => decide(event, outcome, config),
        (None, Ok(message)) => {
            let exchange = message.exchange.clone();
            let routing_key = message.routing_key.clone();
            let message = Some(ShownMessage::of(message, event));
            return PlanAndMessage { plan: Plan::Publish { exchange, routing_key }, message };
        }
    };
    let plan = match unsent {
        Settlement::Dead { reason, .. } => Plan::Dead(reason),
        Settlement::Expired { reason } => Plan::Expire(reason),
        Settlement::Failed { reason, .. } | Settlement::Unconfirmed { reason, .. } => Plan::Refuse(reason),
        Settlement::Published(_) | Settlement::Released => Plan::Refuse("it cannot be sent".into()),
    };
    PlanAndMessage { plan, message: None }
}

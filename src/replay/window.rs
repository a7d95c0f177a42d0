//! Tracks one window (batch) of a replay: which events may be sent now, and the outcome of each. This file does no I/O.
//!
//! As in the relay, an event is sent only after the previous event with the same ordering key is confirmed.

use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, Instant};

use super::Replay;
use crate::config::OnDead;
use crate::config::Settings;
use crate::config::queue::Queue;
use crate::event::Row;
use crate::event::{Event, real_key};
use crate::message::properties::ORIGIN;
use crate::message::secret::{SECRET, has_mark};
use crate::message::{Address, ERASED, FRAME_MAX, Message, POSSIBLE_DUPLICATE, check_frame};

/// An event is fetched again unless it is sent within this time, because it may have been erased or deleted since.
const FETCHED_MAX: Duration = Duration::from_secs(2);

/// The outcome of replaying one event.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ReplayOutcome {
    Sent,
    Expired,
    /// The event's route sends it to another queue, and nobody has asked for this event or its type.
    ForAnotherQueue,
    /// By the configuration, the event reaches only other queues.
    ForOtherConsumers,
    /// The event is secret, so only the consumer of its route may get it. Its payload is erased, or will be soon.
    Secret,
    /// The consumer has handled a later event of this event's key, or may have.
    Overtaken,
    Refused(String),
    HeldBack,
}

pub(super) struct ReplayWindow {
    /// The window's events in id order, each with its outcome. An event without an outcome is still to be sent.
    slots: Vec<(Row, Option<ReplayOutcome>)>,
    /// The time at which the events without an outcome were read from the outbox.
    fetched: Instant,
}

impl ReplayWindow {
    pub(super) fn new(events: impl IntoIterator<Item = Row>, fetched: Instant) -> Self {
        Self { slots: events.into_iter().map(|event| (event, None)).collect(), fetched }
    }

    /// Returns the ids of the rows that have to be fetched again before they are sent.
    pub(super) fn outdated(&self) -> Vec<i64> {
        let unsent = self.slots.iter().filter(|(_, outcome)| outcome.is_none());
        if self.fetched.elapsed() > FETCHED_MAX {
            unsent.map(|(event, _)| event.id).collect()
        } else {
            Vec::new()
        }
    }

    /// Replaces the events that have no outcome with `events`, which have just been fetched.
    pub(super) fn refresh(&mut self, events: Vec<Row>) {
        self.slots.retain(|(_, outcome)| outcome.is_some());
        self.slots.extend(events.into_iter().map(|event| (event, None)));
        self.slots.sort_by_key(|(event, _)| event.id);
        self.fetched = Instant::now();
    }

    /// Returns the messages that may be sent together now, each with its position in the window, because a table
    /// without a primary key may repeat an id. The result is empty once every event has an outcome.
    pub(super) fn ready(
        &mut self,
        replay: &Replay,
        config: &Settings,
        held_keys: &BTreeSet<String>,
    ) -> Vec<(i64, Message)> {
        let age = self.fetched.elapsed();
        let mut ready = Vec::new();
        let mut leaving = HashSet::new();
        let mut refused = HashSet::new();
        for (position, (event, outcome)) in (0..).zip(&mut self.slots) {
            let key = real_key(event.ordering_key.as_ref());
            if outcome.is_none() && !key.is_some_and(|key| leaving.contains(key)) {
                let is_held = key.is_some_and(|key| held_keys.contains(key) || refused.contains(key));
                let is_blocked = is_held && config.on_dead == OnDead::Block;
                let built = if is_for_another_queue(event, replay, config) {
                    Err(ReplayOutcome::ForAnotherQueue)
                } else if is_for_other_consumers(event, replay, config) {
                    Err(ReplayOutcome::ForOtherConsumers)
                } else if has_mark(&event.headers, SECRET) || has_mark(&event.headers, ERASED) {
                    Err(ReplayOutcome::Secret)
                } else if key.is_some_and(|key| replay.overtaken.may_include(key)) {
                    Err(ReplayOutcome::Overtaken)
                } else if is_blocked {
                    Err(ReplayOutcome::HeldBack)
                } else {
                    message(event, replay, config, age)
                };
                match built {
                    Ok(message) => {
                        leaving.extend(key);
                        ready.push((position, message));
                    }
                    Err(ended) => *outcome = Some(ended),
                }
            }
            if matches!(outcome, Some(ReplayOutcome::Refused(_))) {
                refused.extend(key);
            }
        }
        ready
    }

    pub(super) fn decide(&mut self, position: i64, decided: ReplayOutcome) {
        if let Some((_, outcome)) = usize::try_from(position).ok().and_then(|it| self.slots.get_mut(it)) {
            *outcome = Some(decided);
        }
    }

    /// Returns the events and their outcomes, up to the first event that has no outcome. The checkpoint may move past
    /// the returned events.
    pub(super) fn finished(self) -> impl Iterator<Item = (Event, ReplayOutcome)> {
        self.slots.into_iter().map_while(|(row, outcome)| Some((row.event, outcome?)))
    }
}

/// Returns whether only a wide selection has taken an event whose route names another queue than the replay's.
fn is_for_another_queue(event: &Event, replay: &Replay, config: &Settings) -> bool {
    let queue = config.routing.only_queue(event, &replay.filter.event_types);
    !replay.has_ids() && queue.is_some_and(|queue| queue != replay.queue)
}

/// Returns whether an event reaches other declared queues, and not the replay's. That happens if one consumer's audit
/// is piped to the queue of another, or if `--type` is wider than the queue's bindings. A binding's `since` does not
/// count here, so that a consumer can get earlier events.
fn is_for_other_consumers(event: &Event, replay: &Replay, config: &Settings) -> bool {
    // Only `declare` and the audit need complete bindings. A queue that uses neither may list only some of its
    // bindings, so they cannot decide which events to leave out.
    let is_described = |queue: &&Queue| queue.is_ours || queue.consumer.is_some();
    let Some(own) = config.queue(&replay.queue).filter(is_described) else { return false };
    // A new consumer gets its history through a queue that has neither a binding nor a route.
    let is_bound = own.bindings.iter().any(|binding| !binding.exchange.is_empty());
    if !replay.has_ids() && !is_bound && !config.routing.sends_straight_to(&own.name) {
        return false;
    }
    let Ok(destination) = config.routing.route(&event.event_type).address(event) else { return false };
    let reaches = |queue: &Queue| queue.bindings_for(&destination).next().is_some();
    !reaches(own) && config.queues.iter().any(reaches)
}

/// Builds the event's message as a relay would, but addressed only to the replay's queue. If the event cannot be sent,
/// returns its outcome instead.
fn message(event: &Row, replay: &Replay, config: &Settings, age: Duration) -> Result<Message, ReplayOutcome> {
    let expires_in =
        if replay.no_deadline { None } else { event.expires_in.map(|left| left.saturating_sub(age)) };
    if expires_in == Some(Duration::ZERO) {
        return Err(ReplayOutcome::Expired);
    }

    let mut row = event.clone();
    row.event.exchange = Some(String::new());
    row.event.routing_key = Some(replay.queue.clone());
    row.event.expires_in = expires_in;
    let payload = row.take_payload();
    let mut message = Message::of(&row, payload, &config.routing)
        .map_err(|error| ReplayOutcome::Refused(error.into_text()))?;

    // The current route may fail to produce a routing key for an old event. The replay does not need that key, so the
    // `ORIGIN` headers are then left out.
    if let Ok(Address { exchange, routing_key }) = config.routing.route(&event.event_type).address(event) {
        for (name, value) in ORIGIN.into_iter().zip([exchange, routing_key]) {
            message.headers.insert(name.into(), value.into());
        }
    }
    if check_frame(&message, FRAME_MAX).is_err() {
        message.headers.retain(|name, _| !ORIGIN.contains(&name.as_str()));
    }

    // The message is mandatory even if its route says otherwise, so that the replay notices a deleted queue.
    message.mandatory = true;
    // Remove `CC` and `BCC`, because the default exchange would also deliver the message to the queues that they name.
    message.headers.remove("CC");
    message.headers.remove("BCC");
    message.headers.insert(POSSIBLE_DUPLICATE.into(), true.into());
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_waits_for_the_confirm_of_the_previous_event_with_its_key() {
        let config = Settings::builder("postgres://h/d", "amqp://h").build().unwrap();
        let keys = [Some("a"), Some("a"), None, None, Some("b"), Some("b"), Some("held")];
        let events = (0..).zip(keys).map(|(id, key)| {
            let event = Event { ordering_key: key.map(Into::into), ..Event::new(id, "e", "t") };
            Row { payload: crate::event::Payload::Stored(vec![]), ..event.into() }
        });
        let mut window = ReplayWindow::new(events, Instant::now());
        let ready = |window: &mut ReplayWindow| {
            let ready = window.ready(&Replay::to("q"), &config, &["held".into()].into());
            Vec::from_iter(ready.iter().map(|it| it.0))
        };
        assert_eq!(ready(&mut window), [0, 2, 3, 4]);
        window.decide(2, ReplayOutcome::Sent);
        window.decide(4, ReplayOutcome::Refused("too large".into()));
        assert_eq!(ready(&mut window), [0, 3], "these two were nacked");
        window.decide(0, ReplayOutcome::Sent);
        assert_eq!(ready(&mut window), [1, 3]);
        assert_eq!(Vec::from_iter(window.finished().map(|it| it.0.id)), [0]);
    }
}

//! One window of a replay: which events may leave now, and what became of each. Pure.
//!
//! As in a drain, an event leaves only after the one before it of its key is confirmed.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use super::Replay;
use crate::config::OnDead;
use crate::config::Settings;
use crate::event::Event;
use crate::event::Row;
use crate::message::{FRAME_MAX, Message, POSSIBLE_DUPLICATE, check_frame};

/// The headers with the exchange and the routing key of the event's first message.
const ORIGIN: [&str; 2] = ["x-outboxd-original-exchange", "x-outboxd-original-routing-key"];

/// What became of an event.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Fate {
    Sent,
    Expired,
    Refused(String),
    HeldBack,
}

pub(super) struct ReplayWindow {
    /// In id order. An event without a fate is still to be sent.
    slots: Vec<(Row, Option<Fate>)>,
}

impl ReplayWindow {
    pub(super) fn new(events: Vec<Row>) -> Self {
        Self { slots: events.into_iter().map(|event| (event, None)).collect() }
    }

    /// The messages that may leave together now, by row; none when all events have their fate. `age` is the time since
    /// they were fetched.
    pub(super) fn ready(
        &mut self,
        replay: &Replay,
        config: &Settings,
        held_keys: &BTreeSet<String>,
        age: Duration,
    ) -> Vec<(i64, Message)> {
        let (mut ready, mut leaving, mut refused) = (Vec::new(), HashSet::new(), HashSet::new());
        for (event, fate) in &mut self.slots {
            let key = event.ordering_key.as_ref();
            if fate.is_none() && !key.is_some_and(|key| leaving.contains(key)) {
                let is_held = key.is_some_and(|key| held_keys.contains(key) || refused.contains(key));
                let is_blocked = is_held && config.on_dead == OnDead::Block;
                match if is_blocked { Err(Fate::HeldBack) } else { message(event, replay, config, age) } {
                    Ok(message) => {
                        leaving.extend(key);
                        ready.push((event.id, message));
                    }
                    Err(ended) => *fate = Some(ended),
                }
            }
            if matches!(fate, Some(Fate::Refused(_))) {
                refused.extend(key);
            }
        }
        ready
    }

    pub(super) fn decide(&mut self, row: i64, decided: Fate) {
        let place = self.slots.binary_search_by_key(&row, |(event, _)| event.id);
        if let Some((_, fate)) = place.ok().and_then(|place| self.slots.get_mut(place)) {
            *fate = Some(decided);
        }
    }

    /// The events before the first one without a fate. A checkpoint may move past these.
    pub(super) fn finished(self) -> impl Iterator<Item = (Event, Fate)> {
        self.slots.into_iter().map_while(|(row, fate)| Some((row.event, fate?)))
    }
}

/// The event's message as a relay makes it, for the replay's queue alone.
fn message(event: &Row, replay: &Replay, config: &Settings, age: Duration) -> Result<Message, Fate> {
    let expires_in = event.expires_in.filter(|_| !replay.no_deadline).map(|left| left.saturating_sub(age));
    if expires_in == Some(Duration::ZERO) {
        return Err(Fate::Expired);
    }
    let mut row = event.clone();
    (row.event.exchange, row.event.routing_key) = (Some(String::new()), Some(replay.queue.clone()));
    row.event.expires_in = expires_in;
    let payload = row.take_payload();
    let mut message =
        Message::of(&row, payload, &config.routing).map_err(|it| Fate::Refused(it.into_text()))?;
    // Today's route may have no routing key for an old event, and a replay needs none.
    let origin = config.routing.route(&event.event_type).address(event).into_iter().flat_map(<[_; 2]>::from);
    message.headers.extend(ORIGIN.map(String::from).into_iter().zip(origin.map(Into::into)));
    if check_frame(&message, FRAME_MAX).is_err() {
        message.headers.retain(|name, _| !ORIGIN.contains(&name.as_str()));
    }
    // Whatever its route accepts, a queue that is gone must be noticed.
    message.mandatory = true;
    // The default exchange would deliver it to the queues that these headers name.
    message.headers.remove("CC");
    message.headers.remove("BCC");
    message.headers.insert(POSSIBLE_DUPLICATE.into(), true.into());
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_waits_for_the_confirm_of_the_one_before_it() {
        let config = Settings::from(crate::config::Config::new("postgres://h/d", "amqp://h").unwrap());
        let keys = [Some("a"), Some("a"), None, None, Some("b"), Some("b"), Some("held")];
        let mut window = ReplayWindow::new(Vec::from_iter((1..).zip(keys).map(|(id, key)| {
            let event = Event { ordering_key: key.map(Into::into), ..Event::new(id, "e", "t") };
            Row { payload: crate::event::Payload::Stored(vec![]), ..event.into() }
        })));
        let ready = |window: &mut ReplayWindow| {
            let ready = window.ready(&Replay::to("q"), &config, &["held".into()].into(), Duration::ZERO);
            Vec::from_iter(ready.iter().map(|it| it.0))
        };
        assert_eq!(ready(&mut window), [1, 3, 4, 5]);
        window.decide(3, Fate::Sent);
        window.decide(5, Fate::Refused("too large".into()));
        assert_eq!(ready(&mut window), [1, 4], "these two were nacked");
        window.decide(1, Fate::Sent);
        assert_eq!(ready(&mut window), [2, 4]);
        assert_eq!(Vec::from_iter(window.finished().map(|it| it.0.id)), [1]);
    }
}

//! A model of the broker in memory. It decides how each message is answered, and records which messages reached a
//! queue.

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::message::Message;
use crate::testing::simulated::Chance;

/// `GONE` names an exchange that may be missing. The constants after it are queues that make the modelled broker
/// misbehave: it nacks a message for `FULL`, for example, and closes the connection for `KILLER`.
pub(crate) const GONE: &str = "gone";
pub(crate) const FULL: &str = "full";
pub(crate) const UNBOUND: &str = "unbound";
pub(crate) const MALFORMED: &str = "malformed";
pub(crate) const KILLER: &str = "killer";

/// Returns the queue to which the modelled broker routes a message. It is named by the routing key's first word.
pub(crate) fn queue_of(routing_key: &str) -> &str {
    routing_key.split_once('.').map_or(routing_key, |(queue, _)| queue)
}

/// The way in which the modelled broker treats a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nature {
    Fine,
    /// The broker nacks the message, because its queue is full.
    Full,
    /// The broker returns the message as unroutable, and then acks it.
    Unroutable,
    /// The broker closes the channel, with an error text that names the exchange.
    NoExchange,
    /// The broker closes the channel, with an error text that does not identify the message.
    Malformed,
    /// The broker closes the whole connection.
    Killer,
}

#[derive(Debug)]
pub(crate) struct ModelledBroker {
    pub(crate) chance: Chance,
    pub(crate) is_up: bool,
    /// True during a resource alarm, in which the broker reads nothing from publishers.
    pub(crate) has_alarm: bool,
    /// True while the topology is healthy: no queue is full, and no queue or exchange is missing.
    pub(crate) accepts_all: bool,
    /// The time from reading a message to its confirm, in microseconds.
    pub(crate) confirm_time: u64,
    /// The time that the broker takes to answer a request, such as opening a channel, in microseconds.
    pub(crate) round_trip: u64,
    /// The queues that neither enqueue nor confirm their messages, as a quorum queue that has lost its majority.
    pub(crate) silent: BTreeSet<&'static str>,
    /// The messages that wait for a silent queue.
    held: Vec<Message>,
    /// This many of the next connections lead to a node that accepts messages and drops them all.
    pub(crate) mute_connections: u64,
    /// The ids of the messages that reached a queue, in order of arrival.
    pub(crate) received: Vec<String>,
    /// The same ids, for quick look-ups.
    pub(crate) has_received: HashSet<String>,
    /// For each message id, the number of times that the broker did not accept the message.
    pub(crate) refused: HashMap<String, u32>,
    /// Messages that were in the network when their connection or channel ended, and that may still reach the broker.
    pub(crate) in_transit: Vec<Message>,
    /// The relay number and message id of each publish since the simulation last emptied this list.
    pub(crate) sent: Vec<(usize, String)>,
    /// An upper bound on the duplicates that closed channels, lost connections and abandoned jobs may have caused.
    pub(crate) duplicates_max: u64,
}

impl ModelledBroker {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            chance: Chance::new(seed ^ 0xB0),
            is_up: true,
            has_alarm: false,
            accepts_all: true,
            confirm_time: 0,
            round_trip: 0,
            silent: BTreeSet::new(),
            held: Vec::new(),
            mute_connections: 0,
            received: Vec::new(),
            has_received: HashSet::new(),
            refused: HashMap::new(),
            in_transit: Vec::new(),
            sent: Vec::new(),
            duplicates_max: 0,
        }
    }

    pub(crate) fn nature(&self, message: &Message) -> Nature {
        match self.nature_of(&message.exchange, &message.routing_key) {
            Nature::Unroutable if !message.mandatory => Nature::Fine,
            nature => nature,
        }
    }

    pub(crate) fn nature_of(&self, exchange: &str, routing_key: &str) -> Nature {
        match queue_of(routing_key) {
            MALFORMED => Nature::Malformed,
            KILLER => Nature::Killer,
            _ if self.accepts_all => Nature::Fine,
            _ if exchange == GONE => Nature::NoExchange,
            FULL => Nature::Full,
            UNBOUND => Nature::Unroutable,
            _ => Nature::Fine,
        }
    }

    /// Enqueues, holds or rejects a message, and returns how the broker treats that message.
    pub(super) fn process(&mut self, message: &Message) -> Nature {
        let nature = self.nature(message);
        match nature {
            Nature::Fine if self.answers_to(&message.routing_key) => {
                self.received.push(message.message_id.clone());
                self.has_received.insert(message.message_id.clone());
            }
            Nature::Fine => self.held.push(message.clone()),
            _ => *self.refused.entry(message.message_id.clone()).or_default() += 1,
        }
        nature
    }

    /// Ends the silence of a queue, which then takes the messages that have waited for it.
    pub(crate) fn resume(&mut self, queue: &str) {
        self.silent.remove(queue);
        for message in std::mem::take(&mut self.held) {
            self.process(&message);
        }
    }

    /// Ends the silence of a queue, which loses the messages that have waited for it.
    pub(super) fn restart(&mut self, queue: &str) {
        self.silent.remove(queue);
        self.held.retain(|message| queue_of(&message.routing_key) != queue);
    }

    /// Returns the number of messages that the broker has read, but will not enqueue until their queue recovers.
    pub(crate) fn held(&self) -> usize {
        self.held.len()
    }

    /// Returns whether the broker would confirm a message with this routing key now.
    pub(crate) fn answers_to(&self, routing_key: &str) -> bool {
        self.silent.is_empty() || !self.silent.contains(queue_of(routing_key))
    }

    /// Models messages that were still in the network when their connection ended. At random, either one of them
    /// reaches the broker now, or all of them are lost.
    pub(crate) fn deliver_in_transit(&mut self) {
        if self.chance.one_in(6) {
            self.in_transit.clear();
        } else if !self.in_transit.is_empty() {
            let message = self.in_transit.remove(0);
            if self.nature(&message) == Nature::Fine {
                self.process(&message);
            }
        }
    }
}

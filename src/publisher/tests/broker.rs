//! A model of the broker in memory. It decides how each message is answered, and records which messages reached a
//! queue.

use std::collections::HashMap;

use crate::message::Message;
use crate::testing::simulated::Chance;

/// `GONE` names an exchange that may be missing. The constants after it are routing keys that make the modelled broker
/// misbehave: it nacks a message for `FULL`, for example, and closes the connection for `KILLER`.
pub(crate) const GONE: &str = "gone";
pub(crate) const FULL: &str = "full";
pub(crate) const UNBOUND: &str = "unbound";
pub(crate) const MALFORMED: &str = "malformed";
pub(crate) const KILLER: &str = "killer";
pub(crate) const SLOW: &str = "slow";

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
    /// True while messages for [`SLOW`] are neither enqueued nor confirmed, as with a quorum queue that has lost its
    /// majority.
    is_slow: bool,
    held: Vec<String>,
    /// The ids of the messages that reached a queue, in order of arrival.
    pub(crate) received: Vec<String>,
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
            is_slow: false,
            held: Vec::new(),
            received: Vec::new(),
            refused: HashMap::new(),
            in_transit: Vec::new(),
            sent: Vec::new(),
            duplicates_max: 0,
        }
    }

    pub(crate) fn nature(&self, message: &Message) -> Nature {
        match message.routing_key.as_str() {
            MALFORMED => Nature::Malformed,
            KILLER => Nature::Killer,
            _ if self.accepts_all => Nature::Fine,
            _ if message.exchange == GONE => Nature::NoExchange,
            FULL => Nature::Full,
            UNBOUND if message.mandatory => Nature::Unroutable,
            _ => Nature::Fine,
        }
    }

    /// Enqueues, holds or rejects a message, and returns how the broker treats that message.
    pub(super) fn process(&mut self, message: &Message) -> Nature {
        let nature = self.nature(message);
        match nature {
            Nature::Fine if self.answers_to(&message.routing_key) => {
                self.received.push(message.message_id.clone());
            }
            Nature::Fine => self.held.push(message.message_id.clone()),
            _ => *self.refused.entry(message.message_id.clone()).or_default() += 1,
        }
        nature
    }

    pub(crate) fn set_slow(&mut self, is_slow: bool) {
        self.is_slow = is_slow;
        if !is_slow {
            self.received.append(&mut self.held);
        }
    }

    /// Returns the number of messages for the routing key [`SLOW`] that the broker has read, but will not enqueue until
    /// that queue recovers.
    pub(crate) fn held(&self) -> usize {
        self.held.len()
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Returns whether the broker would confirm a message with this routing key now.
    pub(super) fn answers_to(&self, routing_key: &str) -> bool {
        !(self.is_slow && routing_key == SLOW)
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

//! Preflight checks, which run before a message is published: its exchange must exist, and its headers must fit the
//! broker's frame size. The checks use passive declares, which create nothing. Only `declare.rs` creates an exchange,
//! and nothing creates a queue.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use crate::error::finding::Finding;
use crate::error::{Error, Kind};
use crate::event::last_error::MissingConfirm;
use crate::event::{Outcome, Reason};
use crate::message::{Address, FRAME_MAX, Message, check_frame};

use super::amiquip::convert::{self, ACCESS_REFUSED, ChannelError, Closed, NOT_FOUND, RESOURCE_LOCKED};
use super::{Job, QueueCounts, Session, State, lost, returns};

/// The broker's answer to the question whether an exchange or a queue exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LookupResult {
    Found,
    /// The user lacks the permission to ask. Since RabbitMQ 4.2.6 a passive declare needs a permission.
    Hidden,
    /// The exchange or queue does not exist, or does not accept this user's messages.
    Unusable(Reason, Finding),
    /// The exchange does not exist, and the broker refused to declare it.
    NotDeclared(Finding),
}

impl LookupResult {
    pub(super) fn after(error: &ChannelError) -> Self {
        Self::Unusable(error.reason(), Finding::error("exchange", Kind::Configuration, error.to_string()))
    }

    /// Returns the failure to report for a message to this exchange or queue, or `None` if the message may be
    /// published.
    pub(super) fn refusal(&self) -> Option<Outcome> {
        match self {
            Self::Unusable(reason, why) => Some(Outcome::refused(*reason, why.to_string())),
            Self::NotDeclared(why) => Some(Outcome::refused(Reason::NoExchange, why.to_string())),
            Self::Found | Self::Hidden => None,
        }
    }

    /// Returns whether the broker has said that the exchange does not exist, and no declare has been tried since.
    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, Self::Unusable(Reason::NoExchange, _))
    }

    fn into_result(self) -> Result<(), String> {
        self.refusal().map(Outcome::into_text).map_or(Ok(()), Err)
    }
}

/// At most this many denied routing keys, and as many denied event types, are remembered, to limit memory use.
const DENIED_MAX: usize = 4096;

/// An event type on one exchange.
#[derive(PartialEq, Eq, Hash)]
struct TypeAtExchange {
    exchange: String,
    event_type: String,
}

/// Caches the broker's answers about exchanges and their routing keys, for the life of one connection.
#[derive(Default)]
pub(super) struct ExchangeCache {
    pub(super) known: HashMap<String, LookupResult>,
    /// The addresses that a topic permission has denied, each with the broker's error. The error is dropped when a new
    /// claim begins, because the permission may have been granted since.
    denied_topics: HashMap<Address, Option<String>>,
    /// The pairs of exchange and event type for which the broker has denied a message, and has accepted none since. If
    /// each event has its own routing key, only the type can predict that the next message will be denied too.
    denied_types: HashSet<TypeAtExchange>,
    newest_claim: u64,
}

impl ExchangeCache {
    /// Returns the failure to report for `message`, if its exchange is known to be missing or not writable, or its
    /// routing key is known to be denied.
    pub(super) fn refusal(&self, message: &Message) -> Option<Outcome> {
        let of_exchange = self.known.get(&message.exchange).and_then(LookupResult::refusal);
        if of_exchange.is_some() || self.denied_topics.is_empty() {
            return of_exchange;
        }
        let error = self.denied_topics.get(&topic_of(message))?.as_ref()?;
        Some(Outcome::refused(Reason::Denied, error))
    }

    /// Returns whether the broker has denied a message like this one. Such a message is sent on a separate channel,
    /// because a denial closes the channel, and its other unconfirmed messages then arrive twice.
    pub(super) fn may_be_denied(&self, message: &Message) -> bool {
        self.has_denials()
            && (self.denied_topics.contains_key(&topic_of(message))
                || self.denied_types.contains(&type_of(message)))
    }

    /// Records that the broker closed a channel with `error` because of `message`.
    pub(super) fn remember_refusal(&mut self, message: &Message, error: &ChannelError) {
        if error.is_about(&message.exchange) {
            self.known.insert(message.exchange.clone(), LookupResult::after(error));
        } else if error.denies_topic_of(message) {
            if self.denied_topics.len() >= DENIED_MAX {
                self.denied_topics.clear();
            }
            self.denied_topics.insert(topic_of(message), Some(error.to_string()));
        }
        if error.reason() == Reason::Denied && self.denied_types.len() < DENIED_MAX {
            self.denied_types.insert(type_of(message));
        }
    }

    /// Records that the broker has acked, nacked or returned `message`, which shows that the user may publish it.
    pub(super) fn remember_permitted(&mut self, message: &Message) {
        if self.has_denials() {
            self.denied_topics.remove(&topic_of(message));
            self.denied_types.remove(&type_of(message));
        }
    }

    fn has_denials(&self) -> bool {
        !self.denied_topics.is_empty() || !self.denied_types.is_empty()
    }

    /// Forgets the refusals when a new claim begins, because an exchange may have been declared in the meantime, or a
    /// permission granted.
    pub(super) fn saw_claim(&mut self, claim: u64) {
        if claim > self.newest_claim {
            self.newest_claim = claim;
            self.forget_unusable();
        }
    }

    fn forget_unusable(&mut self) {
        self.known.retain(|_, lookup| matches!(lookup, LookupResult::Found | LookupResult::Hidden));
        self.denied_topics.values_mut().for_each(|error| *error = None);
    }
}

/// Returns the error with which the broker says that a queue is missing.
pub(super) fn no_queue(queue: &str) -> ChannelError {
    ChannelError { code: NOT_FOUND, text: format!("NOT_FOUND - no queue '{queue}'") }
}

fn topic_of(message: &Message) -> Address {
    Address { exchange: message.exchange.clone(), routing_key: message.routing_key.clone() }
}

fn type_of(message: &Message) -> TypeAtExchange {
    TypeAtExchange { exchange: message.exchange.clone(), event_type: message.event_type.clone() }
}

impl Session {
    /// Removes from `jobs` each job whose exchange is unusable or could not be checked, and records that job's
    /// outcome. The broker is asked about one exchange at most. Returns true if it has answered, and `jobs` may then
    /// have further exchanges to check.
    pub(super) fn preflight_exchanges(&mut self, jobs: &mut Vec<Job>) -> bool {
        let mut has_answered = false;
        jobs.retain(|job| {
            self.exchanges.saw_claim(job.id.claim);
            let must_ask = self.must_ask_about(&job.message);
            if must_ask && has_answered {
                return true;
            }
            let was_open = *self.state() == State::Open;
            let found = self.find_or_declare_exchange(&job.message);
            has_answered |= must_ask && found.is_ok();
            self.dispatcher.admit_or_fail(job.id, preflight_failure(found, was_open))
        });
        has_answered
    }

    /// Removes from `jobs` each job whose headers do not fit this broker's frame size, and records that job's outcome.
    /// Also marks a job to be sent alone if, once returned as unroutable, it could be mistaken for another job.
    pub(super) fn preflight_headers(&mut self, jobs: &mut Vec<Job>) {
        let frame_max = self.client.frame_max;
        // The headers were checked against `FRAME_MAX` when the message was built, so only a lower limit needs a new
        // check.
        if frame_max < FRAME_MAX {
            jobs.retain(|job| {
                self.dispatcher.admit_or_fail(job.id, check_frame(&job.message, frame_max).err())
            });
        }
        returns::isolate_duplicate_ids(jobs);
    }

    /// Returns whether an exchange exists. The broker is asked only if the answer is not cached.
    pub(crate) fn find_exchange(&mut self, exchange: &str) -> Result<LookupResult, Error> {
        if let Some(known) = self.exchanges.known.get(exchange) {
            return Ok(known.clone());
        }
        // The default exchange always exists, and the broker does not allow a passive declare of it.
        if exchange.is_empty() {
            return Ok(LookupResult::Found);
        }
        let missing = ChannelError { code: NOT_FOUND, text: format!("NOT_FOUND - no exchange '{exchange}'") };
        let answer =
            self.request_about(exchange, missing, |client| client.declare_exchange_passively(exchange));
        let mut lookup = self.lookup_result(answer)?;
        if let LookupResult::Unusable(Reason::NoExchange, why) = &mut lookup {
            *why = why.clone().with_remedy(format!("declare exchange {exchange:?}, or correct its name"));
        }
        self.exchanges.known.insert(exchange.into(), lookup.clone());
        Ok(lookup)
    }

    /// Returns whether a queue exists, or `None` if no answer comes within `limit`. The connection then goes on.
    pub(crate) fn find_queue(&mut self, queue: &str, limit: Duration) -> Result<Option<LookupResult>, Error> {
        let mut has_answered = true;
        let answer = self.request_about(queue, no_queue(queue), |client| {
            has_answered = client.look_up_queue(queue, limit)?;
            Ok(())
        });
        Ok(has_answered.then_some(self.lookup_result(answer)?))
    }

    /// Returns whether the broker's auth backend (an LDAP server, for example) is able to check permissions, and kills
    /// the connection if it is not. The broker truncates long error texts, which can hide a backend failure. So this
    /// publishes a test message with short names, whose error text would arrive whole.
    pub(super) fn auth_backend_works(&mut self) -> bool {
        let answer = self.client.publish_test_message();
        self.lookup_result(answer).is_ok()
    }

    /// Converts the broker's answer to a request into whether the exchange or queue exists. If the
    /// connection has ended instead, every job gets its outcome and an error is returned.
    fn lookup_result(&mut self, answer: Result<(), Closed>) -> Result<LookupResult, Error> {
        match answer {
            // The broker answers RESOURCE_LOCKED for a queue that exists but is exclusive to another connection.
            Ok(()) | Err(Closed::Channel(ChannelError { code: RESOURCE_LOCKED, .. })) => {
                Ok(LookupResult::Found)
            }
            Err(Closed::Channel(ChannelError { code: ACCESS_REFUSED, .. })) => Ok(LookupResult::Hidden),
            Err(Closed::Channel(error)) => Ok(LookupResult::after(&error)),
            Err(Closed::Connection(why)) => Err(lost(&self.on_connection_end(why))),
        }
    }

    /// Returns the numbers of a queue's ready messages and of its consumers, if the broker reports them. The inner
    /// error is the broker's text if the queue does not exist.
    pub(crate) fn queue_counts(&mut self, queue: &str) -> Result<Result<Option<QueueCounts>, String>, Error> {
        let mut counts = None;
        let answer = self.request_about(queue, no_queue(queue), |client| {
            counts = client.declare_queue_passively(queue)?;
            Ok(())
        });
        Ok(self.lookup_result(answer)?.into_result().map(|()| counts))
    }

    /// Forgets which exchanges were missing, so that the next check of such an exchange asks the broker again.
    pub(crate) fn forget_missing(&mut self) {
        self.exchanges.forget_unusable();
    }
}

/// Returns the outcome of a job that must not be sent, given the result of looking up its exchange. Returns `None` if
/// the job may be sent. `was_open` says whether the connection was open before the lookup.
pub(super) fn preflight_failure(found: Result<LookupResult, Error>, was_open: bool) -> Option<Outcome> {
    match found {
        Ok(lookup) => lookup.refusal(),
        // The connection ended during the lookup, so this event's exchange name may be the cause. An unknown outcome
        // delays the event's retries if that keeps happening. But if the broker closed the connection because of its
        // limit on channels, the event is not at fault, and its job counts as unsent.
        Err(error) if was_open && !convert::names_limit(error.what()) => {
            Some(Outcome::unknown(MissingConfirm::ExchangeLookupFailed(error.to_string())))
        }
        Err(_) => Some(Outcome::Unsent),
    }
}

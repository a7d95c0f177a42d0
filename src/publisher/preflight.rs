//! Checks before a message is sent: its exchange exists, and its headers fit the broker's frames. Declares nothing.

use std::collections::HashMap;

use crate::error::Error;
use crate::event::{Attempt, Reason};
use crate::message::{FRAME_MAX, check_frame};

use super::amiquip::client::Client;
use super::amiquip::convert::{self, ChannelError, Closed};
use super::{Job, Session, State, lost, returns};

/// What the broker says when it is asked for an exchange or a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Presence {
    There,
    /// The user may not ask. Since RabbitMQ 4.2.6 a passive declare needs a permission.
    Hidden,
    /// It is missing, or messages cannot go there.
    Unusable(Reason, String),
}

impl Presence {
    pub(super) fn refusal(&self) -> Option<Attempt> {
        match self {
            Self::Unusable(reason, text) => Some(Attempt::refused(*reason, text)),
            Self::There | Self::Hidden => None,
        }
    }

    fn into_result(self) -> Result<(), String> {
        self.refusal().map(Attempt::into_text).map_or(Ok(()), Err)
    }
}

/// What a connection has learned about exchanges.
#[derive(Default)]
pub(super) struct ExchangeCache {
    pub(super) known: HashMap<String, Presence>,
    newest_claim: u64,
}

impl ExchangeCache {
    /// The outcome of any message for this exchange, if it is known to be unusable.
    pub(super) fn refusal(&self, exchange: &str) -> Option<Attempt> {
        self.known.get(exchange)?.refusal()
    }

    /// Each new claim asks for unusable exchanges again: they may have been declared meanwhile.
    pub(super) fn saw_claim(&mut self, claim: u64) {
        if claim > self.newest_claim {
            self.newest_claim = claim;
            self.forget_unusable();
        }
    }

    fn forget_unusable(&mut self) {
        self.known.retain(|_, presence| !matches!(presence, Presence::Unusable(..)));
    }
}

impl Session {
    /// Takes out the jobs whose exchange is unusable, and gives them their outcome.
    pub(super) fn preflight_exchanges(&mut self, jobs: &mut Vec<Job>) {
        jobs.retain(|job| {
            self.exchanges.saw_claim(job.id.claim);
            let was_open = *self.state() == State::Open;
            let found = self.find_exchange(&job.message.exchange);
            self.dispatcher.admits(job.id, preflight_failure(found, was_open))
        });
    }

    /// Takes out the jobs whose headers do not fit this broker's frames, and gives them their outcome.
    pub(super) fn preflight_headers(&mut self, jobs: &mut Vec<Job>) {
        let frame_max = self.client.frame_max;
        // Encoding has checked them against our own limit.
        if frame_max < FRAME_MAX {
            jobs.retain(|job| self.dispatcher.admits(job.id, check_frame(&job.message, frame_max).err()));
        }
        returns::isolate_duplicate_ids(jobs);
    }

    /// Asks for an exchange, unless the answer is known.
    pub(crate) fn find_exchange(&mut self, exchange: &str) -> Result<Presence, Error> {
        if let Some(known) = self.exchanges.known.get(exchange) {
            return Ok(known.clone());
        }
        // The default exchange always exists, and the broker refuses to be asked about it.
        if exchange.is_empty() {
            return Ok(Presence::There);
        }
        let mut presence = self.ask_broker(|client| client.declare_exchange_passively(exchange))?;
        if let Presence::Unusable(Reason::NoExchange, text) = &mut presence {
            *text = format!("{text}: declare exchange \"{exchange}\", or route the type elsewhere");
        }
        self.exchanges.known.insert(exchange.into(), presence.clone());
        Ok(presence)
    }

    pub(crate) fn find_queue(&mut self, queue: &str) -> Result<Presence, Error> {
        self.ask_broker(|client| client.declare_queue_passively(queue).map(drop))
    }

    /// Whether the broker can check permissions; if not, the connection is given up. The probe's names are short, so
    /// the broker's answer to it is complete.
    pub(super) fn auth_backend_works(&mut self) -> bool {
        self.ask_broker(Client::publish_probe).is_ok()
    }

    /// Runs a passive declare on a channel of its own, because the answer "no" closes the channel.
    fn ask_broker(
        &mut self,
        request: impl FnOnce(&mut Client) -> Result<(), Closed>,
    ) -> Result<Presence, Error> {
        match request(&mut self.client) {
            // 405 is the answer for another connection's exclusive queue.
            Ok(()) | Err(Closed::Channel(ChannelError { code: 405, .. })) => Ok(Presence::There),
            Err(Closed::Channel(ChannelError { code: 403, .. })) => Ok(Presence::Hidden),
            Err(Closed::Channel(error)) => Ok(Presence::Unusable(error.reason(), error.to_string())),
            Err(Closed::Connection(why)) => Err(lost(&self.on_connection_end(why))),
        }
    }

    /// Why messages cannot go to `exchange`, if the broker says so. Asks once per connection, and for a missing one
    /// again after [`Session::forget_missing`].
    ///
    /// # Errors
    /// The connection is lost.
    pub fn check_exchange(&mut self, exchange: &str) -> Result<Result<(), String>, Error> {
        self.find_exchange(exchange).map(Presence::into_result)
    }

    /// The broker's text, if it says that there is no such queue. A user who may not ask gets none.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn check_queue(&mut self, queue: &str) -> Result<Result<(), String>, Error> {
        self.find_queue(queue).map(Presence::into_result)
    }

    /// Like [`Session::check_queue`], with the number of messages that are ready, if the broker tells it.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn queue_depth(&mut self, queue: &str) -> Result<Result<Option<u32>, String>, Error> {
        Ok(self.queue_counts(queue)?.map(|counts| counts.map(|(ready, _)| ready)))
    }

    /// The numbers of a queue's ready messages and of its consumers, if the broker tells them.
    #[allow(clippy::type_complexity)]
    pub(crate) fn queue_counts(&mut self, queue: &str) -> Result<Result<Option<(u32, u32)>, String>, Error> {
        let mut counts = None;
        let presence = self.ask_broker(|client| {
            counts = client.declare_queue_passively(queue)?;
            Ok(())
        })?;
        Ok(presence.into_result().map(|()| counts))
    }

    /// Makes the next check of a missing exchange ask again.
    pub fn forget_missing(&mut self) {
        self.exchanges.forget_unusable();
    }
}

/// A job's outcome, if the answer about its exchange keeps it from being sent.
pub(super) fn preflight_failure(found: Result<Presence, Error>, was_open: bool) -> Option<Attempt> {
    match found {
        Ok(presence) => presence.refusal(),
        // The question itself may have ended the connection. This outcome makes the event back off if that repeats.
        // A channel limit is no event's fault.
        Err(error) if was_open && !convert::names_limit(error.what()) => {
            Some(Attempt::unknown(Reason::Connection, format!("asking for its exchange: {error}")))
        }
        Err(_) => Some(Attempt::UNSENT),
    }
}

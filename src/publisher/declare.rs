//! Declares the exchanges that routes ask for with `declare`. A relay declares no queue and no binding.
//!
//! An exchange is created only after the broker has said that it is missing. So an existing exchange keeps its type
//! and arguments, and using it needs no configure permission. A refused declare is cached like a missing exchange: its
//! events fail without being sent, other events go on, and the next claim tries again.

use std::collections::BTreeMap;

use crate::error::finding::Finding;
use crate::error::{Kind, Result};
use crate::event::Reason;
use crate::message::Message;
use crate::route::Declare;

use super::amiquip::convert::{ACCESS_REFUSED, ChannelError, Closed, PRECONDITION_FAILED};
use super::{Job, LookupResult, Session, lost};

/// The reason why a reply code is only a guess; see `non_latin.rs`.
pub(super) const UNREPORTED: &str = "RabbitMQ cannot report errors for names with characters outside Latin-1";

impl Session {
    /// Declares each missing exchange that a route names and asks to have declared, so that consumers can bind their
    /// queues before the first event. Returns the reason for each exchange that the broker refused to declare.
    ///
    /// # Errors
    /// Fails if the connection is lost.
    pub(crate) fn declare_route_exchanges(&mut self) -> Result<Vec<Finding>> {
        let exchanges: BTreeMap<String, _> =
            self.config.routing.declared().map(|(exchange, kind)| (exchange.into(), kind)).collect();
        let mut refusals = Vec::new();
        for (exchange, kind) in exchanges {
            if self.find_exchange(&exchange)?.is_missing() {
                if let LookupResult::NotDeclared(why) = self.declare_exchange(&exchange, kind)? {
                    refusals.push(why);
                }
            }
        }
        Ok(refusals)
    }

    /// Returns whether the message's exchange exists, after declaring it if it was missing and a route asks for that.
    pub(super) fn find_or_declare_exchange(&mut self, message: &Message) -> Result<LookupResult> {
        let lookup = self.find_exchange(&message.exchange)?;
        match lookup.is_missing().then(|| self.type_to_declare(message)).flatten() {
            Some(kind) => self.declare_exchange(&message.exchange, kind),
            None => Ok(lookup),
        }
    }

    /// Returns whether [`Session::find_or_declare_exchange`] would have to wait for the broker.
    pub(super) fn must_ask_about(&self, message: &Message) -> bool {
        match self.exchanges.known.get(&message.exchange) {
            Some(lookup) => lookup.is_missing() && self.type_to_declare(message).is_some(),
            None => !message.exchange.is_empty(),
        }
    }

    /// Returns the exchange to declare again, if the broker closed a channel with `error` because that exchange is
    /// gone.
    pub(super) fn deleted_exchange(
        &self,
        in_flight: &[Job],
        error: &ChannelError,
    ) -> Option<(String, Declare)> {
        let is_gone =
            |message: &&Message| error.reason() == Reason::NoExchange && error.is_about(&message.exchange);
        let mut messages = in_flight.iter().map(|job| &job.message).filter(is_gone);
        messages.find_map(|message| Some((message.exchange.clone(), self.type_to_declare(message)?)))
    }

    /// Declares an exchange that the broker has reported as missing, and caches the result.
    pub(super) fn declare_exchange(&mut self, exchange: &str, kind: Declare) -> Result<LookupResult> {
        self.exchanges.known.remove(exchange);
        let denied =
            ChannelError { code: ACCESS_REFUSED, text: format!("probably ACCESS_REFUSED, but {UNREPORTED}") };
        let answer = self.request_about(exchange, denied, |client| client.declare_exchange(exchange, kind));
        let lookup = match self.refusal_of(answer)? {
            None => {
                log::info!("declared exchange {exchange:?}, with the type {}", kind.name());
                LookupResult::Found
            }
            // Another client may have declared the exchange in the meantime, with another type or other arguments.
            Some(_) if self.find_exchange(exchange)? == LookupResult::Found => LookupResult::Found,
            Some(error) => LookupResult::NotDeclared(explain(exchange, &error)),
        };
        self.exchanges.known.insert(exchange.into(), lookup.clone());
        Ok(lookup)
    }

    /// Checks whether the user has the permission to declare `exchange`, without creating the exchange. Returns the
    /// error if the permission is missing.
    ///
    /// # Errors
    /// Fails if the connection is lost.
    pub(crate) fn declare_denial(&mut self, exchange: &str, kind: Declare) -> Result<Option<Finding>> {
        // Another product might accept the invalid declare, and create the exchange.
        if self.broker().product != "RabbitMQ" {
            return Ok(None);
        }
        // If the broker cannot say why it rejected the declare, assume that the invalid argument was the reason, and
        // not a missing permission.
        let invalid = ChannelError { code: PRECONDITION_FAILED, text: String::new() };
        let answer =
            self.request_about(exchange, invalid, |client| client.declare_exchange_invalidly(exchange, kind));
        let refusal = self.refusal_of(answer)?;
        Ok(refusal.filter(|error| error.code == ACCESS_REFUSED).map(|error| explain(exchange, &error)))
    }

    /// Compares an existing exchange with the one that the relay would declare, and returns the broker's description of
    /// the first difference. AMQP can show a difference only by refusing a declare, which changes nothing.
    ///
    /// A user without the configure permission finds no difference, but can never create a different exchange either.
    ///
    /// # Errors
    /// Fails if the connection is lost.
    pub(crate) fn exchange_difference(&mut self, exchange: &str, kind: Declare) -> Result<Option<String>> {
        if self.find_exchange(exchange)? != LookupResult::Found {
            return Ok(None);
        }
        let unlike = ChannelError {
            code: PRECONDITION_FAILED,
            text: format!("probably PRECONDITION_FAILED, but {UNREPORTED}"),
        };
        let answer = self.request_about(exchange, unlike, |client| client.declare_exchange(exchange, kind));
        let refusal = self.refusal_of(answer)?;
        Ok(refusal.filter(|error| error.code == PRECONDITION_FAILED).map(|error| error.to_string()))
    }

    fn type_to_declare(&self, message: &Message) -> Option<Declare> {
        self.config.routing.type_to_declare(&message.exchange, &message.event_type)
    }

    /// Returns the broker's error if it has refused a request. If the connection has ended instead, every job gets its
    /// outcome and an error is returned.
    pub(super) fn refusal_of(&mut self, answer: Result<(), Closed>) -> Result<Option<ChannelError>> {
        match answer {
            Ok(()) => Ok(None),
            Err(Closed::Channel(error)) => Ok(Some(error)),
            Err(Closed::Connection(why)) => Err(lost(&self.on_connection_end(why))),
        }
    }
}

/// Returns the error for a declare that the broker rejected.
fn explain(exchange: &str, error: &ChannelError) -> Finding {
    let remedy = match error.code {
        ACCESS_REFUSED => {
            "give the broker's user the configure permission on the exchange, \
             or declare the exchange yourself"
        }
        _ => "see the broker's log, or declare the exchange yourself",
    };
    let text = format!("exchange {exchange:?} is missing (404), and declaring it is refused: {error}");
    Finding::error("exchange", Kind::Configuration, text).with_remedy(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{Reason, last_error};

    #[test]
    fn the_text_of_a_denied_declare_is_read_back_as_a_missing_exchange() {
        let text = explain("shop", &ChannelError { code: ACCESS_REFUSED, text: "ACCESS_REFUSED".into() })
            .to_string();
        assert_eq!(last_error::reason(&text), Reason::NoExchange);
    }
}

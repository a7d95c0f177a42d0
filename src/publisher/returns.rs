//! Finds the message that the broker returned as unroutable, and builds the error that tells the operator how to fix
//! the route.
//!
//! A `basic.return` carries the message but no delivery tag. The message id alone does not identify the message
//! either, because one event may have several rows with the same id, one for each destination.

use std::collections::HashMap;

use amiquip::Return;

use crate::confirm::Ledger;
use crate::event::last_error;
use crate::event::{Outcome, Reason};
use crate::message::Message;

use super::Job;
use super::amiquip::convert;

/// The name of the header that lists additional routing keys. The broker removes this header from every message,
/// including a returned one.
const BCC: &str = "BCC";

/// Finds the unconfirmed message that the broker has returned, and marks it in `ledger`. A return carries no delivery
/// tag, so the most similar message is chosen. If several are equally similar, all of them are marked, so that a
/// returned message never counts as published.
pub(super) fn mark(ledger: &mut Ledger<Job>, returned: &Return) {
    let best = ledger.outstanding().map(|job| similarity(returned, &job.message)).max();
    let reply = format!("{} ({})", returned.reply_text, returned.reply_code);
    ledger.returned(|job| Some(similarity(returned, &job.message)) == best, &reply);
}

/// Scores from 0 to 4 how closely `message` matches the returned message. It compares the id, then the destination,
/// then type and body, then the headers, and stops at the first difference. Headers come last, because the broker may
/// add some.
fn similarity(returned: &Return, message: &Message) -> u8 {
    let properties = &returned.properties;
    if !message.mandatory || properties.message_id().as_ref() != Some(&message.message_id) {
        return 0;
    }
    if returned.exchange != message.exchange || returned.routing_key != message.routing_key {
        return 1;
    }
    if properties.type_().as_ref() != Some(&message.event_type) || returned.content != message.body {
        return 2;
    }

    let mut returned_headers = properties.headers().clone().unwrap_or_default();
    let mut sent_headers = convert::table(message.plain_headers());
    returned_headers.remove(BCC);
    sent_headers.remove(BCC);
    if returned_headers == sent_headers { 4 } else { 3 }
}

/// Sets `isolated` on each job that has a `BCC` header and shares its message id, exchange and routing key with another
/// job, so that it is the only unconfirmed message on its channel. The broker strips `BCC` from a returned message, so
/// with both in flight we could not see which one was returned.
pub(super) fn isolate_duplicate_ids(jobs: &mut [Job]) {
    let has_bcc = |job: &Job| job.message.mandatory && job.message.headers.contains_key(BCC);
    if !jobs.iter().any(has_bcc) {
        return;
    }

    let key = |message: &Message| {
        [message.message_id.clone(), message.exchange.clone(), message.routing_key.clone()]
    };
    let mut groups: HashMap<_, Vec<&mut Job>> = HashMap::new();
    for job in jobs {
        groups.entry(key(&job.message)).or_default().push(job);
    }
    for job in groups.into_values().filter(|same_id_jobs| same_id_jobs.len() > 1).flatten() {
        job.isolated |= has_bcc(job);
    }
}

/// Builds the outcome of a message that the broker returned. `reply` is the broker's reply text and code.
pub(super) fn refusal(message: &Message, reply: &str) -> Outcome {
    let Message { exchange, routing_key, .. } = message;
    let text = if exchange.is_empty() {
        format!("{reply}: there is no queue \"{routing_key}\"; declare it, or route the type to an exchange")
    } else if message.headers.contains_key("x-delay") {
        // An exchange of type `x-delayed-message` returns a message as unroutable, and still delivers it later. AMQP
        // offers no way to ask for an exchange's type, so the error says that a queue may get this message after all.
        last_error::in_doubt(&format!(
            "{reply}: it has an x-delay header; set unroutable = \"accept\" on its route if \
             exchange \"{exchange}\" is of type x-delayed-message, \
             else bind a queue for routing key \"{routing_key}\""
        ))
    } else {
        format!(
            "{reply}: no queue is bound to exchange \"{exchange}\" for routing key \"{routing_key}\"; \
             bind a queue, or correct the route"
        )
    };
    Outcome::refused(Reason::Unroutable, text)
}

#[cfg(test)]
mod tests {
    use amiquip::AmqpProperties;

    use super::*;
    use crate::confirm::Verdict;
    use crate::publisher::JobId;

    /// Publishes a message that differs by `change`, and then the message that the broker returns. Says for both
    /// whether they count as returned.
    fn marks(change: fn(&mut Message)) -> Vec<bool> {
        let message = Message { mandatory: true, ..Message::test_message() };
        let mut other = message.clone();
        change(&mut other);
        let mut ledger = Ledger::default();
        ledger.sent(Job::new(JobId { claim: 1, row: 1 }, other));
        ledger.sent(Job::new(JobId { claim: 1, row: 2 }, message.clone()));

        let Message { exchange, routing_key, message_id, event_type, body: content, .. } = message;
        let properties = AmqpProperties::default().with_message_id(message_id).with_type_(event_type);
        let reply_text = "NO_ROUTE".into();
        mark(
            &mut ledger,
            &Return { reply_code: 312, reply_text, exchange, routing_key, content, properties },
        );
        ledger.ack(2, true).iter().map(|(_, verdict)| matches!(verdict, Verdict::Returned(_))).collect()
    }

    #[test]
    fn a_return_marks_only_the_messages_that_cannot_be_told_from_it() {
        assert_eq!(marks(|other| other.mandatory = false), [false, true]);
        assert_eq!(marks(|other| other.message_id.push('2')), [false, true]);
        assert_eq!(marks(|other| other.exchange.push('2')), [false, true]);
        assert_eq!(marks(|other| other.routing_key.push('2')), [false, true]);
        assert_eq!(marks(|other| other.event_type.push('2')), [false, true]);
        assert_eq!(marks(|other| other.body.push(2)), [false, true]);
        assert_eq!(marks(|other| drop(other.headers.insert("h".into(), 2.into()))), [false, true]);
        assert_eq!(marks(|other| drop(other.headers.insert(BCC.into(), 2.into()))), [true, true]);
    }
}

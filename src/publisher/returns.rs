//! Messages that the broker returns as unroutable: which one it means, and what the operator can do.
//!
//! A return carries no delivery tag, only the message. Its id is not enough to find it: one event may have several
//! rows, one for each destination. Such rows are called twins here.

use std::collections::HashMap;

use amiquip::Return;

use crate::confirm::Ledger;
use crate::event::last_error;
use crate::event::{Attempt, Reason};
use crate::message::Message;

use super::Job;
use super::amiquip::convert;

/// The header with further routing keys that the broker removes from a message, also from a returned one.
const BCC: &str = "BCC";

/// Marks the unconfirmed message that is most like the returned one. A tie marks them all, so no return is ever missed.
pub(super) fn mark(ledger: &mut Ledger<Job>, returned: &Return) {
    let best = ledger.outstanding().map(|job| similarity(returned, &job.message)).max();
    let reply = format!("{} ({})", returned.reply_text, returned.reply_code);
    ledger.returned(|job| Some(similarity(returned, &job.message)) == best, &reply);
}

/// How many tests the message passes before it fails one. Headers come last, because the broker may add some.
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

/// Lets twins with a `BCC` header go alone. They may differ in nothing else, and a return does not show it.
pub(super) fn isolate_duplicate_ids(jobs: &mut [Job]) {
    let has_bcc = |job: &Job| job.message.mandatory && job.message.headers.contains_key(BCC);
    if !jobs.iter().any(has_bcc) {
        return;
    }
    let key = |it: &Message| [it.message_id.clone(), it.exchange.clone(), it.routing_key.clone()];
    let mut groups: HashMap<_, Vec<&mut Job>> = HashMap::new();
    for job in jobs {
        groups.entry(key(&job.message)).or_default().push(job);
    }
    for job in groups.into_values().filter(|same_id_jobs| same_id_jobs.len() > 1).flatten() {
        job.alone |= has_bcc(job);
    }
}

/// The outcome of a returned message. `reply` is the broker's text and code.
pub(super) fn refusal(message: &Message, reply: &str) -> Attempt {
    let Message { exchange, routing_key, .. } = message;
    let text = if exchange.is_empty() {
        format!("{reply}: there is no queue \"{routing_key}\"; declare it, or route the type to an exchange")
    } else if message.headers.contains_key("x-delay") {
        // A delaying exchange returns the message and delivers it later. AMQP does not tell an exchange's type.
        last_error::in_doubt(&format!(
            "{reply}: it has an x-delay header; set unroutable = \"accept\" on its route if exchange \"{exchange}\" \
             is of type x-delayed-message, else bind a queue for routing key \"{routing_key}\""
        ))
    } else {
        format!(
            "{reply}: no queue is bound to exchange \"{exchange}\" for routing key \"{routing_key}\"; \
             bind one, or set unroutable = \"accept\" on its route"
        )
    };
    Attempt::refused(Reason::Unroutable, text)
}

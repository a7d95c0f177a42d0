//! Warns of the named events that a person has given up for the queue's consumer, which will drop them as duplicates.

use super::ids::BATCH;
use crate::audit::give_up::ConsumerInbox;
use crate::cli::operate::report::events;
use crate::cli::print;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::operate::listed;
use crate::replay::{Replay, Rows};
use crate::shell;

/// The warning names at most this many events.
const NAMED_MAX: usize = 10;

pub(super) fn warn(outbox: &mut Outbox, replay: &Replay) {
    let Some(consumer) = outbox.config.queue(&replay.queue).and_then(|queue| queue.consumer.clone()) else {
        return;
    };
    // An audit lists no event that the inbox has.
    let Some(rows) = replay.rows.as_ref().filter(|rows| !rows.is_named()) else { return };
    match given_up(outbox, &consumer, rows) {
        Ok((0, _)) => {}
        Ok((count, named)) => print::warning(format_args!(
            "consumer {consumer:?} will drop {} that a person has given up for it, such as {}; to have an event \
             handled, delete its row from the inbox first (docs/audit.md)",
            events(count),
            named.join(" ")
        )),
        // The replay itself needs no inbox.
        Err(error) => {
            print::warning(format_args!("cannot tell whether any of these events was given up: {error}"))
        }
    }
}

/// Returns how many of the `rows` were given up, and the names of the first.
fn given_up(outbox: &mut Outbox, consumer: &str, rows: &Rows) -> Result<(u64, Vec<String>)> {
    let mut inbox = ConsumerInbox::open(&outbox.config, consumer)?;
    let mut count = 0;
    let mut named = Vec::new();
    let mut rows = rows.iter().peekable();
    while rows.peek().is_some() {
        let events = listed(outbox, &Vec::from_iter(rows.by_ref().take(BATCH)))?;
        let reasons = inbox.reasons(events.iter().map(|event| event.event_id.clone()).collect())?;
        for event in events.iter().filter(|event| reasons.get(&event.event_id).is_some_and(Option::is_some)) {
            count += 1;
            named.extend((named.len() < NAMED_MAX).then(|| shell::row(event.id)));
        }
    }
    Ok((count, named))
}

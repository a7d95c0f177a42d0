//! When all is sent, an operator replays events into a new queue. A relay can send a late event in the right order by
//! luck, if it happens to poll between two commits. A replay sees all rows at once, so it shows every late event.

use amiquip::QueueDeclareOptions;

use crate::fleet::Fleet;
use crate::setting::{BY_SOURCE, OPERATOR, RACING_TYPES};
use crate::world::{World, with_channel};

const QUEUE: &str = "replayed";

/// Replays the events of the writers that append first and those of the source, unless they were purged. Returns their
/// event ids in the order of the queue.
pub fn run(world: &World, fleet: &Fleet<'_>) -> Vec<String> {
    let url = &world.broker_urls[0];
    let options = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
    with_channel(url, |channel| channel.queue_declare(QUEUE, options).map(drop)).expect("a queue");

    let mut words = vec!["replay", "--to", QUEUE, "--type", BY_SOURCE];
    words.extend(RACING_TYPES.iter().flat_map(|event_type| ["--type", event_type]));
    let output = fleet.command(OPERATOR, &words);
    assert_eq!(output.code, Some(0), "{output:?}");

    let event_ids = with_channel(url, |channel| {
        let mut event_ids = Vec::new();
        while let Some(message) = channel.basic_get(QUEUE, true)? {
            event_ids.push(message.delivery.properties.message_id().clone().unwrap_or_default());
        }
        Ok(event_ids)
    });
    event_ids.expect("the replayed messages")
}

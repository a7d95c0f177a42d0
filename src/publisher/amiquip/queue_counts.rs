//! Tells an empty quorum queue from a silent one. RabbitMQ waits 250 ms for such a queue's leader, and then reports no
//! messages and no consumers. So only the time of the answer shows whether the queue itself has answered.

use std::time::{Duration, Instant};

use amiquip::{Channel, Queue};

/// An answer that takes less than this, beyond the round trip, is the queue's own.
const OWN_ANSWER_MAX: Duration = Duration::from_millis(200);

/// A slow answer may also come from a busy broker, so the question is asked this many times.
const TRIES: usize = 20;

/// The round trip is the shortest of this many.
const ROUND_TRIPS: usize = 5;

/// The numbers that the broker reports of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct QueueCounts {
    /// This leaves out the messages that consumers hold unacknowledged.
    pub(crate) ready: u32,
    pub(crate) consumers: u32,
}

impl QueueCounts {
    /// Reads the broker's answer to a declare.
    pub(super) fn of(queue: &Queue<'_>) -> Option<Self> {
        Some(Self { ready: queue.declared_message_count()?, consumers: queue.declared_consumer_count()? })
    }
}

/// Returns the numbers of a queue's ready messages and of its consumers, or `None` if the broker only ever gives up
/// waiting for the queue.
pub(super) fn believable(channel: &Channel, queue: &str) -> amiquip::Result<Option<QueueCounts>> {
    let mut round_trip = Duration::ZERO;
    for attempt in 0..TRIES {
        if attempt == 1 {
            round_trip = shortest_round_trip(channel)?;
        }
        let started = Instant::now();
        let answer = channel.queue_declare_passive(queue)?;
        let counts = QueueCounts::of(&answer);
        let may_be_silent = counts == Some(QueueCounts { ready: 0, consumers: 0 });
        if !may_be_silent || started.elapsed() < round_trip + OWN_ANSWER_MAX {
            return Ok(counts);
        }
    }
    Ok(None)
}

fn shortest_round_trip(channel: &Channel) -> amiquip::Result<Duration> {
    let mut shortest = Duration::MAX;
    for _ in 0..ROUND_TRIPS {
        let started = Instant::now();
        // This request sets the prefetch limit that the channel already has, and involves no queue.
        channel.qos(0, 0, false)?;
        shortest = shortest.min(started.elapsed());
    }
    Ok(shortest)
}

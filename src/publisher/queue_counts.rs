//! Asks the broker how many ready messages and consumers each of a list of queues has. The questions are passive
//! declares, which take no message. A queue that does not answer delays the others only briefly, and does not
//! end the connection.

use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;

use super::amiquip::client::{ANSWER_LIMIT, Counted};
use super::amiquip::convert::{ACCESS_REFUSED, ChannelError, Closed, NOT_FOUND};
use super::preflight::no_queue;
use super::{QueueCounts, Session, non_latin};

/// The next queue is asked after this time, while the question stays open on a channel of its own.
const TURN_MAX: Duration = Duration::from_millis(500);

/// No further queue is asked after this time. Then the open questions get `LATE_ANSWER_MAX` more.
const REQUEST_PHASE_MAX: Duration = Duration::from_secs(25);
const LATE_ANSWER_MAX: Duration = Duration::from_secs(10);

/// What the broker has said about one queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum QueueState {
    Counted(QueueCounts),
    /// The broker does not know the queue, or its node is down. The text is the broker's.
    Missing(String),
    /// The user lacks the permission to ask.
    Forbidden,
    Silent,
    /// The question has failed for this other reason.
    Failed(String),
}

enum Question {
    Ended(QueueState),
    Open(Receiver<Counted>),
}

impl Session {
    /// Returns the state of each queue, in the given order. Call it before publishing, because during an alarm the
    /// broker stops answering a connection that has published.
    pub(crate) fn count_queues(&mut self, queues: &[String]) -> Vec<QueueState> {
        let began = Instant::now();
        let mut questions = Vec::new();
        for queue in queues {
            questions.push(match began.elapsed() < REQUEST_PHASE_MAX {
                true => self.request_counts(queue),
                false => Question::Ended(QueueState::Failed(format!(
                    "it was not asked for, because the queues before it took over {REQUEST_PHASE_MAX:?}"
                ))),
            });
        }

        let deadline = Instant::now() + LATE_ANSWER_MAX;
        let state = |question| match question {
            Question::Ended(state) => state,
            Question::Open(answer) => answer.recv_deadline(deadline).map_or(QueueState::Silent, state_of),
        };
        questions.into_iter().map(state).collect()
    }

    fn request_counts(&mut self, queue: &str) -> Question {
        // A name outside Latin-1 is asked for on a connection of its own, so its question cannot stay open.
        let is_latin = non_latin::is_latin(queue);
        let mut question = Question::Ended(QueueState::Silent);
        let result = self.request_about(queue, no_queue(queue), |client| {
            let answer = client.count_queue(queue)?;
            match answer.recv_timeout(if is_latin { TURN_MAX } else { ANSWER_LIMIT }) {
                Ok(counted) => question = Question::Ended(state_of(Ok(counted?))),
                Err(_) if is_latin => question = Question::Open(answer),
                Err(_) => {}
            }
            Ok(())
        });
        result.map_or_else(|closed| Question::Ended(state_of(Err(closed))), |()| question)
    }
}

fn state_of(counted: Counted) -> QueueState {
    match counted {
        Ok(Some(counts)) => QueueState::Counted(counts),
        Ok(None) => QueueState::Silent,
        Err(Closed::Channel(ChannelError { code: NOT_FOUND, text })) => QueueState::Missing(text),
        Err(Closed::Channel(ChannelError { code: ACCESS_REFUSED, .. })) => QueueState::Forbidden,
        Err(Closed::Channel(error)) => QueueState::Failed(error.to_string()),
        Err(Closed::Connection(why)) => QueueState::Failed(why),
    }
}

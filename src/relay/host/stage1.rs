//! Stage 1 publishes an event right after the application has committed it, so that the event need not wait for a poll.
//!
//! Stage 1 has its own thread, database session and broker connection, so a busy relay does not delay it. Calls that
//! come at the same time share one claim. If an earlier event holds a caller's event back, stage 1 sends that one too
//! (`held_keys.rs`).
//!
//! Stage 1 is only a shortcut: the relay later publishes every event that stage 1 did not. So nothing is lost when
//! stage 1 fails, is slow or dies, and the application never has to roll anything back.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, TrySendError, bounded};

use crate::clock;
use crate::config::Settings;
use crate::error::Result;
use crate::outbox::store::Store;

use super::answer::Answer;
use super::requests::{Request, Requests};
use super::thread::Thread;
use crate::relay::Stop;
use crate::relay::broker::Connector;
use crate::relay::concurrency::DrainMode;
use crate::relay::engine::Engine;
use crate::relay::report::LogScope;

/// At most this many calls wait for the thread. Further callers are told at once that their events are left to the
/// relay.
const REQUESTS_MAX: usize = 1024;

/// The idle thread wakes up this often. It then checks the broker connection, and marks as PUBLISHED any confirmed
/// events whose rows it could not update earlier.
const WAKE_UP: Duration = Duration::from_millis(500);

/// If the rows of confirmed events could not be marked PUBLISHED, the idle thread waits this long between two tries.
const PENDING_WRITE_PAUSE: Duration = Duration::from_secs(1);

/// Dropping the last handle waits at most this long for the thread to end.
const DROP_MAX: Duration = Duration::from_secs(1);

/// Stage 1 publishes the events that you have just committed, and returns the broker's answer. A
/// [`Relay`](crate::Relay), in this process or another, is the second stage, and later sends what stage 1 has missed.
///
/// ```no_run
/// use std::time::Duration;
/// use outboxd::{NewEvent, Relay, Settings, Stage1};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let database = "postgres://shop@localhost/shop";
/// let settings = Settings::builder(database, "amqp://shop@localhost").build()?; // keep the default min_age
/// let relay = Relay::with(settings.clone()).spawn()?;
/// let stage1 = Stage1::start_with(settings.clone())?;
///
/// let mut client = settings.connect()?;
/// let mut tx = client.transaction()?;
/// let event_id = outboxd::append(&mut tx, &NewEvent::new("order.paid").payload(r#"{"order":7}"#))?;
/// tx.commit()?;
/// println!("{:?}", stage1.publish_now(&[event_id], Duration::from_secs(2)));
///
/// // A shutdown needs no flush, because the next relay sends any event that stage 1 has missed.
/// drop(stage1);
/// relay.stop(Duration::from_secs(10));
/// # Ok(())
/// # }
/// ```
///
/// This handle is cheap to clone, and any number of threads may use it.
///
/// A relay's status, observers and counters leave out the events that stage 1 publishes or makes DEAD. An event that no
/// call has named (see [`Answer::HeldBack`]) gets no answer either, so only the log reports its failure.
/// `outboxd status` and the metrics of the backlog are read from the table, and so cover both stages.
///
/// One slow call delays the others by about a second at most. An event that is claimed together with a slow one keeps
/// its ordering key waiting for longer. In three cases all calls can time out, and the relay then sends their events:
/// * Two or more calls wait for a queue that confirms nothing, or one call with hundreds of such events. Stage 1 may
///   then send nothing else until `publish_timeout` has passed.
/// * The first event on a new broker connection goes to such a queue. Stage 1 then sends nothing else until
///   `publish_timeout` has passed.
/// * One call names tens of thousands of events. They are claimed before those of later calls.
///
/// Dropping the last handle ends stage 1, and waits at most a second for its thread.
#[derive(Debug, Clone)]
#[must_use = "dropping stage 1 stops its thread"]
pub struct Stage1 {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// The channel that carries the callers' requests to the thread. Dropping the last handle sets this to `None`,
    /// which closes the channel and so wakes the thread.
    requests: Option<Sender<Request>>,
    stop: Stop,
    thread: Thread,
}

impl Stage1 {
    /// Starts the thread of stage 1, and returns at once. The thread connects at the first call of `publish_now`, so
    /// that call takes some milliseconds longer.
    ///
    /// Give stage 1 the relay's settings. It does not wait for `min_age`, but learns from it which backlogs are the
    /// relay's.
    ///
    /// During an outage it tries the server again after 0.2 to 5 s, and until then answers every call at once with
    /// [`Answer::Left`]. After a missing grant, or another lasting error of the database, it pauses for `interval`.
    ///
    /// # Errors
    /// Fails if the operating system cannot start a thread.
    pub fn start_with(mut settings: Settings) -> Result<Self> {
        let (requests, inbox) = bounded(REQUESTS_MAX);
        let received = Requests::new(inbox, &settings);
        settings.min_age = Duration::ZERO;

        let stop = Stop::new();
        let stopped = stop.clone();
        let thread = Thread::start(
            "outboxd-stage1",
            move || serve(settings, received, &stopped),
            |reason| {
                log::error!("stage 1 panicked and has stopped, so only the relay publishes events: {reason}")
            },
        )?;
        Ok(Self { shared: Arc::new(Shared { requests: Some(requests), stop, thread }) })
    }

    /// Publishes the events with these event ids, whose transaction must be committed. Returns one answer for each id,
    /// in the same order, within `limit`. The call never fails: an event that is not published gets an answer that says
    /// why.
    ///
    /// The list may be empty or long, and may repeat an id. Events of one key are published in the order of their rows;
    /// if one key has more than `batch_rows` events, list their ids in that order, or some get [`Answer::HeldBack`].
    /// Choose as `limit` the time that the caller can spare: a second or two, since the event is safe without this
    /// call. At most 1,024 calls wait at a time, and further calls get [`Answer::Left`] at once. An event may still be
    /// sent after `limit` has passed.
    pub fn publish_now<T: AsRef<str>>(&self, event_ids: &[T], limit: Duration) -> Vec<Answer> {
        if event_ids.is_empty() {
            return Vec::new();
        }

        let until = clock::after(limit);
        let mut answers = HashMap::new();
        // Answers carry their index in `event_ids`, so an id that is named twice gets two answers.
        let (sender, receiver) = bounded(event_ids.len());
        let ids = event_ids.iter().map(|id| id.as_ref().to_owned()).collect();
        let request = Request { event_ids: ids, answers: sender, until };
        let sent = self.shared.requests.as_ref().map(|requests| requests.try_send(request));
        if let Some(Ok(())) = sent {
            let received = std::iter::from_fn(|| receiver.recv_deadline(until).ok());
            answers.extend(received.take(event_ids.len()));
        }

        let why = match sent {
            Some(Err(TrySendError::Full(_))) => "stage 1 is busy".into(),
            Some(Ok(())) if Instant::now() >= until => format!("no answer within {limit:?}"),
            _ => "stage 1 has ended".into(),
        };
        let answer = |index| answers.remove(&index).unwrap_or_else(|| Answer::Left(why.clone()));
        (0..event_ids.len()).map(answer).collect()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.stop.request();
        // Closing the channel wakes the thread if it is waiting for requests.
        self.requests = None;
        // A thread that is still waiting for a server ends later by itself, because all its waits have deadlines.
        self.thread.ends_within(DROP_MAX);
    }
}

fn serve(config: Settings, mut requests: Requests, stop: &Stop) {
    let mut engine = Engine::new(config);
    engine.report.logs = LogScope::Outages;
    let mut try_at = Instant::now();
    let mut write_at = Instant::now();
    while !stop.requested() {
        if !requests.wait(WAKE_UP) {
            // Use the idle time to mark as PUBLISHED the confirmed events whose rows could not be updated earlier.
            // Otherwise the relay would publish those events again.
            if engine.has_pending_confirms() && Instant::now() >= write_at.max(try_at) {
                write_at = clock::after(PENDING_WRITE_PAUSE);
                if let Err(error) = engine.write_pending(stop) {
                    engine.report.record_result(Some(error));
                    try_at = next_try(&engine);
                }
            }
            engine.maintain_broker();
            engine.report.idle();
            continue;
        }
        publish(&mut engine, &mut requests, &mut try_at, stop);
    }

    if let Err(error) = engine.write_pending(stop) {
        engine.report.record_result(Some(error));
    }
    engine.close();
}

/// Runs a tick for the waiting requests and held keys. Before `try_at`, it only answers that there is an outage.
pub(in crate::relay) fn publish<T: Store, B: Connector>(
    engine: &mut Engine<T, B>,
    requests: &mut Requests,
    try_at: &mut Instant,
    stop: &Stop,
) {
    if clock::now() >= *try_at {
        let tick = engine.tick(requests, DrainMode::OnRequest, stop);
        if tick.more {
            return;
        }
        *try_at = next_try(engine);
    }
    match engine.report.health.outage() {
        Some(trouble) => requests.leave_to_relay(trouble.error.to_string()),
        None => requests.finish(&Answer::HeldBack),
    }
}

/// Returns when the servers may be tried again. During an outage that is only after a pause, and not for every caller.
fn next_try<T: Store, B: Connector>(engine: &Engine<T, B>) -> Instant {
    clock::after(engine.report.health.retry_after(engine.config.interval).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use crossbeam_channel::unbounded;

    use super::*;
    use crate::testing::simulated::set_clock;

    /// Returns a function that makes one call of stage 1, and returns the answer if there is one. A tick connects to
    /// the broker first, so it never reaches the database.
    fn caller(broker: &TcpListener, stop: Stop) -> impl FnMut() -> Option<Answer> + use<> {
        let amqp_url = format!("amqp://{}", broker.local_addr().unwrap());
        let settings = Settings::builder("postgres://u@127.0.0.1:1/d", &amqp_url).build().unwrap();
        let (calls, inbox) = unbounded();
        let mut requests = Requests::new(inbox, &settings);
        let (mut engine, mut try_at) = (Engine::new(settings), clock::now());
        move || {
            let (answers, answered) = unbounded();
            let until = clock::after(Duration::MAX);
            assert!(calls.send(Request { event_ids: vec!["e".into()], answers, until }).is_ok());
            assert!(requests.wait(Duration::ZERO));
            publish(&mut engine, &mut requests, &mut try_at, &stop);
            answered.try_recv().ok().map(|(_, answer)| answer)
        }
    }

    #[test]
    fn calls_during_an_outage_are_answered_without_a_connection_attempt_until_the_pause_is_over() {
        set_clock(Some(Instant::now()));
        let broker = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut call = caller(&broker, Stop::new());
        let (accepted, attempts) = unbounded();
        // This broker counts each connection, and then closes it.
        thread::spawn(move || broker.incoming().take(2).try_for_each(|_connection| accepted.send(())));
        for (seconds_later, expected) in [(0, 1), (0, 1), (5, 2)] {
            set_clock(Some(clock::after(Duration::from_secs(seconds_later))));
            let answer = call();
            assert!(matches!(&answer, Some(Answer::Left(reason)) if reason.contains("broker")), "{answer:?}");
            assert_eq!(attempts.len(), expected);
        }
    }

    /// Here a stop ends the tick. A migration that waits for a claim's locks does the same.
    #[test]
    fn a_caller_gets_an_answer_if_a_tick_ends_early_without_an_outage() {
        let (silent_broker, stop) = (TcpListener::bind("127.0.0.1:0").unwrap(), Stop::new());
        stop.request();
        assert_eq!(caller(&silent_broker, stop)(), Some(Answer::HeldBack));
    }
}

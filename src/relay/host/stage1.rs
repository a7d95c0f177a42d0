//! Stage 1: publishing at once what an application has just committed, so that the relay need not come to it.
//!
//! It has a thread, a database session and a broker connection of its own, so a drain does not delay it. Callers that
//! come at the same time share a claim. Whatever it leaves is the relay's: nothing is lost when it fails, is slow, or
//! dies, and nothing that it says is a reason to roll anything back.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, TrySendError, bounded};

use crate::clock;
use crate::config::Config;
use crate::config::Settings;
use crate::error::Result;

use super::requests::{Request, Requests};
use super::thread::Thread;
use crate::relay::Stop;
use crate::relay::concurrency::DrainMode;
use crate::relay::engine::Engine;
use crate::relay::report::Logs;

/// Most requests that wait for the thread. Beyond, callers are told that their events are left to the relay.
const REQUESTS_MAX: usize = 1024;

/// How often the idle thread looks whether it is to end.
const PATROL: Duration = Duration::from_millis(500);

/// Between two tries to write confirms that came too late for their claims, or which the table refuses.
const LATE_AGAIN: Duration = Duration::from_secs(1);

/// How long the drop of the last handle waits for the thread.
const DROP_MAX: Duration = Duration::from_secs(1);

/// What became of an event that was to be published at once.
///
/// Only [`Answer::Published`] and [`Answer::AlreadyPublished`] say that the broker has it. None of the others is an
/// error of the caller's transaction, which is committed: there is nothing to roll back and nothing to try again. The
/// relay goes on with the event where it is due.
///
/// | answer | the event | what a caller does |
/// |---|---|---|
/// | `Published`, `AlreadyPublished` | the broker has it | nothing |
/// | `BeingSent`, `HeldBack`, `NotDue`, `Left`, `Unknown` | is sent later | nothing; count them, if you like |
/// | `Refused` | is tried again after its back-off, or is dead | tells the operator: a queue or a route is missing |
/// | `Finished` | is over; never sent, or dead | nothing, or tells the operator |
/// | `NotFound` | is not there | looks for a bug: it asked before the commit, or at another table |
/// | `PublishedOrNotFound` | is not there, and `retention` is zero | nothing, if it asked after the commit |
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer {
    /// The broker has confirmed it. That is written into its row right after this; should the process die in between,
    /// it is sent once more.
    Published,
    /// It was published before.
    AlreadyPublished,
    /// The broker refused it, or its route does; why. It is FAILED, or DEAD.
    Refused(String),
    /// It was sent, and no confirm came; why. It may have arrived, and is sent again.
    Unknown(String),
    /// An earlier event of its key has not gone through, or not soon enough: of a key, a call sends what goes through
    /// within about a second, and no more than `batch_rows`.
    HeldBack,
    /// Its `available_at` is to come.
    NotDue,
    /// Another relay, or another caller's claim, has it; or someone else has locked its row.
    BeingSent,
    /// It is over: DEAD, EXPIRED or SKIPPED, which is what this says.
    Finished(String),
    /// The outbox holds no such event: its transaction is not committed, or was rolled back, or it was purged.
    NotFound,
    /// It was not sent, or not in time; why. The relay sends it.
    Left(String),
    /// Takes the place of `NotFound` where `retention` is zero. A published event leaves no row then, so it cannot be told
    /// from one that was never committed.
    PublishedOrNotFound,
}

/// A handle on stage 1. Cheap to clone, for any number of threads.
///
/// The last one dropped ends it, and waits a second for its thread at most.
#[derive(Debug, Clone)]
pub struct Stage1 {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// None while it ends.
    requests: Option<Sender<Request>>,
    stop: Stop,
    thread: Thread,
}

impl Stage1 {
    /// Starts the thread, and returns at once. It opens its sessions when it is first asked for something, so the first
    /// call takes some milliseconds more.
    ///
    /// `min_age` does not matter here: what is asked for is meant to be sent now. While a server is in trouble it is tried
    /// again after 0.2 to 5 s, and callers in between are told at once.
    ///
    /// # Errors
    /// The operating system gives no thread.
    pub fn start(config: Config) -> Result<Self> {
        Self::start_with(config.into())
    }

    /// The same, with the options of a [`Builder`](crate::config::Builder).
    ///
    /// # Errors
    /// The operating system gives no thread.
    pub fn start_with(mut config: Settings) -> Result<Self> {
        config.min_age = Duration::ZERO;
        let (requests, inbox) = bounded(REQUESTS_MAX);
        let absent = if config.deletes_confirmed() { Answer::PublishedOrNotFound } else { Answer::NotFound };
        let stop = Stop::new();
        let stopped = stop.clone();
        let thread = Thread::start(
            "outboxd-stage1",
            move || serve(config, Requests::new(inbox, absent), &stopped),
            |reason| log::error!("stage 1 ended by a panic, and leaves all events to the relay: {reason}"),
        )?;
        Ok(Self { shared: Arc::new(Shared { requests: Some(requests), stop, thread }) })
    }

    /// Publishes these events, by their event ids, now that their transaction is committed; one answer for each, in
    /// their order, within `limit`, however short or long. Never fails: what is not published is told and left to the
    /// relay.
    ///
    /// Any number of ids, one of them also twice; none cost nothing. Events of one key leave in the order of their rows;
    /// when there are more of them than `batch_rows`, name them in that order, or some are held back. Blocks for `limit` at
    /// most, which is what the caller can spare: a second or two, since the event is safe without it. At most 1,024 calls
    /// wait at a time; beyond, their events are [`Answer::Left`] at once. Once the time is over an event may still be sent:
    /// the call is not undone.
    pub fn publish_now<T: AsRef<str>>(&self, event_ids: &[T], limit: Duration) -> Vec<Answer> {
        if event_ids.is_empty() {
            return Vec::new();
        }
        let until = clock::after(limit);
        let mut answers = HashMap::new();
        // One event asked for twice has two places.
        let (answer, answered) = bounded(event_ids.len());
        let ids = event_ids.iter().map(|it| it.as_ref().to_owned()).collect();
        let request = Request { event_ids: ids, answers: answer, until };
        let sent = self.shared.requests.as_ref().map(|it| it.try_send(request));
        if let Some(Ok(())) = sent {
            let received = std::iter::from_fn(|| answered.recv_deadline(until).ok());
            answers.extend(received.take(event_ids.len()));
        }
        let why = match sent {
            Some(Err(TrySendError::Full(_))) => "stage 1 is busy".into(),
            Some(Ok(())) if Instant::now() >= until => format!("no answer within {limit:?}"),
            _ => "stage 1 has ended".into(),
        };
        let answer = |place| answers.remove(&place).unwrap_or_else(|| Answer::Left(why.clone()));
        (0..event_ids.len()).map(answer).collect()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.stop.request();
        // That wakes it.
        self.requests = None;
        // One that waits for a server ends by itself; its sessions have deadlines.
        self.thread.ends_within(DROP_MAX);
    }
}

fn serve(config: Settings, mut requests: Requests, stop: &Stop) {
    let mut engine = Engine::new(config);
    engine.report.logs = Logs::Trouble;
    // A server in trouble is not tried again for each caller.
    let next_try =
        |it: &Engine| clock::after(it.report.health.retry_after(it.config.interval).unwrap_or_default());
    let (mut try_at, mut write_at) = (Instant::now(), Instant::now());
    while !stop.requested() {
        if !requests.wait(PATROL) {
            // Or the relay would send again what is confirmed.
            if engine.has_pending_confirms() && Instant::now() >= write_at.max(try_at) {
                write_at = clock::after(LATE_AGAIN);
                if let Err(error) = engine.write_pending(stop) {
                    engine.report.tried(Some(error));
                    try_at = next_try(&engine);
                }
            }
            engine.maintain_broker();
            engine.report.idle();
            continue;
        }
        if Instant::now() >= try_at {
            if engine.tick(&mut requests, DrainMode::OnRequest, stop).more {
                continue;
            }
            try_at = next_try(&engine);
        }
        requests.finish(&match engine.report.health.trouble() {
            Some(trouble) => Answer::Left(trouble.error.to_string()),
            None => Answer::HeldBack,
        });
    }
    if let Err(error) = engine.write_pending(stop) {
        engine.report.tried(Some(error));
    }
    engine.close();
}

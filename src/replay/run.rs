//! Runs a replay. It first takes the lock that keeps other replays from the queue. Then it fetches many rows at once,
//! sends them window by window, and waits for each window's confirms. It saves the checkpoint about once a second.

use std::collections::HashSet;
use std::iter::repeat_with;
use std::thread;
use std::time::{Duration, Instant};

use super::start::{Start, refuse_period_before_since};
use super::window::{ReplayOutcome, ReplayWindow};
use super::{Replay, Replayed, Rows, Stopped};
use crate::config::OnDead;
use crate::config::Settings;
use crate::error::{Error, Kind, Result, Server};
use crate::event::{Outcome, Reason, Row, real_key};
use crate::message::SHORT_STRING_MAX;
use crate::outbox::operate::checkpoint::{Checkpoint, CheckpointStore, RENEWAL};
use crate::outbox::operate::listed;
use crate::outbox::operate::named::rows_of;
use crate::outbox::operate::published::{self, Span};
use crate::outbox::{Filter, Outbox, Reference, Status};
use crate::publisher::{self, CLOSE_MAX, Job, JobId, JobResult, NodeOrder, QueueCounts, Session, State};

/// If the replay has a list of row ids, it looks them up in batches of this size.
const ROWS_AT_ONCE: usize = 900;

/// The result names at most this many events for each reason for which it has left some.
const ROWS_SHOWN: usize = 10;

/// A checkpoint stores at most this many ordering keys that are blocked by a refused event.
const HELD_KEYS_MAX: usize = 1_000;

/// The wait before nacked events are sent again.
const NACK_PAUSE: Duration = Duration::from_millis(200);

/// A RabbitMQ stream updates its length only every five seconds. So the replay waits this long and checks the length
/// again before it reports dropped messages.
const STREAM_LAG: Duration = Duration::from_secs(7);

/// With a rate limit, a window holds only the events for about this many seconds, so that they are not sent in bursts.
const BURST_SECONDS: f64 = 0.1;

/// The checkpoint is saved at this interval, and when the replay stops. A replay that is killed repeats what it has
/// sent since then. Saving takes four round trips, so with a distant database, saving after each window would take
/// most of the time.
const SAVE_EVERY: Duration = Duration::from_secs(1);

const NEEDS_WRITE_PERMISSION: &str = "the broker's user needs the write permission on amq.default";

struct ReplayRun<'a> {
    replay: &'a Replay,
    config: &'a Settings,
    should_continue: &'a mut dyn FnMut(&Replayed) -> bool,
    session: Session,
    store: CheckpointStore,
    checkpoint: Checkpoint,
    /// The time at which the first window began that the stored checkpoint does not cover.
    unsaved_since: Option<Instant>,
    /// The queue's numbers of ready messages and of consumers when they were last read.
    seen_counts: Option<QueueCounts>,
    /// The number of events that had been sent when `seen_counts` was read.
    sent_when_seen: u64,
    /// The number of events that were read from the outbox.
    fetched: u64,
    /// The earliest time at which the rate limit allows the next window to be sent.
    next_window: Instant,
    /// The number of batches that were handed to the broker connection. Each job id includes this number, so that a
    /// resent event gets a new job id.
    waves: u64,
    replayed: Replayed,
}

pub(super) fn run(
    replay: &Replay,
    mut outbox: Outbox,
    should_continue: &mut dyn FnMut(&Replayed) -> bool,
) -> Result<Replayed> {
    let config = &*outbox.config.clone();
    let vhost = publisher::vhost(config.amqp_url.expose());
    let selection = selection(replay)?;
    if let Some(queue) = config.queue(&replay.queue) {
        refuse_period_before_since(replay, queue, outbox.now()?)?;
    }
    let mut store = CheckpointStore::new(outbox, vhost, replay.queue.clone(), selection);
    let mut session = open(config, NodeOrder::Random)?;
    if !replay.dry_run && !store.lock()? {
        session.close(CLOSE_MAX);
        return Ok(Replayed { stopped: Some(Stopped::AnotherReplay), ..Replayed::default() });
    }

    let stored = store.load()?;
    let stored = if replay.restart { None } else { stored };
    let fresh = span(replay, &mut store.outbox)?;
    let counts = session.queue_counts(&replay.queue)?.or_else(|why| no_queue(&mut store, replay, &why))?;
    let resumed =
        stored.as_ref().map(|checkpoint| Duration::from_secs((fresh.began - checkpoint.span.began) as u64));
    let depth = counts.map(|counts| counts.ready);
    let Start { checkpoint, objection } = Start::new(replay, stored, fresh, depth);

    let Checkpoint { span, refused, held_back, .. } = checkpoint;
    let postponed = replay.rows.iter().flat_map(Rows::iter).filter(|row| *row > span.last).count() as u64;
    let replayed =
        Replayed { postponed, refused, held_back, resumed, resumed_after: span.after, ..Replayed::default() };
    let mut run = ReplayRun {
        replay,
        config,
        should_continue,
        session,
        store,
        checkpoint,
        unsaved_since: None,
        seen_counts: counts,
        sent_when_seen: 0,
        fetched: 0,
        next_window: Instant::now(),
        waves: 0,
        replayed,
    };

    let reached_end = run.all(objection);
    // The queue may have been purged or replaced since the interruption, so only its messages account for events.
    run.replayed.unaccounted = run.replayed.skipped.saturating_sub(depth.unwrap_or(0).into());
    let is_spent = reached_end == Ok(true) || run.were_all_rejected(&reached_end);
    let stored = if is_spent { run.store.delete() } else { run.save() };
    run.session.close(CLOSE_MAX);
    reached_end.and(stored).map(|()| run.replayed)
}

/// Connects to the broker with a single channel, so that the `window` setting, which applies per channel, is also the
/// size of the replay's window.
fn open(config: &Settings, order: NodeOrder) -> Result<Session> {
    Session::open_in(&Settings { workers: 1, ..config.clone() }, order)
}

/// Validates the queue name and the rate, and returns the name under which this replay stores its checkpoint.
fn selection(replay: &Replay) -> Result<String> {
    let Replay { queue, filter, rows, rate, overtaken, .. } = replay;
    // Line breaks are rejected because RabbitMQ strips them when it looks up a queue, but not when it routes a message.
    if queue.is_empty() || queue.len() > SHORT_STRING_MAX || queue.contains(['\0', '\r', '\n']) {
        let what = format!(
            "the queue's name must have 1 to {SHORT_STRING_MAX} bytes, and contain no NUL or line break"
        );
        return Err(Error::new(Kind::Invalid, what));
    }
    if rate.is_some_and(|rate| !(0.001..).contains(&rate)) {
        return Err(Error::new(Kind::Invalid, "the rate must be at least 0.001 events a second"));
    }
    let mut selection = match rows {
        Some(rows) => rows.selection(filter),
        None => filter.selection([]),
    };
    // A checkpoint moves past the events that are left, so only a replay that leaves the same keys may resume it.
    if overtaken.count > 0 {
        let keys = overtaken.named.iter().flat_map(|key| key.bytes().chain([0]));
        selection += &format!(" leaving {} {}", overtaken.count, Filter::default().selection(keys));
    }
    Ok(if replay.no_deadline { selection + " no-deadline" } else { selection })
}

/// Returns the error for a missing queue. It also deletes the queue's checkpoints, because the messages that they
/// record as sent were lost with the queue.
fn no_queue<T>(store: &mut CheckpointStore, Replay { queue, .. }: &Replay, why: &str) -> Result<T> {
    store.forget_queue()?;
    let remedy =
        "check the queue's name, or have the consumer declare it; the next replay starts from the beginning";
    Err(Error::new(Kind::Configuration, format!("replaying to queue {queue:?} failed: {why}"))
        .with_remedy(remedy))
}

/// Returns the range of rows that a new replay covers. The last row is fixed now, so that the replay ends even if the
/// table keeps growing.
fn span(replay: &Replay, outbox: &mut Outbox) -> Result<Span> {
    let last = match &replay.rows {
        Some(rows) => rows.iter().next_back(),
        None => published::id_range(outbox)?.map(|range| *range.end()),
    };
    Ok(Span { began: outbox.now()?, after: None, last: last.unwrap_or(i64::MIN) })
}

/// Returns the filters to walk through: the replay's own filter, or one filter for each batch of row ids if the replay
/// has a list of rows.
fn filters(replay: &Replay) -> impl Iterator<Item = Filter> {
    let mut rows = replay.rows.iter().flat_map(Rows::iter).map(Reference::Row);
    let batches = repeat_with(move || rows.by_ref().take(ROWS_AT_ONCE).collect::<Vec<_>>())
        .take_while(|batch| !batch.is_empty());
    let own_filter = replay.rows.is_none().then(|| replay.filter.clone());
    batches.map(|events| Filter { events, ..replay.filter.clone() }).chain(own_filter)
}

/// Counts the `events` that have no PUBLISHED row.
fn count_gone(outbox: &mut Outbox, events: &[Reference]) -> Result<u64> {
    let rows = rows_of(outbox, events)?;
    let mut published = listed(outbox, &rows.concat())?;
    published.retain(|event| event.status == Status::Published.name());
    let published: HashSet<_> = published.iter().map(|event| event.id).collect();
    Ok(rows.iter().filter(|rows| !rows.iter().any(|row| published.contains(row))).count() as u64)
}

impl ReplayRun<'_> {
    fn is_stopped(&self) -> bool {
        self.replayed.stopped.is_some_and(|why| why == Stopped::Asked || !self.replay.dry_run)
    }

    /// Sends the events after the checkpoint, and counts those before it as skipped. Returns whether the replay reached
    /// its end.
    fn all(&mut self, objection: Option<Stopped>) -> Result<bool> {
        let span = self.checkpoint.span;
        let mut expected = 0;
        let mut overtaken_before = 0;
        let at_start = self.seen_counts;
        // The search for a list of rows finds all that are not gone, unless a filter leaves out more.
        let is_plain_list = self.replay.rows.is_some() && self.replay.filter.is_empty();
        for filter in filters(self.replay) {
            if !is_plain_list {
                expected += count_gone(&mut self.store.outbox, &filter.events)?;
            }
            let mut cursor = published::walk(&mut self.store.outbox, &filter, Span { after: None, ..span })?;
            while let Some(mut rows) = cursor.next(&mut self.store.outbox)? {
                // A table without a primary key may repeat an id, and one fetch finds all rows of that id.
                rows.dedup();
                expected += rows.len() as u64;
                let (skipped, rows) = rows.split_at(rows.partition_point(|row| Some(*row) <= span.after));
                let overtaken = self.count_overtaken(skipped)?;
                overtaken_before += overtaken;
                self.replayed.overtaken += overtaken;
                self.replayed.skipped += skipped.len() as u64 - overtaken;
                // A queue that is not empty stops the replay only if there are events to send.
                if objection.is_some() && !rows.is_empty() {
                    self.replayed.stopped = objection;
                }
                if self.is_stopped() || !self.page(rows)? {
                    return Ok(false);
                }
            }
        }

        if is_plain_list {
            expected = self.replay.rows.iter().flat_map(Rows::iter).count() as u64 - self.replayed.postponed;
        }
        self.replayed.gone = expected.saturating_sub(self.replayed.skipped + overtaken_before + self.fetched);

        if self.replayed.dropped > 0 {
            self.pause_until(Instant::now() + STREAM_LAG)?;
            let with_all = at_start.map(|counts| QueueCounts {
                ready: counts.ready.saturating_add(self.replayed.sent as u32),
                consumers: 0,
            });
            if self.session.queue_counts(&self.replay.queue) == Ok(Ok(with_all)) {
                self.replayed.dropped = 0;
            }
        }
        Ok(true)
    }

    /// Counts the rows before the checkpoint that the interrupted run has left because of their keys.
    fn count_overtaken(&mut self, rows: &[i64]) -> Result<u64> {
        let overtaken = &self.replay.overtaken;
        if overtaken.count == 0 {
            return Ok(0);
        }
        let events = listed(&mut self.store.outbox, rows)?;
        let keys = events.iter().filter_map(|event| real_key(event.ordering_key.as_ref()));
        Ok(keys.filter(|key| overtaken.may_include(key)).count().min(rows.len()) as u64)
    }

    /// Returns whether the broker rejected every message of a new replay, so that its checkpoint can be deleted. A lost
    /// connection does not count, because messages may then have arrived without a confirm.
    fn were_all_rejected(&self, ended: &Result<bool>) -> bool {
        let is_turned_away = match ended {
            Ok(_) => self.replayed.stopped == Some(Stopped::QueueFull),
            Err(error) => error.kind() == Kind::Denied(Server::Broker),
        };
        is_turned_away && self.replayed.sent == 0 && self.replayed.resumed.is_none()
    }

    /// Sends these rows. Returns whether the replay should continue.
    fn page(&mut self, mut rows: &[i64]) -> Result<bool> {
        self.keep_up()?;
        // One question fetches several windows, as far as the rate allows them in the next second.
        let rows_max = (self.rate() as usize).max(1);
        let mut rows_ahead = rows_max;
        while !rows.is_empty() {
            // The pause comes before the first question, whose transaction would otherwise stay open in it.
            self.pause_until(self.next_window)?;
            let (offered, _) = rows.split_at(rows_ahead.min(rows.len()));
            let (taken, batches) =
                published::by_size(&mut self.store.outbox, offered, self.config.window_bytes)?;
            (_, rows) = rows.split_at(taken);
            // The server looks up each offered row, even if only a few large rows fit. So the next offer shrinks too.
            rows_ahead = rows_max.min(2 * taken);
            for batch in batches {
                self.pause_until(self.next_window)?;
                let events = self.fetch(&batch)?;
                if !self.windows(events)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Returns how many events the replay may send in a second. A dry run has no limit.
    fn rate(&self) -> f64 {
        self.replay.rate.filter(|_| !self.replay.dry_run).unwrap_or(f64::INFINITY)
    }

    /// Sends events that have just been fetched, window by window. Returns whether the replay should continue.
    fn windows(&mut self, events: Vec<Row>) -> Result<bool> {
        let fetched = Instant::now();
        let window_rows = self.config.window.min((self.rate() * BURST_SECONDS) as usize).max(1);
        let mut events = events.into_iter();
        while events.len() > 0 && !self.is_stopped() {
            self.pause_until(self.next_window)?;
            let began = Instant::now();
            let sent_before = self.replayed.sent;
            self.window(ReplayWindow::new(events.by_ref().take(window_rows), fetched))?;
            let sent = self.replayed.sent - sent_before;
            self.next_window = began + Duration::from_secs_f64(sent as f64 / self.rate());
        }
        Ok(!self.is_stopped())
    }

    fn fetch(&mut self, rows: &[i64]) -> Result<Vec<Row>> {
        if self.fetched == 0 {
            // Save a checkpoint before the first message is sent. If this run dies, the next run then resumes it,
            // instead of refusing a queue that is no longer empty.
            self.store.save(&self.checkpoint)?;
            if self.replay.dry_run {
                self.require_write_permission()?;
            }
        }
        let events = published::fetch(&mut self.store.outbox, rows)?;
        self.fetched += events.len() as u64;
        Ok(events)
    }

    fn window(&mut self, mut window: ReplayWindow) -> Result<()> {
        let began = Instant::now();
        let mut sent = self.send(&mut window);
        if sent.as_ref().is_err_and(|error| error.kind() == Kind::Unavailable(Server::Broker))
            && !matches!(self.session.state(), State::Blocked { .. })
        {
            // During a long replay, a login token may expire or a node may restart. So each window may reconnect once.
            let order = NodeOrder::Last(self.session.connected_to.node.clone());
            sent = open(self.config, order).and_then(|session| {
                self.session = session;
                self.send(&mut window)
            });
        }

        let counted = self.count(window);
        self.unsaved_since.get_or_insert(began);
        if !(self.should_continue)(&self.replayed) {
            self.replayed.stopped = Some(Stopped::Asked);
        }
        sent.and(counted)
    }

    /// Saves the checkpoint, unless the stored one is up to date.
    fn save(&mut self) -> Result<()> {
        match self.unsaved_since.take() {
            Some(_) => self.store.save(&self.checkpoint),
            None => Ok(()),
        }
    }

    /// Saves the checkpoint and renews the lock, each if it is due. Every wait of the replay calls this.
    fn keep_up(&mut self) -> Result<()> {
        if self.unsaved_since.is_some_and(|since| since.elapsed() >= SAVE_EVERY) {
            self.save()?;
        }
        self.store.keep_lock(RENEWAL)
    }

    /// Fails if the broker would refuse the replay's messages, which a dry run does not send.
    fn require_write_permission(&mut self) -> Result<()> {
        let Some(why) = self.session.write_denial("")? else { return Ok(()) };
        let what = format!("replaying to queue {:?} would fail: {why}", self.replay.queue);
        Err(Error::new(Kind::Denied(Server::Broker), what).with_remedy(NEEDS_WRITE_PERMISSION))
    }

    /// Sends the window's events until each has an outcome. Stops early if the broker sends only nacks for
    /// `publish_timeout`.
    fn send(&mut self, window: &mut ReplayWindow) -> Result<()> {
        let mut last_progress = Instant::now();
        loop {
            self.keep_up()?;
            let outdated = window.outdated();
            if !outdated.is_empty() {
                let events = published::fetch(&mut self.store.outbox, &outdated)?;
                self.fetched -= outdated.len().saturating_sub(events.len()) as u64;
                window.refresh(events);
            }

            let ready = window.ready(self.replay, self.config, &self.checkpoint.held_keys);
            let count = ready.len();
            if count == 0 {
                return if self.replay.dry_run { Ok(()) } else { self.count_dropped() };
            }
            if self.replay.dry_run {
                self.replayed.sent += count as u64;
                for (position, _) in &ready {
                    window.decide(*position, ReplayOutcome::Sent);
                }
                continue;
            }

            self.waves += 1;
            let job = |(position, message)| Job::new(JobId { claim: self.waves, row: position }, message);
            self.session.send(ready.into_iter().map(job).collect());
            let mut nacks = 0;
            for _ in 0..count {
                match self.receive()? {
                    (position, Some(outcome)) => {
                        self.replayed.sent += u64::from(outcome == ReplayOutcome::Sent);
                        window.decide(position, outcome);
                        last_progress = Instant::now();
                    }
                    (_, None) => nacks += 1,
                }
            }

            if last_progress.elapsed() > self.config.publish_timeout {
                self.replayed.stopped = Some(Stopped::QueueFull);
                return Ok(());
            }
            if nacks > 0 {
                self.pause_until(Instant::now() + NACK_PAUSE)?;
            }
        }
    }

    /// Compares the queue's length with the number of events sent, to count dropped messages. A queue that overflows
    /// with `drop-head` still confirms every message, so only its length shows the loss.
    fn count_dropped(&mut self) -> Result<()> {
        let Some(before) = self.seen_counts else { return Ok(()) };
        let counts = self.session.queue_counts(&self.replay.queue)?;
        let counts = counts.or_else(|why| no_queue(&mut self.store, self.replay, &why))?;
        let Some(now) = counts else { return Ok(()) };

        let expected = u64::from(before.ready) + self.replayed.sent - self.sent_when_seen;
        let left = expected.saturating_sub(now.ready.into());
        if now.consumers == 0 && before.consumers == 0 {
            self.replayed.dropped += left;
        } else if now.ready > 0 || before.ready > 0 {
            self.replayed.maybe_dropped += left;
        }
        self.seen_counts = counts;
        self.sent_when_seen = self.replayed.sent;
        Ok(())
    }

    /// Waits for the broker's next answer, and returns the event's position and its outcome, which is `None` if the
    /// event must be sent again, as after a nack. A failure that would hit all other events too is returned as an
    /// error.
    fn receive(&mut self) -> Result<(i64, Option<ReplayOutcome>)> {
        // This loop needs no deadline, because the publisher itself times out when a confirm does not arrive.
        let (id, outcome) = loop {
            self.keep_up()?;
            if let Some(JobResult::Outcome(id, outcome)) = self.session.receive(Instant::now() + RENEWAL) {
                break (id, outcome);
            }
            self.check_broker()?;
        };

        let queue = &self.replay.queue;
        let failed =
            |kind, why: &str| Error::new(kind, format!("replaying to queue {queue:?} failed: {why}"));
        let outcome = match outcome {
            Outcome::Confirmed(_) => Some(ReplayOutcome::Sent),
            Outcome::Nacked { .. } => None,
            Outcome::Refused(Reason::Unroutable, _) => {
                no_queue(&mut self.store, self.replay, "the queue is gone")?
            }
            Outcome::Refused(Reason::Denied, why) => {
                return Err(failed(Kind::Denied(Server::Broker), &why).with_remedy(NEEDS_WRITE_PERMISSION));
            }
            Outcome::Refused(_, why) | Outcome::Invalid(why) => Some(ReplayOutcome::Refused(why)),
            Outcome::Unknown { why, .. } => {
                return Err(failed(Kind::Unavailable(Server::Broker), &why.text()));
            }
            Outcome::Expired | Outcome::Unsent => {
                self.check_broker()?;
                None
            }
        };
        Ok((id.row, outcome))
    }

    fn check_broker(&mut self) -> Result<()> {
        match self.session.state() {
            State::Lost(why) => Err(publisher::lost(why)),
            State::Blocked { since, reason } if since.elapsed() > self.config.publish_timeout => {
                Err(publisher::blocked(reason))
            }
            State::Open | State::Blocked { .. } => Ok(()),
        }
    }

    /// Counts the outcomes of the window's events and moves the checkpoint past them, up to the first event that has no
    /// outcome yet.
    fn count(&mut self, window: ReplayWindow) -> Result<()> {
        let Self { checkpoint, replayed, config, .. } = self;
        for (event, outcome) in window.finished() {
            match outcome {
                ReplayOutcome::Sent => {}
                ReplayOutcome::Expired => replayed.expired += 1,
                ReplayOutcome::ForAnotherQueue => replayed.other += 1,
                ReplayOutcome::ForOtherConsumers => {
                    replayed.for_others += 1;
                    if replayed.for_others_rows.len() < ROWS_SHOWN {
                        replayed.for_others_rows.push(event.id);
                    }
                }
                ReplayOutcome::Secret => {
                    replayed.erased += 1;
                    if replayed.erased_rows.len() < ROWS_SHOWN {
                        replayed.erased_rows.push(event.id);
                    }
                }
                ReplayOutcome::Overtaken => replayed.overtaken += 1,
                ReplayOutcome::HeldBack => replayed.held_back += 1,
                ReplayOutcome::Refused(why) => {
                    let blocks_key = config.on_dead == OnDead::Block;
                    let key = if blocks_key { real_key(event.ordering_key.as_ref()).cloned() } else { None };
                    if key.is_some() && checkpoint.held_keys.len() >= HELD_KEYS_MAX {
                        let what = format!(
                            "more than {HELD_KEYS_MAX} ordering keys are blocked by refused events; \
                             for example, row {} was refused: {why}",
                            event.id
                        );
                        return Err(Error::new(Kind::Configuration, what).with_remedy(
                            "fix the cause and add --restart, or continue with --on-dead skip",
                        ));
                    }
                    checkpoint.held_keys.extend(key);
                    replayed.refused += 1;
                    if replayed.refusals.len() < ROWS_SHOWN {
                        replayed.refusals.push((event.id, why));
                    }
                }
            }
            checkpoint.span.after = Some(event.id);
            checkpoint.refused = replayed.refused;
            checkpoint.held_back = replayed.held_back;
        }
        Ok(())
    }

    fn pause_until(&mut self, end: Instant) -> Result<()> {
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            thread::sleep(left.min(RENEWAL));
            self.keep_up()?;
        }
        Ok(())
    }
}

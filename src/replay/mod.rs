//! A replay sends PUBLISHED events again, to one queue only. It does not change the outbox's rows.
//!
//! ```no_run
//! use outboxd::outbox::Audit;
//! use outboxd::replay::{Replay, Rows};
//! use outboxd::{Outbox, Settings};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let builder = Settings::builder("postgres://shop@localhost/shop", "amqp://shop@localhost");
//! // Give the audit and the replay the relay's own settings, with its routes and the consumer's [[queue]].
//! let settings = builder.toml(&std::fs::read_to_string("outboxd.toml")?)?.build()?;
//!
//! let audit = Audit::new("billing");
//! let mut rows = Rows::default();
//! let audited = Outbox::with(&settings).audit(&audit, |missing, _| {
//!     rows.extend(missing.iter().map(|event| event.id));
//!     true
//! })?;
//! // The replay does not send these events, so a program must not report success while there are any.
//! println!("not listed, although they may be missing: {}", audited.undecided());
//!
//! let mut replay = Replay::to("billing");
//! replay.rows = Some(rows.named(audit.selection()));
//! // An old state must not arrive after a later one that the consumer has handled already.
//! replay.leave_overtaken(&audited);
//! let replayed = replay.run_with(&settings, |_| true)?;
//! println!("sent {} of the {} that are known to be missing", replayed.sent, audited.missing);
//! println!("left {} events of the overtaken keys {:?}", replayed.overtaken, audited.overtaken_keys);
//! println!("the replay of those is complete: {}", replayed.is_complete());
//! # Ok(())
//! # }
//! ```
//! Unless a binding has `since`, the audit begins at the consumer's first event. If the queue was missing at first, set
//! `published_since` in the [`filter`](crate::outbox::Audit::filter). An event counts as missing only once it was
//! published longer ago than [`grace`](crate::outbox::Audit::grace), which is a minute by default.

mod rows;
mod run;
mod start;
mod window;

use std::time::Duration;

use crate::audit::{Audited, OvertakenKeys};
use crate::config::{Settings, TableName};
use crate::diagnosis::split::{self, OtherRoutes};
use crate::error::{Error, Kind, Result};
use crate::outbox::operate::{published, report_hidden_rows};
use crate::outbox::table::replays;
use crate::outbox::{Filter, Outbox, inspect};

pub use rows::Rows;

/// The options of a replay: the events to send, and the queue to send them to. Start with [`Replay::to`], then set
/// fields.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Replay {
    /// The name of the queue that receives the events. The queue must exist.
    pub queue: String,
    /// Selects the PUBLISHED events to send; the default selects all. The filter's statuses are ignored.
    pub filter: Filter,
    /// If set, only these rows are sent, and the filter's `events` are ignored.
    pub rows: Option<Rows>,
    /// The rate limit, in events per second. It must be at least 0.001. `None` means no limit.
    pub rate: Option<f64>,
    /// If true, the replay starts even if the queue already holds messages.
    pub allow_nonempty: bool,
    /// If true, events are sent without their deadline, even if it has passed.
    pub no_deadline: bool,
    /// If true, the replay starts from the beginning, and ignores the checkpoint of an interrupted run.
    pub restart: bool,
    /// If true, the replay only counts the events. It sends no event and writes no checkpoint.
    pub dry_run: bool,
    /// The events of these keys are not sent.
    pub(crate) overtaken: OvertakenKeys,
}

/// The result of a replay. After a dry run, the counts say what a real run would do.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Replayed {
    /// The number of events that the broker confirmed in this run.
    pub sent: u64,
    /// The number of events that this run did not send, because their deadline has passed.
    pub expired: u64,
    /// The number of events that this run did not send, because they are [secret](crate::NewEvent::secret). Their
    /// payload has been erased, or soon will be. Such an event does not hold back the later events of its ordering key.
    pub erased: u64,
    /// The row ids of the first ten erased events.
    pub erased_rows: Vec<i64>,
    /// The number of events that were not sent because of [`Replay::leave_overtaken`], also by an interrupted run that
    /// this run resumes.
    pub overtaken: u64,
    /// The number of events that this run has left out, because their route sends them straight to another queue. That
    /// is no failure. Such an event does not count here if the replay names it, its type, or the pattern of its route.
    pub other: u64,
    /// The number of events that this run has left out because they reach only other
    /// [queues of the settings](crate::config::NewQueue). This happens only if the settings have the replay's queue
    /// too, and if that queue has a binding or a route, or the replay names its events.
    pub for_others: u64,
    /// The row ids of the first ten of those events.
    pub for_others_rows: Vec<i64>,
    /// The number of events that cannot be sent, because they are invalid or the broker rejected them. If this run
    /// resumes interrupted runs, their counts are included.
    pub refused: u64,
    /// The number of events that were not sent, because an earlier event with the same ordering key was refused and the
    /// setting `on_dead` is `block`. If this run resumes interrupted runs, their counts are included.
    pub held_back: u64,
    /// The row ids and reasons of this run's first ten refusals.
    pub refusals: Vec<(i64, String)>,
    /// The number of events that had been purged, or were no longer PUBLISHED, when the replay reached them. This is
    /// set only at the end of the replay. It includes the events that [`Replay::rows`] or the filter's `events` name.
    pub gone: u64,
    /// How long ago the interrupted run began, if this run resumes one.
    pub resumed: Option<Duration>,
    /// The id of the last row that the interrupted run had finished, if this run resumes one.
    pub resumed_after: Option<i64>,
    /// The number of events that this run did not send, because the interrupted run had already processed them.
    pub skipped: u64,
    /// The number of `skipped` events that may be lost, because the queue holds fewer messages than were skipped, or
    /// hides its length. The broker does not say whether a consumer has taken them.
    pub unaccounted: u64,
    /// The number of messages that left the queue during this run while it had no consumer, because the queue
    /// overflowed, or was purged or replaced. Messages that expired or were fetched with `basic.get` count too.
    pub dropped: u64,
    /// The number of messages that left the queue while its consumers were behind. The broker does not say whether they
    /// were consumed or dropped.
    pub maybe_dropped: u64,
    /// The number of rows in [`Replay::rows`] that are left for the next replay, because their ids are beyond the last
    /// row of the interrupted run that this run resumes.
    pub postponed: u64,
    /// Why the replay did not reach its end, or `None` if it did. A dry run reports why a real run would not start,
    /// except for [`Stopped::AnotherReplay`], and still counts the events.
    pub stopped: Option<Stopped>,
}

/// The reason why a replay did not start, or ended early. Running the same replay again continues it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stopped {
    /// The queue is not empty. The value is the number of messages in it.
    QueueNotEmpty(u32),
    /// The broker does not tell this user whether the queue is empty.
    QueueHidden,
    /// Another replay is sending to the queue.
    AnotherReplay,
    /// The broker answered every message with a nack for the whole `publish_timeout`, so the queue is full or
    /// unavailable.
    QueueFull,
    /// The caller's `should_continue` callback returned false.
    Asked,
}

impl Replay {
    /// Returns a replay that sends all PUBLISHED events to this queue.
    pub fn to(queue: impl Into<String>) -> Self {
        Self {
            queue: queue.into(),
            filter: Filter::default(),
            rows: None,
            rate: None,
            allow_nonempty: false,
            no_deadline: false,
            restart: false,
            dry_run: false,
            overtaken: OvertakenKeys::default(),
        }
    }

    /// Returns whether the replay names its events, instead of selecting them only by type, key or period.
    fn has_ids(&self) -> bool {
        self.rows.is_some() || !self.filter.events.is_empty()
    }

    /// Leaves out the events of each ordering key of which the consumer has handled a later event than a missing one.
    /// A consumer that stores each event's state would otherwise end on an old state. If the audit has found more such
    /// keys than it names, every event with a key is left out. Such a replay is not [complete](Replayed::is_complete).
    ///
    /// Call this for each replay of an audit's events, unless the consumer does a job for each event, in any order.
    pub fn leave_overtaken(&mut self, audited: &Audited) {
        self.overtaken = audited.overtaken_keys();
    }

    /// Sends the events through the default exchange, marked as possible duplicates. Events with the same ordering key
    /// keep their order.
    ///
    /// After each `window` of events, the replay calls `should_continue`, which can return false to stop it. About once
    /// a second, and when it stops, it writes a checkpoint into the table of [`schema_sql`]. After any interruption,
    /// running the same replay again resumes from the checkpoint, so at most one window and the events of one second
    /// arrive twice. If the interrupted run began over a day ago, the queue must be empty again, or
    /// [`allow_nonempty`](Self::allow_nonempty) be set.
    ///
    /// # Errors
    /// Fails if a server cannot be reached or denies access, if the queue or the checkpoint table does not exist, if
    /// the queue's name or the rate is invalid, if `retention` is zero, if row security allows the role no row, or if
    /// the settings have no routes while a working relay has some. Also fails if the replay names no events, and its
    /// period begins before the `since` of one of [the queue's bindings](crate::config::NewQueue::binding_since). The
    /// checkpoint survives an error, except that a missing queue's checkpoints are deleted.
    ///
    /// `Ok` alone does not mean that every event was sent, so check [`Replayed::is_complete`].
    pub fn run_with(
        &self,
        settings: &Settings,
        should_continue: impl FnMut(&Replayed) -> bool,
    ) -> Result<Replayed> {
        self.run_on(open_outbox(settings)?, should_continue)
    }

    /// Works like [`Replay::run_with`], on an outbox from [`open_outbox`].
    pub(crate) fn run_on(
        &self,
        outbox: Outbox,
        mut should_continue: impl FnMut(&Replayed) -> bool,
    ) -> Result<Replayed> {
        run::run(self, outbox, &mut should_continue)
    }
}

/// Returns the outbox for a replay. Fails if its history would only look empty, because that would look like success.
/// Also fails without routes beside a relay that has some, because a route may shape the message.
pub(crate) fn open_outbox(settings: &Settings) -> Result<Outbox> {
    published::require_history(settings)?;
    let mut outbox = Outbox::with(settings);
    report_hidden_rows(&mut outbox, &["select"])?;
    if split::is_default(&settings.routing) {
        let peers = inspect::peers(&mut outbox, OtherRoutes::facts(&settings.routing))?;
        if let Some(relay) = split::relay_with_routes(&peers) {
            let what = format!("{}, so a replay could send other messages than that relay did", relay.text);
            return Err(Error::new(Kind::Configuration, what).with_remedy(relay.remedy));
        }
    }
    Ok(outbox)
}

impl Replayed {
    /// Returns whether the replay reached its end with no event gone, for others, expired, erased, overtaken, refused,
    /// dropped, postponed or unaccounted for.
    pub fn is_complete(&self) -> bool {
        self.gone == 0 && !self.leaves_work()
    }

    /// Returns whether the queue may lack events that the outbox still has.
    pub(crate) fn leaves_work(&self) -> bool {
        let Self { for_others, expired, erased, overtaken, refused, dropped, postponed, unaccounted, .. } =
            self;
        self.stopped.is_some()
            || for_others + expired + erased + overtaken + refused + dropped + postponed + unaccounted > 0
    }
}

/// Returns the SQL that creates the checkpoint table for this outbox. It is a part of
/// [`outbox::schema_sql`](crate::outbox::schema_sql), and `outboxd init` runs it too.
pub fn schema_sql(table: &TableName) -> String {
    replays::create(table)
}

//! Replay: sends PUBLISHED events again, to one queue alone. The outbox's rows stay as they are.
//!
//! ```no_run
//! use outboxd::outbox::Audit;
//! use outboxd::replay::{Replay, Rows};
//! use outboxd::{Config, Outbox};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let config = Config::new("postgres://shop@localhost/shop", "amqp://shop@localhost")?;
//! // Give the audit and the replay the relay's own settings, so that all three go by the same routes.
//! let settings = config.builder().toml(&std::fs::read_to_string("outboxd.toml")?)?.build()?;
//!
//! let (audit, mut rows) = (Audit::new("billing"), Rows::default());
//! Outbox::with(&settings).audit(&audit, |missing, _| {
//!     rows.extend(missing.iter().map(|event| event.id));
//!     true
//! })?;
//!
//! let mut replay = Replay::to("billing");
//! replay.rows = Some(rows.named(audit.selection()));
//! let replayed = replay.run_with(&settings, |_| true)?;
//! println!("sent {}; complete: {}", replayed.sent, replayed.is_complete());
//! # Ok(())
//! # }
//! ```

mod rows;
mod run;
mod start;
mod window;

use std::time::Duration;

use crate::config::Settings;
use crate::config::{Config, TableName};
use crate::error::Result;
use crate::outbox::{Filter, checkpoint, published};

pub use rows::Rows;

/// Which events to send to which queue. Start with [`Replay::to`], then set fields.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Replay {
    /// The queue. It must exist.
    pub queue: String,
    /// Which PUBLISHED events; all by default. Statuses are ignored.
    pub filter: Filter,
    /// Only these rows. They take the place of the filter's `events`.
    pub rows: Option<Rows>,
    /// At most so many events a second; at least 0.001.
    pub rate: Option<f64>,
    /// Begins although the queue holds messages.
    pub allow_nonempty: bool,
    /// Sends events without their deadline, even if it has passed.
    pub no_deadline: bool,
    /// Begins again, and ignores the checkpoint of an interrupted run.
    pub restart: bool,
    /// Only counts. Sends and writes nothing.
    pub dry_run: bool,
}

/// What a replay did, or would do.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Replayed {
    /// Confirmed by the broker in this run.
    pub sent: u64,
    /// Left out in this run, because their deadline has passed.
    pub expired: u64,
    /// Cannot be sent. Includes those of the interrupted runs before.
    pub refused: u64,
    /// Not sent, because an earlier event of their key was refused. Includes those of the interrupted runs before.
    pub held_back: u64,
    /// The row ids and reasons of this run's first ten refusals.
    pub refusals: Vec<(i64, String)>,
    /// Purged, or no longer PUBLISHED, when their turn came. Counted at the end.
    pub gone: u64,
    /// If it goes on with an interrupted run: how long ago that began.
    pub resumed: Option<Duration>,
    /// The row up to which an interrupted run had come.
    pub resumed_after: Option<i64>,
    /// Not sent in this run, because the interrupted one had passed them.
    pub skipped: u64,
    /// Those of the skipped that may be lost: the queue is not seen to hold so many. Counted only for
    /// [named](Rows::named) rows, or if the interrupted run began over a day ago.
    pub unaccounted: u64,
    /// Messages that left the queue during this run while it had no consumer: it overflowed, or was purged or replaced.
    /// Messages that expired or were fetched with `basic.get` count too.
    pub dropped: u64,
    /// Messages that left the queue while its consumers were behind. The broker does not say who took them.
    pub maybe_dropped: u64,
    /// Listed rows that are left for the next replay, because they come after the end of the interrupted one.
    pub postponed: u64,
    /// Why it did not reach its end. A dry run says why it would not begin, and still counts.
    pub stopped: Option<Stopped>,
}

/// Why a replay did not begin, or ended early. Run it again to go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stopped {
    /// The queue holds so many messages.
    QueueNotEmpty(u32),
    /// The broker does not tell this user whether the queue is empty.
    QueueHidden,
    /// Another replay is sending to the queue.
    AnotherReplay,
    /// The broker gave only nacks for `publish_timeout`.
    QueueFull,
    /// The caller said so.
    Asked,
}

impl Replay {
    /// A replay of all PUBLISHED events to this queue.
    pub fn to(queue: impl Into<String>) -> Self {
        let (filter, rows, rate, allow_nonempty, no_deadline, restart, dry_run) = Default::default();
        Self { queue: queue.into(), filter, rows, rate, allow_nonempty, no_deadline, restart, dry_run }
    }

    /// Sends the events through the default exchange, as possible duplicates. Events of one key keep their order.
    ///
    /// After each [`window`](crate::config::Broker::window) it writes a checkpoint into the table of [`schema_sql`], and
    /// `go_on` may end it. The same replay goes on from there after any interruption, so at most one window arrives twice.
    ///
    /// # Errors
    /// A server cannot be reached or refuses, the queue does not exist, or `retention` is zero.
    /// Only a missing queue loses its checkpoints.
    pub fn run(&self, config: &Config, go_on: impl FnMut(&Replayed) -> bool) -> Result<Replayed> {
        self.run_with(&config.clone().into(), go_on)
    }

    /// The same, with the options of a [`Builder`](crate::config::Builder).
    ///
    /// # Errors
    /// As [`Replay::run`].
    pub fn run_with(&self, config: &Settings, mut go_on: impl FnMut(&Replayed) -> bool) -> Result<Replayed> {
        published::require_history(config)?;
        run::run(self, config, &mut go_on)
    }
}

impl Replayed {
    /// Whether it reached its end with no event refused, dropped, postponed or unaccounted for.
    pub fn is_complete(&self) -> bool {
        self.stopped.is_none() && self.refused + self.dropped + self.postponed + self.unaccounted == 0
    }
}

/// The SQL that creates the checkpoint table for this outbox. The first replay runs it, if its role may.
pub fn schema_sql(table: &TableName) -> String {
    checkpoint::schema_sql(table)
}

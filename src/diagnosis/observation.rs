//! Reads the facts about the outbox for `alerts`, `status`, `check` and the status page. `alerts.rs` judges them. This
//! file only reads.

use std::time::Duration;

use super::queues::Queue;
use super::{copies, sources};
use crate::audit::{self, Lag};
use crate::error::Result;
use crate::error::finding::Finding;
use crate::outbox::inspect::Peers;
use crate::outbox::operate::alert_facts::{AlertFacts, History};
use crate::outbox::operate::erase::{self, Unerased};
use crate::outbox::operate::facts::Facts;
use crate::outbox::read_only::read_only_scope;
use crate::outbox::table::{order, protect};
use crate::outbox::{Backlog, Outbox, Unfinished};
use crate::publisher::ConnectedNode;
use crate::source::{Counting, Survey};

/// Says how much a view reads.
#[derive(Clone, Copy)]
pub(crate) struct Depth {
    history: History,
    /// If this is false, only the events are read, and not their headers, the server, the catalog or other tables.
    reads_set_up: bool,
}

impl Depth {
    /// `outboxd alerts` may run each minute.
    pub(crate) const ALERTS: Self = Self { history: History::IfCheap, reads_set_up: true };
    pub(crate) const STATUS: Self = Self { history: History::Newest, reads_set_up: true };
    pub(crate) const STATUS_WITHOUT_HISTORY: Self = Self { history: History::None, reads_set_up: true };
    /// `check` has its own, more thorough checks of the set-up.
    pub(crate) const CHECK: Self = Self { history: History::Long, reads_set_up: false };
    /// A relay reads this twice a minute, whether anybody looks at its page or not.
    pub(crate) const PAGE: Self = Self { history: History::None, reads_set_up: false };
}

/// The facts from which all alerts on the outbox follow. A view fills in the facts that it has read for its own sake,
/// and [`Observation::complete`] reads the others.
#[derive(Default)]
pub(crate) struct Observation {
    /// An event or a row that has waited for longer than this is late.
    pub(crate) late_after: Duration,
    /// A published event may wait this long for a consumer whose queue has no `max_wait`. With `None`, no inbox is
    /// read. The status page uses that, because a relay must not open an inbox.
    pub(crate) max_wait: Option<Duration>,
    pub(crate) counts: Option<Unfinished>,
    pub(crate) backlog: Option<Backlog>,
    pub(crate) sources: Option<Vec<Survey>>,
    pub(crate) peers: Peers,
    /// The broker with which `peers` were compared.
    pub(crate) broker: Option<ConnectedNode>,
    /// The watched queues. The status page has none, because a relay watches no queue.
    pub(crate) queues: Vec<Queue>,
    /// This is true if a server cannot be used, which explains why events wait.
    pub(crate) has_outage: bool,

    pub(crate) events: AlertFacts,
    pub(crate) unerased: Option<Unerased>,
    pub(crate) is_standby: bool,
    /// This is `database` or `server` if all of that is read-only by default.
    pub(crate) read_only_scope: Option<String>,
    /// The errors about the table's trigger and its privileges.
    pub(crate) of_table: Vec<Finding>,
    pub(crate) other_outbox: Option<Finding>,
    pub(crate) lag: Lag,
}

impl Observation {
    /// Reads the facts that `depth` asks for. After an error, the facts that were read before it still hold.
    pub(crate) fn complete(&mut self, outbox: &mut Outbox, depth: Depth) -> Result<()> {
        if depth.reads_set_up {
            self.is_standby = Facts::of(outbox, "looking at the server")?.is_standby;
            if !self.is_standby {
                self.read_only_scope = read_only_scope(outbox)?;
            }
        }
        self.read_events(outbox, depth)?;
        if depth.reads_set_up {
            self.read_set_up(outbox, depth.history)?;
        }
        if let Some(max_wait) = self.max_wait {
            self.lag = audit::lag(outbox, max_wait)?;
        }
        Ok(())
    }

    fn read_events(&mut self, outbox: &mut Outbox, depth: Depth) -> Result<()> {
        self.events.dead = self.counts.map_or(0, |counts| counts.dead);
        let events = AlertFacts::read(outbox, depth.history, self.counts, self.backlog.as_ref())?;
        // If row security hides all rows, the table only looks empty.
        if let (Some(error), true) = (events.hidden.as_ref().and_then(Finding::to_error), depth.reads_set_up)
        {
            return Err(error);
        }
        self.events = events;
        Ok(())
    }

    fn read_set_up(&mut self, outbox: &mut Outbox, history: History) -> Result<()> {
        self.unerased = erase::unerased(outbox, self.late_after, history)?;
        let open = protect::open_to_visitors(outbox)?;
        self.of_table = order::errors(outbox)?;
        self.of_table.extend(open);
        if self.sources.is_none() {
            self.sources = Some(sources::survey(outbox, Counting::Late(self.late_after))?);
        }
        self.other_outbox = copies::alert(outbox, self.late_after);
        Ok(())
    }
}

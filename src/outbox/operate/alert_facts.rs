//! Reads the facts about the outbox from which `diagnosis::alerts` judges it. This file only reads, and each query
//! reads a limited number of rows.

use super::backlog::{Backlog, DUE_MIN, HEAD_BEFORE_ROWS, Unfinished, Wait, heads_due_for};
use super::facts::Facts;
use super::query::{Fields, Query};
use crate::error::Result;
use crate::error::finding::Finding;
use crate::event::last_error::IN_DOUBT_MARKS;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, Capabilities, Statement, values};
use crate::outbox::table::row_security;

/// This many unfinished events are read from each end of an index.
const SAMPLE_ROWS: i64 = 1_000;

/// Where no index answers a question, this many rows of the table are read.
const HISTORY_ROWS: i64 = 10_000;

/// With [`History::Long`], this many of the newest rows are searched for an unknown status or a wrong date.
const STRAYS_ROWS: i64 = 100_000;

/// Says how many of the finished events a look may read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum History {
    None,
    /// The newest rows are read, unless the table is partitioned. A search for the newest rows of such a table locks
    /// each partition and all their indexes, and may read them all.
    IfCheap,
    Newest,
    /// A command that runs seldom can afford a longer search.
    Long,
}

impl History {
    /// Returns whether the newest rows of any status are read. Without an index on id, a search for them would read the
    /// whole table.
    pub(crate) fn is_read(self, table: Capabilities) -> bool {
        match self {
            Self::None => false,
            Self::IfCheap => table.has_id_index && !table.has_partitions,
            Self::Newest | Self::Long => table.has_id_index,
        }
    }
}

/// What one short look at the outbox has found.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct AlertFacts {
    pub(crate) dead: u64,
    /// This is true if `dead` is only a lower bound.
    pub(crate) more_dead: bool,
    /// The number of DEAD events whose secret payload has been erased. It may be a lower bound.
    pub(crate) erased: u64,
    /// The event that could be sent, and has been due for the longest time.
    pub(crate) due: Option<Wait>,
    /// The event that has been due for the longest time behind a DEAD or scheduled event of its key.
    pub(crate) held_back: Option<Wait>,
    /// The oldest event that was nacked, or has failed more than once, and is still unfinished.
    pub(crate) refused: Option<Wait>,
    /// The newest unfinished events that are dated over a minute ahead.
    pub(crate) future: Strays,
    /// The newest rows that have no known status. With [`History::None`], this and the next three stay empty.
    pub(crate) without_status: Strays,
    /// The number of events that have expired within the last hour, and were neither skipped nor cancelled. It may be a
    /// lower bound.
    pub(crate) expired: u64,
    /// The number of those events that have had a failed attempt.
    pub(crate) expired_after_refusal: u64,
    /// The number of those events whose whole life was shorter than the poll interval.
    pub(crate) expired_within_interval: u64,
    /// The finding that row security hides rows from the role, or may hide some.
    pub(crate) hidden: Option<Finding>,
}

/// The number of rows that have one kind of problem, and their lowest id.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Strays {
    pub(crate) count: u64,
    pub(crate) first: Option<i64>,
}

impl Strays {
    fn read(row: &Fields) -> Result<Self> {
        Ok(Self { count: row.count("strays")?, first: row.get("first")? })
    }
}

impl AlertFacts {
    /// Reads the facts about the unfinished and DEAD events. `history` says whether finished events are read too.
    /// The caller passes the `counts` and the `backlog` if it has read them.
    pub(crate) fn read(
        outbox: &mut Outbox,
        history: History,
        counts: Option<Unfinished>,
        backlog: Option<&Backlog>,
    ) -> Result<Self> {
        let mut facts = Self { hidden: hidden(outbox)?, ..Self::default() };
        if counts != Some(Unfinished::NONE) {
            let rows_max = if history == History::Long { STRAYS_ROWS } else { SAMPLE_ROWS };
            facts.future = strays(outbox, sql::alerts::FUTURE, rows_max)?;
        }
        if !counts.is_some_and(|counts| counts.are_scheduled_in(backlog)) {
            let query =
                Query::new("counting dead events", sql::alerts::DEAD, values![rows_max = SAMPLE_ROWS]);
            let row = query.row(outbox)?;
            facts.dead = row.count("dead")?;
            facts.erased = row.count("erased")?;
            facts.more_dead = counts.is_none() && row.get("more")?;
            facts.read_waits(outbox, backlog)?;
        }
        if let Some(counts) = counts {
            facts.dead = counts.dead;
        }

        facts.read_finished(outbox, history)?;
        if history == History::Long && !outbox.capabilities()?.has_only_known_statuses {
            facts.without_status = strays(outbox, sql::alerts::WITHOUT_STATUS, STRAYS_ROWS)?;
        }
        Ok(facts)
    }

    /// Counts the recent expiries, and the newest rows without a known status.
    fn read_finished(&mut self, outbox: &mut Outbox, history: History) -> Result<()> {
        let table = outbox.capabilities()?;
        let reads_newest = history.is_read(table);
        let seeks_strays = reads_newest && !table.has_only_known_statuses;
        let statement = match table.has_expired_index {
            true if seeks_strays => sql::alerts::EXPIRED_AND_STRAYS,
            true if history != History::None => sql::alerts::EXPIRED,
            false if reads_newest => sql::alerts::NEWEST_EXPIRED_AND_STRAYS,
            _ => return Ok(()),
        };

        let interval = sql::seconds(outbox.config.interval);
        let parameters = values![rows_max = HISTORY_ROWS, in_doubt = IN_DOUBT_MARKS.to_vec(), interval];
        let row = Query::new("counting expired events", statement, parameters).row(outbox)?;
        self.expired = row.count("expired")?;
        self.expired_after_refusal = row.count("refused")?;
        self.expired_within_interval = row.count("short_lived")?;
        if seeks_strays {
            self.without_status = Strays::read(&row)?;
        }
        Ok(())
    }

    fn read_waits(&mut self, outbox: &mut Outbox, backlog: Option<&Backlog>) -> Result<()> {
        let query = |reads_texts: bool| {
            let parameters = values![reads_texts, in_doubt = IN_DOUBT_MARKS.to_vec(), rows_max = SAMPLE_ROWS];
            Query::new("looking for late events", sql::alerts::WAITS, parameters)
        };
        // A damaged ordering key or last_error makes the query fail. It is then repeated without reading those columns.
        let rows = query(true).attempt(outbox)?.or_else(|_| query(false).rows(outbox))?;
        let mut head = None;
        for row in rows {
            let wait = Some(wait(&row)?);
            match row.get::<Option<&str>>("kind")? {
                Some("due") => self.due = wait,
                Some("head") => head = wait,
                Some("held_back") => self.held_back = wait,
                Some("refused") => self.refused = wait,
                _ => {}
            }
        }

        // The wait of a key's first event includes the time for which the key was blocked. Subtracting that time needs
        // a read of finished rows, which a short wait is not worth, and which costs too much with partitions.
        // The read of a backlog has made the long search already, and its result replaces a longer wait below.
        let before_max = if backlog.is_some() { HISTORY_ROWS } else { HEAD_BEFORE_ROWS };
        if let Some(first) = head {
            if first.time > DUE_MIN && History::IfCheap.is_read(outbox.capabilities()?) {
                head = heads_due_for(outbox, first.row, before_max, SAMPLE_ROWS)?.or(head);
            }
        }
        self.due = self.due.max(head);
        if let (Some(due), Some(Backlog { more: false, oldest_due, .. })) = (&mut self.due, backlog) {
            due.time = due.time.min(oldest_due.unwrap_or_default());
        }
        Ok(())
    }
}

fn strays(outbox: &mut Outbox, statement: Statement, rows_max: i64) -> Result<Strays> {
    let row = Query::new("looking at the newest events", statement, values![rows_max]).row(outbox)?;
    Strays::read(&row)
}

fn wait(row: &Fields) -> Result<Wait> {
    Ok(Wait { time: row.duration("seconds")?.unwrap_or_default(), row: row.get("id")? })
}

pub(super) fn hidden(outbox: &mut Outbox) -> Result<Option<Finding>> {
    let what = "reading the table's policies";
    if !Facts::of(outbox, what)?.has_row_security {
        return Ok(None);
    }
    let config = outbox.config.clone();
    outbox.ask(what, move |client| row_security::hidden_from_relay(client, &config))
}

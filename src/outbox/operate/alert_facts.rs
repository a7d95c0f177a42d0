//! Reads the facts about the outbox from which `diagnosis::alerts` judges it. This file only reads, and each query
//! reads a limited number of rows.

use super::backlog::{Backlog, DUE_MIN, Wait, heads_due_for};
use super::facts::Facts;
use super::query::{Fields, Query};
use crate::error::Result;
use crate::error::finding::Finding;
use crate::event::last_error::IN_DOUBT_MARKS;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, Capabilities, values};
use crate::outbox::table::row_security;

/// This many unfinished events are read from each end of an index.
const SAMPLE_ROWS: i64 = 1_000;

/// Where no index answers a question, this many rows of the table are read.
const HISTORY_ROWS: i64 = 10_000;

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
    /// The newest rows that have no known status. Only [`AlertFacts::read_with_history`] sets this and the next three.
    pub(crate) without_status: Strays,
    /// The number of events that have expired within the last hour.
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
    /// Reads the facts about a table in which the caller has seen no unfinished or DEAD event.
    pub(crate) fn read_without_events(outbox: &mut Outbox) -> Result<Self> {
        Ok(Self { hidden: hidden(outbox)?, ..Self::default() })
    }

    /// Reads the facts about the unfinished and DEAD events.
    pub(crate) fn read(outbox: &mut Outbox) -> Result<Self> {
        let mut facts = Self::read_without_events(outbox)?;
        let query = Query::new("counting dead events", sql::alerts::DEAD, values![rows_max = SAMPLE_ROWS]);
        let row = query.row(outbox)?;
        facts.dead = row.count("dead")?;
        facts.erased = row.count("erased")?;
        facts.more_dead = row.get("more")?;
        facts.future = dated_in_future(outbox, SAMPLE_ROWS)?;
        facts.read_waits(outbox)?;
        Ok(facts)
    }

    /// Works like [`AlertFacts::read_with_history`], but leaves the history of a partitioned table alone. A search for
    /// its newest rows locks each partition and all their indexes, and may read them all.
    pub(crate) fn read_with_cheap_history(outbox: &mut Outbox) -> Result<Self> {
        if outbox.capabilities()?.has_partitions {
            Self::read(outbox)
        } else {
            Self::read_with_history(outbox)
        }
    }

    /// Works like [`AlertFacts::read`], and also reads the newest rows of any status.
    pub(crate) fn read_with_history(outbox: &mut Outbox) -> Result<Self> {
        let mut facts = Self::read(outbox)?;
        // Without an index on id, a search for the newest rows would read the whole table.
        if outbox.capabilities()?.has_id_index {
            let interval = sql::seconds(outbox.config.interval);
            let parameters = values![rows_max = HISTORY_ROWS, in_doubt = IN_DOUBT_MARKS.to_vec(), interval];
            let row = Query::new("counting expired events", sql::alerts::EXPIRED, parameters).row(outbox)?;
            facts.expired = row.count("expired")?;
            facts.expired_after_refusal = row.count("refused")?;
            facts.expired_within_interval = row.count("short_lived")?;
            facts.without_status = Strays::read(&row)?;
        }
        Ok(facts)
    }

    /// Corrects these facts by a look at the whole backlog, which searches further back for the time at which a key was
    /// released.
    pub(crate) fn corrected_by(mut self, backlog: &Backlog) -> Self {
        if backlog.more {
            return self;
        }
        if let Some(due) = &mut self.due {
            due.time = due.time.min(backlog.oldest_due.unwrap_or_default());
        }
        self
    }

    fn read_waits(&mut self, outbox: &mut Outbox) -> Result<()> {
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
        let Capabilities { has_id_index, has_partitions, .. } = outbox.capabilities()?;
        let is_history_cheap = has_id_index && !has_partitions;
        if let Some(first) = head {
            if is_history_cheap && first.time > DUE_MIN {
                head = heads_due_for(outbox, first.row, HISTORY_ROWS, SAMPLE_ROWS)?.or(head);
            }
        }
        self.due = self.due.max(head);
        Ok(())
    }
}

/// Counts the rows without a known status among the newest `rows_max`.
pub(crate) fn without_status(outbox: &mut Outbox, rows_max: i64) -> Result<Strays> {
    strays(outbox, sql::alerts::WITHOUT_STATUS, rows_max)
}

/// Counts the events that are dated in the future among the newest `rows_max` unfinished ones.
pub(crate) fn dated_in_future(outbox: &mut Outbox, rows_max: i64) -> Result<Strays> {
    strays(outbox, sql::alerts::FUTURE, rows_max)
}

fn strays(outbox: &mut Outbox, statement: &str, rows_max: i64) -> Result<Strays> {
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

//! The figures that the metrics and the status page show about the table, and how they are read from it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime};

use crate::diagnosis::{alerts, sources};
use crate::error::Result;
use crate::error::finding::Finding;
use crate::outbox::operate::alert_facts::AlertFacts;
use crate::outbox::operate::backlog::sample_backlog;
use crate::outbox::operate::erased_among;
use crate::outbox::{Backlog, BlockedKeys, OldSnapshot, Outbox, Unfinished};
use crate::source::{Counting, Survey};

/// Figures that are older than this are left out of the metrics, the plots and the findings.
pub(super) const STALE: Duration = Duration::from_secs(10 * 60);

/// With these counts there is no backlog, no blocked key and no late event, so the queries for those are left out.
const NO_EVENTS: Unfinished = Unfinished { waiting: 0, failed: 0, dead: 0 };

/// The figures from one read of the table. An optional part is `None` if it could not be read.
#[derive(Debug, Clone)]
pub(crate) struct Figures {
    pub(super) at: SystemTime,
    pub(super) looked: Instant,
    pub(super) unfinished: Unfinished,
    pub(super) backlog: Option<Backlog>,
    pub(super) blocked: Option<BlockedKeys>,
    /// The rows among the heads of `blocked` whose secret payload has been erased.
    pub(super) erased_heads: BTreeSet<i64>,
    pub(super) sources: Vec<Survey>,
    /// The snapshots that are held now, without a minimum age. The gauges give the age of the oldest.
    pub(super) snapshots: Option<Vec<OldSnapshot>>,
    /// The alerts for the status page. They are empty in the figures of `outboxd once`, which has no page.
    pub(super) alerts: Vec<Finding>,
}

impl Figures {
    pub(super) fn is_stale(&self) -> bool {
        self.looked.elapsed() > STALE
    }

    /// Reads the figures from the table. If the caller passes a `backlog`, the backlog is not read again. If a part
    /// could not be read, its error text is returned with the figures.
    ///
    /// # Errors
    /// Fails if the counts of WAITING, FAILED and DEAD events cannot be read.
    pub(crate) fn gather(
        outbox: &mut Outbox,
        backlog: Option<Result<Backlog>>,
    ) -> Result<(Self, Option<String>)> {
        let unfinished = outbox.unfinished()?;
        let (backlog, blocked) = if unfinished == NO_EVENTS {
            let no_keys = BlockedKeys { count: 0, more: false, heads: Vec::new() };
            (backlog.unwrap_or(Ok(Backlog::default())), Ok(no_keys))
        } else {
            let backlog = backlog.unwrap_or_else(|| sample_backlog(outbox));
            (backlog, outbox.blocked_keys())
        };
        let dead_heads = blocked.iter().flat_map(|keys| &keys.heads).filter(|head| head.status == "DEAD");
        // If this query fails, the page suggests a retry, which then says that the event is erased.
        let erased_heads = erased_among(outbox, dead_heads.map(|head| head.id)).unwrap_or_default();
        let counting = Counting::PendingAndLate(alerts::usually_late_after(&outbox.config));
        let sources = sources::survey(outbox, counting);
        // A role may be denied the system views. That leaves out two gauges, and is no problem of the table.
        let snapshots = outbox.old_snapshots(Duration::ZERO, 0).ok();

        let last_error = sources.as_ref().err().or(blocked.as_ref().err()).or(backlog.as_ref().err());
        let problem = last_error.map(ToString::to_string);
        let figures = Self {
            at: SystemTime::now(),
            looked: Instant::now(),
            unfinished,
            backlog: backlog.ok(),
            blocked: blocked.ok(),
            erased_heads,
            sources: sources.unwrap_or_default(),
            snapshots,
            alerts: Vec::new(),
        };
        Ok((figures, problem))
    }

    /// Fills in the alerts. If their facts cannot be read, this adds the alerts that follow from the other figures, and
    /// returns the error's text.
    pub(super) fn add_alerts(&mut self, outbox: &mut Outbox) -> Option<String> {
        let settings = outbox.config.clone();
        let facts = match self.unfinished {
            NO_EVENTS => AlertFacts::read_without_events(outbox),
            _ => AlertFacts::read(outbox),
        };
        let problem = facts.as_ref().err().map(ToString::to_string);
        let mut facts =
            AlertFacts { dead: self.unfinished.dead, more_dead: false, ..facts.unwrap_or_default() };
        if let Some(backlog) = &self.backlog {
            facts = facts.corrected_by(backlog);
        }

        let late_after = alerts::usually_late_after(&settings);
        let table = &settings.database.table;
        self.alerts.extend(alerts::of_hidden_rows(&facts, table));
        self.alerts.extend(alerts::of_events(&facts, late_after, &settings));
        for survey in &self.sources {
            self.alerts.extend(alerts::of_late_rows(survey, late_after, table));
        }
        problem
    }
}

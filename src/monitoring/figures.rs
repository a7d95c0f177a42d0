//! The figures that the metrics and the status page show about the table, and how they are read from it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime};

use crate::diagnosis::{Depth, Observation, alerts, sources};
use crate::error::finding::Finding;
use crate::error::{Result, item};
use crate::outbox::operate::backlog::sample_backlog;
use crate::outbox::operate::erased_among;
use crate::outbox::{Backlog, BlockedKeys, OldSnapshot, Outbox, Unfinished};
use crate::source::{Counting, Survey};

/// Figures that are older than this are left out of the metrics, the plots and the findings.
pub(super) const STALE: Duration = Duration::from_secs(10 * 60);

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

    /// Reads the figures that go with the `unfinished` counts. If the caller passes a `backlog`, the backlog is not
    /// read again. If a part could not be read, its error text is returned with the figures.
    pub(crate) fn gather(
        outbox: &mut Outbox,
        unfinished: Unfinished,
        backlog: Option<Result<Backlog>>,
    ) -> (Self, Option<String>) {
        let (backlog, blocked) = if unfinished.are_scheduled_in(backlog.iter().flatten().next()) {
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
        (figures, problem)
    }

    /// Fills in the alerts. If their facts cannot be read, this adds the alerts that follow from the other figures, and
    /// returns the error's text.
    pub(super) fn add_alerts(&mut self, outbox: &mut Outbox) -> Option<String> {
        let settings = outbox.config.clone();
        let mut seen = Observation {
            late_after: alerts::usually_late_after(&settings),
            counts: Some(self.unfinished),
            backlog: self.backlog.clone(),
            sources: Some(self.sources.clone()),
            ..Observation::default()
        };
        let read = seen.complete(outbox, Depth::PAGE);
        self.alerts = alerts::of(&seen, &settings);
        // The relay's own findings about the sources are newer.
        self.alerts.retain(|alert| alert.item != item::SOURCE);
        read.err().map(|error| error.to_string())
    }
}

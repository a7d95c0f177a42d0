//! The state that a background relay's thread shares with its handle. The thread updates it after each tick.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime};

use crate::config::Settings;
use crate::diagnosis::split::Obstacle;
use crate::error::finding::Finding;
use crate::error::{Error, Kind};
use crate::event::Tally;
use crate::relay::engine::Engine;
use crate::relay::{Stop, Tick, Trouble, subject};
use crate::source::Mover;

/// The status of a background relay, for use in a health check.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Status {
    /// The outcomes of all ticks that the relay has completed since it started. The running tick is not included, so
    /// these counts can lag behind a flush.
    pub total: Tally,
    /// When the relay's last tick ended, by this machine's clock. This is `None` until the first tick ends. A tick may
    /// take as long as `interval`, and longer while a server does not answer.
    pub last_tick: Option<SystemTime>,
    /// The current outage, if there is one. The relay keeps retrying by itself.
    pub trouble: Option<Trouble>,
    /// The panic message, if the relay or an observer has panicked. The relay has then ended, and the application
    /// should start a new one.
    pub panicked: Option<String>,
}

pub(super) struct Shared {
    pub(super) settings: Settings,
    pub(super) stop: Stop,
    pub(super) started: Instant,
    /// True once the broker has confirmed an event. Unlike `progress`, this is set before the event's row changes.
    pub(super) has_published: Arc<AtomicBool>,
    progress: Mutex<Progress>,
}

/// The public status, and the further facts that a flush needs.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) status: Status,
    /// The end of the last tick, on the monotonic clock.
    pub(super) ticked_at: Option<Instant>,
    /// The relay has tried to move every row that was pending in a source at this moment.
    pub(super) moved_all_before: Option<Instant>,
    /// A problem that keeps events waiting without an outage, such as a missing exchange or a silent queue.
    pub(super) obstacle: Option<Error>,
    /// The broker's alarm, while it lasts. It is set in the middle of a tick, because that tick waits for the alarm to
    /// end, and so has no outage to report for as long as `publish_timeout`.
    pub(super) alarm: Option<Error>,
}

impl Shared {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            stop: Stop::new(),
            started: Instant::now(),
            has_published: Arc::default(),
            progress: Mutex::default(),
        }
    }

    pub(super) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self, engine: &Engine, mover: &Mover, tick: &Tick) {
        let findings = |about| engine.report.findings(about).iter();
        let source_error = findings(subject::SOURCES).find_map(Finding::to_error);
        let paused = findings(subject::ROUTES).chain(findings(subject::DESTINATIONS)).next();
        let other_broker = engine.admission.obstacle().map(Obstacle::error);

        let mut progress = self.progress();
        progress.status.total += tick.tally;
        progress.status.last_tick = Some(SystemTime::now());
        progress.status.trouble.clone_from(&tick.trouble);
        progress.ticked_at = Some(Instant::now());
        // A source whose rows are hidden by row security has an error, although it seems to have no pending row.
        if source_error.is_none() && tick.trouble.is_none() {
            progress.moved_all_before = mover.moved_all_before();
        }
        let pause_error = paused.map(|finding| Error::new(Kind::Unpublished, finding.to_string()));
        progress.obstacle = other_broker.or(source_error).or(pause_error);
    }
}

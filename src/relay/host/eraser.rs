//! Decides when a relay erases secret events. It does nothing until it gets a [`Cue`], so a table without secret events
//! costs no statement and no login.
//!
//! A polling relay erases on a thread with a session of its own. So neither a long drain, nor a long `interval`, nor
//! the broker's outage delays the erasing, and the erasing delays no event.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, bounded, select};
use log::Level;

use crate::config::Settings;
use crate::error::Result;
use crate::event::Tally;
use crate::outbox::Outbox;
use crate::outbox::operate::erase::{Cue, Cues, erase, secret_index};
use crate::outbox::sql::SecretIndex;
use crate::relay::report::line::LogLine;
use crate::shell;

/// The pause between two passes of the thread is the poll interval, within these limits. Each pass logs in.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Runs the passes, and remembers whether the last one failed.
#[derive(Default)]
pub(crate) struct Eraser {
    has_failed: bool,
    /// The number of events that the passes have marked as EXPIRED, and that the relay has not counted yet.
    expired: Arc<AtomicU64>,
}

impl Eraser {
    /// Starts the thread of a polling relay. The thread ends after its current batch once the result is dropped.
    pub(crate) fn start(&self, settings: &Settings, outbox: &Outbox) -> Sender<()> {
        let (running, ended) = bounded(0);
        let (settings, cues) = (settings.clone(), outbox.pool.cues.clone());
        let mut eraser = Self { has_failed: false, expired: Arc::clone(&self.expired) };
        let work = move || eraser.run(&settings, &cues, &ended);
        if let Err(error) = thread::Builder::new().name("outboxd-erase".into()).spawn(work) {
            log::error!("cannot erase secret events: starting a thread failed: {error}");
        }
        running
    }

    fn run(&mut self, settings: &Settings, cues: &Cues, ended: &Receiver<()>) {
        let has_ended = || ended.try_recv() == Err(TryRecvError::Disconnected);
        let mut outbox = Outbox::with(settings);
        loop {
            let cue = select! {
                recv(cues.receiver) -> cue => cue.ok(),
                recv(ended) -> _ => None,
            };
            let Some(cue) = cue else { return };

            let result = pass(&mut outbox, cue, &self.expired, has_ended);
            // The session ends with the pass, so that it takes no connection from the relay for long.
            outbox.close_sessions();
            // The next secret event may be finished by another process, while this relay sleeps.
            if result != Ok(None) {
                cues.give(Cue::Secrets);
            }
            self.record(result);
            if ended.recv_timeout(settings.interval.clamp(PAUSE_MIN, PAUSE_MAX))
                != Err(RecvTimeoutError::Timeout)
            {
                return;
            }
        }
    }

    /// Runs one pass on the relay's own sessions, if there is a cue. `is_cancelled` ends the wait and the pass.
    pub(crate) fn erase_now(
        &mut self,
        outbox: &mut Outbox,
        is_cancelled: impl Fn() -> bool + Clone + Send + 'static,
    ) {
        let Ok(cue) = outbox.pool.cues.receiver.try_recv() else { return };
        let is_abandoned = is_cancelled.clone();
        let expired = Arc::clone(&self.expired);
        if let Some(result) =
            outbox.lend_pool_and_wait(move |outbox| pass(outbox, cue, &expired, is_abandoned), is_cancelled)
        {
            self.record(result);
        }
    }

    /// Returns the tally of the events that the passes have marked as EXPIRED since the last call, if there are any.
    pub(crate) fn take_expired(&self) -> Option<Tally> {
        let expired = self.expired.swap(0, Ordering::Relaxed);
        (expired > 0).then(|| Tally { claimed: expired, expired, ..Tally::default() })
    }

    /// Logs the result of a pass. Of several failures in a row, only the first is logged.
    fn record(&mut self, result: Result<Option<u64>>) {
        match &result {
            Ok(None | Some(0)) => {}
            Ok(Some(events)) => {
                LogLine::new(Level::Debug, "erased secret events").with("events", *events).log()
            }
            Err(_) if self.has_failed => {}
            Err(error) => {
                LogLine::new(Level::Warn, "cannot erase secret events")
                    .with("error", error.to_string())
                    .log();
            }
        }
        self.has_failed = result.is_err();
    }
}

/// Returns the number of erased events, or `None` if nothing shows that the table has secret events.
fn pass(
    outbox: &mut Outbox,
    cue: Cue,
    expired: &AtomicU64,
    is_cancelled: impl Fn() -> bool,
) -> Result<Option<u64>> {
    if cue == Cue::NoSession && secret_index(outbox) != Ok(SecretIndex::Used) {
        return Ok(None);
    }
    let list = shell::outboxd("list --status expired --newest", outbox.table()).to_string();
    let on_expired = |events| {
        let line = LogLine::new(Level::Warn, "secret events have expired unsent");
        line.with("events", events).with("see", list.as_str()).log();
        expired.fetch_add(events, Ordering::Relaxed);
    };
    erase(outbox, on_expired, is_cancelled).map(Some)
}

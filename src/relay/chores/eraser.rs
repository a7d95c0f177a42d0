//! Decides when a relay erases secret events. It does nothing until it gets a [`Cue`], so a table without secret events
//! costs no statement and no login.
//!
//! A polling relay erases on a thread with a session of its own. So neither a long drain, nor a long `interval`, nor
//! the broker's outage delays the erasing, and the erasing delays no event.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, bounded, select};
use log::Level;

use super::{Chore, Round};
use crate::config::Settings;
use crate::error::{Result, Server};
use crate::event::Tally;
use crate::outbox::Outbox;
use crate::outbox::operate::deadlines::Deadlines;
use crate::outbox::operate::erase::erase;
use crate::outbox::sql::SecretIndex;
use crate::relay::report::Reporter;
use crate::relay::report::line::LogLine;
use crate::relay::{Happening, Tick};
use crate::shell;

/// The pause between two passes of the thread is the poll interval, within these limits. Each pass logs in.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// A reason to look for events to erase.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::relay) enum Cue {
    /// A claim has met a secret event, or a session has found that the table has had some.
    Secrets,
    /// The broker is down, so the relay may have opened no session that could tell.
    NoSession,
}

/// Runs the passes. Its clones share the cue, the count and the deadlines.
#[derive(Clone)]
pub(in crate::relay) struct Eraser {
    /// At most one cue waits in this channel.
    cues: (Sender<Cue>, Receiver<Cue>),
    /// The number of events that the passes have marked as EXPIRED, and that the relay has not counted yet.
    expired: Arc<AtomicU64>,
    deadlines: Arc<Mutex<Deadlines>>,
    has_failed: bool,
}

/// The thread of a polling relay. It ends after its current batch once this is dropped.
pub(super) struct EraserThread {
    eraser: Eraser,
    _running: Sender<()>,
}

impl Chore for EraserThread {
    fn can_run(&self, round: &Round<'_>) -> bool {
        round.tick.has_trouble_at(Server::Broker) && !round.engine.admission.is_working()
    }

    fn run(&mut self, _: &mut Round<'_>) -> Result<()> {
        self.eraser.cue(Cue::NoSession);
        Ok(())
    }

    fn pause(&self, _: &Settings) -> Duration {
        Duration::ZERO
    }
}

impl Eraser {
    pub(in crate::relay) fn new() -> Self {
        Self { cues: bounded(1), expired: Arc::default(), deadlines: Arc::default(), has_failed: false }
    }

    pub(in crate::relay) fn cue(&self, cue: Cue) {
        let (sender, _) = &self.cues;
        let _ = sender.try_send(cue);
    }

    pub(super) fn start(&self, settings: &Settings) -> EraserThread {
        let (running, ended) = bounded(0);
        let (mut eraser, outbox) = (self.clone(), Outbox::with(settings));
        if let Err(error) =
            thread::Builder::new().name("outboxd-erase".into()).spawn(move || eraser.run(outbox, &ended))
        {
            log::error!("cannot erase secret events: starting a thread failed: {error}");
        }
        EraserThread { eraser: self.clone(), _running: running }
    }

    fn run(&mut self, mut outbox: Outbox, ended: &Receiver<()>) {
        let has_ended = || ended.try_recv() == Err(TryRecvError::Disconnected);
        let pause = outbox.config.interval.clamp(PAUSE_MIN, PAUSE_MAX);
        loop {
            let (_, cues) = &self.cues;
            let cue = select! {
                recv(cues) -> cue => cue.ok(),
                recv(ended) -> _ => None,
            };
            let Some(cue) = cue else { return };

            let result = self.pass(&mut outbox, cue, has_ended);
            // The session ends with the pass, so that it takes no connection from the relay for long.
            outbox.close_sessions();
            // The next secret event may be finished by another process, while this relay sleeps.
            if result != Ok(None) {
                self.cue(Cue::Secrets);
            }
            self.record(result);
            if ended.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// Runs one pass on the relay's own sessions, if there is a cue. `is_cancelled` ends the wait and the pass.
    pub(in crate::relay) fn erase_now(
        &mut self,
        outbox: &mut Outbox,
        is_cancelled: impl Fn() -> bool + Clone + Send + 'static,
    ) {
        let (_, cues) = &self.cues;
        let Ok(cue) = cues.try_recv() else { return };
        let is_abandoned = is_cancelled.clone();
        let eraser = self.clone();
        if let Some(result) =
            outbox.lend_pool_and_wait(move |outbox| eraser.pass(outbox, cue, is_abandoned), is_cancelled)
        {
            self.record(result);
        }
    }

    /// Adds the events that the passes have marked as EXPIRED to the tick and the metrics, as a claim would.
    pub(in crate::relay) fn count_expired(&self, tick: &mut Tick, report: &mut Reporter) {
        let expired = self.expired.swap(0, Ordering::Relaxed);
        if expired > 0 {
            let tally = Tally { claimed: expired, expired, ..Tally::default() };
            report.emit(Happening::Settled { tally: &tally, took: Duration::ZERO });
            tick.tally += tally;
        }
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

    /// Returns the number of erased events, or `None` if nothing shows that the table has secret events.
    fn pass(&self, outbox: &mut Outbox, cue: Cue, is_cancelled: impl Fn() -> bool) -> Result<Option<u64>> {
        if cue == Cue::NoSession
            && !outbox.capabilities().is_ok_and(|table| table.secret_index == SecretIndex::Used)
        {
            return Ok(None);
        }
        let list = shell::outboxd("list --status expired --newest", outbox.table()).to_string();
        let on_expired = |events| {
            let line = LogLine::new(Level::Warn, "secret events have expired unsent");
            line.with("events", events).with("see", list.as_str()).log();
            self.expired.fetch_add(events, Ordering::Relaxed);
        };

        // The pass works on a copy, because an abandoned pass may still be waiting for the server.
        let shared = || self.deadlines.lock().unwrap_or_else(PoisonError::into_inner);
        let mut deadlines = *shared();
        let erased = erase(outbox, &mut deadlines, on_expired, is_cancelled);
        *shared() = deadlines;
        erased.map(Some)
    }
}

//! Decides when rows are moved from sources (other tables of the application) into the outbox. Rows are moved only
//! while the broker is usable.
//!
//! Moving a row costs the database about as much as publishing it. So the move runs on another thread, with one of the
//! drain's sessions, and publishing begins as soon as many rows are moved. No open claim ever waits for the move.
//!
//! A move returns after some seconds, so that the tick can report its findings. If rows are left, the drain ends too,
//! and the next tick follows at once.

use std::sync::Arc;
use std::time::{Duration, Instant};

use log::Level;

use super::broker::Connector;
use super::concurrency::DrainMode;
use super::cursor::Cursor;
use super::drain::{Drain, drain};
use super::engine::Engine;
use super::phase::DrainEnd;
use super::report::line::LogLine;
use super::walk::Walk;
use super::{Happening, Stop, Tick, subject};
use crate::clock;
use crate::error::finding::{Finding, State};
use crate::error::{Error, Kind, Result, item};
use crate::outbox::Outbox;
use crate::outbox::lend::Task;
use crate::outbox::store::Store;
use crate::source::{Flow, Moved, Mover, UnsettledCount, grouped};

/// While rows are still being moved, a drain starts as soon as this many moved events are waiting, or after
/// `DRAIN_DELAY_MAX`. Most moves end sooner, and so need no second database session.
const MANY_EVENTS: usize = 500;
const DRAIN_DELAY_MAX: Duration = Duration::from_millis(500);

/// Between drains, the relay looks at the move's progress this often.
const WAKE_UP: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct Sources {
    pub(super) mover: Mover,
}

impl Sources {
    pub(super) fn tick(&mut self, engine: &mut Engine, walk: &mut Walk, stop: &Stop) -> Tick {
        if engine.config.sources.is_empty() || walk.is_between_polls() {
            return engine.tick(walk, DrainMode::Poll, stop);
        }
        let unsettled = Arc::clone(&walk.unsettled);
        let mut tick = engine.tick_with(walk, DrainMode::Poll, stop, |engine, walk| {
            self.move_and_drain(engine, walk, &unsettled, stop)
        });
        if tick.trouble.is_none() && !tick.more && self.mover.has_more() {
            tick.stopped = stop.requested();
            tick.more = !stop.requested();
            engine.limits.outbox_is_drained();
        }
        tick
    }

    /// Returns why the last tick has left rows in a source: a table cannot be used, or else a row cannot be moved.
    pub(super) fn error(&self) -> Option<Error> {
        let findings = grouped(self.mover.findings());
        if let Some(error) = findings.iter().find_map(Finding::to_error) {
            return Some(error);
        }
        let stuck_row = findings.into_iter().find(|finding| finding.item == item::SOURCE)?;
        Finding { state: State::Error(Kind::Unpublished), ..stuck_row }.to_error()
    }

    fn move_and_drain(
        &mut self,
        engine: &mut Engine,
        walk: &mut dyn Cursor,
        unsettled: &Arc<UnsettledCount>,
        stop: &Stop,
    ) -> Result<DrainEnd> {
        engine.limits.move_pause.set(false);
        let rows_max = engine.limits.movable();
        if rows_max == 0 || stop.requested() {
            return drain(engine, walk, DrainMode::Poll, stop);
        }

        // Connect to the broker first, so that no row is moved into the outbox while it could not be published.
        Drain::begin(engine, walk, DrainMode::Poll, stop)?;
        // A stop may have ended the look for other relays, so this relay may not be allowed to work.
        if stop.requested() {
            return Ok(DrainEnd::Stopped);
        }

        let mut mover = std::mem::take(&mut self.mover);
        let halt = Stop::new();
        let (shared, pause) = (Arc::clone(unsettled), engine.limits.move_pause.clone());
        let halts = [stop.clone(), halt.clone()];
        let mut borrower = engine.table.outbox.lend_session();
        let task = borrower.lend_pool(move |outbox| {
            let is_halted = || halts.iter().any(Stop::requested);
            let moved = mover.move_rows(outbox, rows_max, &Flow::new(&shared, &is_halted));
            pause.set(mover.has_more());
            Ok((mover, moved, Instant::now()))
        });
        drain_beside(MoveThread { sources: self, borrower, task, halt }, engine, walk, unsettled, stop)
    }

    fn record(&self, engine: &mut Engine, moved: Moved) {
        let findings: Vec<_> = self.mover.findings().map(|found| found.finding.clone()).collect();
        engine.report.emit(Happening::Findings { about: subject::SOURCES, findings: &findings });
        engine.report.log_new(subject::SOURCES, grouped(self.mover.findings()));
        if let Some(event_id) = &moved.repeated_id {
            let line = LogLine::new(
                Level::Warn,
                "some pending rows of a source table match events that the outbox already has; \
                 these events are sent again with the same event ids",
            );
            line.with("count", moved.repeats).with("event_id", event_id.as_str()).log();
        }
        engine.limits.moved(moved.rows as u64);
    }
}

/// A move that runs while the relay drains. It is a thread, except in the simulation.
pub(super) trait RunningMove<E> {
    type End;

    /// Waits until `until` for the move to end.
    fn wait(&mut self, until: Instant) -> Option<Self::End>;

    /// Asks the move to end soon.
    fn halt(&self);

    /// Returns whether the drain has a database session beside that of the move, and tries to open one if not.
    fn open_second_session(&self, engine: &mut E, stop: &Stop) -> bool;

    /// Gives the move's session back to the engine, and reports what the move has found.
    fn finish(self, end: Self::End, engine: &mut E) -> Result<()>;
}

/// Publishes the moved events while the move runs, and the rest when it has ended.
pub(super) fn drain_beside<T: Store, B: Connector>(
    mut running: impl RunningMove<Engine<T, B>>,
    engine: &mut Engine<T, B>,
    walk: &mut dyn Cursor,
    unsettled: &UnsettledCount,
    stop: &Stop,
) -> Result<DrainEnd> {
    let mut publish = |engine: &mut Engine<T, B>, mode| {
        let end = drain(engine, walk, mode, stop);
        if end == Ok(DrainEnd::NothingDue) {
            unsettled.clear();
        }
        end
    };

    let mut may_drain = true;
    let mut end = Ok(DrainEnd::NothingDue);
    let mut idle_since = clock::now();
    let finished = loop {
        if let Some(finished) = running.wait(clock::after(WAKE_UP)) {
            break finished;
        }
        if stop.requested() {
            return end.and(Ok(DrainEnd::Stopped));
        }
        engine.report.emit(Happening::Alive);
        if engine.limits.are_reached() || end.is_err() {
            running.halt();
        } else if may_drain && (unsettled.get() >= MANY_EVENTS || clock::since(idle_since) > DRAIN_DELAY_MAX)
        {
            // A role or a pooler may allow only one session. The drain then has to wait until the move has ended and
            // freed its session.
            may_drain = running.open_second_session(engine, stop);
            if may_drain {
                end = publish(engine, DrainMode::PollWhileMoving);
                idle_since = clock::now();
            }
        }
    };

    running.finish(finished, engine)?;
    match end {
        Ok(DrainEnd::NothingDue) => publish(engine, DrainMode::Poll),
        end => end,
    }
}

/// The mover, the result of its move, and the moment at which that ended.
type MoveEnd = (Mover, Result<Moved>, Instant);

struct MoveThread<'a> {
    sources: &'a mut Sources,
    borrower: Outbox,
    task: Task<MoveEnd>,
    halt: Stop,
}

impl RunningMove<Engine> for MoveThread<'_> {
    type End = Result<MoveEnd>;

    fn wait(&mut self, until: Instant) -> Option<Self::End> {
        self.borrower.take_back_pool(&self.task, until)
    }

    fn halt(&self) {
        self.halt.request();
    }

    fn open_second_session(&self, engine: &mut Engine, stop: &Stop) -> bool {
        engine.table.outbox.open_session(|| stop.requested() || !self.task.is_empty())
    }

    fn finish(self, end: Self::End, engine: &mut Engine) -> Result<()> {
        engine.table.outbox.take_back_session(self.borrower);
        let (mover, moved, ended) = end?;
        self.sources.mover = mover;
        engine.limits.moved_until = Some(ended);
        self.sources.record(engine, moved?);
        Ok(())
    }
}

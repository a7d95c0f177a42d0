//! When rows of sources are moved, and how many: once the broker is usable, and only as many as are published soon.
//!
//! Moving costs the database about as much as publishing does. So the drain of a large turn begins while the rest of that
//! turn is still moved, on another thread and one of the drain's sessions. No open claim ever waits for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use log::Level;

use super::concurrency::DrainMode;
use super::cursor::Cursor;
use super::drain::{Drain, drain};
use super::engine::Engine;
use super::phase::DrainEnd;
use super::report::line::Line;
use super::walk::Walk;
use super::{Happening, Stop, Tick};
use crate::error::Result;
use crate::source::{LISTED_MAX, Moved, Mover};

/// The first turn is small, so that the first event of a backlog is published at once.
const ROWS_FIRST: usize = 500;
const GROWTH: usize = 16;

/// New rows of other tables wait while a turn is published. It should take this long, or so many times what finding its
/// rows took, because without an index that costs the same for few rows as for many.
const TURN: Duration = Duration::from_secs(2);
const TURN_LISTINGS: u32 = 20;

const PATROL: Duration = Duration::from_millis(10);
const FINDINGS_MAX: usize = 100;

#[derive(Default)]
pub(super) struct Sources {
    pub(super) mover: Mover,
    /// When the last turn began, and what it moved.
    last: Option<(Instant, Moved)>,
    /// How many more events are claimed before the next turn, if so many are due.
    ahead: u64,
}

impl Sources {
    pub(super) fn tick(&mut self, engine: &mut Engine, walk: &mut Walk, stop: &Stop) -> Tick {
        if engine.config.sources.is_empty() {
            return engine.tick(walk, DrainMode::Poll, stop);
        }
        let mut tick = engine
            .tick_with(walk, DrainMode::Poll, stop, |engine, walk| self.move_and_drain(engine, walk, stop));
        self.ahead = if tick.more { self.ahead.saturating_sub(tick.tally.claimed) } else { 0 };
        if tick.trouble.is_none() && !tick.more && self.mover.has_more() {
            (tick.stopped, tick.more) = (stop.requested(), !stop.requested());
            engine.limits.outbox_is_drained();
        }
        tick
    }

    fn move_and_drain(
        &mut self,
        engine: &mut Engine,
        walk: &mut dyn Cursor,
        stop: &Stop,
    ) -> Result<DrainEnd> {
        let rows = self.rows().min(engine.limits.movable());
        if self.ahead > 0 || rows == 0 {
            return drain(engine, walk, DrainMode::Poll, stop);
        }
        // Broker first, as for a claim.
        Drain::begin(engine, walk, DrainMode::Poll, stop)?;
        let (began, mut mover) = (Instant::now(), std::mem::take(&mut self.mover));
        let (progress, halt) = (Arc::new(AtomicUsize::new(0)), Stop::new());
        let (shared, halts) = (Arc::clone(&progress), [stop.clone(), halt.clone()]);
        let goes_on = move |moved| {
            shared.store(moved, Ordering::Relaxed);
            !halts.iter().any(Stop::requested)
        };
        let mut aside = if rows > ROWS_FIRST { engine.table.split_off() } else { None };
        let task = aside.as_mut().unwrap_or(&mut engine.table).start(move |outbox| {
            let moved = mover.move_rows(outbox, rows, &goes_on);
            Ok((mover, moved))
        });
        let mut drained = None;
        let finished = loop {
            let outbox = aside.as_mut().unwrap_or(&mut engine.table);
            if let Some(finished) = outbox.finished(&task, Instant::now() + PATROL) {
                break finished;
            }
            engine.report.emit(Happening::Alive);
            if aside.is_some() && drained.is_none() && progress.load(Ordering::Relaxed) >= ROWS_FIRST {
                drained = Some(drain(engine, walk, DrainMode::PollWhileMoving, stop));
            } else if stop.requested() {
                return Ok(DrainEnd::Stopped);
            }
            if engine.limits.are_reached() || matches!(drained, Some(Err(_))) {
                halt.request();
            }
        };
        aside.into_iter().for_each(|it| engine.table.rejoin(it));
        let (mover, moved) = finished?;
        self.mover = mover;
        self.record(engine, began, moved?);
        match drained {
            None | Some(Ok(DrainEnd::NothingDue)) => drain(engine, walk, DrainMode::Poll, stop),
            Some(end) => end,
        }
    }

    fn record(&mut self, engine: &mut Engine, began: Instant, moved: Moved) {
        // Stuck rows must not push an outage off the list.
        let mut findings = Vec::from_iter(self.mover.findings());
        findings.sort_by_key(|it| !it.is_error());
        engine.report.found("sources", findings.into_iter().take(FINDINGS_MAX).cloned().collect());
        if let Some(event_id) = moved.repeats.first() {
            let line = Line::new(
                Level::Warn,
                "pending rows equal earlier events, and are sent again with their ids",
            );
            line.with("count", moved.repeats.len() as u64).with("event_id", event_id.as_str()).log();
        }
        self.ahead = moved.rows as u64;
        engine.limits.moved(self.ahead);
        self.last = self.mover.has_more().then_some((began, moved));
    }

    /// The size of the next turn, by the speed of the last one.
    fn rows(&self) -> usize {
        let Some((began, last)) = &self.last else { return ROWS_FIRST };
        let fitting = last.rows as u128 * TURN.max(last.listing * TURN_LISTINGS).as_micros()
            / began.elapsed().as_micros().max(1);
        usize::try_from(fitting).unwrap_or(usize::MAX).min(last.rows * GROWTH).clamp(ROWS_FIRST, LISTED_MAX)
    }
}

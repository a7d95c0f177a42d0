//! Decides when rows are moved from sources (other tables of the application) into the outbox, and how many. Rows are
//! moved only while the broker is usable, and only as many as will be published soon. One such move is called a turn.
//!
//! Moving a row costs the database about as much as publishing it. So when many rows are moved, publishing begins while
//! the move continues on another thread, which borrows one of the drain's sessions. No open claim ever waits for the
//! move.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use log::Level;

use super::concurrency::DrainMode;
use super::cursor::Cursor;
use super::drain::{Drain, drain};
use super::engine::Engine;
use super::phase::DrainEnd;
use super::report::line::LogLine;
use super::walk::Walk;
use super::{Happening, Stop, Tick};
use crate::error::Result;
use crate::source::{LISTED_MAX, Moved, Mover};

/// The first move from the sources takes only this many rows, so that the first event of a backlog is published at once.
const ROWS_FIRST: usize = 500;
const GROWTH: usize = 16;

/// Each move from the sources is sized so that its rows are published within `TURN`, because new rows of other sources
/// wait meanwhile. If the query that finds the rows is slow, the target rises to `TURN_LISTINGS` times that query's
/// duration. Without an index, the query costs as much for few rows as for many, so larger moves are cheaper.
const TURN: Duration = Duration::from_secs(2);
const TURN_LISTINGS: u32 = 20;

const WAKE_UP: Duration = Duration::from_millis(10);
const FINDINGS_MAX: usize = 100;

#[derive(Default)]
pub(super) struct Sources {
    pub(super) mover: Mover,
    /// The start time and the result of the last move, from which the next move is sized. This is `None` if the last move
    /// left no rows in the sources.
    last: Option<(Instant, Moved)>,
    /// The number of events that were moved into the outbox and are not claimed yet. No more rows are moved until this is
    /// 0.
    unclaimed: u64,
}

impl Sources {
    pub(super) fn tick(&mut self, engine: &mut Engine, walk: &mut Walk, stop: &Stop) -> Tick {
        if engine.config.sources.is_empty() {
            return engine.tick(walk, DrainMode::Poll, stop);
        }
        let mut tick = engine
            .tick_with(walk, DrainMode::Poll, stop, |engine, walk| self.move_and_drain(engine, walk, stop));
        self.unclaimed = if tick.more { self.unclaimed.saturating_sub(tick.tally.claimed) } else { 0 };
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
        if self.unclaimed > 0 || rows == 0 {
            return drain(engine, walk, DrainMode::Poll, stop);
        }
        // Connect to the broker first, so that no row is moved into the outbox while it could not be published.
        Drain::begin(engine, walk, DrainMode::Poll, stop)?;
        let (began, mut mover) = (Instant::now(), std::mem::take(&mut self.mover));
        let (progress, halt) = (Arc::new(AtomicUsize::new(0)), Stop::new());
        let (shared, halts) = (Arc::clone(&progress), [stop.clone(), halt.clone()]);
        let goes_on = move |moved| {
            shared.store(moved, Ordering::Relaxed);
            !halts.iter().any(Stop::requested)
        };
        let mut borrowed = if rows > ROWS_FIRST { engine.table.split_off() } else { None };
        let task = borrowed.as_mut().unwrap_or(&mut engine.table).start(move |outbox| {
            let moved = mover.move_rows(outbox, rows, &goes_on);
            Ok((mover, moved))
        });
        let mut drained = None;
        let finished = loop {
            let outbox = borrowed.as_mut().unwrap_or(&mut engine.table);
            if let Some(finished) = outbox.finished(&task, Instant::now() + WAKE_UP) {
                break finished;
            }
            engine.report.emit(Happening::Alive);
            if borrowed.is_some() && drained.is_none() && progress.load(Ordering::Relaxed) >= ROWS_FIRST {
                drained = Some(drain(engine, walk, DrainMode::PollWhileMoving, stop));
            } else if stop.requested() {
                return Ok(DrainEnd::Stopped);
            }
            if engine.limits.are_reached() || matches!(drained, Some(Err(_))) {
                halt.request();
            }
        };
        borrowed.into_iter().for_each(|it| engine.table.rejoin(it));
        let (mover, moved) = finished?;
        self.mover = mover;
        self.record(engine, began, moved?);
        match drained {
            None | Some(Ok(DrainEnd::NothingDue)) => drain(engine, walk, DrainMode::Poll, stop),
            Some(end) => end,
        }
    }

    fn record(&mut self, engine: &mut Engine, began: Instant, moved: Moved) {
        // Sort errors before warnings. The list is cut at `FINDINGS_MAX`, and many warnings about single rows must not
        // hide an error.
        let mut findings = Vec::from_iter(self.mover.findings());
        findings.sort_by_key(|it| !it.is_error());
        engine.report.found("sources", findings.into_iter().take(FINDINGS_MAX).cloned().collect());
        if let Some(event_id) = moved.repeats.first() {
            let line = LogLine::new(
                Level::Warn,
                "pending rows equal earlier events, and are sent again with their ids",
            );
            line.with("count", moved.repeats.len() as u64).with("event_id", event_id.as_str()).log();
        }
        self.unclaimed = moved.rows as u64;
        engine.limits.moved(self.unclaimed);
        self.last = self.mover.has_more().then_some((began, moved));
    }

    /// Returns how many rows to move from the sources next, based on how fast the last moved rows were published.
    fn rows(&self) -> usize {
        let Some((began, last)) = &self.last else { return ROWS_FIRST };
        let fitting = last.rows as u128 * TURN.max(last.listing * TURN_LISTINGS).as_micros()
            / began.elapsed().as_micros().max(1);
        usize::try_from(fitting).unwrap_or(usize::MAX).min(last.rows * GROWTH).clamp(ROWS_FIRST, LISTED_MAX)
    }
}

//! Runs a tick. A tick consists of one drain, plus further drains on new connections if the broker's connection is lost
//! during it.

use crate::clock;
use crate::error::{Result, Server};
use crate::outbox::store::Store;
use crate::publisher::State;

use super::broker::{Connection, Connector};
use super::concurrency::DrainMode;
use super::cursor::Cursor;
use super::destinations::Revisit;
use super::drain::drain;
use super::engine::Engine;
use super::phase::DrainEnd;
use super::{Stop, Tick};

/// A tick reconnects at most this many times. If one message makes the broker close the connection, the publisher finds
/// that message by resending the unconfirmed ones. Each reconnect at least halves the number of messages that could be
/// the faulty one, and this number of halvings is enough for the largest `window`.
const RECONNECTS_MAX: u32 = 16;

/// A tick stops reconnecting after this many new connections in a row were lost before they published anything.
const FRUITLESS_RECONNECTS_MAX: u32 = 3;

impl<T: Store, B: Connector> Engine<T, B> {
    pub(super) fn tick(&mut self, cursor: &mut dyn Cursor, mode: DrainMode, stop: &Stop) -> Tick {
        self.tick_with(cursor, mode, stop, |engine, cursor| drain(engine, cursor, mode, stop))
    }

    /// Runs a tick with `first_drain` in place of its first drain. `sources.rs` uses this to move rows from source
    /// tables into the outbox during that drain.
    pub(super) fn tick_with(
        &mut self,
        cursor: &mut dyn Cursor,
        mode: DrainMode,
        stop: &Stop,
        first_drain: impl FnOnce(&mut Self, &mut dyn Cursor) -> Result<DrainEnd>,
    ) -> Tick {
        let began = clock::now();
        let end = first_drain(self, cursor);
        let mut end = self.drain_on_new_connections(end, cursor, mode, stop);

        if end.as_ref().is_err_and(|error| error.is_stop_at(Server::Broker)) {
            // A stop during the connection attempt does not count as an outage. But if an outage had already begun, the
            // tick still reports it.
            end = match self.report.health.outage() {
                Some(outage) => Err(outage.error.clone()),
                None => Ok(DrainEnd::Stopped),
            };
        }
        let mut end = self.write_pending_after(end, stop);
        // If a paused destination has resumed during this tick, its events are still in the table, so report that more
        // events may be due. `Stage1` does not need this, because it leaves those events to the relay.
        let has_resumed = self.destinations.revisit == Some(Revisit::ToSend);
        if end == Ok(DrainEnd::NothingDue) && has_resumed && mode != DrainMode::OnRequest {
            end = Ok(DrainEnd::LimitReached);
        }

        self.report.silent(self.destinations.silences());
        self.report_broker_state();
        if let Some(peers) = self.table.take_peers() {
            self.saw_peers(&peers, mode);
        }

        let stopped = end == Ok(DrainEnd::Stopped);
        let more = end == Ok(DrainEnd::LimitReached);
        let has_connection = self.link.connection.is_some();
        let tally = self.report.ticked(end.err(), has_connection, self.pending.rejected(), began);
        Tick { tally, stopped, more, trouble: self.report.health.outage().cloned() }
    }

    /// Drains again on a new connection, for as long as a drain fails because its connection is lost. `end` is the
    /// result of the tick's first drain, and the result of its last one is returned.
    fn drain_on_new_connections(
        &mut self,
        mut end: Result<DrainEnd>,
        cursor: &mut dyn Cursor,
        mode: DrainMode,
        stop: &Stop,
    ) -> Result<DrainEnd> {
        let mut published = 0;
        let mut fruitless = 0;
        for _ in 0..RECONNECTS_MAX {
            fruitless = if self.report.published() > published { 0 } else { fruitless + 1 };
            published = self.report.published();
            let may_reconnect = end.is_err() && fruitless <= FRUITLESS_RECONNECTS_MAX && !stop.requested();
            match self.link.connection.as_mut().map(Connection::state) {
                Some(State::Lost(reason)) if may_reconnect => {
                    let to_claim_again = self.report.reconnecting(reason);
                    self.limits.refund(to_claim_again);
                }
                _ => break,
            }
            end = drain(self, cursor, mode, stop);
        }
        end
    }

    /// Returns a tick that sends nothing, and reports the `result` of the work that has taken its place.
    pub(super) fn tick_without_drain(
        &mut self,
        cursor: &mut dyn Cursor,
        result: Result<()>,
        stop: &Stop,
    ) -> Tick {
        self.tick_with(cursor, DrainMode::Poll, stop, |_, _| result.map(|()| DrainEnd::NothingDue))
    }

    /// Tries once more to write the confirms that are not in the table yet, because the process may exit after this
    /// tick. Returns the result of the tick. If both the drain and this write failed, the drain's error is normally
    /// returned.
    fn write_pending_after(&mut self, end: Result<DrainEnd>, stop: &Stop) -> Result<DrainEnd> {
        if end.as_ref().is_err_and(|error| error.is_stop_at(Server::Database)) {
            return end;
        }
        match self.write_pending(stop) {
            // A write that a stop cut short is reported even if the drain failed too, because the user should know that
            // these events may be sent again.
            Err(error) if end.is_ok() || error.is_stop_at(Server::Database) => Err(error),
            Ok(()) | Err(_) => end,
        }
    }
}

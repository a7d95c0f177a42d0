//! Writes events that nothing blocks, and watches them leave.

use std::thread;
use std::time::{Duration, Instant};

use outboxd::NewEvent;
use postgres::Client;

use super::statements::untracked_session;
use crate::harness::poll;
use crate::world::{PAYLOAD_BYTES, QUEUE, World, payload};

/// The deadline is long enough for a relay that reads a large backlog several times before it finds a new event.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(90);

/// The pause lets the relay finish what one event has caused, so that the next one gets a wake-up of its own.
const PAUSE: Duration = Duration::from_millis(120);

#[derive(Clone, Copy)]
pub enum Key {
    /// Each event has an ordering key that no other has.
    Own,
    None,
}

/// The writer does everything in one untracked session, so that its cost can be told from the relay's.
pub struct Writer {
    session: Client,
    key: Key,
    payload: String,
    /// The writer's events have higher ids than this.
    after_id: i64,
    written: i64,
}

impl Writer {
    pub fn new(world: &World, key: Key) -> Self {
        let mut session = untracked_session(world);
        let after_id =
            session.query_one("select coalesce(max(id), 0) from event_outbox", &[]).unwrap().get(0);
        Self { session, key, payload: payload(PAYLOAD_BYTES), after_id, written: 0 }
    }

    /// Writes each event after the one before it is PUBLISHED.
    pub fn write_one_by_one(&mut self, events: usize) {
        for _ in 0..events {
            self.write();
            self.expect_published();
            thread::sleep(PAUSE);
        }
    }

    /// Writes events on a schedule, whether or not the relay keeps up.
    pub fn write_at_rate(&mut self, events: usize, per_second: u32) {
        let mut due = Instant::now();
        for _ in 0..events {
            due += Duration::from_secs(1) / per_second;
            thread::sleep(due.saturating_duration_since(Instant::now()));
            self.write();
        }
    }

    fn expect_published(&mut self) {
        assert!(self.wait_until_published(), "a healthy event was not published in {PUBLISHED_WITHIN:?}");
    }

    /// Returns the longest time from writing to PUBLISHED, which is infinite if an event is not published in time.
    pub fn longest_wait_seconds(&mut self) -> f64 {
        if !self.wait_until_published() {
            return f64::INFINITY;
        }
        let sql = "select extract(epoch from max(published_at - created_at))::float8 from event_outbox where id > $1";
        self.session.query_one(sql, &[&self.after_id]).unwrap().get(0)
    }

    fn write(&mut self) {
        self.written += 1;
        let event = NewEvent::new(QUEUE).payload(self.payload.clone());
        let event = match self.key {
            Key::Own => event.ordering_key(format!("healthy-{}", self.after_id + self.written)),
            Key::None => event,
        };
        let mut transaction = self.session.transaction().unwrap();
        outboxd::append(&mut transaction, &event).unwrap();
        transaction.commit().unwrap();
    }

    /// Returns whether all of the writer's events were published in time.
    fn wait_until_published(&mut self) -> bool {
        let sql = "select count(published_at) from event_outbox where id > $1";
        let all_published = || {
            let published: i64 = self.session.query_one(sql, &[&self.after_id]).unwrap().get(0);
            (published == self.written).then_some(())
        };
        poll(PUBLISHED_WITHIN, all_published).is_some()
    }
}

//! Waits until a background relay has tried the events that were committed before the wait began.
//!
//! A flush sends nothing itself. It nudges the relay and reads the table, on a session of its own. The relay's ticks
//! would not give the answer: one may go on for as long as the writers do, and another relay may have taken an event.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use crate::clock::{self, Throttle};
use crate::error::{Error, Kind, Result};
use crate::outbox::Outbox;
use crate::outbox::operate::unpublished::{self, Cause, TableEnd, Unpublished};
use crate::text;

use super::progress::Shared;

/// A flush pauses after each read of the table, because the read takes longer the more events are waiting.
const READ_THROTTLE: Throttle = Throttle::new(4, Duration::from_millis(5));

/// The pause also grows with the time that the flush has waited, up to this length.
const PAUSE_MAX: Duration = Duration::from_millis(250);

struct Flush<'a> {
    relay: &'a Shared,
    outbox: Outbox,
    began: Instant,
    until: Instant,
    end: Option<TableEnd>,
}

/// Implements [`RelayHandle::flush`](crate::relay::RelayHandle::flush).
pub(super) fn flush(relay: &Shared, limit: Duration) -> Result<()> {
    let began = Instant::now();
    let until = clock::after(limit);
    let mut flush = Flush { relay, outbox: Outbox::with(&relay.settings), began, until, end: None };
    let mut reason = Error::new(Kind::Unpublished, "the outbox could not be read in time");
    loop {
        relay.stop.nudge();
        let started = Instant::now();
        match flush.read() {
            Some(Ok(left)) if left.is_empty() => return Ok(()),
            Some(Ok(left)) if left.iter().all(|group| group.cause != Cause::Due) => {
                return Err(describe(&left));
            }
            Some(Ok(left)) => reason = describe(&left),
            Some(Err(error)) if error.is_transient() || error.kind() == Kind::Unpublished => reason = error,
            Some(Err(error)) => return Err(error),
            None => {}
        }
        if let Some(error) = flush.lasting_error() {
            return Err(error.after(reason.what()));
        }

        let pause_min = (began.elapsed() / 4).min(PAUSE_MAX);
        let pause = READ_THROTTLE.pause_after(started.elapsed()).max(pause_min);
        thread::sleep(pause.min(until.saturating_duration_since(Instant::now())));
        if Instant::now() >= until {
            let timed_out = format!("the flush did not end within {}", text::duration(limit));
            return Err(flush.explained(reason).after(&timed_out));
        }
    }
}

impl Flush<'_> {
    /// Returns the events that are still unpublished, or `None` if the time ends before the database answers.
    fn read(&mut self) -> Option<Result<Vec<Unpublished>>> {
        // A source's row is an event only after the relay has moved it into the outbox.
        let has_moved = self.relay.progress().moved_all_before.is_some_and(|at| at >= self.began);
        if !self.relay.settings.sources.is_empty() && !has_moved {
            return Some(Err(Error::new(Kind::Unpublished, "the sources may still have pending rows")));
        }

        let end = self.end;
        let started = self.relay.started;
        let until = self.until;
        let has_published = Arc::clone(&self.relay.has_published);
        let read = move |outbox: &mut Outbox| {
            let end = match end {
                Some(end) => end,
                None => unpublished::table_end(outbox)?,
            };
            let left = unpublished::before(outbox, end, started)?;
            // A published event shows that the role sees its events, even if none of them is left in the table.
            if left.is_empty() && !has_published.load(Ordering::SeqCst) {
                unpublished::ensure_visible(outbox)?;
            }
            Ok((end, left))
        };
        match self.outbox.lend_pool_and_wait(|outbox| outbox.together(read), || Instant::now() >= until)? {
            Ok((end, left)) => {
                self.end = Some(end);
                Some(Ok(left))
            }
            Err(error) => Some(Err(error)),
        }
    }

    /// Returns the relay's error if it will not go away by itself, such as a wrong password.
    fn lasting_error(&self) -> Option<Error> {
        let progress = self.relay.progress();
        if let Some(reason) = &progress.status.panicked {
            return Some(Error::new(Kind::Internal, format!("the relay has panicked: {reason}")));
        }
        // The cause of an error from before the call may have been fixed since.
        let is_fresh = progress.ticked_at.is_some_and(|at| at >= self.began);
        let error = &progress.status.trouble.as_ref()?.error;
        (is_fresh && !error.is_transient()).then(|| error.clone())
    }

    /// Adds to `reason` what keeps the relay from sending, if the relay knows that.
    fn explained(&self, reason: Error) -> Error {
        let progress = self.relay.progress();
        let outage = progress.status.trouble.as_ref().map(|trouble| trouble.error.clone());
        match progress.alarm.clone().or(outage).or_else(|| progress.obstacle.clone()) {
            Some(error) if reason.kind() == Kind::Unpublished => error.after(reason.what()),
            _ => reason,
        }
    }
}

fn describe(left: &[Unpublished]) -> Error {
    let groups: Vec<String> = left.iter().map(describe_group).collect();
    let error =
        Error::new(Kind::Unpublished, format!("events are left in the outbox: {}", groups.join("; ")));
    if left.iter().any(|group| group.cause == Cause::Young) {
        return error
            .with_remedy("set min_age to zero, unless the application also publishes with its own client");
    }
    error
}

fn describe_group(Unpublished { cause, events, example }: &Unpublished) -> String {
    let cause = match cause {
        Cause::Due => "due, but not published yet",
        Cause::Young => "younger than min_age",
        Cause::Failed => "waiting for a retry",
        Cause::Dead => "DEAD, or behind a DEAD event",
    };
    match example.as_ref().and_then(|event| Some((&event.event_id, event.last_error.as_ref()?))) {
        Some((event_id, error)) => format!("{events} {cause} (event {event_id}: {error})"),
        None => format!("{events} {cause}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Settings, Source};

    /// Returns the state of a relay that has not yet moved the rows of its source. A flush then asks no server.
    fn relay_with_source() -> Shared {
        let source = Source::new("mails").pending("true").done("delete");
        let source = source.event_type("kind").payload("body");
        Shared::new(Settings::builder("postgres://h/d", "amqp://h").source(source).build().unwrap())
    }

    #[test]
    fn a_flush_that_reaches_its_limit_says_that_it_has_waited_for_a_source() {
        let error = flush(&relay_with_source(), Duration::ZERO).unwrap_err();
        assert!(error.what().contains("the sources may still have pending rows"), "{error}");
    }

    /// Each nudge makes the relay poll the application's database.
    #[test]
    fn a_waiting_flush_pauses_between_its_nudges() {
        let (relay, limit) = (relay_with_source(), Duration::from_millis(200));
        let mut nudges = 0;
        thread::scope(|scope| {
            let flushing = scope.spawn(|| flush(&relay, limit));
            while !flushing.is_finished() {
                nudges += u32::from(relay.stop.wait_for_nudge(clock::after(Duration::from_millis(10))));
            }
        });
        assert!(nudges * READ_THROTTLE.pause_after(Duration::ZERO) <= limit, "{nudges} nudges");
    }
}

//! The engine that a tick and stage 1 share: the broker first, then a drain, again on a new connection when it was lost
//! under way. It has the sessions, and the confirms that are not written yet.

use std::time::Duration;

use crate::clock;
use crate::config::Config;
use crate::error::{Error, Kind, Result, Server};
use crate::event::Tally;
use crate::outbox::{Confirmed, Outbox};
use crate::publisher::{News, State, blocked};

use super::drain::{Drain, End, Progress};
use super::limit::Limit;
use super::report::digest::Digest;
use super::report::health::{Change, Health};
use super::report::link::{Contact, Link};
use super::report::observer::Happening;
use super::servers::{Broker, Connection, Rabbit, Table};
use super::source::Source;
use super::unwritten::{Retried, Unwritten};
use super::{Stop, Trouble};

/// The longest wait for the broker's goodbye.
const CLOSE_MAX: Duration = Duration::from_secs(2);

/// How often a tick opens another connection when its own is lost under way. The events that were in flight go
/// alone on the next one, which finds one that ends connections.
const RECONNECTS: u32 = 3;

/// How long late confirms are waited for before their events are claimed again. An alarm that is over lets them all
/// through at once.
const LATE_MAX: Duration = Duration::from_secs(2);

/// The limits of `interval`, applied here too because a host may set the field itself.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug)]
pub(super) struct Engine<T = Outbox, B: Broker = Rabbit> {
    pub(super) config: Config,
    pub(super) outbox: T,
    broker: B,
    session: Option<B::Session>,
    /// Confirms are facts, and written before anything else is claimed.
    unwritten: Unwritten,
    /// How many of those that this run has counted as not written are written since.
    written_since: u64,
    claims: u64,
    pub(super) health: Health,
    /// How much is claimed.
    pub(super) limit: Limit,
    pub(super) digest: Digest,
    broker_link: Link,
    database_link: Link,
}

impl Engine {
    pub(super) fn new(config: Config) -> Self {
        let outbox = Outbox::new(config.database.clone(), config.claim.clone());
        Self::on(outbox, Rabbit, config)
    }

    /// See [`Relay::probe_broker`](super::Relay::probe_broker).
    pub(super) fn probe_broker(&mut self) -> Option<Trouble> {
        let probed = self.ready_session().and_then(|()| match self.session.as_mut() {
            Some(session) => session.probe().map(|_| ()),
            None => Ok(()),
        });
        self.note(probed);
        self.health.trouble().cloned()
    }

    /// Ends the broker's session in order, within a short time; the database's need no goodbye.
    pub(super) fn close(mut self) {
        self.digest.tell_rest();
        if let Some(session) = self.session.take() {
            session.close(CLOSE_MAX.min(self.config.grace / 5));
        }
    }
}

impl<T: Table, B: Broker> Engine<T, B> {
    /// An engine on these servers.
    pub(super) fn on(outbox: T, broker: B, mut config: Config) -> Self {
        // Without a beat there would be no end to catching up with missed ones.
        config.interval = config.interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
        Self {
            config,
            outbox,
            broker,
            session: None,
            unwritten: Unwritten::default(),
            written_since: 0,
            claims: 0,
            health: Health::default(),
            digest: Digest::default(),
            limit: Limit::default(),
            broker_link: Link::default(),
            database_link: Link::default(),
        }
    }

    /// Begins a run of several beats, whose tallies are one.
    pub(super) fn begin_run(&mut self) {
        self.unwritten.begin_run();
        self.written_since = 0;
    }

    /// What became of the events of all beats of a run, as it is by its end.
    pub(super) fn end_run(&self, total: Tally) -> Tally {
        Tally { unwritten: total.unwritten.saturating_sub(self.written_since), ..total }
    }

    /// Drains what `source` leads to: what became of it, how it ended if nothing was in its way, and what that changed in
    /// the health.
    pub(super) fn beat(&mut self, stop: &Stop, source: &mut dyn Source) -> (Tally, Option<End>, Change) {
        let (mut tally, mut backing_off) = (Tally::default(), 0);
        let mut result = self.drain(stop, source, &mut tally, &mut backing_off);
        for _ in 0..RECONNECTS {
            if result.is_ok() || stop.requested() || !self.lost_session() {
                break;
            }
            // What was left over is claimed, and counted, once more; but for what backs off.
            let again = tally.unconfirmed.saturating_sub(backing_off) + tally.released;
            self.limit.give_back(again);
            tally.claimed -= again;
            (tally.unconfirmed, tally.released) = (tally.unconfirmed.min(backing_off), 0);
            result = self.drain(stop, source, &mut tally, &mut backing_off);
        }
        // Confirms in hand are worth one more try before this process may end.
        if let Err(error) = self.write_late(&mut tally, source) {
            result = result.and(Err(error));
        }
        self.tell_of_servers(result.as_ref().err(), source);
        let end = result.as_ref().ok().copied();
        (tally, end, self.note(result.map(|_| ())))
    }

    fn note(&mut self, result: Result<()>) -> Change {
        let state = self.session.as_mut().map(Connection::state);
        self.health.note(result, matches!(state, Some(State::Open)))
    }

    /// Whether there are, or may be, confirms to be written that came too late for their claims.
    pub(super) fn has_late(&self) -> bool {
        !self.unwritten.is_empty() || self.session.as_ref().is_some_and(Connection::awaits_late)
    }

    /// How many confirms the table refuses, and why it refused the last.
    pub(super) fn unmarked(&self) -> (u64, Option<&Error>) {
        self.unwritten.refused_confirms()
    }

    /// Writes the confirms whose claim was lost, between drains; waits for none.
    pub(super) fn write_what_is_late(&mut self, source: &mut dyn Source) -> Option<Change> {
        self.hear_late(Duration::ZERO);
        // That the database is well says nothing of the broker.
        self.write_late(&mut Tally::default(), source).err().map(|error| self.note(Err(error)))
    }

    fn drain(
        &mut self,
        stop: &Stop,
        source: &mut dyn Source,
        tally: &mut Tally,
        backing_off: &mut u64,
    ) -> Result<End> {
        // Nothing is claimed that could not be sent: no attempt is spent on an outage.
        self.look_at_broker(source);
        let ready = self.ready_session();
        self.look_at_broker(source);
        ready?;
        self.hear_late(LATE_MAX);
        self.write_late(tally, source)?;
        self.unwritten.are_few(clock::now())?;
        let Some(session) = self.session.as_mut() else {
            return Err(Error::new(Kind::Internal, "the session that was just opened is gone"));
        };
        let mut drain = Drain {
            config: &self.config,
            outbox: &mut self.outbox,
            session,
            unwritten: &mut self.unwritten,
            claims: &mut self.claims,
            digest: &mut self.digest,
            link: &mut self.broker_link,
            source,
            limit: &mut self.limit,
            tally: Tally::default(),
            backing_off: 0,
            progress: Progress::new(),
        };
        let result = drain.run(stop);
        *tally += drain.tally;
        *backing_off += drain.backing_off;
        result
    }

    /// Tells what has become of the broker's connection since; whether it was lost.
    pub(super) fn look_at_broker(&mut self, source: &mut dyn Source) -> bool {
        let contact = self.session.as_mut().and_then(|session| self.broker_link.saw(session.state()));
        if let Some(contact) = contact {
            source.told(Happening::Contact { server: Server::Broker, contact });
        }
        matches!(contact, Some(Contact::Lost(_)))
    }

    /// The same of both servers, by how a drain ended.
    fn tell_of_servers(&mut self, error: Option<&Error>, source: &mut dyn Source) {
        self.look_at_broker(source);
        let server = error.map(|error| error.kind().server());
        let reason = error.map(Error::to_string).unwrap_or_default();
        let contact = match server {
            None => self.database_link.is_up(),
            Some(Server::Database) => self.database_link.is_down(&reason),
            Some(Server::Broker) => None,
        };
        if let Some(contact) = contact {
            source.told(Happening::Contact { server: Server::Database, contact });
        }
        // Of a session that could not even be opened.
        if server == Some(Server::Broker) && self.session.is_none() {
            if let Some(contact) = self.broker_link.is_down(&reason) {
                source.told(Happening::Contact { server: Server::Broker, contact });
            }
        }
    }

    /// Takes in the confirms that came after their claim was given up, such as those that an alarm held back.
    fn hear_late(&mut self, limit: Duration) {
        let Some(session) = self.session.as_mut() else { return };
        let deadline = clock::now() + limit;
        loop {
            let until = if session.awaits_late() { deadline } else { clock::now() };
            match session.wait(until) {
                Some(News::Late(id, receipt)) => {
                    self.unwritten.keep([(id.row, receipt)], &Retried::new(), clock::now(), false)
                }
                Some(News::Outcome(..)) => {}
                None => return,
            }
        }
    }

    /// Whether the connection was lost under way, which another one may fix at once. One that cannot even be opened
    /// is for the next try.
    fn lost_session(&mut self) -> bool {
        match self.session.as_mut().map(Connection::state) {
            Some(State::Lost(reason)) => {
                self.digest.lost(reason);
                true
            }
            _ => false,
        }
    }

    /// The live session, or a new one. A blocked one is kept, to hear that it no longer is.
    fn ready_session(&mut self) -> Result<()> {
        if let Some(session) = self.session.as_mut() {
            match session.state() {
                State::Open => return Ok(()),
                State::Blocked { reason, .. } => return Err(blocked(reason)),
                State::Lost(reason) => log::debug!("the broker's connection was lost: {reason}"),
            }
        }
        self.session = None;
        self.session = Some(self.broker.open(&self.config.broker)?);
        Ok(())
    }

    /// Writes the confirms in hand. Those whose rows someone else holds, or which the table refuses, are kept for the next
    /// time.
    fn write_late(&mut self, tally: &mut Tally, source: &mut dyn Source) -> Result<()> {
        let [fresh, refused] = self.unwritten.in_turn(clock::now());
        self.write_confirms(&fresh, tally, source)?;
        if !refused.is_empty() {
            let began = clock::now();
            self.write_confirms(&refused, tally, source)?;
            self.unwritten.rest(clock::since(began), clock::now());
        }
        Ok(())
    }

    fn write_confirms(
        &mut self,
        confirms: &[Confirmed],
        tally: &mut Tally,
        source: &mut dyn Source,
    ) -> Result<()> {
        if confirms.is_empty() {
            return Ok(());
        }
        let began = clock::now();
        let late = self.outbox.settle_late(confirms)?;
        self.digest.unwritable(&late.refused);
        let (written, written_since) = self.unwritten.tried(confirms, late);
        self.written_since += written_since;
        source.told(Happening::Settled { tally: &written, took: clock::since(began) });
        *tally += written;
        Ok(())
    }
}

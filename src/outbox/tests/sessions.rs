//! Models one relay's sessions, claims and settles on the simulated database. A session can be lost before a statement
//! runs, or after the statement has taken effect but before the relay gets the answer.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::clock::{self, Timed};
use crate::config::Settings;
use crate::error::{Error, Kind, Result, Server};
use crate::event::Tally;
use crate::policy::Settlement;
use crate::testing::simulated::{Pause, Wish};

use super::rows::{Backend, ModelDatabase, kept};
use super::statements::ModelQueries;
use crate::outbox::claim::steps::{Search, take};
use crate::outbox::claim::{Batch, ClaimRequest};
use crate::outbox::inspect::{Announcement, Conditions, Likeness, Meeting, Peer};
use crate::outbox::settle::{LateConfirm, PendingConfirmsResult, SettleResult};
use crate::outbox::store::ClaimResult;

/// The simulated network path from one relay to the database. It delays statements and loses sessions at random.
#[derive(Clone)]
pub(crate) struct Wire<'y> {
    pub(crate) rows: Rc<RefCell<ModelDatabase>>,
    pub(crate) pause: &'y Pause<'y>,
    pub(crate) config: Settings,
    pub(crate) relay: usize,
}

/// The model of `Outbox`: one relay's pool of idle sessions.
pub(crate) struct ModelOutbox<'y> {
    wire: Wire<'y>,
    idle: Vec<ModelSession<'y>>,
    rows_fitting: usize,
    /// Each new session makes this announcement.
    pub(crate) announcement: Option<Announcement>,
}

struct ModelSession<'y> {
    wire: Wire<'y>,
    number: u64,
}

/// The model of an open claim. Dropping the claim closes its session, but the server may notice that only later.
pub(crate) struct ModelClaim<'y> {
    session: ModelSession<'y>,
    touched: Instant,
    rows: Vec<i64>,
}

fn gone(what: &str) -> Error {
    Error::new(Kind::Unavailable(Server::Database), format!("{what}: the modelled session is gone"))
}

/// Compares the facts of two relays, with the bits that the statement `meet` sets.
fn peer(own: &Announcement, other: &Announcement) -> Peer {
    let bits = |(place, fact)| match own.facts.get(place) {
        Some(own) if own == fact => 1 << place,
        _ if place == 5 => (1 << 5) + (1 << 6),
        _ => 0,
    };
    let likeness = Likeness(other.facts.iter().enumerate().map(bits).sum());
    let (interval, worked) = (other.interval, Duration::ZERO);
    Peer { session: String::new(), likeness, same_routes: None, routes: None, interval, worked }
}

impl Wire<'_> {
    fn delay(&self) -> Duration {
        let mut rows = self.rows.borrow_mut();
        Duration::from_micros(rows.distance + rows.chance.between(200, 4_000))
    }

    fn lose_by_chance(&self, session: u64) {
        let mut rows = self.rows.borrow_mut();
        let one_in = rows.loses_one_in;
        if rows.chance.one_in(one_in) {
            rows.end(session);
        }
    }

    /// Sends a statement and runs `what` on the server, without the delay of the answer. Fails if the session is lost
    /// before that.
    pub(super) fn execute<T>(&self, session: u64, what: impl FnOnce(&mut ModelDatabase) -> T) -> Result<T> {
        self.lose_by_chance(session);
        if let Some(it) = self.rows.borrow_mut().backends.get_mut(&session) {
            it.idle_since = None;
        }
        (self.pause)(Wish::Time(self.delay()));
        let mut rows = self.rows.borrow_mut();
        if !rows.backends.contains_key(&session) {
            return Err(gone("before the statement ran"));
        }
        Ok(what(&mut rows))
    }

    /// Runs a statement and waits for its answer. The session may be lost after `what` has taken effect, and the call
    /// then fails.
    pub(super) fn round_trip<T>(
        &self,
        session: u64,
        what: impl FnOnce(&mut ModelDatabase) -> T,
    ) -> Result<T> {
        let answer = self.execute(session, what)?;
        self.lose_by_chance(session);
        (self.pause)(Wish::Time(self.delay()));
        let mut rows = self.rows.borrow_mut();
        let now = rows.now;
        match rows.backends.get_mut(&session) {
            Some(it) => it.idle_since = Some(now),
            None => return Err(gone("after the statement ran")),
        }
        Ok(answer)
    }
}

impl<'y> ModelOutbox<'y> {
    pub(crate) fn new(wire: Wire<'y>) -> Self {
        Self { wire, idle: Vec::new(), rows_fitting: usize::MAX, announcement: None }
    }

    /// Models the statement `meet` for a relay that may not work yet. It leaves out the relays that stand by.
    pub(crate) fn meet(&mut self, own: &Announcement, conditions: &Conditions) -> Result<Meeting> {
        let (session, meeting) = self.with_session(|session| {
            session.wire.round_trip(session.number, |rows| {
                let mut meeting = Meeting::default();
                let others = rows.backends.iter().filter(|(number, _)| **number != session.number);
                for other in others.filter_map(|(_, backend)| backend.announcement.as_ref()) {
                    meeting.peers.working.push(peer(own, other));
                }
                let is_obstacle = |peer: &Peer| conditions.obstacles.contains(&peer.likeness);
                meeting.works = conditions.may_work && !meeting.peers.working.iter().any(is_obstacle);
                rows.backends.get_mut(&session.number).unwrap().announcement =
                    meeting.works.then(|| own.clone());
                meeting
            })
        })?;
        self.return_to_pool(session);
        Ok(meeting)
    }

    fn open(&self) -> Result<ModelSession<'y>> {
        (self.wire.pause)(Wish::Time(self.wire.delay() * 3));
        let mut rows = self.wire.rows.borrow_mut();
        if !rows.is_up {
            return Err(gone("opening"));
        }
        rows.last_session += 1;
        let number = rows.last_session;
        let announcement = self.announcement.clone();
        rows.backends.insert(
            number,
            Backend { relay: self.wire.relay, idle_since: None, is_orphan: false, announcement },
        );
        Ok(ModelSession { wire: self.wire.clone(), number })
    }

    /// Runs `work` on an idle session, and again on a new session if the idle one is lost, as `Pool::take_session`
    /// does.
    fn with_session<T>(
        &mut self,
        work: impl Fn(&ModelSession<'y>) -> Result<T>,
    ) -> Result<(ModelSession<'y>, T)> {
        if let Some(session) = self.idle.pop() {
            match work(&session) {
                Ok(done) => return Ok((session, done)),
                Err(_) => self.idle.clear(),
            }
        }
        let session = self.open()?;
        let done = work(&session)?;
        Ok((session, done))
    }

    fn return_to_pool(&mut self, session: ModelSession<'y>) {
        if let Some(it) = self.wire.rows.borrow_mut().backends.get_mut(&session.number) {
            it.idle_since = None;
        }
        self.idle.push(session);
    }

    /// Polls a claim that is being taken. Chance decides at which poll the claim runs, and at which poll its result is
    /// returned.
    pub(crate) fn wait_for_claim(
        &mut self,
        task: &mut ModelClaiming<'y>,
    ) -> Option<Result<ClaimResult<ModelClaim<'y>>>> {
        let rows = Rc::clone(&self.wire.rows);
        let proceeds = || !rows.borrow_mut().chance.one_in(3);
        if let Some(request) = task.todo.take_if(|_| proceeds()) {
            task.result = Some(self.claim(request));
        }
        task.result.take_if(|_| proceeds())
    }

    fn claim(&mut self, mut request: ClaimRequest) -> Result<ClaimResult<ModelClaim<'y>>> {
        let pending: Vec<i64> = request.excluded.identities.keys().copied().collect();
        let unfinished = if pending.is_empty() { pending } else { self.unfinished(&pending)? };
        let stale = request.excluded.drop_stale(&unfinished.into_iter().map(|row| (row, row)).collect());
        let request = &request;
        let search = Search::new(request, &self.wire.config, self.rows_fitting);
        let (session, batch) = self.with_session(|session| {
            take(&mut ModelQueries { wire: &session.wire, session: session.number, request }, search.clone())
        })?;
        let batch = Batch { stale, ..batch };
        self.rows_fitting = batch.rows_fitting;
        if batch.events.is_empty() {
            self.return_to_pool(session);
            return Ok(ClaimResult { claim: None, batch });
        }
        let rows = batch.events.iter().map(|event| event.id).collect();
        Ok(ClaimResult { claim: Some(ModelClaim { session, touched: clock::now(), rows }), batch })
    }

    /// Polls a settle. If the caller does not wait, chance decides at which poll the settle runs, and at which poll its
    /// result is returned.
    pub(crate) fn wait_for_settle(
        &mut self,
        settling: &mut ModelSettling<'y>,
        until: Instant,
    ) -> Option<Result<Timed<SettleResult>>> {
        let (rows, is_awaited) = (Rc::clone(&self.wire.rows), until > clock::now());
        let proceeds = || is_awaited || rows.borrow_mut().chance.one_in(2);
        if let Some((claim, settlements)) = settling.todo.take_if(|_| proceeds()) {
            settling.result = Some(self.write(claim, &settlements));
        }
        settling
            .result
            .take_if(|_| proceeds())
            .map(|result| result.map(|value| Timed { value, took: Duration::ZERO }))
    }

    fn write(&mut self, claim: ModelClaim<'y>, settlements: &[(i64, Settlement)]) -> Result<SettleResult> {
        let mut ids: Vec<i64> = settlements.iter().map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), settlements.len(), "an event has two outcomes in one claim");
        assert!(ids.iter().all(|id| claim.rows.contains(id)), "a settled event does not belong to the claim");
        let session = claim.session.number;
        // Other sessions cannot see the updates before the commit, and the commit is atomic. So the first round trip
        // changes nothing, and the second applies all outcomes.
        let written = self.wire.round_trip(session, |_| ()).and_then(|()| {
            self.wire.round_trip(session, |rows| {
                let (mut tally, mut refused) = (Tally::default(), Vec::new());
                for (id, settlement) in settlements {
                    let is_kept = rows.get(*id).is_some_and(|it| it.is_kept);
                    if is_kept && !matches!(settlement, Settlement::Released) {
                        tally.unwritten += 1;
                        refused.push(kept(*id, settlement.clone()));
                        continue;
                    }
                    let written = u64::from(rows.settle(session, *id, settlement));
                    match settlement {
                        Settlement::Released => tally.released += 1,
                        Settlement::Published(_) => tally.published += written,
                        Settlement::Unconfirmed { .. } => tally.unconfirmed += written,
                        _ => tally.failed += written,
                    }
                    if !matches!(settlement, Settlement::Released) {
                        tally.gone += 1 - written;
                    }
                }
                rows.rows.iter_mut().filter(|it| it.lock == Some(session)).for_each(|it| it.lock = None);
                (tally, refused)
            })
        });
        match written {
            Ok((tally, refused)) => {
                self.return_to_pool(claim.session);
                Ok(SettleResult { tally, refused, ..SettleResult::default() })
            }
            Err(error) => Err(error),
        }
    }

    fn unfinished(&mut self, ids: &[i64]) -> Result<Vec<i64>> {
        let among = |rows: &mut ModelDatabase| {
            ids.iter().copied().filter(|id| rows.get(*id).is_some_and(|it| it.is_unfinished())).collect()
        };
        let (session, unfinished) =
            self.with_session(|session| session.wire.round_trip(session.number, among))?;
        self.return_to_pool(session);
        Ok(unfinished)
    }

    pub(crate) fn settle_late(&mut self, confirmed: &[LateConfirm]) -> Result<PendingConfirmsResult> {
        let (session, late) = self.with_session(|session| {
            session.wire.round_trip(session.number, |rows| rows.settle_late(confirmed))
        })?;
        self.return_to_pool(session);
        Ok(late)
    }
}

pub(crate) struct ModelClaiming<'y> {
    pub(crate) todo: Option<ClaimRequest>,
    pub(crate) result: Option<Result<ClaimResult<ModelClaim<'y>>>>,
}

pub(crate) struct ModelSettling<'y> {
    todo: Option<(ModelClaim<'y>, Vec<(i64, Settlement)>)>,
    result: Option<Result<SettleResult>>,
}

impl<'y> ModelClaim<'y> {
    pub(crate) fn begin_settle(self, settlements: Vec<(i64, Settlement)>) -> ModelSettling<'y> {
        ModelSettling { todo: Some((self, settlements)), result: None }
    }

    pub(crate) fn touch(&mut self, after: Duration) -> Result<()> {
        if clock::since(self.touched) < after {
            return Ok(());
        }
        self.touched = clock::now();
        self.session.wire.round_trip(self.session.number, |_| ())
    }
}

impl Drop for ModelSession<'_> {
    fn drop(&mut self) {
        let mut rows = self.wire.rows.borrow_mut();
        // A host that vanishes does not close its sessions. So one dropped claim in four keeps its locks until
        // `claim_max_idle`.
        let is_claim = rows.backends.get(&self.number).is_some_and(|it| it.idle_since.is_some());
        if is_claim && rows.chance.one_in(4) {
            rows.backends.entry(self.number).and_modify(|it| it.is_orphan = true);
        } else {
            rows.end(self.number);
        }
    }
}

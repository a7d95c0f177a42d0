//! Answers the statements of a claim from the simulated database, with the visibility rules of READ COMMITTED. Each
//! statement sees the rows that were committed when it began, but checks a row again in its latest version when it
//! locks the row.

use std::collections::HashSet;
use std::time::Duration;

use crate::clock::{self, Timed};
use crate::error::Result;
use crate::event::Payload;

use super::rows::{ModelDatabase, ModelRow, ModelStatus, micros};
use super::sessions::Wire;
use crate::event::Row as Fetched;
use crate::outbox::claim::batch::SpanSummary;
use crate::outbox::claim::order::{Locked, UnfinishedRow};
use crate::outbox::claim::steps::{ClaimQueries, LockedRows};
use crate::outbox::claim::{
    ClaimRequest, ClaimScope, DestinationText, ExcludedRows, Expected, FEW_EVENTS, Head, LeftEvent,
    NotClaimedReason, SPAN_MAX,
};

pub(super) struct ModelQueries<'a, 'y> {
    pub(super) wire: &'a Wire<'y>,
    pub(super) session: u64,
    pub(super) request: &'a ClaimRequest,
}

impl ModelQueries<'_, '_> {
    fn round_trip<T>(&self, what: impl FnOnce(&mut ModelDatabase) -> T) -> Result<T> {
        self.wire.round_trip(self.session, what)
    }

    /// Models the statement `search` up to its locks. Returns the rows that it picks, in id order, and its summary.
    fn search<'r>(
        &self,
        rows: &'r ModelDatabase,
        scope: &ClaimScope,
        drain_age: u64,
        is_due: impl Fn(&ModelRow) -> bool,
    ) -> (Vec<&'r ModelRow>, SpanSummary) {
        let (config, ExcludedRows { rows: excluded, confirmed, .. }) =
            (&self.wire.config, &self.request.excluded);
        let most = match *scope {
            ClaimScope::Span { rows, .. } | ClaimScope::DueTimes { rows, .. } => rows,
            _ => usize::MAX,
        };
        let head_of = |row: &ModelRow| {
            rows.holding(row.key?, config.on_dead).find(|earlier| !confirmed.contains(&earlier.id))
        };
        let is_in_scope = |row: &&ModelRow| match *scope {
            ClaimScope::DueTimes { within, .. } => {
                row.available_at.is_some_and(|at| at <= rows.now && at + micros(within) > rows.now)
            }
            ClaimScope::Span { after, .. } => row.id > after,
            ClaimScope::Heads(ref heads) => {
                heads.contains(&Head::of(row.id, row.key.map(Into::into)))
                    && head_of(row).is_none_or(|head| head.id == row.id)
            }
            _ => false,
        };
        let unfinished = rows.rows.iter().filter(|row| row.is_unfinished() && !excluded.contains(&row.id));
        let (mut wanted, mut summary) = (Vec::<&ModelRow>::new(), SpanSummary::default());
        let mut keys_seen = HashSet::new();
        for row in unfinished.filter(is_in_scope) {
            let head = head_of(row);
            let is_first = row.key.is_none_or(|key| keys_seen.insert(key));
            if is_first && is_due(row) && head.is_none_or(&is_due) {
                summary.heads.push((head.unwrap_or(row).id, Head::of(row.id, row.key.map(Into::into))));
            }
            let waits =
                head.is_some_and(|head| head.id != row.id && !wanted.iter().any(|it| it.id == head.id));
            if is_due(row) && !waits {
                wanted.push(row);
            }
            let is_early = row.is_early(config, rows.now, drain_age);
            summary.first_early = summary.first_early.or(is_early.then_some(row.id));
            summary.last_id = Some(row.id);
            summary.scheduled_rows += usize::from(!is_early && !row.is_due(config, rows.now, drain_age));
            summary.rows = most.min(summary.rows + if waits { rows.weight } else { 1 });
            if summary.rows == most {
                break;
            }
        }
        (wanted, summary)
    }

    /// Returns the rows of a key that the statement `next_of_held_keys` reads, or none if it leaves them to the relay.
    fn first_of_held_key<'r>(
        &self,
        rows: &'r ModelDatabase,
        key: &str,
        event_types: &[String],
        backlog_age: Duration,
    ) -> Vec<&'r ModelRow> {
        let holds = |row: &&ModelRow| {
            row.key == Some(key)
                && row.holds(self.wire.config.on_dead)
                && !self.request.excluded.confirmed.contains(&row.id)
        };
        let first_rows: Vec<&ModelRow> = rows.rows.iter().filter(holds).take(FEW_EVENTS).collect();
        let old =
            Vec::from_iter(first_rows.iter().filter(|row| row.created_at + micros(backlog_age) < rows.now));
        let have_given_types = old.iter().all(|row| event_types.iter().any(|it| it == row.event_type));
        if old.len() < FEW_EVENTS && have_given_types { first_rows } else { Vec::new() }
    }

    /// Returns the server's time for a search, and counts the part of it that was wasted.
    fn time_of_search(&self, scope: &ClaimScope, summary: &SpanSummary) -> Duration {
        let mut rows = self.wire.rows.borrow_mut();
        let for_rows = u64::try_from(summary.rows).unwrap();
        let is_from_start = matches!(scope, ClaimScope::Span { after: i64::MIN, .. });
        let for_dead_rows = if is_from_start { rows.time_for_dead_rows } else { 0 };
        let is_old = summary.last_id.and_then(|id| rows.get(id)).is_some_and(|row| row.created_at == 0);
        rows.wasted_time += for_dead_rows + if is_old { for_rows } else { 0 };
        // One search in five is reported as slow. That makes a relay skip the older rows, even in a small table.
        let for_chance = if rows.chance.one_in(5) { 30_000 } else { 0 };
        Duration::from_micros(for_rows + for_dead_rows + for_chance)
    }

    /// Models the SQL part `due_unless_paused`.
    fn is_paused(&self, row: &ModelRow, now: u64) -> bool {
        let (config, paused) = (&self.wire.config, &self.request.paused);
        paused.beginnings.iter().any(|beginning| {
            let text = DestinationText::of(&row.event(config, now)).full();
            text.starts_with(beginning) && !paused.exceptions.contains(&text) && !row.is_over(config, now)
        })
    }
}

impl ClaimQueries for ModelQueries<'_, '_> {
    fn is_idle(&mut self, expected: Expected) -> Result<Timed<bool>> {
        let counts_attempted = self.wire.config.max_age.is_some();
        let is_found = |row: &ModelRow, now: u64| {
            expected == Expected::Nothing
                || row.available_at.is_none_or(|at| at <= now)
                || row.expired_at.is_some_and(|at| at <= now)
                || counts_attempted && (row.fail_count > 0 || row.last_retried_at.is_some())
        };
        let is_idle = self
            .round_trip(|rows| !rows.rows.iter().any(|row| row.is_unfinished() && is_found(row, rows.now)))?;
        Ok(Timed { value: is_idle, took: self.time_of_search(&self.request.scope, &SpanSummary::default()) })
    }

    fn begin(&mut self) -> Result<()> {
        self.round_trip(|_| ())
    }

    fn begin_and_list(&mut self) -> Result<Timed<Vec<i64>>> {
        let ids = self.round_trip(|rows| {
            let unfinished = rows.rows.iter().filter(|row| row.is_unfinished());
            unfinished.map(|row| row.id).take(FEW_EVENTS).collect()
        })?;
        Ok(Timed { value: ids, took: self.time_of_search(&self.request.scope, &SpanSummary::default()) })
    }

    fn rollback(&mut self) -> Result<()> {
        let session = self.session;
        self.round_trip(|rows| {
            rows.rows.iter_mut().filter(|row| row.lock == Some(session)).for_each(|row| row.lock = None);
        })
    }

    fn commit_empty(&mut self) -> Result<()> {
        self.round_trip(|_| ())
    }

    fn lock(&mut self, scope: &ClaimScope, requested: usize) -> Result<LockedRows<Locked>> {
        let (config, session, relay) = (&self.wire.config, self.session, self.wire.relay);
        let (excluded, drain_age) =
            (&self.request.excluded.rows, micros(clock::since(self.request.drain_began)));
        let mut summary = SpanSummary::default();
        // The statement judges which rows are due by the time of its snapshot, even if the clock advances while it
        // runs.
        let seen = |rows: &mut ModelDatabase| {
            let is_due =
                |row: &ModelRow| row.is_due(config, rows.now, drain_age) && !self.is_paused(row, rows.now);
            let due = rows.rows.iter().filter(|row| is_due(row));
            let seen: Vec<(i64, Option<&'static str>)> = match scope {
                ClaimScope::Span { .. } | ClaimScope::DueTimes { .. } | ClaimScope::Heads(_) => {
                    let wanted;
                    (wanted, summary) = self.search(rows, scope, drain_age, is_due);
                    wanted.into_iter().map(|row| (row.id, row.key)).collect()
                }
                ClaimScope::Range { after, last, .. } => due
                    .filter(|row| (after + 1..=*last).contains(&row.id) && !excluded.contains(&row.id))
                    .map(|row| (row.id, row.key))
                    .collect(),
                ClaimScope::Newest => {
                    let is_head =
                        |key, id| rows.holding(key, config.on_dead).next().is_some_and(|row| row.id == id);
                    let may_go = |row: &ModelRow| row.key.is_none_or(|key| is_head(key, row.id));
                    let mut considered = 0;
                    due.rev()
                        .take_while(|row| {
                            considered += if may_go(row) { 1 } else { rows.weight };
                            considered <= SPAN_MAX
                        })
                        .filter(|row| !excluded.contains(&row.id) && may_go(row))
                        .map(|row| (row.id, row.key))
                        .collect()
                }
                ClaimScope::Keys(keys) => due
                    .filter(|row| keys.iter().any(|key| row.key == Some(key)))
                    .filter(|row| !excluded.contains(&row.id))
                    .map(|row| (row.id, row.key))
                    .collect(),
                ClaimScope::HeldKeys { keys, event_types, backlog_age } => {
                    let is_due = |row: &ModelRow| {
                        row.status == ModelStatus::Waiting && is_due(row) && !excluded.contains(&row.id)
                    };
                    let mut seen = Vec::new();
                    for key in keys {
                        let first_rows = self.first_of_held_key(rows, key, event_types, *backlog_age);
                        let head = first_rows.first().filter(|row| is_due(row));
                        summary.heads.extend(head.map(|row| (row.id, Head::OfKey(key.clone()))));
                        let may_go = |row: &&ModelRow| {
                            is_due(row) && event_types.iter().any(|it| it == row.event_type)
                        };
                        seen.extend(first_rows.into_iter().take_while(may_go).map(|row| (row.id, row.key)));
                    }
                    seen
                }
                ClaimScope::Events(ids) => {
                    due.filter(|row| ids.contains(&row.event_id())).map(|row| (row.id, row.key)).collect()
                }
            };
            (rows.now, seen)
        };
        let (began, seen) = self.wire.execute(session, seen)?;
        if matches!(scope, ClaimScope::Span { .. } | ClaimScope::DueTimes { .. }) {
            summary.took = self.time_of_search(scope, &summary);
        }
        let each = match scope {
            ClaimScope::Keys(keys) | ClaimScope::HeldKeys { keys, .. } => {
                (requested / keys.len().max(1)).max(1)
            }
            _ => usize::MAX,
        };
        let most =
            if matches!(scope, ClaimScope::Keys(_) | ClaimScope::Events(_)) { usize::MAX } else { requested };
        let lock = |rows: &mut ModelDatabase| {
            let mut locked: Vec<Locked> = Vec::new();
            for (id, key) in seen {
                let of_key = locked.iter().filter(|row| row.key.as_deref() == key).count();
                if locked.len() >= most || (of_key >= each && key.is_some()) {
                    continue;
                }
                let Some(row) = rows.get_mut(id).filter(|row| row.lock.is_none()) else { continue };
                if row.is_due(config, began, drain_age) {
                    row.lock = Some(session);
                    let bytes = i64::try_from(row.bytes).unwrap();
                    locked.push(Locked { id, bytes, key: row.key.map(Into::into) });
                    rows.lost_at.remove(&(relay, id));
                }
            }
            locked
        };
        Ok(LockedRows { rows: self.wire.round_trip(session, lock)?, span: summary })
    }

    fn list_unfinished(&mut self, keys: &[String], locked: &[i64]) -> Result<Vec<UnfinishedRow>> {
        let (on_dead, confirmed) = (self.wire.config.on_dead, &self.request.excluded.confirmed);
        self.round_trip(|rows| {
            let lists = keys.iter().zip(locked).enumerate().flat_map(|(key_index, (key, locked))| {
                let firsts = rows
                    .holding(key, on_dead)
                    .filter(|row| !confirmed.contains(&row.id))
                    .take(usize::try_from(*locked).unwrap() + 1);
                firsts.map(|row| UnfinishedRow { key_index, id: row.id }).collect::<Vec<_>>()
            });
            lists.collect()
        })
    }

    fn fetch(&mut self, ids: &[i64]) -> Result<Vec<Fetched>> {
        let config = &self.wire.config;
        self.round_trip(|rows| {
            for id in ids {
                if rows.get(*id).is_some_and(|row| row.is_over_max_age(config, rows.now)) {
                    rows.found_too_old.insert(*id);
                }
            }
            let rows = ids.iter().filter_map(|id| rows.get(*id).map(|row| (row, rows.now)));
            rows.map(|(row, now)| Fetched {
                payload: Payload::Stored(vec![b' '; row.bytes]),
                identity: row.id,
                read_at: Some(crate::clock::now()),
                ..row.event(config, now).into()
            })
            .collect()
        })
    }

    fn why_not_claimed(&mut self, event_ids: &[String]) -> Result<Vec<LeftEvent>> {
        let on_dead = self.wire.config.on_dead;
        self.round_trip(|rows| {
            let reason = |row: &ModelRow| {
                let is_held =
                    |key: &str| rows.holding(key, on_dead).next().is_some_and(|head| head.id < row.id);
                match row.key {
                    _ if !row.is_unfinished() => {
                        NotClaimedReason::Finished(format!("{:?}", row.status).to_uppercase())
                    }
                    _ if row.available_at.is_some_and(|at| at > rows.now) => NotClaimedReason::Later,
                    Some(key) if is_held(key) => NotClaimedReason::Held(key.into()),
                    key => NotClaimedReason::Locked(key.map(Into::into)),
                }
            };
            let left = |event_id: &String| {
                let row = rows.get(event_id.parse().unwrap());
                LeftEvent {
                    event_id: event_id.clone(),
                    event_type: row.map(|row| row.event_type.into()),
                    reason: row.map_or(NotClaimedReason::NotFound, reason),
                }
            };
            event_ids.iter().map(left).collect()
        })
    }
}

//! Answers the statements of a claim from the simulated database, with the visibility rules of READ COMMITTED. Each
//! statement sees the rows that were committed when it began, but checks a row again in its latest version when it
//! locks the row.

use std::time::Duration;

use crate::clock;
use crate::error::Result;
use crate::event::Payload;

use super::rows::{ModelDatabase, ModelRow, event_id, micros};
use super::sessions::Wire;
use crate::event::Row as Fetched;
use crate::outbox::claim::batch::SpanSummary;
use crate::outbox::claim::order::Locked;
use crate::outbox::claim::steps::ClaimQueries;
use crate::outbox::{ClaimRequest, ClaimScope, DestinationText, ExcludedRows, Left};

pub(super) struct ModelQueries<'a, 'y> {
    pub(super) wire: &'a Wire<'y>,
    pub(super) session: u64,
    pub(super) request: &'a ClaimRequest,
}

impl ModelQueries<'_, '_> {
    fn round_trip<T>(&self, what: impl FnOnce(&mut ModelDatabase) -> T) -> Result<T> {
        self.wire.round_trip(self.session, what)
    }

    /// Models the statements `span_by_id` and `span_by_due_time`. The rows are returned in id order.
    fn span<'r>(&self, rows: &'r ModelDatabase, scope: &ClaimScope) -> Vec<&'r ModelRow> {
        let others = rows
            .rows
            .iter()
            .filter(|row| row.is_unfinished() && !self.request.excluded.rows.contains(&row.id));
        match *scope {
            ClaimScope::Span { after, rows: most, .. } => {
                others.filter(|row| row.id > after).take(most).collect()
            }
            ClaimScope::DueTimes { within, rows: most } => {
                let has_come = |at: u64| at <= rows.now && at + micros(within) > rows.now;
                others.filter(|row| row.available_at.is_some_and(has_come)).take(most).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Models the SQL part `due_unless_paused`.
    fn is_paused(&self, row: &ModelRow, now: u64) -> bool {
        let (config, paused) = (&self.wire.config, &self.request.paused);
        paused.beginnings.iter().any(|beginning| {
            let text = DestinationText::of(&row.event(config, now)).whole();
            text.starts_with(beginning) && !paused.exceptions.contains(&text) && !row.is_over(config, now)
        })
    }
}

impl ClaimQueries for ModelQueries<'_, '_> {
    fn begin(&mut self) -> Result<()> {
        self.round_trip(|_| ())
    }

    fn rollback(&mut self) -> Result<()> {
        let session = self.session;
        self.round_trip(|rows| {
            rows.rows.iter_mut().filter(|row| row.lock == Some(session)).for_each(|row| row.lock = None);
        })
    }

    fn lock(&mut self, scope: &ClaimScope, asked: usize) -> Result<(Vec<Locked>, SpanSummary)> {
        let (config, session, drain_age) =
            (&self.wire.config, self.session, micros(clock::since(self.request.drain_began)));
        let (relay, ExcludedRows { rows: excluded, confirmed, .. }) =
            (self.wire.relay, &self.request.excluded);
        // A relay searches by new ids, by due times and in sweeps only after a slow search. Some searches are reported
        // as slow, so that the simulation covers those paths although its tables are small.
        let is_slow = self.wire.rows.borrow_mut().chance.one_in(3);
        let mut summary = SpanSummary {
            took: Duration::from_millis(if is_slow { 30 } else { 1 }),
            ..SpanSummary::default()
        };
        // The statement judges which rows are due by the time of its snapshot, even if the clock advances while it
        // runs.
        let seen = |rows: &mut ModelDatabase| {
            let is_due =
                |row: &&ModelRow| row.is_due(config, rows.now, drain_age) && !self.is_paused(row, rows.now);
            let due = rows.rows.iter().filter(is_due);
            let seen: Vec<(i64, Option<&'static str>)> = match scope {
                ClaimScope::Span { .. } | ClaimScope::DueTimes { .. } => {
                    let span = self.span(rows, scope);
                    summary.rows = span.len();
                    summary.last_id = span.iter().map(|row| row.id).max();
                    summary.first_early =
                        span.iter().find(|row| row.is_early(config, rows.now, drain_age)).map(|it| it.id);
                    let is_wanted = |row: &&ModelRow| {
                        row.key.is_none_or(|key| {
                            let head =
                                rows.holding(key, config.on_dead).find(|it| !confirmed.contains(&it.id));
                            head.is_some_and(|head| span.iter().any(|it| it.id == head.id && is_due(it)))
                        })
                    };
                    span.iter()
                        .copied()
                        .filter(is_due)
                        .filter(is_wanted)
                        .map(|row| (row.id, row.key))
                        .collect()
                }
                ClaimScope::Range { after, last } => due
                    .filter(|row| (after + 1..=*last).contains(&row.id) && !excluded.contains(&row.id))
                    .map(|row| (row.id, row.key))
                    .collect(),
                ClaimScope::Newest => {
                    let is_head =
                        |key, id| rows.holding(key, config.on_dead).next().is_some_and(|row| row.id == id);
                    due.rev()
                        .filter(|row| !excluded.contains(&row.id))
                        .filter(|row| row.key.is_none_or(|key| is_head(key, row.id)))
                        .map(|row| (row.id, row.key))
                        .collect()
                }
                ClaimScope::Keys(keys) => due
                    .filter(|row| keys.iter().any(|key| row.key == Some(key)))
                    .filter(|row| !excluded.contains(&row.id))
                    .map(|row| (row.id, row.key))
                    .collect(),
                ClaimScope::Events(ids) => {
                    due.filter(|row| ids.contains(&row.event_id())).map(|row| (row.id, row.key)).collect()
                }
            };
            (rows.now, seen)
        };
        let (began, seen) = self.wire.execute(session, seen)?;
        let each = match scope {
            ClaimScope::Keys(keys) => (asked / keys.len().max(1)).max(1),
            _ => usize::MAX,
        };
        let most =
            if matches!(scope, ClaimScope::Keys(_) | ClaimScope::Events(_)) { usize::MAX } else { asked };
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
        Ok((self.wire.round_trip(session, lock)?, summary))
    }

    fn list_unfinished(&mut self, keys: &[String], locked: &[i64]) -> Result<Vec<(usize, i64)>> {
        let (on_dead, confirmed) = (self.wire.config.on_dead, &self.request.excluded.confirmed);
        self.round_trip(|rows| {
            let lists = keys.iter().zip(locked).enumerate().flat_map(|(place, (key, locked))| {
                let firsts = rows
                    .holding(key, on_dead)
                    .filter(|row| !confirmed.contains(&row.id))
                    .take(usize::try_from(*locked).unwrap() + 1);
                firsts.map(|row| (place, row.id)).collect::<Vec<_>>()
            });
            lists.collect()
        })
    }

    fn fetch(&mut self, ids: &[i64]) -> Result<Vec<Fetched>> {
        let config = &self.wire.config;
        self.round_trip(|rows| {
            let rows = ids.iter().filter_map(|id| rows.get(*id).map(|row| (row, rows.now)));
            rows.map(|(row, now)| Fetched {
                payload: Payload::Stored(vec![b' '; row.bytes]),
                identity: row.id,
                ..row.event(config, now).into()
            })
            .collect()
        })
    }

    fn why_not_claimed(&mut self, event_ids: &[String]) -> Result<Vec<(String, Left)>> {
        let on_dead = self.wire.config.on_dead;
        self.round_trip(|rows| {
            let left = |request: &String| {
                let Some(row) = rows.rows.iter().find(|row| event_id(row.id) == *request) else {
                    return Left::NotFound;
                };
                let is_held =
                    |key: &str| rows.holding(key, on_dead).next().is_some_and(|head| head.id < row.id);
                match row.key {
                    _ if !row.is_unfinished() => Left::Finished(format!("{:?}", row.status).to_uppercase()),
                    _ if row.available_at.is_some_and(|at| at > rows.now) => Left::Later,
                    Some(key) if is_held(key) => Left::Held(key.into()),
                    key => Left::Locked(key.map(Into::into)),
                }
            };
            event_ids.iter().map(|id| (id.clone(), left(id))).collect()
        })
    }
}

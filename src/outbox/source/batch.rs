//! One transaction: lock a batch of rows, append their events, and mark or delete them. All of it commits, or none.

use std::collections::{HashMap, HashSet};

use postgres::Client;
use ulid::Ulid;

use super::fault::{FIX_ROW, Fault, Tried, refusal};
use super::held::Row;
use super::table::Table;
use crate::error::Error;
use crate::last_error::RESENT;
use crate::outbox::sql::{Run, columns, source, values};
use crate::outbox::table::widen_event_id;

/// What a batch does with a row.
#[derive(Clone)]
pub(super) enum Outcome {
    Moved {
        event_id: String,
        earlier: Option<Earlier>,
    },
    /// It is locked, or behind a row of its key that stays.
    Held,
    /// It was set back to pending while its event is unfinished.
    Early,
    /// It has changed since it was listed.
    Changed,
    Stuck(Option<Error>),
}

/// The same event, from before its row was set back to pending.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Earlier {
    Finished,
    Dead,
}

pub(super) struct Batch {
    /// In order, each with its outcome if that is known beforehand.
    pub(super) rows: Vec<(Row, Option<Outcome>)>,
    pub(super) rows_max: usize,
    pub(super) bytes_max: usize,
}

columns!(Examined: state, event_id, bytes);
columns!(Marked: version, is_pending, marked);

impl Batch {
    /// Returns the outcomes of the first rows, at least of one. The others did not fit.
    pub(super) fn move_rows(&self, client: &mut Client, table: &Table) -> Tried<Vec<Outcome>> {
        if !client.value::<bool>(source::TAKE_TURN, values![source = table.quoted()])? {
            return Err(Fault::Busy);
        }
        let lock =
            if table.source.deletes() { "for update skip locked" } else { "for no key update skip locked" };
        let outcomes = self.examine(client, table, lock)?;
        let (mut moved, mut rows, mut event_ids, mut sent_before, mut dead) =
            (vec![], vec![], vec![], vec![], vec![]);
        for ((row, _), outcome) in self.rows.iter().zip(&outcomes) {
            let Outcome::Moved { event_id, earlier } = outcome else { continue };
            moved.push(&row.version);
            if *earlier == Some(Earlier::Dead) {
                dead.push(event_id);
                continue;
            }
            rows.push(&row.version);
            event_ids.push(event_id);
            sent_before.extend(earlier.map(|_| event_id));
        }
        if moved.is_empty() {
            return Ok(outcomes);
        }
        if !sent_before.is_empty() {
            client.changed(&table.sql(source::FORGET), values![event_ids = &sent_before])?;
        }
        let mut events = client
            .changed(&table.sql(source::APPEND), values![rows, event_ids, sent_before, resent = RESENT])?;
        if !dead.is_empty() {
            events +=
                client.changed(&table.sql(source::REVIVE), values![event_ids = dead, resent = RESENT])?;
        }
        if events < moved.len() as u64 {
            return Err(Fault::SomeRow(refusal(
                "the outbox skipped its event",
                "look at the outbox's triggers",
            )));
        }
        mark(client, table, &moved)?;
        Ok(outcomes)
    }

    /// Decides the outcomes, and writes nothing.
    pub(super) fn examine(&self, client: &mut Client, table: &Table, row_lock: &str) -> Tried<Vec<Outcome>> {
        let rows: Vec<_> = self.rows.iter().filter(|it| it.1.is_none()).map(|it| &it.0.version).collect();
        let examined =
            client.rows(&table.sql_with(source::EXAMINE, &[("row_lock", row_lock)]), values![rows])?;
        let at = examined.first().map(Examined::of);
        let mut examined = examined.iter();
        let (mut outcomes, mut held, mut taken, mut bytes) = (Vec::new(), HashSet::new(), HashSet::new(), 0);
        let mut new_id = Ulid::generate();
        for (row, known) in &self.rows {
            let (mut outcome, size) = match known {
                Some(outcome) => (outcome.clone(), 0),
                None => {
                    let Some((found, at)) = examined.next().zip(at.as_ref()) else { break };
                    new_id = Ulid(new_id.0 + 1);
                    let event_id = found
                        .try_get::<_, Option<String>>(at.event_id)?
                        .unwrap_or_else(|| new_id.to_string());
                    (outcome(found.try_get(at.state)?, event_id, table), found.try_get::<_, i64>(at.bytes)?)
                }
            };
            if row.key.is_some_and(|key| held.contains(&key)) {
                outcome = Outcome::Held;
            }
            if let Outcome::Moved { event_id, .. } = &outcome {
                bytes += size.unsigned_abs();
                let is_full =
                    !taken.is_empty() && (taken.len() >= self.rows_max || bytes > self.bytes_max as u64);
                // A repeated id begins the next batch, which compares its row with the event of this one.
                if is_full || !taken.insert(event_id.clone()) {
                    break;
                }
            } else {
                held.extend(row.key);
            }
            outcomes.push(outcome);
        }
        Ok(outcomes)
    }
}

fn outcome(state: Option<&str>, event_id: String, table: &Table) -> Outcome {
    let stuck = |what: &str, remedy: &str| Outcome::Stuck(Some(refusal(what, remedy)));
    match state {
        None => Outcome::Moved { event_id, earlier: None },
        Some("finished") => Outcome::Moved { event_id, earlier: Some(Earlier::Finished) },
        Some("dead") => Outcome::Moved { event_id, earlier: Some(Earlier::Dead) },
        Some("unfinished") => Outcome::Early,
        Some("changed") => Outcome::Changed,
        Some("no_type") => stuck("event_type is null or empty", FIX_ROW),
        Some("no_payload") => stuck("payload is null", FIX_ROW),
        Some("long_key") => stuck("ordering_key has more than 1024 bytes", FIX_ROW),
        Some("long_id") => stuck("event_id has more than 255 bytes", FIX_ROW),
        Some("narrow_id") => stuck("event_id is too long for the outbox", &widen_event_id(&table.outbox)),
        Some("id_taken") => stuck(
            &format!("the outbox has a different event with event_id {event_id:?}"),
            "give the row another id, or leave event_id out of the [[source]]",
        ),
        Some(_) => Outcome::Held,
    }
}

/// Applies `done`, and makes sure that no row is pending afterwards: it would be sent for ever.
pub(super) fn mark(client: &mut Client, table: &Table, rows: &[&String]) -> Tried<()> {
    let refused =
        |what| refusal(format!("{what}, so the move was rolled back"), "`done` must make `pending` false");
    let (mut pending, mut marked) = (HashMap::<&str, bool>::new(), Vec::new());
    let changed = client.rows(&table.done(), values![rows])?;
    if let Some(at) = changed.first().map(Marked::of) {
        for row in &changed {
            pending.insert(row.try_get(at.version)?, row.try_get(at.is_pending)?);
            marked.extend(row.try_get::<_, Option<&str>>(at.marked)?);
        }
    }
    let fault = |row: &&String| match pending.get(row.as_str()) {
        Some(false) => None,
        Some(true) => Some((row.to_string(), refused("`done` leaves the row pending"))),
        None => Some((row.to_string(), refused("a trigger or a policy skips `done`"))),
    };
    let faults: Vec<_> = rows.iter().filter_map(fault).collect();
    if !faults.is_empty() {
        return Err(Fault::Rows(faults));
    }
    if !marked.is_empty() && client.value(&table.sql(source::IS_UNDONE), values![rows = marked])? {
        return Err(Fault::SomeRow(refused("a trigger makes the row pending again")));
    }
    Ok(())
}

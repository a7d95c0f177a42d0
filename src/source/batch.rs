//! One transaction: lock a batch of rows, append their events, and mark or delete them. All of it commits, or none.

use std::collections::{HashMap, HashSet};

use postgres::Client;
use ulid::Ulid;

use super::fault::{FIX_ROW, Fault, Tried, refusal};
use super::held::PendingRow;
use super::table::SourceTable;
use crate::error::Error;
use crate::event::last_error::RESENT;
use crate::outbox::sql::{Run, columns, source, values};
use crate::outbox::table::widen_event_id;

/// What a batch does with a row.
#[derive(Clone, PartialEq)]
pub(super) enum RowOutcome {
    /// With its event id, and whether the outbox has had that event before.
    Moved(String, bool),
    /// It is locked, or behind a row of its key that stays.
    Held,
    /// It was set back to pending while its event is unfinished.
    Early,
    /// It has changed since it was listed.
    Changed,
    Stuck(Option<Error>),
}

pub(super) struct SourceBatch {
    /// In order, each with its outcome if that is known beforehand.
    pub(super) rows: Vec<(PendingRow, Option<RowOutcome>)>,
    pub(super) rows_max: usize,
}

columns!(Examined: state, event_id, bytes);

impl SourceBatch {
    /// Returns the outcomes of the first rows, at least of one. The others did not fit.
    pub(super) fn move_rows(&self, client: &mut Client, table: &SourceTable) -> Tried<Vec<RowOutcome>> {
        if !client.value::<bool>(source::TAKE_TURN, table.names())? {
            return Err(Fault::Busy);
        }
        let strength = if table.source.deletes() { "update" } else { "no key update" };
        let outcomes = self.examine(client, table, &format!("for {strength} skip locked"))?;
        let (mut rows, mut event_ids, mut sent_before) = (Vec::new(), Vec::new(), Vec::new());
        for ((row, _), outcome) in self.rows.iter().zip(&outcomes) {
            let RowOutcome::Moved(event_id, is_repeat) = outcome else { continue };
            rows.push(row.version.as_str());
            event_ids.push(event_id);
            sent_before.extend(is_repeat.then_some(event_id));
        }
        if rows.is_empty() {
            return Ok(outcomes);
        }
        let shared = values![rows = &rows, event_ids, sent_before = &sent_before, resent = RESENT];
        let mut changed = |sql| client.changed(&table.sql(sql), values![].or(&shared));
        let revived = if sent_before.is_empty() { 0 } else { changed(source::RESEND)? };
        if revived + changed(source::APPEND)? < rows.len() as u64 {
            return Err(Fault::SomeRow(refusal("the outbox skipped its event", "check its triggers")));
        }
        mark(client, table, &rows).map(|()| outcomes.clone())
    }

    /// Decides the outcomes, and writes nothing.
    pub(super) fn examine(
        &self,
        client: &mut Client,
        table: &SourceTable,
        lock: &str,
    ) -> Tried<Vec<RowOutcome>> {
        let rows =
            Vec::from_iter(self.rows.iter().map(|(row, known)| known.is_none().then_some(&row.version)));
        let examined = client.rows(&table.sql_with(source::EXAMINE, &[("row_lock", lock)]), values![rows])?;
        let Some(at) = examined.first().map(Examined::of) else { return Ok(Vec::new()) };
        let (mut outcomes, mut held, mut taken, mut bytes) = (Vec::new(), HashSet::new(), HashSet::new(), 0);
        for (((row, known), found), new_id) in self.rows.iter().zip(&examined).zip(Ulid::generate().0..) {
            let (state, event_id): (_, Option<_>) = (found.try_get(at.state)?, found.try_get(at.event_id)?);
            let event_id = event_id.unwrap_or_else(|| Ulid(new_id).to_string());
            let mut outcome = known.clone().unwrap_or_else(|| outcome(state, event_id, table));
            if row.key.is_some_and(|key| held.contains(&key)) {
                outcome = RowOutcome::Held;
            }
            if let RowOutcome::Moved(event_id, _) = &outcome {
                bytes += found.try_get::<_, i64>(at.bytes)?.unsigned_abs();
                let is_full = !taken.is_empty()
                    && (taken.len() >= self.rows_max || bytes > table.config.batch_bytes as u64);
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

fn outcome(state: Option<&str>, event_id: String, table: &SourceTable) -> RowOutcome {
    let stuck = |what: &str, remedy: &str| RowOutcome::Stuck(Some(refusal(what, remedy)));
    match state {
        None | Some("finished") => RowOutcome::Moved(event_id, state.is_some()),
        Some("unfinished") => RowOutcome::Early,
        Some("changed") => RowOutcome::Changed,
        Some("no_type") => stuck("event_type is null or empty", FIX_ROW),
        Some("no_payload") => stuck("payload is null", FIX_ROW),
        Some("long_key") => stuck("ordering_key has more than 1024 bytes", FIX_ROW),
        Some("long_id") => stuck("event_id has more than 255 bytes", FIX_ROW),
        Some("narrow_id") => {
            stuck("event_id is too long for the outbox", &widen_event_id(&table.config.database.table))
        }
        Some("id_taken") => stuck(
            &format!("the outbox has a different event with event_id {event_id:?}"),
            "give the row another id, or leave event_id out of the [[source]]",
        ),
        Some(_) => RowOutcome::Held,
    }
}

/// Applies `done`, and makes sure that no row is pending afterwards: it would be sent for ever.
pub(super) fn mark(client: &mut Client, table: &SourceTable, rows: &[&str]) -> Tried<()> {
    let refused = |what| refusal(what, "the move was rolled back; `done` must make `pending` false");
    let changed = client.rows(&table.done(), values![rows])?;
    let mut faults: HashMap<_, _> =
        rows.iter().map(|it| (*it, "a trigger or a policy skips `done`")).collect();
    let mut marked = Vec::new();
    for row in &changed {
        match (row.try_get("version")?, row.try_get("is_pending")?) {
            (version, true) => faults.insert(version, "`done` leaves the row pending"),
            (version, false) => faults.remove(version),
        };
        marked.extend(row.try_get::<_, Option<&str>>("marked")?);
    }
    if !faults.is_empty() {
        return Err(Fault::Rows(faults.into_iter().map(|(row, why)| (row.into(), refused(why))).collect()));
    }
    if marked.is_empty() {
        return Ok(());
    }
    client.batch_execute(source::DEFERRED_TRIGGERS)?;
    if client.value(&table.sql(source::IS_UNDONE), values![rows = marked])? {
        return Err(Fault::SomeRow(refused("a trigger makes the row pending again")));
    }
    Ok(())
}

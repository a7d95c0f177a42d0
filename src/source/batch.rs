//! Moves a batch. One transaction locks the rows, appends their events, and marks or deletes the rows. If the process
//! dies before the commit, the rows are still pending and the outbox has none of their events.
//!
//! A batch is normally moved in one statement. If something is wrong with one of its rows, the batch is moved step by
//! step instead, which finds an outcome for each row.

use std::collections::{HashMap, HashSet};

use postgres::error::SqlState;
use postgres::{Client, SimpleQueryRow};
use serde_json::json;

use super::describe::DescribedTable;
use super::fault::{FIX_ROW, Fault, SourceResult, problem};
use super::held::PendingRow;
use super::table::SourceTable;
use super::transaction::{self, Access};
use crate::config::TableName;
use crate::error::Error;
use crate::error::remedy::Remedy;
use crate::event::last_error::RESENT;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{ClientExt, Prepared, Step, parts, source, values};
use crate::outbox::table::{init_command, widen_event_id};
use crate::shell;
use crate::text::{is_hidden, quote_literal};

/// The SQL part `event_fault` gives this reason for a row whose time probably has the wrong unit.
pub(super) const FAR_TIME: &str = "far_time";

/// What a batch does with a row.
#[derive(Clone, PartialEq)]
pub(super) enum RowOutcome {
    /// The row is moved.
    Moved,
    /// The row is moved for a second time: someone has set it back to pending, and the outbox already has its event.
    MovedAgain { event_id: String },
    /// The row is locked, or follows a held row of its ordering key.
    Held,
    /// The row has changed since it was listed.
    Changed,
    /// The row was set back to pending, and its earlier event is not published yet.
    EventUnfinished,
    /// The row cannot be moved. The error is `None` if the row was stuck before, and was not tried again.
    Stuck(Option<Error>),
}

impl RowOutcome {
    pub(super) fn is_moved(&self) -> bool {
        matches!(self, Self::Moved | Self::MovedAgain { .. })
    }
}

/// The rows that one transaction tries to move. A method may handle only the first few rows (at least one). It returns
/// their outcomes, and the other rows are left to the next batch.
pub(super) struct SourceBatch {
    /// The rows, in the order in which they must be moved. A row whose outcome is already known is not tried.
    pub(super) rows: Vec<(PendingRow, Option<RowOutcome>)>,
    /// At most this many of the rows are moved.
    pub(super) rows_max: usize,
}

impl SourceBatch {
    /// Returns whether [`SourceBatch::move_in_one_statement`] may be tried.
    pub(super) fn is_ordinary(&self, table: &DescribedTable) -> bool {
        table.facts.allows_one_statement && self.rows.iter().all(|(_, outcome)| outcome.is_none())
    }

    /// Moves rows in one round trip, and stops at the first row that is locked, has changed or cannot become an event.
    /// Fails with [`Fault::SomeRow`] if even the first row cannot be moved, or if writing any row fails.
    pub(super) fn move_in_one_statement(
        &self,
        pooled: &mut PooledSession,
        table: &DescribedTable,
    ) -> SourceResult<Vec<RowOutcome>> {
        let mark = if table.source.deletes() { parts::DELETE_VALID } else { parts::UPDATE_VALID };
        let move_rows = source::MOVE_ROWS
            .with("row_lock", row_lock(table))
            .with("mark", mark)
            .with("batch", parts::BATCH_IN_SETTING);
        let mut steps = vec![
            Step::Text(table.sql(source::SET_BATCH.with("batch", self.versions(self.rows_max)))),
            Step::Frequent(table.sql(move_rows)),
        ];
        if table.facts.may_have_triggers {
            steps.push(Step::Text(source::DEFERRED_TRIGGERS.into()));
            steps.push(Step::Frequent(table.sql(source::ASSERT_NOT_UNDONE)));
        }

        let result = transaction::run_at_once(pooled, Access::Write, steps)?;
        let taken = result.first().and_then(|row| row.try_get("taken").ok().flatten());
        match taken.and_then(|text| text.parse().ok()) {
            None | Some(0) => {
                Err(Fault::SomeRow(problem("the first pending row cannot be moved to the outbox", FIX_ROW)))
            }
            Some(taken) => Ok(vec![RowOutcome::Moved; taken]),
        }
    }

    /// Locks and examines the rows, appends the events of those that can be moved, and marks those rows.
    pub(super) fn move_step_by_step(
        &self,
        client: &mut Client,
        table: &SourceTable,
    ) -> SourceResult<Vec<RowOutcome>> {
        if !client.value::<bool>(&table.sql(source::LOCK_MOVER), values![])? {
            return Err(Fault::OtherRelay);
        }

        let examine = Step::Text(self.examine_sql(table, row_lock(table)));
        let outcomes = self.outcomes(&Prepared::default().run_together(client, [examine])?, table)?;
        let mut rows = Vec::new();
        let mut sent_before = Vec::new();
        for ((row, _), outcome) in self.rows.iter().zip(&outcomes) {
            if outcome.is_moved() {
                rows.push(row.version.as_str());
            }
            if let RowOutcome::MovedAgain { event_id } = outcome {
                sent_before.push(event_id.clone());
            }
        }
        if rows.is_empty() {
            return Ok(outcomes);
        }

        let shared = values![rows = &rows, sent_before = &sent_before, resent = RESENT];
        let mut revived = 0;
        if !sent_before.is_empty() {
            let result = client.changed(table.sql(source::RESEND), values![].or(&shared));
            revived = result.or_else(|error| Err(outbox_fault(client, table, error)?))?;
        }
        let result = client.row(table.sql(source::APPEND), shared);
        let result = result.or_else(|error| Err(outbox_fault(client, table, error)?))?;
        if result.try_get("overtakes")? {
            return Err(Fault::Table(problem(
                "the outbox's sequence is behind its ids, as during a restore, so new events would overtake older ones",
                Remedy::step(
                    "wait for the restore to end; if none is running, run",
                    init_command(&table.config.database.table),
                ),
            )));
        }
        let appended: i64 = result.try_get("appended")?;
        if revived + appended.unsigned_abs() < rows.len() as u64 {
            return Err(Fault::SomeRow(problem(
                "inserting the row's event into the outbox had no effect",
                "check whether a trigger on the outbox discards the insert",
            )));
        }

        mark(client, table, &rows)?;
        Ok(outcomes)
    }

    /// Decides the outcome of each row, without locking or writing anything.
    pub(super) fn examine(
        &self,
        pooled: &mut PooledSession,
        table: &SourceTable,
    ) -> SourceResult<Vec<RowOutcome>> {
        let examined = table.ask_with(pooled, &[source::BY_CTID], &self.examine_sql(table, ""))?;
        self.outcomes(&examined, table)
    }

    fn examine_sql(&self, table: &SourceTable, lock: &str) -> String {
        table.sql(source::EXAMINE.with("row_lock", lock).with("batch", self.versions(self.rows.len())))
    }

    /// Converts the result of the statement `examine`.
    fn outcomes(&self, examined: &[SimpleQueryRow], table: &SourceTable) -> SourceResult<Vec<RowOutcome>> {
        let mut outcomes = Vec::new();
        let mut held_keys = HashSet::new();
        let mut event_ids = HashSet::new();
        for ((row, beforehand), found) in self.rows.iter().zip(examined) {
            let event_id = found.try_get("event_id")?.unwrap_or_default();
            let outcome = match beforehand {
                _ if row.key.is_some_and(|key| held_keys.contains(&key)) => RowOutcome::Held,
                Some(outcome) => outcome.clone(),
                None => outcome(found.try_get("state")?, event_id, table),
            };
            if !outcome.is_moved() {
                held_keys.extend(row.key);
            } else if event_ids.len() >= self.rows_max || !event_ids.insert(event_id) {
                // This row has the same event id as an earlier row of the batch. It is left to the next batch, which
                // can compare it with the earlier row's event in the outbox.
                break;
            }
            outcomes.push(outcome);
        }
        Ok(outcomes)
    }

    /// Returns the versions of the batch's first `count` rows as an SQL literal. They are no parameter, because a
    /// statement with parameters cannot share a round trip with BEGIN and COMMIT.
    fn versions(&self, count: usize) -> String {
        let rows = self.rows.iter().take(count);
        let versions: Vec<_> =
            rows.map(|(row, beforehand)| beforehand.is_none().then_some(&row.version)).collect();
        quote_literal(&json!(versions).to_string())
    }
}

/// Returns the locking clause for the rows. It takes the same lock as the `done` statement, and no stronger one, so
/// that the application is blocked as little as possible.
fn row_lock(table: &SourceTable) -> &'static str {
    if table.source.deletes() { "for update skip locked" } else { "for no key update skip locked" }
}

/// Converts the `state` that the SQL statement `examine` returns for a row into that row's outcome.
pub(super) fn outcome(state: Option<&str>, event_id: &str, table: &SourceTable) -> RowOutcome {
    let stuck = |what: &str, remedy: &str| RowOutcome::Stuck(Some(problem(what, remedy)));
    match state {
        None => RowOutcome::Moved,
        Some("finished") => RowOutcome::MovedAgain { event_id: event_id.into() },
        Some("unfinished") => RowOutcome::EventUnfinished,
        Some("changed") => RowOutcome::Changed,
        Some("no_type") => stuck("event_type is null or empty", FIX_ROW),
        Some("no_payload") => stuck("payload is null", FIX_ROW),
        Some("long_key") => stuck("ordering_key has more than 1024 bytes", FIX_ROW),
        Some("long_id") => stuck("event_id has more than 255 bytes", FIX_ROW),
        Some("narrow_id") => {
            let widen = widen_event_id(&table.config.database.table);
            RowOutcome::Stuck(Some(problem("event_id is too long for the outbox", widen)))
        }
        Some(FAR_TIME) => stuck(
            "created_at or available_at is more than 100 years ahead",
            "fix the row or the [[source]]; to_timestamp takes seconds, so divide milliseconds by 1000.0",
        ),
        // The row cannot be compared with the event any more, and `done` may have overwritten its payload.
        Some("id_erased") => stuck(
            &format!("the secret event with event_id {event_id:?} has been erased, and cannot be sent again"),
            "mark the row as done, or give it a new event_id to send its present payload as a new event",
        ),
        Some("id_published") => id_taken(event_id, true, &table.config.database.table),
        Some("id_unsent") => id_taken(event_id, false, &table.config.database.table),
        Some(_) => RowOutcome::Held,
    }
}

/// Returns the outcome of a row whose event id belongs to a different event. The remedy deletes that event only if it
/// is published, because the outbox may have the only copy of an unsent one.
fn id_taken(event_id: &str, is_published: bool, outbox: &TableName) -> RowOutcome {
    let event = format!("event:{event_id}");
    let (advice, introduction, command) = if is_published {
        (
            "if it corrects the published event, send it with the same id by deleting that event",
            ":",
            shell::outboxd("purge", outbox).flag("--id", event).words("--status published --older-than 0s"),
        )
    } else {
        ("the event in the outbox is not PUBLISHED", ", see:", shell::outboxd("show", outbox).value(event))
    };
    // A control character is printed as an escape, so a pasted command would name another event.
    let of_event = if event_id.contains(is_hidden) {
        let step = if is_published {
            "outboxd purge as --id, together with --status published and --older-than 0s"
        } else {
            "outboxd show"
        };
        format!(
            "{advice}; its event_id has a control character, so find the event with outboxd list, and give \
             the number in its column ID to {step}"
        )
        .into()
    } else {
        Remedy::step(format!("{advice}{introduction}"), command)
    };
    RowOutcome::Stuck(Some(problem(
        format!("the outbox has a different event with event_id {event_id:?}"),
        Remedy::from(
            "if the row is a new event, give it an id of its own, or leave event_id out of the [[source]]",
        )
        .then(of_event),
    )))
}

/// Converts an error from writing to the outbox into a fault. Its remedy never advises marking the row as done, as
/// other faults do: the row has passed examination, so that would lose a good event.
fn outbox_fault(client: &mut Client, table: &SourceTable, error: postgres::Error) -> SourceResult<Fault> {
    let code = error.code().map_or("", SqlState::code);
    let outage = |what, remedy| Ok(Fault::Table(problem(what, remedy).with_sqlstate(code)));
    if error.code() == Some(&SqlState::SEQUENCE_GENERATOR_LIMIT_EXCEEDED) {
        let remedy =
            "change the outbox's id column and its sequence to bigint, or raise the sequence's maxvalue";
        return outage("the outbox's sequence has no ids left", remedy.into());
    }
    if let Some(db) = error.as_db_error().filter(|db| *db.code() == SqlState::UNIQUE_VIOLATION) {
        // The error has aborted the transaction, so a new one is needed to read the catalog.
        client.batch_execute("rollback and chain")?;
        let index =
            values![schema = db.schema().unwrap_or_default(), index = db.constraint().unwrap_or_default()];
        if db.constraint().is_some() && client.value(source::IS_ON_ID, index.or(&table.names()))? {
            let what = "the outbox's sequence returns ids that are already in use, as happens after \
                logical replication or copying the table";
            return outage(what, Remedy::step("run", init_command(&table.config.database.table)));
        }
    }
    Ok(match Fault::from(error) {
        Fault::SomeRow(error) => Fault::SomeRow(
            error
                .after("the outbox table rejected the row's event")
                .with_remedy("fix the outbox's constraint or trigger, the row, or the [[source]]"),
        ),
        fault => fault,
    })
}

/// Applies `done` to the rows, and fails if any of them is still pending afterwards, because that row would be sent
/// again and again.
fn mark(client: &mut Client, table: &SourceTable, rows: &[&str]) -> SourceResult<()> {
    let changed = client.rows(table.sql(table.done()), values![rows])?;
    let unchanged = "a trigger or a row security policy prevents the source's `done` from changing the row";
    let mut faults: HashMap<_, _> = rows.iter().map(|version| (*version, unchanged)).collect();
    let mut marked = Vec::new();
    for row in &changed {
        let version = row.try_get("version")?;
        if row.try_get("is_pending")? {
            faults.insert(version, "`done` leaves the row pending");
        } else {
            faults.remove(version);
        }
        marked.extend(row.try_get::<_, Option<&str>>("marked")?);
    }
    if !faults.is_empty() {
        return Err(Fault::Rows(faults.into_iter().map(|(row, why)| (row.into(), not_done(why))).collect()));
    }

    if marked.is_empty() {
        return Ok(());
    }
    client.batch_execute(&source::DEFERRED_TRIGGERS.text())?;
    if client.value(table.sql(source::IS_UNDONE), values![rows = marked])? {
        return Err(Fault::SomeRow(not_done("a trigger makes the row pending again")));
    }
    Ok(())
}

fn not_done(what: &str) -> Error {
    problem(what, "the row was not sent; make sure that `pending` is false for a row after `done` is applied")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::remedies::{commands, hostile_text};
    use crate::text::one_line;

    proptest! {
        #[test]
        fn no_event_id_adds_changes_or_ends_the_command_for_a_taken_id(id in hostile_text()) {
            let outbox = TableName::parse("event_outbox").unwrap();
            let event = shell::word(&format!("event:{id}"));
            for (is_published, expected) in [
                (true, format!("outboxd purge --id {event} --status published --older-than 0s")),
                (false, format!("outboxd show {event}")),
            ] {
                let RowOutcome::Stuck(Some(error)) = id_taken(&id, is_published, &outbox) else {
                    panic!("the row must be stuck");
                };
                let printed = commands(error.steps());
                let can_be_pasted = one_line(&id) == id;
                prop_assert_eq!(printed, Vec::from_iter(can_be_pasted.then_some(expected)));
            }
        }
    }
}

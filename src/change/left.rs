//! Finds what a retry, skip or purge has left undone. The binary's exit code and the library's error both follow from
//! that. This file only reads.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Change, Operation};
use crate::error::{Error, Result};
use crate::outbox::operate::{EXAMPLES, listed};
use crate::outbox::{Changes, Filter, Listed, Outbox, Reference, Retry, Shown, Skip, Status, When};
use crate::source::{self, Counting};
use crate::text;

/// The counts of an operation, and what it has left apart from them.
#[derive(Default)]
pub(crate) struct Performed {
    pub(crate) changes: Changes,
    /// These named events are already as the operation would have made them.
    pub(crate) done: Vec<Listed>,
    /// The operation should have changed these named events, and has not.
    pub(crate) undone: Vec<Listed>,
    /// These named rows do not exist. A row that has vanished meanwhile may have been published and deleted.
    pub(crate) missing: Vec<Reference>,
    /// The setting `retention`, if a retry asks for published events that it may have deleted.
    pub(crate) exceeded_retention: Option<Duration>,
    /// The first event of a key, if a skip of only that event has found nothing to skip.
    pub(crate) head: Option<Shown>,
    /// A sentence for each source with pending rows that a skip would select once they are in the outbox.
    pub(crate) in_sources: Vec<String>,
    /// The error that has kept the sources from being read. The counts hold all the same.
    pub(crate) source_error: Option<Error>,
}

impl Performed {
    /// The `named` rows are read after the change, so that an event which was sent meanwhile is reported as such.
    pub(super) fn read(
        outbox: &mut Outbox,
        change: &Change,
        changes: Changes,
        named: &BTreeSet<i64>,
    ) -> Result<Self> {
        let rows = Vec::from_iter(named.difference(&changes.changed_rows).copied());
        let events = listed(outbox, &rows)?;
        let found: BTreeSet<i64> = events.iter().map(|event| event.id).collect();
        let is_missing = |row: &i64| !found.contains(row) && !change.operation.is_purge();
        let missing = rows.into_iter().filter(is_missing).map(Reference::Row).collect();
        let (done, undone) = events.into_iter().partition(|event| match &change.operation {
            Operation::Retry(retry) => Retry::is_done(&retry.filter, event),
            Operation::Skip(_) => Skip::is_done(event),
            Operation::Purge(_) | Operation::PurgeByRetention(_) => false,
        });

        let mut performed = Self { changes, done, undone, missing, ..Self::default() };
        match &change.operation {
            Operation::Retry(Retry { filter, .. }) => {
                let is_exceeded = |retention: &Duration| reaches_back(filter, change.scope.began, *retention);
                performed.exceeded_retention = outbox.config.retention.filter(is_exceeded);
            }
            Operation::Skip(Skip { head_only: true, filter, .. }) => {
                if let (Some(key), []) = (&filter.ordering_key, &performed.changes.examples[..]) {
                    performed.head = outbox.head(key.clone())?;
                }
            }
            Operation::Skip(skip) => match rows_in_sources(outbox, &skip.filter) {
                Ok(sentences) => performed.in_sources = sentences,
                Err(error) => performed.source_error = Some(error),
            },
            Operation::Purge(_) | Operation::PurgeByRetention(_) => {}
        }
        Ok(performed)
    }

    /// Returns each reason why a selected event is left, or will expire. The operation is complete if there is none.
    pub(crate) fn reasons(&self, dry_run: bool) -> Vec<String> {
        let changes = &self.changes;
        let locked = if dry_run { 0 } else { changes.being_sent().saturating_sub(changes.blocking) };
        // A retry with a rate may be the repetition of the one that has scheduled these events.
        let scheduled = if changes.unchanged_rows.is_empty() { 0 } else { changes.scheduled };
        let counts = [
            (locked, "locked or changed by another session"),
            (changes.kept_by_table(), "kept by the table"),
            (changes.erased, "erased"),
            (changes.blocking, "before an event of their key that could not be skipped"),
            (changes.overdue, "past their deadline"),
            (scheduled, "scheduled by an earlier retry"),
            (changes.due_too_late, "due only after their deadline at this rate"),
        ];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        let mut reasons: Vec<_> = counts.map(|(count, why)| format!("{count} {why}")).collect();

        let undone = self.undone.iter().map(|event| format!("row {} is {}", event.id, event.status));
        let missing = self.missing.iter().map(|event| format!("there is no event {event}"));
        reasons.extend(undone.chain(missing).take(EXAMPLES));
        if self.undone.is_empty() && !changes.unchanged_rows.is_empty() {
            reasons.push(format!("the rows that were left include {:?}", changes.unchanged_rows));
        }

        if let Some(retention) = self.exceeded_retention {
            let retention = text::in_words(retention);
            reasons.push(format!("the retention of {retention} may have deleted events of that period"));
        }
        if let Some(Shown { listed, standing, .. }) = &self.head {
            // An event that has failed is between two back-offs, and is probably the one that the user meant.
            if standing.blocks_key() || listed.fail_count > 0 {
                reasons.push(format!("row {} is still the first event of the key", listed.id));
            }
        }
        reasons.extend(self.in_sources.iter().cloned());
        reasons
    }
}

/// Returns true if the filter asks for all events that were published in a period which began over `age` before `now`.
fn reaches_back(filter: &Filter, now: f64, age: Duration) -> bool {
    filter.statuses.contains(&Status::Published)
        && filter.events.is_empty()
        && filter.published_since.is_some_and(|since| since.epoch(now) < When::Ago(age).epoch(now))
}

/// Returns a sentence for each source with pending rows that the filter may select once they are in the outbox.
fn rows_in_sources(outbox: &mut Outbox, filter: &Filter) -> Result<Vec<String>> {
    let takes_waiting = filter.statuses.is_empty() || filter.statuses.contains(&Status::Waiting);
    if outbox.config.sources.is_empty()
        || !takes_waiting
        || !filter.events.is_empty()
        || filter.cause.is_some()
        || filter.error.is_some()
    {
        return Ok(Vec::new());
    }

    let counting = filter.older_than.map_or(Counting::Pending, Counting::PendingAndLate);
    let mut sentences = Vec::new();
    let sources = Vec::from_iter(outbox.config.sources.iter().map(|source| filter.narrow(source)));
    for survey in source::survey(outbox, &sources, counting)? {
        let rows = match survey.pending {
            _ if filter.older_than.is_some() && survey.late == Some(0) => continue,
            Some(0) => continue,
            Some(count) => format!("the matching pending rows of source {} ({count})", survey.name),
            None => format!("any pending rows of source {}, which could not be counted", survey.name),
        };
        sentences.push(format!(
            "skip has left {rows}; a relay will send them, unless you mark them as done in that table"
        ));
    }
    Ok(sentences)
}

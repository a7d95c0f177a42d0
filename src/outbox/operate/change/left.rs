//! Finds what a retry, skip or purge has left undone. The binary's exit code and the library's error both follow from
//! that. This file only reads.

use std::collections::BTreeSet;

use super::Changes;
use crate::error::{Error, Kind, Result};
use crate::outbox::Outbox;
use crate::outbox::operate::filter::Reference;
use crate::outbox::operate::list::{Listed, listed};

/// The events that a command was given by id, and has not changed.
#[derive(Default)]
pub(crate) struct NamedLeft {
    /// These events are already as the command would have made them.
    pub(crate) done: Vec<Listed>,
    pub(crate) undone: Vec<Listed>,
    /// These rows do not exist.
    pub(crate) missing: Vec<Reference>,
}

impl Changes {
    /// Reads the `named` rows that the command has not changed. They are read afterwards, so that an event which was
    /// sent while the command ran is reported as such.
    pub(crate) fn named_left(
        &self,
        outbox: &mut Outbox,
        named: &BTreeSet<i64>,
        is_done: impl Fn(&Listed) -> bool,
    ) -> Result<NamedLeft> {
        let rows = Vec::from_iter(named.difference(&self.changed_rows).copied());
        let events = listed(outbox, &rows)?;
        let found: BTreeSet<i64> = events.iter().map(|event| event.id).collect();
        let missing = rows.into_iter().filter(|row| !found.contains(row)).map(Reference::Row).collect();
        let (done, undone) = events.into_iter().partition(is_done);
        Ok(NamedLeft { done, undone, missing })
    }

    /// Returns true if the command has left a matching event, or will have it expire.
    pub(crate) fn is_incomplete(&self, dry_run: bool) -> bool {
        let has_lost_events = !dry_run && self.changed < self.matched;
        has_lost_events || !self.unchanged_rows.is_empty() || self.due_too_late > 0
    }

    /// Returns the changes of a retry or skip, or an error if it has left work. `verb` is `retried` or `skipped`.
    pub(in crate::outbox::operate) fn into_complete(self, verb: &str, named: &NamedLeft) -> Result<Changes> {
        if !self.is_incomplete(false) && named.undone.is_empty() && named.missing.is_empty() {
            return Ok(self);
        }

        let counts = [
            (self.being_sent().saturating_sub(self.blocking), "locked or changed by another session"),
            (self.kept_by_table(), "kept by the table"),
            (self.erased, "erased"),
            (self.blocking, "before an event of their key that could not be skipped"),
            (self.overdue, "past their deadline"),
            (self.scheduled, "scheduled by an earlier retry"),
            (self.due_too_late, "due only after their deadline at this rate"),
        ];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        let mut reasons: Vec<_> = counts.map(|(count, why)| format!("{count} {why}")).collect();
        let undone = named.undone.iter().map(|event| format!("row {} is {}", event.id, event.status));
        let missing = named.missing.iter().map(|event| format!("there is no event {event}"));
        reasons.extend(undone.chain(missing).take(super::EXAMPLES));
        if named.undone.is_empty() && !self.unchanged_rows.is_empty() {
            reasons.push(format!("the rows that were left include {:?}", self.unchanged_rows));
        }

        let what = format!("{verb} only {} of the selected events: {}", self.changed, reasons.join("; "));
        Err(Error::new(Kind::Unchanged, what))
    }
}

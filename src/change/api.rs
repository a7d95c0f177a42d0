//! The public methods with which an application changes the events of an [`Outbox`].

use super::{Change, Operation};
use crate::error::{Error, Kind, Result};
use crate::outbox::operate::{ShouldContinue, named};
use crate::outbox::{Changes, Outbox, Purge, Retry, Skip};

/// These methods change events in batches. If a batch fails, the earlier batches stay committed. Events that are
/// written during a call are left alone. Each method fails if row security has no policy that lets the role do its
/// work.
impl Outbox {
    /// Makes events due again, at once or spread over time. The events become FAILED with a `fail_count` of 0, so
    /// `min_age` and `max_age` do not apply to them. `last_error` records their previous status. An event that may
    /// already have been delivered is sent as a possible duplicate. A SKIPPED event whose schedule is still in the
    /// future becomes WAITING instead, and keeps that time.
    ///
    /// A second call leaves the retried events alone until a relay has tried them again, except that a call by id and
    /// without a rate makes them due at once.
    ///
    /// After each batch, `should_continue` is called with the changes so far. If it returns false, the work stops.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    ///
    /// Fails with [`Kind::Invalid`] if the filter selects PUBLISHED events, and has neither their ids nor both ends of
    /// a period. Give [`published_until`](crate::outbox::Filter::published_until) a fixed time before the call, so that
    /// a second call does not send the same events again.
    ///
    /// Fails with [`Kind::Unchanged`], after it has retried the others, if it has left a selected event. Such an event
    /// is locked, kept by the table, erased or past its deadline, or was named and is missing or does not match. The
    /// same error reports events that the rate makes due only after their deadline, and a period of published events
    /// that reaches back beyond the setting `retention`. A dry run never fails in this way, and a stop at the limit or
    /// by the callback shows only in [`Changes::stopped_at`].
    pub fn retry(
        &mut self,
        retry: &Retry,
        mut should_continue: impl FnMut(&Changes) -> bool,
    ) -> Result<Changes> {
        if retry.filter.lacks_bounds() {
            return Err(Error::new(
                Kind::Invalid,
                "this retry would send published events again without a bound",
            )
            .with_remedy(
                "name the events, or set published_since, and published_until to a When::At in the past",
            ));
        }
        self.together(|outbox| change_all(outbox, Operation::Retry(retry.clone()), &mut should_continue))
    }

    /// Marks WAITING, FAILED or DEAD events as SKIPPED. A SKIPPED event is not sent unless it is retried, and does not
    /// block its ordering key. The time of the skip is stored in `available_at`, or in `last_retried_at` if the event
    /// is scheduled for later.
    ///
    /// An EXPIRED event keeps its status and its times. Its `last_error` gets the mark of a skip, with which the event
    /// no longer raises the alert `expired`.
    ///
    /// A message that was sent and never confirmed may still reach the consumer, even after its event is skipped.
    ///
    /// The events of an ordering key are skipped from the newest to the oldest. So a running relay may still send the
    /// first of them, but none after one that was skipped. An event that is already SKIPPED is not changed again.
    ///
    /// After each batch, `should_continue` is called with the changes so far. If it returns false, the work stops.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    ///
    /// Fails with [`Kind::Unchanged`], after it has skipped the others, if it has left a selected event. Such an event
    /// is being sent or is kept by the table, or was named and is missing, published or does not match. The same error
    /// reports matching rows that still wait in a [source](crate::config::Source), and with [`Skip::head_only`] a first
    /// event that has failed or blocks its key, and was not skipped. A dry run never fails in this way, and a stop at
    /// the limit or by the callback shows only in [`Changes::stopped_at`].
    pub fn skip(
        &mut self,
        skip: &Skip,
        mut should_continue: impl FnMut(&Changes) -> bool,
    ) -> Result<Changes> {
        self.together(|outbox| change_all(outbox, Operation::Skip(skip.clone()), &mut should_continue))
    }

    /// Deletes the events that were finished at least [`Purge::finished_before`] ago, the lowest ids first.
    ///
    /// The age of a PUBLISHED event is measured from `published_at`, and that of any other event from its latest
    /// timestamp that lies in the past. The search may end after 5,000 consecutive rows that were created within
    /// `finished_before`. A row that a foreign key or a trigger protects is [kept](Changes::kept), and the server's
    /// first error for such a row is logged.
    ///
    /// After each batch, `should_continue` is called with the changes so far. If it returns false, the work stops. Any
    /// number of purges may run at the same time.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn purge(
        &mut self,
        purge: &Purge,
        mut should_continue: impl FnMut(&Changes) -> bool,
    ) -> Result<Changes> {
        let operation = Operation::Purge(purge.clone());
        let changes = self.together(|outbox| {
            Change::begin(outbox, operation)?.apply(outbox, purge.dry_run, &mut should_continue)
        })?;
        if let Some(why) = &changes.why_kept {
            log::warn!("{why}");
        }
        Ok(changes)
    }
}

/// Runs a retry or a skip, and fails if that leaves a selected event.
fn change_all(
    outbox: &mut Outbox,
    operation: Operation,
    should_continue: ShouldContinue<'_>,
) -> Result<Changes> {
    let change = Change::begin(outbox, operation)?;
    if change.operation.is_dry_run() {
        return change.apply(outbox, true, should_continue);
    }

    let events = &change.operation.filter().events;
    let rows = named::rows_of(outbox, events)?;
    let mut performed = change.perform(outbox, rows.concat().into_iter().collect(), should_continue)?;
    if let Some(error) = performed.source_error {
        return Err(error);
    }
    // A stop at the limit or by the callback is no error, so the named events that it has left are none either.
    if performed.changes.stopped_at.is_some() {
        performed.undone.clear();
        performed.missing.clear();
    }
    let unknown = events.iter().zip(&rows).filter(|(_, rows)| rows.is_empty());
    performed.missing.extend(unknown.map(|(event, _)| event.clone()));

    let reasons = performed.reasons(false);
    if reasons.is_empty() {
        return Ok(performed.changes);
    }
    let verb = change.operation.past_tense();
    let what =
        format!("{verb} only {} of the selected events: {}", performed.changes.changed, reasons.join("; "));
    Err(Error::new(Kind::Unchanged, what))
}

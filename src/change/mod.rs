//! Performs a retry, a skip or a purge for the commands and the public methods, and says what is left.
//! `outbox/operate` changes the rows.

mod api;
mod left;

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use crate::error::Result;
use crate::outbox::operate::{self, ChangeScope, PURGE_GRANT, ShouldContinue, may_hide_rows};
use crate::outbox::{Changes, Filter, Outbox, Purge, Retry, Skip};

pub(crate) use left::Performed;

/// A purge that has met locked rows looks again after this time. Another purge has usually deleted them by then.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(1);

pub(crate) enum Operation {
    Retry(Retry),
    Skip(Skip),
    Purge(Purge),
    /// The age comes from the setting `retention`, which keeps EXPIRED events for a day at least.
    PurgeByRetention(Purge),
}

impl Operation {
    pub(crate) fn past_tense(&self) -> &'static str {
        match self {
            Self::Retry(_) => "retried",
            Self::Skip(_) => "skipped",
            Self::Purge(_) | Self::PurgeByRetention(_) => "purged",
        }
    }

    pub(crate) fn is_purge(&self) -> bool {
        matches!(self, Self::Purge(_) | Self::PurgeByRetention(_))
    }

    pub(crate) fn is_dry_run(&self) -> bool {
        match self {
            Self::Retry(Retry { dry_run, .. }) | Self::Skip(Skip { dry_run, .. }) => *dry_run,
            Self::Purge(purge) | Self::PurgeByRetention(purge) => purge.dry_run,
        }
    }

    pub(crate) fn filter(&self) -> &Filter {
        match self {
            Self::Retry(Retry { filter, .. }) | Self::Skip(Skip { filter, .. }) => filter,
            Self::Purge(purge) | Self::PurgeByRetention(purge) => &purge.filter,
        }
    }

    pub(crate) fn filter_mut(&mut self) -> &mut Filter {
        match self {
            Self::Retry(Retry { filter, .. }) | Self::Skip(Skip { filter, .. }) => filter,
            Self::Purge(purge) | Self::PurgeByRetention(purge) => &mut purge.filter,
        }
    }
}

/// An operation that has begun, and so leaves the events that are written from now on.
pub(crate) struct Change {
    pub(crate) operation: Operation,
    pub(crate) scope: ChangeScope,
    /// This is true if the role's policies may hide rows from the operation.
    pub(crate) may_hide_rows: bool,
}

impl Change {
    /// # Errors
    /// Fails if row security has no policy for the role, because the operation would find nothing, and seem done.
    pub(crate) fn begin(outbox: &mut Outbox, operation: Operation) -> Result<Self> {
        let (privileges, grant): (&[&str], _) = match operation.is_purge() {
            true => (&["select", "update", "delete"], Some(PURGE_GRANT)),
            false => (&["select", "update"], None),
        };
        let may_hide_rows = may_hide_rows(outbox, privileges)?;
        let scope = ChangeScope::begin(outbox, operation.filter(), grant)?;
        Ok(Self { operation, scope, may_hide_rows })
    }

    /// Runs the operation, and finds out what it has left. `named` holds the rows that its filter names.
    pub(crate) fn perform(
        &self,
        outbox: &mut Outbox,
        named: BTreeSet<i64>,
        should_continue: ShouldContinue<'_>,
    ) -> Result<Performed> {
        let mut changes = self.apply(outbox, self.operation.is_dry_run(), should_continue)?;
        if let Operation::Purge(purge) | Operation::PurgeByRetention(purge) = &self.operation {
            if !purge.dry_run && changes.being_sent() > 0 {
                thread::sleep(LOOK_AGAIN_AFTER);
                let limit = purge.limit.map(|limit| limit.saturating_sub(changes.changed));
                let rest = Purge { limit, ..purge.clone() };
                let second =
                    self.purge(outbox, &rest, &mut |so_far| should_continue(&both(&changes, so_far)))?;
                changes = both(&changes, &second);
            }
        }
        Performed::read(outbox, self, changes, &named)
    }

    /// Changes the events, or with `dry_run` only counts them.
    pub(crate) fn apply(
        &self,
        outbox: &mut Outbox,
        dry_run: bool,
        should_continue: ShouldContinue<'_>,
    ) -> Result<Changes> {
        match &self.operation {
            Operation::Retry(retry) => {
                operate::retry(outbox, &Retry { dry_run, ..retry.clone() }, self.scope, should_continue)
            }
            Operation::Skip(skip) => {
                operate::skip(outbox, &Skip { dry_run, ..skip.clone() }, self.scope, should_continue)
            }
            Operation::Purge(purge) | Operation::PurgeByRetention(purge) => {
                self.purge(outbox, &Purge { dry_run, ..purge.clone() }, should_continue)
            }
        }
    }

    fn purge(
        &self,
        outbox: &mut Outbox,
        purge: &Purge,
        should_continue: ShouldContinue<'_>,
    ) -> Result<Changes> {
        let is_by_retention = matches!(self.operation, Operation::PurgeByRetention(_));
        let delete = if is_by_retention { operate::purge_by_retention } else { operate::purge };
        delete(outbox, purge, self.scope, should_continue)
    }
}

/// Returns the result of two looks. Only the second one says which events are left.
fn both(first: &Changes, second: &Changes) -> Changes {
    Changes {
        matched: first.changed + second.matched,
        changed: first.changed + second.changed,
        examples: first.examples.clone(),
        changed_rows: &first.changed_rows | &second.changed_rows,
        ..second.clone()
    }
}

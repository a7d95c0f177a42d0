//! The arguments and the results of retry, skip and purge.

use std::collections::BTreeSet;
use std::time::Duration;

use super::filter::{Filter, Status};
use super::list::Listed;
use super::published::id_range;
use super::query::if_denied;
use crate::error::{Error, Result};
use crate::outbox::Outbox;

/// A report gives at most this many events as examples.
pub(crate) const EXAMPLES: usize = 10;

/// The statuses of the events that can be retried.
pub(crate) const RETRYABLE: [Status; 5] =
    [Status::Dead, Status::Failed, Status::Expired, Status::Published, Status::Skipped];

/// The change that a retry makes to an event's deadline, which is the column `expired_at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deadline {
    /// The deadline is kept. An event whose deadline has passed is not retried.
    Keep,
    /// The deadline is removed.
    Drop,
    /// The new deadline is this long after the event's new due time. It also holds in the queue, so RabbitMQ can drop
    /// or dead-letter a message that no consumer has taken in time.
    Within(Duration),
}

/// The arguments of [`Outbox::retry`], which makes events due again.
#[derive(Debug, Clone)]
pub struct Retry {
    /// Selects the events to retry. A filter without a status selects DEAD events, and FAILED events that are backing
    /// off. A SKIPPED event, or a FAILED event that is already due, must be selected by id or by status. An EXPIRED or
    /// PUBLISHED event must be selected by status. An event that the application has cancelled is retried only if
    /// the filter has its id. The status WAITING is ignored.
    pub filter: Filter,
    /// The change to make to each event's deadline.
    pub deadline: Deadline,
    /// The number of events that become due per second, which must be above zero. Their due times are spread out in id
    /// order, so that new events need not wait for all retried ones. `None` makes all events due at once.
    pub rate: Option<f64>,
    /// The maximum number of events to retry, or `None` for no limit.
    pub limit: Option<u64>,
    /// If this is true, the matching events are counted but not changed.
    pub dry_run: bool,
}

/// The statuses of the events that may still be sent. A skip takes these unless its filter names events or statuses.
pub(super) const UNSENT: [Status; 3] = [Status::Waiting, Status::Failed, Status::Dead];

/// The statuses of the events that can be skipped.
pub(crate) const SKIPPABLE: [Status; 4] = [Status::Waiting, Status::Failed, Status::Dead, Status::Expired];

/// The arguments of [`Outbox::skip`], which marks events as SKIPPED so that they are not sent.
#[derive(Debug, Clone)]
pub struct Skip {
    /// Selects the events to skip. A filter without a status selects WAITING, FAILED and DEAD events. An EXPIRED
    /// event must be selected by id or by status.
    pub filter: Filter,
    /// If this is true, only the event that blocks the filter's ordering key is skipped, provided that it matches the
    /// filter. The first event of a key blocks it if that event is DEAD, backing off or scheduled. An event that is
    /// due, or only younger than `min_age`, is not skipped.
    pub head_only: bool,
    /// The text to store in `last_error`. With `None`, the column gets `skipped by hand`, followed by its previous
    /// text. An EXPIRED event gets both of those, with the reason between them.
    pub reason: Option<String>,
    /// The maximum number of events to skip, or `None` for no limit. A limit takes the events with the lowest ids.
    pub limit: Option<u64>,
    /// If this is true, the matching events are counted but not changed.
    pub dry_run: bool,
}

/// The statuses of the events that can be purged. DEAD events are purged only if the filter names that status.
pub(crate) const PURGEABLE: [Status; 4] = [Status::Published, Status::Expired, Status::Skipped, Status::Dead];

/// The arguments of [`Outbox::purge`], which deletes old events.
#[derive(Debug, Clone)]
pub struct Purge {
    /// Selects the events to delete. A filter without a status selects PUBLISHED, EXPIRED and SKIPPED events. DEAD
    /// events must be selected by status. WAITING and FAILED events are never deleted.
    pub filter: Filter,
    /// An event is deleted only if it was finished at least this long ago, by the database's clock.
    pub finished_before: Duration,
    /// The maximum number of events to delete, or `None` for no limit.
    pub limit: Option<u64>,
    /// The purge starts after the row with this id. To continue a purge that stopped early, pass its
    /// [`Changes::stopped_at`].
    pub after: Option<i64>,
    /// If this is true, the matching events are counted but not deleted.
    pub dry_run: bool,
}

/// The result of a retry, skip or purge. After a dry run, it describes the changes that would be made.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Changes {
    /// The number of events that match the filter and that the command applies to.
    pub matched: u64,
    /// The number of events that were changed or deleted. It is 0 after a dry run.
    pub changed: u64,
    /// The number of events that were not retried, because their deadline has passed and no new deadline was given.
    pub overdue: u64,
    /// The number of events that were left unchanged because of a foreign key, a trigger, a rule, a damaged value, or
    /// another row with the same id. A retry also counts the events whose [secret](crate::NewEvent::secret) payload has
    /// been erased, and so does its dry run.
    pub kept: u64,
    /// The number of events that a retry has left, because the application has [cancelled](crate::cancel) them. They do
    /// not count as matched, and are no failure.
    pub cancelled: u64,
    /// The first ten events that the command tried to change, in their state before the change. A dry run lists the
    /// events that it would try.
    pub examples: Vec<Listed>,
    /// The id of the last row that was examined, if the command stopped early: it reached its limit, or the caller's
    /// callback returned false. This is `None` if the command ran to its end.
    pub stopped_at: Option<i64>,

    // The remaining fields say why events were left. The commands and `Kind::Unchanged` report them.
    /// The number of kept rows on which the change failed with an error.
    pub(crate) rejected: u64,
    /// The error for the first of those rows.
    pub(crate) why_kept: Option<Error>,
    /// The number of kept events that a retry has left, because their secret payload has been erased.
    pub(crate) erased: u64,
    /// The number of events that a retry has left, because an earlier retry has scheduled them.
    pub(crate) scheduled: u64,
    /// The number of events that a retry's rate makes due only after their deadline.
    pub(crate) due_too_late: u64,
    /// The number of events that a skip has left, because it could not skip a later one of their key.
    pub(crate) blocking: u64,
    /// The first few matching rows that the command has left.
    pub(crate) unchanged_rows: Vec<i64>,
    /// The rows that were changed, or that a dry run would change. They are recorded only if the filter names events.
    pub(crate) changed_rows: BTreeSet<i64>,
    /// This is true if more events match than the limit has allowed, and [`ChangeScope::looks_past_limit`] is set.
    pub(crate) is_cut_short: bool,
}

impl Changes {
    /// Returns the number of matching events that were not changed because a relay is sending them, or another
    /// session has just changed them. It includes the events that a skip has left because it could not skip a later
    /// one of their key. The number has no meaning after a dry run.
    pub fn being_sent(&self) -> u64 {
        self.matched.saturating_sub(self.changed).saturating_sub(self.overdue).saturating_sub(self.kept)
    }

    /// Returns the number of events on which the table has rejected or ignored the change.
    pub(crate) fn kept_by_table(&self) -> u64 {
        self.kept - self.erased
    }

    /// Returns the number of matching events that the command tries to change.
    pub(crate) fn tried(&self) -> u64 {
        self.matched.saturating_sub(self.overdue + self.erased)
    }

    pub(super) fn add_unchanged(&mut self, rows: &[i64]) {
        self.unchanged_rows.extend(rows);
        self.unchanged_rows.sort_unstable();
        self.unchanged_rows.truncate(EXAMPLES);
    }
}

/// The bounds of one retry, skip or purge.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChangeScope {
    /// The database's time at the command's start, in seconds since 1970. All ages count back from it.
    pub(crate) began: f64,
    /// The command takes no row with a higher id than this.
    pub(crate) last: i64,
    /// If this is true, a command that reaches its limit searches on for one more match, to set
    /// [`Changes::is_cut_short`].
    pub(crate) looks_past_limit: bool,
}

impl ChangeScope {
    /// Returns the scope of a command that begins now, and so leaves the events that are written while it runs.
    /// `grant` is the remedy for a missing privilege, if the command needs other privileges than a relay has.
    pub(crate) fn begin(outbox: &mut Outbox, filter: &Filter, grant: Option<&str>) -> Result<Self> {
        let began = outbox.now()?;
        // Named events need no bound, and under row security the search for one may read all other tenants' rows.
        if !filter.events.is_empty() {
            return Ok(Self { began, last: i64::MAX, looks_past_limit: false });
        }
        let ids = id_range(outbox).map_err(|error| if_denied(error, grant))?;
        let last = ids.map_or(i64::MIN, |ids| *ids.end());
        Ok(Self { began, last, looks_past_limit: false })
    }
}

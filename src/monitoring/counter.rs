//! Counts the unfinished events for the metrics. While all of them are scheduled for later, the count is all that there
//! is to know about the backlog, and a large count is renewed only now and then.

use std::time::{Duration, Instant};

use crate::error::Result;
use crate::outbox::operate::backlog::are_all_scheduled;
use crate::outbox::{Backlog, Outbox, Unfinished};

/// A count of scheduled events lasts this long for each event, up to [`LASTS_MAX`]. So up to 5,000 events are counted
/// at each read of the table.
const LASTS_PER_EVENT: Duration = Duration::from_millis(5);
const LASTS_MAX: Duration = Duration::from_secs(8 * 60);

#[derive(Default)]
pub(super) struct Counter {
    /// The last count, if it has found only scheduled events, and the time at which it is too old.
    scheduled: Option<(Unfinished, Instant)>,
}

impl Counter {
    /// Returns the counts, and also the backlog if it follows from them.
    pub(super) fn count(&mut self, outbox: &mut Outbox) -> Result<(Unfinished, Option<Backlog>)> {
        let lasting = self.scheduled.take().filter(|(_, until)| Instant::now() < *until);
        let counts = match lasting {
            Some((counts, _)) => counts,
            None => outbox.unfinished()?,
        };
        if counts.waiting == 0 || !are_all_scheduled(outbox)? {
            return Ok((if lasting.is_some() { outbox.unfinished()? } else { counts }, None));
        }

        let lasts = LASTS_PER_EVENT.saturating_mul(u32::try_from(counts.waiting).unwrap_or(u32::MAX));
        self.scheduled = lasting.or(Some((counts, Instant::now() + lasts.min(LASTS_MAX))));
        Ok((counts, Some(Backlog { scheduled: counts.waiting, ..Backlog::default() })))
    }
}

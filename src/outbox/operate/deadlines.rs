//! Finds out whether a waiting secret event has passed its deadline. No index has those deadlines, so this file
//! remembers the first deadline of a large backlog, and then reads only the newer events.

use std::time::{Duration, Instant};

use super::query::Query;
use crate::clock;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, values};

/// Fewer events than this are read again at each look.
const MANY_EVENTS: u64 = 500;

/// All events are read at least this often, because a slow transaction may commit a row among those that were read, and
/// somebody may change a deadline. The manual promises the erasing within about a minute.
const READ_ALL_EVERY: Duration = Duration::from_secs(30);

/// The secret events up to the id `last_id` have been read, and need not be read again before `until`.
#[derive(Clone, Copy)]
struct Checked {
    last_id: i64,
    until: Instant,
}

/// What earlier looks have learnt.
#[derive(Clone, Copy, Default)]
pub(crate) struct Deadlines(Option<Checked>);

impl Deadlines {
    pub(super) fn has_one_passed(&mut self, outbox: &mut Outbox) -> Result<bool> {
        let began = clock::now();
        let nothing = Checked { last_id: i64::MIN, until: began + READ_ALL_EVERY };
        let checked = self.0.filter(|checked| began < checked.until).unwrap_or(nothing);

        let parameters = values![after = checked.last_id];
        let found =
            Query::new("looking for secret events", sql::erase::FIRST_DEADLINE, parameters).row(outbox)?;
        let seconds = found.get::<Option<f64>>("seconds")?.unwrap_or(f64::INFINITY);
        if found.count("events")? >= MANY_EVENTS {
            let left = Duration::from_secs_f64(seconds.clamp(0.0, READ_ALL_EVERY.as_secs_f64()));
            self.0 = Some(Checked { last_id: found.get("last_id")?, until: checked.until.min(began + left) });
        }
        Ok(seconds <= 0.0)
    }
}

//! Remembers the events of ordering keys that a skip could not change, so that it leaves their predecessors too. A
//! consumer would otherwise get such an event without the ones before it. This file only reads.

use std::collections::HashMap;

use crate::error::Result;
use crate::event::real_key;
use crate::outbox::Outbox;
use crate::outbox::operate::change::UNSENT;
use crate::outbox::operate::filter::Status;
use crate::outbox::operate::list::{Listed, listed};

/// A skip remembers about this many ordering keys. Beyond that, it leaves the remaining events of every key.
const KEYS_MAX: usize = 100_000;

/// For each ordering key, the highest id of a selected event that could not be skipped, because another session had
/// locked it or the table kept it.
#[derive(Default)]
pub(in crate::outbox::operate) struct Unskipped {
    highest_ids: HashMap<String, i64>,
}

impl Unskipped {
    /// Remembers those of `rows` that may still be sent.
    pub(super) fn add(&mut self, outbox: &mut Outbox, rows: &[i64]) -> Result<()> {
        for event in listed(outbox, rows)? {
            let may_be_sent = Status::parse(&event.status).is_some_and(|status| UNSENT.contains(&status));
            let Some(key) = real_key(event.ordering_key.as_ref()).filter(|_| may_be_sent) else { continue };
            let highest = self.highest_ids.entry(key.clone()).or_insert(event.id);
            *highest = event.id.max(*highest);
        }
        Ok(())
    }

    /// Returns those of `rows` that precede a remembered event of their key.
    pub(super) fn predecessors(&self, outbox: &mut Outbox, rows: &[i64]) -> Result<Vec<i64>> {
        if self.highest_ids.is_empty() {
            return Ok(Vec::new());
        }
        let events = listed(outbox, rows)?;
        Ok(events.iter().filter(|event| self.must_stay(event)).map(|event| event.id).collect())
    }

    fn must_stay(&self, event: &Listed) -> bool {
        self.highest_ids.len() >= KEYS_MAX
            || event.ordering_key.as_ref().is_some_and(|key| self.highest_ids.get(key) > Some(&event.id))
    }
}

//! Reports on the source tables. Each `[[source]]` is reported as one source, even if it covers the tables of many
//! tenants.

use crate::config::Settings;
use crate::error::Result;
use crate::error::finding::Finding;
use crate::event::Event;
use crate::outbox::{EventKind, Outbox};
use crate::source::{self, Survey};

/// `check` works out the destinations of at most this many pending rows.
const ROUTED_MAX: usize = 100;

/// Returns the pending rows, outages and stuck rows of each source. Sources that read the same table are merged,
/// because the table's name is a metric label and must be unique.
pub(crate) fn survey(outbox: &mut Outbox) -> Result<Vec<Survey>> {
    let mut all = source::survey(outbox, &outbox.config.sources.clone())?;
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all.dedup_by(|next, first| {
        if next.name == first.name {
            first.merge(next);
        }
        next.name == first.name
    });
    Ok(all)
}

/// Returns the findings of `check` about the sources' SQL expressions, privileges and indexes. Also counts the first
/// pending rows into `kinds`, so that their routes are checked too.
pub(super) fn look(settings: &Settings, kinds: &mut Vec<EventKind>) -> Result<Vec<Finding>> {
    let mut outbox = Outbox::with(settings);
    source::preview(&mut outbox, &settings.sources, ROUTED_MAX, |row| {
        let Event { event_type, exchange, routing_key, ordering_key, .. } = row.event;
        let (way, keyless) = ((&event_type, &exchange, &routing_key), u64::from(ordering_key.is_none()));
        match kinds.iter_mut().find(|it| (&it.event_type, &it.exchange, &it.routing_key) == way) {
            Some(kind) => (kind.count, kind.keyless) = (kind.count + 1, kind.keyless + keyless),
            None => kinds.push(EventKind { event_type, exchange, routing_key, count: 1, keyless }),
        }
    })?;
    source::check(&mut outbox, &settings.sources)
}

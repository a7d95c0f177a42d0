//! The state of the sources. Each `[[source]]` counts as one, however many tenants' tables it has.

use crate::error::Result;
use crate::finding::Finding;
use crate::outbox::Outbox;
use crate::outbox::source::{self, Survey};
use crate::settings::Settings;

/// Pending rows, outages and stuck rows. Sources of one table are added up, because the name is a metric's label.
pub(crate) fn survey(outbox: &mut Outbox) -> Result<Vec<Survey>> {
    let mut all = source::survey(outbox, &outbox.config.sources.clone())?;
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all.dedup_by(|next, first| {
        if next.name == first.name {
            first.pending += next.pending;
            first.oldest = first.oldest.max(next.oldest);
            first.findings.append(&mut next.findings);
        }
        next.name == first.name
    });
    Ok(all)
}

/// For `check`: tries the expressions, privileges and indexes.
pub(super) fn look(settings: &Settings) -> Vec<Finding> {
    source::trial(&mut Outbox::with(settings), &settings.sources)
        .unwrap_or_else(|error| vec![Finding::of("source", &error)])
}

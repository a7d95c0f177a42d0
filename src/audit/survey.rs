//! Reads as much of a consumer's inbox as an audit needs before it looks at the events. This file only reads.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use super::Audit;
use super::evidence::{Evidence, KEPT_SECONDS, SETTLE_SECONDS};
use super::expected::Expectation;
use super::reader::InboxReader;
use super::rows::publications;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::operate::filter::Reference;
use crate::outbox::operate::named::rows_of;

/// Within this range, a page of the inbox has as many rows as the audit can handle in about `PAGE_TIME`. Large pages
/// save round trips, but could time out, because looking each row up in the outbox may take a read from the disk.
const INBOX_PAGE_ROWS: RangeInclusive<f64> = 2_000.0..=10_000.0;
const PAGE_TIME: Duration = Duration::from_secs(1);

/// Learns from the inbox since when the consumer gets events.
pub(super) fn survey(
    outbox: &mut Outbox,
    inbox: &mut InboxReader,
    audit: &Audit,
    expectation: Expectation,
    now: f64,
) -> Result<Evidence> {
    let since = audit.filter.published_since.map(|since| since.epoch(now));
    let sets_start = since.is_some() && !audit.is_one_of_all;
    let mut evidence = Evidence::new(expectation, (!sets_start).then_some(now - KEPT_SECONDS));
    evidence.purged = inbox.purged()?;

    let (rows_min, rows_max) = INBOX_PAGE_ROWS.into_inner();
    let mut page_rows = rows_min;
    let mut began = Instant::now();
    while let Some(page) = inbox.next_page(page_rows as i64)? {
        evidence.oldest = page.values().copied().fold(evidence.oldest, f64::min);
        // One older row shows that the inbox reaches back to the period, so at most the period's rows are read.
        if since.is_some_and(|since| evidence.oldest <= since - SETTLE_SECONDS) {
            break;
        }
        if !sets_start {
            let references: Vec<_> = page.keys().cloned().map(Reference::Event).collect();
            let rows = outbox.together(|outbox| {
                let ids = rows_of(outbox, &references)?.concat();
                publications(outbox, &ids, &[], drop)
            });
            for row in rows? {
                if let Some(received) = page.get(&row.event.event_id) {
                    evidence.add(&row.publication, *received);
                }
            }
        }
        page_rows = (page_rows * PAGE_TIME.div_duration_f64(began.elapsed())).clamp(rows_min, rows_max);
        began = Instant::now();
    }
    if !evidence.expectation.has_queues() {
        inbox.require_rows()?;
    }
    Ok(evidence)
}

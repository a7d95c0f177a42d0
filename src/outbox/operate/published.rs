//! The walk through PUBLISHED events that audit and replay share. Reads only, and locks nothing.

use std::ops::RangeInclusive;
use std::time::UNIX_EPOCH;

use super::filter::{Filter, Reference, Status, When};
use super::query::Query;
use super::walk::{Cursor, Selection};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, values};

/// The part of the table that a walk covers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span {
    /// What the filter's times count from, in seconds since 1970.
    pub(crate) began: f64,
    pub(crate) after: Option<i64>,
    /// Later rows are left out, so that the walk ends although the table grows.
    pub(crate) last: i64,
}

impl Outbox {
    /// The lowest and the highest row id; none if the table is empty.
    pub(crate) fn id_range(&mut self) -> Result<Option<RangeInclusive<i64>>> {
        let query = Query::new("looking at the table", sql::audit::ID_RANGE, values![]);
        let row = query.by_index().row(self)?;
        Ok(Option::zip(row.get("first")?, row.get("last")?).map(|(first, last)| first..=last))
    }

    /// Gives `each` the matching rows of each page, and the last row that was looked at. Returns false once `each` does.
    pub(crate) fn walk_published(
        &mut self,
        filter: &Filter,
        span: Span,
        mut each: impl FnMut(&mut Self, &[i64], Option<i64>) -> Result<bool>,
    ) -> Result<bool> {
        let mut filter = Filter { statuses: vec![Status::Published], ..filter.clone() };
        // The page's own conditions would miss rows without a `published_at`.
        let own = values![
            since = filter.published_since.take().map(|it| it.epoch(span.began)),
            until = filter.published_until.take().map(|it| it.epoch(span.began)),
            last_id = span.last
        ];
        let selection = Selection {
            what: "looking for published events",
            filter,
            after: span.after,
            applies: Some("{published_within}"),
            own,
            ..Selection::default()
        };
        let mut cursor = Cursor::open(self, &selection, span.began)?;
        while !cursor.is_done() && cursor.after < Some(span.last) {
            let page = cursor.next(self)?;
            if !each(self, &page.rows, cursor.after.min(Some(span.last)))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Filter {
    /// A name for what this filter and `further` select. Bookmarks store it, so it must stay the same between versions.
    pub(crate) fn selection(&self, further: impl IntoIterator<Item = u8>) -> String {
        let when = |when| match when {
            When::Ago(ago) => -ago.as_secs_f64(),
            When::At(at) => at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64(),
        };
        let conditions = serde_json::json!([
            Vec::from_iter(self.events.iter().map(|it| (matches!(it, Reference::Row(_)), it.to_string()))),
            Vec::from_iter(self.event_types.iter().map(ToString::to_string)),
            [&self.ordering_key, &self.error],
            ([self.older_than, self.newer_than].map(|it| it.map(|age| age.as_secs_f64()))),
            ([self.published_since, self.published_until].map(|it| it.map(when))),
        ]);
        // FNV-1a. The standard library's hash may change with the compiler.
        let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        format!("{:016x}", conditions.to_string().bytes().chain(further).fold(0xcbf2_9ce4_8422_2325, step))
    }
}

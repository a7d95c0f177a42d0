//! A compact set of row ids. This file does no I/O.

use std::collections::BTreeMap;

use crate::outbox::Filter;

/// The set of row ids to replay. Ids may be added in any order, and more than once. Ids that are close together, as
/// those from a sequence are, take about two bytes each.
#[derive(Debug, Clone, Default)]
pub struct Rows {
    /// Maps the high 48 bits of an id to the sorted low 16 bits of all ids that share those high bits.
    blocks: BTreeMap<i64, Vec<u16>>,
    name: Option<String>,
}

impl Rows {
    /// Gives the set a name, such as [`Audit::selection`](crate::outbox::Audit::selection). An interrupted replay can
    /// then be resumed with any set of the same name. Without a name, it can be resumed only with exactly the same
    /// rows.
    #[must_use]
    pub fn named(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Returns the row ids in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = i64> {
        self.blocks.iter().flat_map(|(high, lows)| lows.iter().map(move |low| (high << 16) | i64::from(*low)))
    }

    pub(crate) fn is_named(&self) -> bool {
        self.name.is_some()
    }

    /// Returns the name under which a replay of these rows stores its checkpoint.
    pub(super) fn selection(&self, filter: &Filter) -> String {
        match &self.name {
            Some(name) => filter.selection("named".bytes().chain(name.bytes())),
            None => filter.selection("rows".bytes().chain(self.iter().flat_map(i64::to_le_bytes))),
        }
    }
}

impl Extend<i64> for Rows {
    fn extend<T: IntoIterator<Item = i64>>(&mut self, ids: T) {
        for id in ids {
            let lows = self.blocks.entry(id >> 16).or_default();
            let low = id as u16;
            if let Err(index) = lows.binary_search(&low) {
                lows.insert(index, low);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(ids: &[i64]) -> Rows {
        let mut rows = Rows::default();
        rows.extend(ids.iter().copied());
        rows
    }

    #[test]
    fn row_ids_are_returned_sorted_and_without_duplicates() {
        let all = rows(&[65_536, 7, i64::MAX, -1, 7, 65_535, i64::MIN, 0]);
        assert_eq!(Vec::from_iter(all.iter()), [i64::MIN, -1, 0, 7, 65_535, 65_536, i64::MAX]);
    }

    #[test]
    fn two_replays_share_a_checkpoint_only_if_they_have_the_same_rows_or_the_same_name() {
        let of = |rows: Rows| rows.selection(&Filter::default());
        assert_eq!(of(rows(&[1, 2])), of(rows(&[2, 1])));
        assert_ne!(of(rows(&[1, 2])), of(rows(&[2])));
        assert_eq!(of(rows(&[1, 2]).named("a")), of(rows(&[2]).named("a")));
        assert_ne!(of(rows(&[2]).named("a")), of(rows(&[2]).named("b")));
        let by_cause = Filter { cause: Some(crate::event::Reason::Nacked), ..Filter::default() };
        assert_ne!(rows(&[2]).selection(&by_cause), of(rows(&[2])));
        assert_ne!(of(rows(&[])), Filter::default().selection([]));
    }
}

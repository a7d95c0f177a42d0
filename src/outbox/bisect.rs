//! Finds the rows that make a statement fail, by trying it on halves of a batch. Pure.

/// Yields the batch, and then both halves of each part that is [split](Self::split). Rows keep their order.
pub(super) struct Bisect<'a, T>(Vec<&'a [T]>);

impl<'a, T> Bisect<'a, T> {
    pub(super) fn new(batch: &'a [T]) -> Self {
        Self(vec![batch])
    }

    pub(super) fn next(&mut self) -> Option<&'a [T]> {
        self.0.pop().filter(|part| !part.is_empty())
    }

    /// Takes a part that failed. Returns its row if it has only one.
    pub(super) fn split(&mut self, part: &'a [T]) -> Option<&'a T> {
        if let [row] = part {
            return Some(row);
        }
        let (first, second) = part.split_at(part.len() / 2);
        self.0.extend([second, first]);
        None
    }
}

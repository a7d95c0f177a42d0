//! Helps to find the rows that make a statement fail, by trying the statement on ever smaller halves of a batch. This
//! file does no I/O; the caller runs the statement.

/// The parts of a batch that remain to be tried: first the whole batch, then both halves of each part that is passed to
/// [`Self::split`]. The parts come in the order of the batch.
pub(crate) struct Bisect<'a, T> {
    untried: Vec<&'a [T]>,
}

impl<'a, T> Bisect<'a, T> {
    pub(crate) fn new(batch: &'a [T]) -> Self {
        Self { untried: vec![batch] }
    }

    pub(crate) fn next(&mut self) -> Option<&'a [T]> {
        self.untried.pop().filter(|part| !part.is_empty())
    }

    /// Queues both halves of a part that failed. If the part has only one row, returns that row instead, because the
    /// row is at fault.
    pub(crate) fn split(&mut self, part: &'a [T]) -> Option<&'a T> {
        if let [row] = part {
            return Some(row);
        }
        let (first, second) = part.split_at(part.len() / 2);
        self.untried.extend([second, first]);
        None
    }
}

//! Counts the results of publishing. This file does no I/O.

use std::ops::AddAssign;

/// The number of events with each result, in one tick or one run of a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Tally {
    /// The number of claimed events, whatever their result.
    pub claimed: u64,
    /// The number of confirmed events that were marked PUBLISHED, or were deleted because `retention` is zero.
    pub published: u64,
    /// The number of events whose attempt failed or was nacked, and that will be tried again.
    pub failed: u64,
    /// The number of events that became DEAD, because they reached `max_failures` or can never be sent.
    pub dead: u64,
    /// The number of events that expired before they were sent.
    pub expired: u64,
    /// The number of events that were sent but got no confirm. They will be sent again.
    pub unconfirmed: u64,
    /// The number of claimed events that were released without being sent.
    pub released: u64,
    /// The number of events that another session deleted or finished after they were claimed.
    pub gone: u64,
    /// The number of events whose result was not stored, because the table rejected or ignored the update. If such an
    /// event was confirmed, the same relay does not send it again.
    pub unwritten: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.claimed += other.claimed;
        self.published += other.published;
        self.failed += other.failed;
        self.dead += other.dead;
        self.expired += other.expired;
        self.unconfirmed += other.unconfirmed;
        self.released += other.released;
        self.gone += other.gone;
        self.unwritten += other.unwritten;
    }
}

impl Tally {
    /// Returns whether any event failed, became DEAD, got no confirm, was released unsent, or could not be updated.
    pub fn leaves_work(&self) -> bool {
        self.failed + self.dead + self.unconfirmed + self.released + self.unwritten > 0
    }

    /// Returns the counts with their names. `claimed` and `published` are always included, and the other counts only if
    /// they are not zero.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        self.all_counts()
            .into_iter()
            .filter(|&(name, count)| count > 0 || matches!(name, "claimed" | "published"))
    }

    /// Returns every count, with the name that it has in the log, the metrics and JSON.
    pub(crate) fn all_counts(&self) -> [(&'static str, u64); 9] {
        [
            ("claimed", self.claimed),
            ("published", self.published),
            ("failed", self.failed),
            ("dead", self.dead),
            ("expired", self.expired),
            ("unconfirmed", self.unconfirmed),
            ("released", self.released),
            ("gone", self.gone),
            ("unwritten", self.unwritten),
        ]
    }
}

impl std::fmt::Display for Tally {
    /// Writes a summary such as `claimed 7: published 5, failed 1, expired 1`. Results with a count of zero are left
    /// out.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "claimed {}", self.claimed)?;
        let parts = [
            ("published", self.published),
            ("failed", self.failed),
            ("dead", self.dead),
            ("expired", self.expired),
            ("unconfirmed", self.unconfirmed),
            ("handed back", self.released),
            ("gone meanwhile", self.gone),
            ("not written", self.unwritten),
        ];
        let mut separator = ": ";
        for (what, count) in parts.into_iter().filter(|(_, count)| *count > 0) {
            write!(f, "{separator}{what} {count}")?;
            separator = ", ";
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Tally;

    #[test]
    fn a_tally_omits_counts_of_zero_except_for_claimed_and_published() {
        let names = |tally: Tally| tally.counts().map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(names(Tally::default()), ["claimed", "published"]);
        assert_eq!(
            names(Tally { gone: 2, dead: 1, ..Tally::default() }),
            ["claimed", "published", "dead", "gone"]
        );
    }
}

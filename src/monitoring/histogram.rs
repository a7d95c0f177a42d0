//! A histogram with fixed buckets. This file does no I/O.

/// The buckets' upper bounds, in seconds, for the time that PostgreSQL or RabbitMQ takes to answer.
pub(super) const ANSWER: &[f64] =
    &[0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];

/// The buckets' upper bounds, in seconds, for the duration of a poll.
pub(super) const TICK: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];

/// The buckets' upper bounds for the number of events in a claim. The last is the largest valid `batch_rows`.
pub(super) const BATCH: &[f64] =
    &[1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1000.0, 2000.0, 5000.0, 10_000.0];

#[derive(Debug, Clone)]
pub(super) struct Histogram {
    /// Each bucket's upper bound, with the number of observed values that were at most that bound. The last bound is
    /// infinite.
    pub(super) buckets: Vec<(f64, u64)>,
    pub(super) sum: f64,
}

impl Histogram {
    pub(super) fn new(bounds: &[f64]) -> Self {
        let buckets = bounds.iter().chain(&[f64::INFINITY]).map(|&bound| (bound, 0)).collect();
        Self { buckets, sum: 0.0 }
    }

    pub(super) fn observe(&mut self, value: f64) {
        for (bound, count) in &mut self.buckets {
            if value <= *bound {
                *count += 1;
            }
        }
        self.sum += value;
    }

    pub(super) fn count(&self) -> u64 {
        self.buckets.last().map_or(0, |(_, count)| *count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_counts_the_values_at_or_below_its_bound() {
        let mut histogram = Histogram::new(&[1.0, 2.0]);
        for value in [0.0, 1.0, 1.5, 2.0, 2.5, 100.0] {
            histogram.observe(value);
        }
        let buckets: Vec<_> = histogram.buckets.clone();
        assert_eq!(buckets, [(1.0, 2), (2.0, 4), (f64::INFINITY, 6)]);
        assert_eq!((histogram.count(), histogram.sum), (6, 107.0));
    }

    #[test]
    fn bucket_bounds_are_strictly_increasing() {
        for bounds in [ANSWER, TICK, BATCH] {
            assert!(bounds.windows(2).all(|pair| pair[0] < pair[1]), "{bounds:?}");
        }
    }
}

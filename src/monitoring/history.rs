//! Keeps the samples of the last hour for the plots on the status page, in a ring buffer. This file does no I/O.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The time between two samples.
pub(super) const SAMPLE_EVERY: Duration = Duration::from_secs(15);

/// The number of samples that are kept, which covers one hour.
pub(super) const SAMPLES_MAX: usize = 240;

/// The relay's throughput and backlog at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) at: Instant,
    /// The number of events that the relay has published since it started.
    pub(super) published: u64,
    /// The events published per second since the previous sample. [`History::push`] sets this field.
    pub(super) rate: Option<f64>,
    /// How long the oldest due event has been due, or `None` if the backlog is not known.
    pub(super) age: Option<Duration>,
    /// The number of events that are due or held back by their ordering key, or `None` if the backlog is not known.
    pub(super) due: Option<u64>,
}

/// The samples, the oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct History {
    samples: VecDeque<Sample>,
}

impl History {
    pub(super) fn push(&mut self, mut sample: Sample) {
        sample.rate = self.samples.back().map(|previous| {
            let seconds = (sample.at - previous.at).as_secs_f64();
            (sample.published - previous.published) as f64 / seconds
        });
        if self.samples.len() >= SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }

    /// Returns one point for each sample: the sample's age in seconds, and the value that `read` takes from it.
    pub(super) fn points(
        &self,
        now: Instant,
        read: impl Fn(&Sample) -> Option<f64>,
    ) -> Vec<(f64, Option<f64>)> {
        let ago = |at: Instant| now.saturating_duration_since(at).as_secs_f64();
        self.samples.iter().map(|sample| (ago(sample.at), read(sample))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_keeps_only_the_last_hour_of_samples() {
        let (mut history, start) = (History::default(), Instant::now());
        let mut at = start;
        for number in 0..1000_u64 {
            at = start + SAMPLE_EVERY * u32::try_from(number).unwrap();
            let due = (number % 2 == 0).then_some(number);
            history.push(Sample { at, published: number * 150, rate: None, age: None, due });
        }
        let rates = history.points(at, |it| it.rate);
        assert_eq!(rates.len(), SAMPLES_MAX);
        assert!(rates.iter().all(|(_, rate)| *rate == Some(10.0)));
        assert_eq!(rates.first().map(|it| it.0), Some(15.0 * 239.0));
        let points = history.points(at, |it| it.due.map(|due| due as f64));
        assert_eq!((points.len(), points.last()), (SAMPLES_MAX, Some(&(0.0, None))));
        assert_eq!(points[SAMPLES_MAX - 2], (15.0, Some(998.0)));
    }
}

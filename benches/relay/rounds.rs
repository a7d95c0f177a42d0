//! Repeated measurements: their number, their order, and their median.

/// What a trial of the benchmark itself divides all sizes, times and rounds by.
pub fn divisor() -> usize {
    let Ok(text) = std::env::var("OUTBOXD_BENCH_DIVISOR") else { return 1 };
    text.parse().ok().filter(|it| *it > 0).expect("OUTBOXD_BENCH_DIVISOR must be a whole number from 1 up")
}

pub fn scaled(size: usize) -> usize {
    size.div_ceil(divisor())
}

/// Measures each case once a round, and returns each case's results. Every second round goes backwards, so that a
/// machine's changing speed favours no case.
pub fn in_turns<C, R, const N: usize>(
    rounds: usize,
    cases: &[C; N],
    mut measure: impl FnMut(&C) -> R,
) -> [Vec<R>; N] {
    let mut results = [const { Vec::new() }; N];
    for round in 0..scaled(rounds) {
        for turn in 0..N {
            let case = if round % 2 == 0 { turn } else { N - 1 - turn };
            results[case].push(measure(&cases[case]));
        }
    }
    results
}

/// One figure of each round.
pub struct Rounds(pub Vec<f64>);

impl Rounds {
    pub fn of<R>(results: &[R], figure: impl Fn(&R) -> f64) -> Self {
        Self(results.iter().map(figure).collect())
    }

    /// The ratio within each round.
    pub fn over(&self, other: &Self) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(one, other)| one / other).collect())
    }

    /// The difference within each round.
    pub fn minus(&self, other: &Self) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(one, other)| one - other).collect())
    }

    pub fn median(&self) -> f64 {
        self.percentile(50)
    }

    pub fn highest(&self) -> f64 {
        self.percentile(100)
    }

    pub fn percentile(&self, percent: usize) -> f64 {
        let mut figures = self.0.clone();
        figures.sort_by(f64::total_cmp);
        figures[(figures.len() - 1) * percent / 100]
    }
}

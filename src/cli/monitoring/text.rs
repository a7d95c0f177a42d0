//! The numbers as text, in the exposition format of Prometheus (version 0.0.4), which its server and the textfile
//! collector of the node exporter read.
//!
//! The format is only lines, and the official client would add three crates. A test checks it with `promtool`.

use std::fmt::Write;
use std::time::{Duration, SystemTime};

use crate::diagnosis::Condition;
use outboxd::event::Tally;

use super::gather::Figures;
use super::histogram::Histogram;
use super::names::{self, Metric};
use super::numbers::{ByReason, Numbers};
use crate::finding::Finding;

/// The format's media type.
pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A run of `once`, when it has ended.
#[derive(Debug, Clone)]
pub(crate) struct LastRun {
    pub(crate) ended: SystemTime,
    pub(crate) took: Duration,
    pub(crate) tally: Tally,
    pub(crate) succeeded: bool,
    pub(crate) exit_code: u8,
    pub(crate) figures: Option<Figures>,
}

/// The metrics of `run`.
pub(super) fn of_run(numbers: &Numbers, process: &[(Metric, Option<f64>)]) -> String {
    let mut out = Text::default();
    out.build_info();
    out.single(&names::INTERVAL, numbers.interval.as_secs_f64());
    out.labelled(&names::TICKS, "result", ["ok", "trouble"].into_iter().zip(numbers.ticks));
    out.histogram(&names::TICK_DURATION, &numbers.tick);
    out.optional(&names::LAST_SUCCESS, numbers.last_success.map(unix));

    out.single(&names::CLAIMED, numbers.claimed as f64);
    out.single(&names::PUBLISHED, numbers.settled.published as f64);
    out.by_reason(&names::FAILED, &numbers.failed, false);
    out.by_reason(&names::DEAD, &numbers.dead, false);
    out.single(&names::EXPIRED, numbers.settled.expired as f64);
    out.by_reason(&names::POSSIBLE_DUPLICATES, &numbers.possible_duplicates, true);
    out.single(&names::RELEASED, numbers.settled.released as f64);
    out.single(&names::GONE, numbers.settled.gone as f64);
    out.single(&names::UNWRITTEN, numbers.settled.unwritten as f64);
    out.single(&names::UNMARKED, numbers.unmarked as f64);

    out.histogram(&names::BATCH, &numbers.batch);
    out.histogram(&names::CLAIM_DURATION, &numbers.claim);
    out.histogram(&names::PUBLISH_DURATION, &numbers.publish);
    out.histogram(&names::SETTLE_DURATION, &numbers.settle);
    out.histogram(&names::CONFIRM_DURATION, &numbers.confirm);

    let servers = [("database", &numbers.database), ("broker", &numbers.broker)];
    let is_up = |it: &Condition| matches!(it, Condition::Usable | Condition::Blocked(_));
    let database = is_up(&numbers.database.condition) && numbers.errors("table").next().is_none();
    out.labelled(
        &names::UP,
        "server",
        [("database", database.into()), ("broker", is_up(&numbers.broker.condition).into())],
    );
    out.single(&names::BROKER_BLOCKED, matches!(numbers.broker.condition, Condition::Blocked(_)).into());
    out.labelled(&names::RECONNECTS, "server", servers.map(|(name, it)| (name, it.reconnects)));
    out.single(&names::WAKEUPS, numbers.wakeups as f64);
    out.figures(numbers.figures.as_ref());
    out.sources(numbers.figures.as_ref(), numbers.findings.get("sources"));
    process.iter().for_each(|(metric, value)| out.optional(metric, *value));
    out.0
}

/// The metrics of `once`. No counters: they would restart at each run. `last_success` is in seconds since 1970.
pub(super) fn of_once(run: &LastRun, last_success: Option<f64>) -> String {
    let mut out = Text::default();
    out.build_info();
    out.optional(&names::LAST_SUCCESS, last_success);
    out.single(&names::RUN_TIMESTAMP, unix(run.ended));
    out.single(&names::RUN_DURATION, run.took.as_secs_f64());
    out.single(&names::RUN_SUCCESS, run.succeeded.into());
    out.single(&names::RUN_EXIT_CODE, f64::from(run.exit_code));
    out.labelled(&names::RUN_EVENTS, "outcome", outcomes(run.tally));
    out.figures(run.figures.as_ref());
    out.sources(run.figures.as_ref(), None);
    out.0
}

/// A tally's counts, named as in the metrics and in JSON.
pub(crate) fn outcomes(tally: Tally) -> [(&'static str, u64); 9] {
    let Tally { claimed, published, failed, dead, expired, unconfirmed, released, gone, unwritten } = tally;
    [
        ("claimed", claimed),
        ("published", published),
        ("failed", failed),
        ("dead", dead),
        ("expired", expired),
        ("unconfirmed", unconfirmed),
        ("released", released),
        ("gone", gone),
        ("unwritten", unwritten),
    ]
}

#[derive(Default)]
struct Text(String);

impl Text {
    fn family(&mut self, metric: &Metric) {
        let Metric { name, kind, help } = metric;
        // Our help texts need no escaping.
        let _ = write!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    /// A family with one sample for each value of a label.
    fn labelled<'a>(
        &mut self,
        metric: &Metric,
        label: &str,
        samples: impl IntoIterator<Item = (&'a str, u64)>,
    ) {
        self.family(metric);
        for (value, count) in samples {
            self.line(metric.name, "", &[(label, value)], count as f64);
        }
    }

    fn line(&mut self, name: &str, suffix: &str, labels: &[(&str, &str)], value: f64) {
        self.0.push_str(name);
        self.0.push_str(suffix);
        for (place, (label, value)) in labels.iter().enumerate() {
            let before = if place == 0 { '{' } else { ',' };
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let _ = write!(self.0, "{before}{label}=\"{value}\"");
        }
        let after = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.0, "{after} {value}");
    }

    fn single(&mut self, metric: &Metric, value: f64) {
        self.optional(metric, Some(value));
    }

    /// Writes HELP and TYPE even without a value.
    fn optional(&mut self, metric: &Metric, value: Option<f64>) {
        self.family(metric);
        value.into_iter().for_each(|value| self.line(metric.name, "", &[], value));
    }

    /// The counts of the reasons that leave a delivery in doubt, or of those that do not.
    fn by_reason(&mut self, metric: &Metric, counts: &ByReason, in_doubt: bool) {
        let counts = counts.iter().filter(|(it, _)| it.leaves_doubt() == in_doubt);
        self.labelled(metric, "reason", counts.map(|(reason, count)| (reason.as_str(), count)));
    }

    fn histogram(&mut self, metric: &Metric, histogram: &Histogram) {
        self.family(metric);
        for (bound, count) in histogram.buckets() {
            let bound = if bound.is_finite() { bound.to_string() } else { "+Inf".into() };
            self.line(metric.name, "_bucket", &[("le", &bound)], count as f64);
        }
        self.line(metric.name, "_sum", &[], histogram.sum());
        self.line(metric.name, "_count", &[], histogram.count() as f64);
    }

    fn build_info(&mut self) {
        self.family(&names::BUILD_INFO);
        let tls = if cfg!(feature = "tls") { "yes" } else { "no" };
        self.line(names::BUILD_INFO.name, "", &[("version", env!("CARGO_PKG_VERSION")), ("tls", tls)], 1.0);
    }

    /// What the relay has `found` while moving rows is newer than the figures.
    fn sources(&mut self, figures: Option<&Figures>, found: Option<&Vec<Finding>>) {
        let sources = figures.filter(|it| !it.is_stale()).map_or(&[][..], |it| &it.sources);
        self.labelled(&names::SOURCE_PENDING, "source", sources.iter().map(|it| (&*it.name, it.pending)));
        let dated = sources.iter().filter(|it| it.pending == 0 || it.oldest.is_some());
        let ages = dated.map(|it| (&*it.name, it.oldest.unwrap_or_default().as_secs()));
        self.labelled(&names::SOURCE_OLDEST, "source", ages);
        let surveyed =
            (!sources.is_empty()).then(|| sources.iter().flat_map(|it| it.findings.clone()).collect());
        for (metric, is_error) in [(names::SOURCE_OUTAGES, true), (names::SOURCE_WARNINGS, false)] {
            let count = |all: &Vec<Finding>| all.iter().filter(|it| it.is_error() == is_error).count() as f64;
            self.optional(&metric, found.or(surveyed.as_ref()).map(count));
        }
    }

    /// Stale figures are left out.
    fn figures(&mut self, figures: Option<&Figures>) {
        let figures = figures.filter(|it| !it.is_stale());
        let counts = figures.map(|it| it.unfinished);
        let counts = counts.map(|it| [("waiting", it.waiting), ("failed", it.failed), ("dead", it.dead)]);
        self.labelled(&names::EVENTS, "status", counts.into_iter().flatten());
        let backlog = figures.and_then(|it| it.backlog.as_ref());
        let states = backlog.map(|it| {
            [
                ("due", it.due),
                ("young", it.young),
                ("backing_off", it.backing_off),
                ("scheduled", it.scheduled),
                ("held_back", it.held_back),
            ]
        });
        self.labelled(&names::BACKLOG, "state", states.into_iter().flatten());
        let seconds = |age: Option<Duration>| age.unwrap_or_default().as_secs_f64();
        self.optional(&names::OLDEST_DUE, backlog.map(|it| seconds(it.oldest_due)));
        self.optional(&names::OLDEST_REFUSED, backlog.map(|it| seconds(it.oldest_refused)));
        let blocked = figures.and_then(|it| it.blocked.as_ref());
        self.optional(&names::BLOCKED_KEYS, blocked.map(|it| it.count as f64));
        self.optional(&names::BACKLOG_TIMESTAMP, figures.map(|it| unix(it.at)));
    }
}

/// Seconds since 1970.
pub(super) fn unix(at: SystemTime) -> f64 {
    at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

#[cfg(test)]
mod tests;

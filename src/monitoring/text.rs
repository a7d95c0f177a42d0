//! Formats the metrics in the text exposition format of Prometheus (version 0.0.4), which both the Prometheus server
//! and the node exporter's textfile collector read.
//!
//! The format is written by hand, because it is simple and the official client would add three crates. A test checks
//! the output with `promtool`.

use std::fmt::Write;
use std::time::{Duration, SystemTime};

use super::figures::Figures;
use super::histogram::Histogram;
use super::numbers::{ByReason, Numbers};
use crate::diagnosis::{ServerState, split};
use crate::error::finding::Finding;
use crate::event::{Reason, Tally};
use crate::outbox::{Audited, Unfinished};
use crate::relay::subject;
use crate::source::Survey;

/// One line for each metric: its name, type and help text.
const METRICS: &str = include_str!("metrics.txt");

/// The format's media type.
pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The result of a finished run of `outboxd once`, for the metrics file.
#[derive(Debug, Clone)]
pub(crate) struct LastRun {
    pub(crate) ended: SystemTime,
    pub(crate) took: Duration,
    pub(crate) tally: Tally,
    pub(crate) succeeded: bool,
    pub(crate) exit_code: u8,
    /// The exchange and routing key of each destination for which the broker sent no confirms.
    pub(crate) silent: Vec<(String, String)>,
    pub(crate) figures: Option<Figures>,
}

/// Returns the metrics text of `outboxd run`.
pub(super) fn of_run(numbers: &Numbers, process: &[(&str, Option<f64>)]) -> String {
    let mut out = Text::default();
    out.build_info();
    out.single("outboxd_interval_seconds", numbers.interval.as_secs_f64());
    out.labelled("outboxd_ticks_total", "result", ["ok", "trouble"].into_iter().zip(numbers.ticks));
    out.histogram("outboxd_tick_duration_seconds", &numbers.tick);
    out.optional("outboxd_last_success_timestamp_seconds", numbers.last_success.map(unix));

    out.single("outboxd_events_claimed_total", numbers.claimed as f64);
    out.single("outboxd_events_published_total", numbers.settled.published as f64);
    out.by_reason("outboxd_events_failed_total", &numbers.failed, false);
    out.by_reason("outboxd_events_dead_total", &numbers.dead, false);
    out.single("outboxd_events_expired_total", numbers.settled.expired as f64);
    out.by_reason("outboxd_possible_duplicates_total", &numbers.possible_duplicates, true);
    out.single("outboxd_events_released_total", numbers.settled.released as f64);
    out.single("outboxd_events_gone_total", numbers.settled.gone as f64);
    out.single("outboxd_events_unwritten_total", numbers.settled.unwritten as f64);
    out.single("outboxd_unmarked_events", numbers.unmarked as f64);

    out.histogram("outboxd_batch_events", &numbers.batch);
    out.histogram("outboxd_claim_duration_seconds", &numbers.claim);
    out.histogram("outboxd_publish_duration_seconds", &numbers.publish);
    out.histogram("outboxd_settle_duration_seconds", &numbers.settle);
    out.histogram("outboxd_confirm_duration_seconds", &numbers.confirm);

    let is_up = |state: &ServerState| matches!(state, ServerState::Usable | ServerState::Blocked(_));
    let database_answers = match &numbers.database.state {
        // A relay tries the broker first, so it does not know the database until it has reached the broker.
        ServerState::Unknown => numbers.answers_monitor,
        state => is_up(state),
    };
    let database_up = database_answers && numbers.errors(subject::TABLE).next().is_none();
    let broker_up = is_up(&numbers.broker.state);
    out.labelled("outboxd_up", "server", [("database", database_up.into()), ("broker", broker_up.into())]);
    out.single("outboxd_broker_blocked", matches!(numbers.broker.state, ServerState::Blocked(_)).into());
    out.silent(&numbers.silent);
    let reconnects = [("database", numbers.database.reconnects), ("broker", numbers.broker.reconnects)];
    out.labelled("outboxd_reconnects_total", "server", reconnects);
    out.single("outboxd_wakeups_total", numbers.wakeups as f64);
    let is_found = |item| numbers.findings.values().flatten().any(|finding| finding.item == item);
    let problems = [split::OTHER_BROKER, split::OTHER_ROUTES, split::STAND_BY];
    out.labelled("outboxd_other_relays", "problem", problems.map(|item| (item, is_found(item).into())));

    out.figures(numbers.figures.as_ref());
    out.sources(numbers.figures.as_ref(), numbers.findings.get(subject::SOURCES));
    for (metric, value) in process {
        out.optional(metric, *value);
    }
    out.0
}

/// Returns the metrics text of `outboxd once`. It has no counters, because they would restart at each run.
/// `last_success` is in seconds since 1970.
pub(super) fn of_once(run: &LastRun, last_success: Option<f64>) -> String {
    let mut out = Text::default();
    out.build_info();
    out.optional("outboxd_last_success_timestamp_seconds", last_success);
    out.single("outboxd_last_run_timestamp_seconds", unix(run.ended));
    out.single("outboxd_last_run_duration_seconds", run.took.as_secs_f64());
    out.single("outboxd_last_run_success", run.succeeded.into());
    out.single("outboxd_last_run_exit_code", f64::from(run.exit_code));
    out.labelled("outboxd_last_run_events", "outcome", run.tally.all_counts());
    out.silent(&run.silent);
    out.figures(run.figures.as_ref());
    out.sources(run.figures.as_ref(), None);
    out.0
}

/// Returns the metrics text of `outboxd audit`. A consumer's result is `None` if its audit failed.
pub(crate) fn of_audit(results: &[(&str, Option<&Audited>)]) -> String {
    let mut out = Text::default();
    let mut of_all = |metric, value: &dyn Fn(Option<&Audited>) -> Option<u64>| {
        let samples = Vec::from_iter(
            results.iter().filter_map(|(consumer, audited)| Some((*consumer, value(*audited)?))),
        );
        if !samples.is_empty() {
            out.labelled(metric, "consumer", samples);
        }
    };
    of_all("outboxd_audit_success", &|audited| {
        Some(audited.is_some_and(|audited| audited.undecided() == 0).into())
    });
    of_all("outboxd_audit_timestamp_seconds", &|_| Some(unix(SystemTime::now()) as u64));
    of_all("outboxd_audit_missing_events", &|audited| Some(audited?.missing));
    of_all("outboxd_audit_expired_events", &|audited| Some(audited?.expired));
    of_all("outboxd_audit_handled_events", &|audited| Some(audited?.handled));
    of_all("outboxd_audit_on_their_way_events", &|audited| Some(audited?.on_their_way));
    of_all("outboxd_audit_not_known_events", &|audited| Some(audited?.not_known));
    of_all("outboxd_audit_other_events", &|audited| Some(audited?.other));
    out.0
}

#[derive(Default)]
struct Text(String);

impl Text {
    fn family(&mut self, metric: &str) {
        let described =
            METRICS.lines().find_map(|line| line.strip_prefix(metric)?.strip_prefix(' ')?.split_once(' '));
        let (kind, help) = described.unwrap_or(("untyped", ""));
        // Our help texts need no escaping.
        let _ = write!(self.0, "# HELP {metric} {help}\n# TYPE {metric} {kind}\n");
    }

    /// Writes a metric with one sample for each value of a label.
    fn labelled<'a>(&mut self, metric: &str, label: &str, samples: impl IntoIterator<Item = (&'a str, u64)>) {
        self.family(metric);
        for (value, count) in samples {
            self.line(metric, "", &[(label, value)], count as f64);
        }
    }

    fn line(&mut self, name: &str, suffix: &str, labels: &[(&str, &str)], value: f64) {
        self.0.push_str(name);
        self.0.push_str(suffix);
        for (index, (label, value)) in labels.iter().enumerate() {
            let before = if index == 0 { '{' } else { ',' };
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let _ = write!(self.0, "{before}{label}=\"{value}\"");
        }
        let after = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.0, "{after} {value}");
    }

    fn single(&mut self, metric: &str, value: f64) {
        self.optional(metric, Some(value));
    }

    /// Writes a metric that may have no value. Its HELP and TYPE lines are written in either case.
    fn optional(&mut self, metric: &str, value: Option<f64>) {
        self.family(metric);
        if let Some(value) = value {
            self.line(metric, "", &[], value);
        }
    }

    /// Writes a counter with one sample for each failure reason. If `in_doubt` is true, it lists the reasons after
    /// which the message may still have arrived; otherwise it lists the remaining reasons.
    fn by_reason(&mut self, metric: &str, counts: &ByReason, in_doubt: bool) {
        let reasons = Reason::ALL.into_iter().filter(|reason| reason.leaves_doubt() == in_doubt);
        let samples = reasons.map(|reason| (reason.as_str(), *counts.get(&reason).unwrap_or(&0)));
        self.labelled(metric, "reason", samples);
    }

    fn histogram(&mut self, metric: &str, histogram: &Histogram) {
        self.family(metric);
        for &(bound, count) in &histogram.buckets {
            let bound = if bound.is_finite() { bound.to_string() } else { "+Inf".into() };
            self.line(metric, "_bucket", &[("le", &bound)], count as f64);
        }
        self.line(metric, "_sum", &[], histogram.sum);
        self.line(metric, "_count", &[], histogram.count() as f64);
    }

    fn silent(&mut self, addresses: &[(String, String)]) {
        const METRIC: &str = "outboxd_silent_destination";
        self.family(METRIC);
        for (exchange, routing_key) in addresses {
            self.line(METRIC, "", &[("exchange", exchange), ("routing_key", routing_key)], 1.0);
        }
    }

    fn build_info(&mut self) {
        self.family("outboxd_build_info");
        let tls = if cfg!(feature = "tls") { "yes" } else { "no" };
        self.line("outboxd_build_info", "", &[("version", env!("CARGO_PKG_VERSION")), ("tls", tls)], 1.0);
    }

    /// Writes the metrics of the sources. `found` holds the problems that the relay met while moving rows; they take
    /// precedence over those in `figures`, because they are newer.
    fn sources(&mut self, figures: Option<&Figures>, found: Option<&Vec<Finding>>) {
        let sources: &[Survey] = match figures {
            Some(figures) if !figures.is_stale() => &figures.sources,
            _ => &[],
        };
        let pending = sources.iter().filter_map(|source| Some((source.name.as_str(), source.pending?)));
        self.labelled("outboxd_source_pending_rows", "source", pending);
        let dated = sources.iter().filter(|source| source.pending == Some(0) || source.oldest.is_some());
        let ages = dated.map(|source| (source.name.as_str(), source.oldest.unwrap_or_default().as_secs()));
        self.labelled("outboxd_source_oldest_pending_age_seconds", "source", ages);
        let late = sources.iter().filter_map(|source| Some((source.name.as_str(), source.late?)));
        self.labelled("outboxd_source_late_rows", "source", late);

        let findings: Option<Vec<&Finding>> = match found {
            Some(found) => Some(found.iter().collect()),
            None if sources.is_empty() => None,
            None => {
                let problems = sources.iter().flat_map(|source| &source.findings);
                Some(problems.map(|problem| &problem.finding).collect())
            }
        };
        for (metric, is_error) in [("outboxd_source_outages", true), ("outboxd_source_warnings", false)] {
            let count = findings
                .as_ref()
                .map(|all| all.iter().filter(|finding| finding.is_error() == is_error).count() as f64);
            self.optional(metric, count);
        }
    }

    /// Writes the gauges that come from reading the table. If the figures are stale, the gauges get no samples.
    fn figures(&mut self, figures: Option<&Figures>) {
        let figures = figures.filter(|figures| !figures.is_stale());
        let counts = figures.map(|figures| {
            let Unfinished { waiting, failed, dead } = figures.unfinished;
            [("waiting", waiting), ("failed", failed), ("dead", dead)]
        });
        self.labelled("outboxd_events", "status", counts.into_iter().flatten());

        let backlog = figures.and_then(|figures| figures.backlog.as_ref());
        let states = backlog.map(|backlog| {
            [
                ("due", backlog.due),
                ("young", backlog.young),
                ("backing_off", backlog.backing_off),
                ("scheduled", backlog.scheduled),
                ("held_back", backlog.held_back),
            ]
        });
        self.labelled("outboxd_backlog_events", "state", states.into_iter().flatten());
        let seconds = |age: Option<Duration>| age.unwrap_or_default().as_secs_f64();
        let oldest_due = backlog.map(|backlog| seconds(backlog.oldest_due));
        self.optional("outboxd_oldest_due_age_seconds", oldest_due);
        let oldest_refused = backlog.map(|backlog| seconds(backlog.oldest_refused));
        self.optional("outboxd_oldest_refused_age_seconds", oldest_refused);

        let snapshots = figures.and_then(|figures| figures.snapshots.as_ref());
        let oldest = snapshots.map(|all| seconds(all.iter().filter_map(|snapshot| snapshot.age).max()));
        self.optional("outboxd_oldest_snapshot_age_seconds", oldest);
        let oldest =
            snapshots.map(|all| all.iter().map(|snapshot| snapshot.transactions).max().unwrap_or(0) as f64);
        self.optional("outboxd_oldest_snapshot_age_transactions", oldest);

        let blocked = figures.and_then(|figures| figures.blocked.as_ref());
        self.optional("outboxd_blocked_keys", blocked.map(|keys| keys.count as f64));
        let bounds = [
            backlog.map(|backlog| ("backlog", backlog.more.into())),
            blocked.map(|keys| ("blocked_keys", keys.more.into())),
        ];
        self.labelled("outboxd_lower_bound", "of", bounds.into_iter().flatten());
        self.optional("outboxd_backlog_timestamp_seconds", figures.map(|figures| unix(figures.at)));
    }
}

/// Converts a time to seconds since 1970.
pub(super) fn unix(at: SystemTime) -> f64 {
    at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

#[cfg(test)]
mod tests;

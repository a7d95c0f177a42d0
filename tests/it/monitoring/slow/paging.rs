//! The packaged alerts page someone in each set-up that the manual describes, and nobody while all is well.
//!
//! The samples come from real relays. `promtool` evaluates the rules on them, with one scrape a minute.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;

use serde_json::{Value, json};

use crate::harness::{free_port, unique, wait_until};
use crate::monitoring::alerts::ALERTS;
use crate::monitoring::{metrics, promtool, samples, shown};
use crate::world::{DEADLINE, World, temp_path};

/// The minute at which each scenario ends.
const END: usize = 30;

type Samples = BTreeMap<String, f64>;

/// A target of Prometheus. It does not exist in the minutes for which it has no samples.
#[derive(Clone)]
struct Target {
    labels: String,
    series: BTreeMap<String, [Option<f64>; END]>,
}

impl Target {
    fn new(job: &str, instance: &str) -> Target {
        Target { labels: format!("job={job:?},instance={instance:?}"), series: BTreeMap::new() }
    }

    /// Answers with `samples`, whose timestamps keep up with the clock.
    fn serves(self, minutes: Range<usize>, samples: &Samples) -> Target {
        minutes.fold(self, |target, minute| target.serves_unchanged(minute..minute + 1, samples))
    }

    /// Answers with `samples`, whose timestamps stay at the first of the minutes. Every process started at minute 0.
    fn serves_unchanged(mut self, minutes: Range<usize>, samples: &Samples) -> Target {
        for (name, value) in samples {
            let value = match name.as_str() {
                "process_start_time_seconds" => 0.0,
                _ if name.ends_with("_timestamp_seconds") => 60.0 * minutes.start as f64,
                _ => *value,
            };
            self = self.with(minutes.clone(), name, value);
        }
        self.with(minutes, "up", 1.0)
    }

    fn down(self, minutes: Range<usize>) -> Target {
        self.with(minutes, "up", 0.0)
    }

    fn with(mut self, minutes: Range<usize>, name: &str, value: f64) -> Target {
        self.series.entry(name.to_owned()).or_insert([None; END])[minutes].fill(Some(value));
        self
    }

    fn input_series(&self) -> impl Iterator<Item = Value> {
        self.series.iter().map(|(name, values)| {
            let (metric, own_labels) = name.split_once('{').unwrap_or((name, "}"));
            let values = values.map(|value| value.map_or("stale".into(), |it| it.to_string()));
            json!({"series": format!("{metric}{{{},{own_labels}", self.labels), "values": values.join(" ")})
        })
    }
}

/// Asserts that exactly the `expected` alerts of this severity fire at some time.
fn assert_alerts(severity: &str, targets: &[&Target], expected: &[&str]) {
    let expected = Vec::from_iter(expected.iter().map(|alert| format!("alertname={alert:?}")));
    assert_alerts_by("alertname", severity, targets, &expected);
}

/// Works like [`assert_alerts`], and tells the alerts apart by these `labels`.
fn assert_alerts_by(labels: &str, severity: &str, targets: &[&Target], expected: &[String]) {
    let firing = format!("ALERTS{{severity={severity:?},alertstate=\"firing\"}}");
    let sample = |values| json!({"labels": format!("{{{values}}}"), "value": 1});
    let test = json!({
        "interval": "1m",
        "input_series": targets.iter().flat_map(|it| it.input_series()).collect::<Value>(),
        "promql_expr_test": [{
            "expr": format!("group by ({labels}) (count_over_time({firing}[{END}m]))"),
            "eval_time": format!("{}m", END - 1),
            "exp_samples": expected.iter().map(sample).collect::<Value>(),
        }],
    });
    let file = temp_path();
    fs::write(&file, json!({"rule_files": [ALERTS], "tests": [test]}).to_string()).unwrap();
    promtool(&["test", "rules", file.to_str().unwrap()], "");
}

fn assert_pages(targets: &[&Target], expected: &[&str]) {
    assert_alerts("page", targets, expected);
}

/// Returns the samples of a relay that has polled and has counted its backlog.
fn healthy_relay() -> Samples {
    samples_of_relay(&World::new())
}

fn samples_of_relay(world: &World) -> Samples {
    let (_relay, addr) = shown(world, &[]);
    let awaited = ["outboxd_last_success_timestamp_seconds", "outboxd_backlog_timestamp_seconds"];
    wait_until("the relay has polled and counted", DEADLINE, || {
        Some(metrics(addr)).filter(|all| awaited.iter().all(|name| all.contains_key(*name)))
    })
}

/// Runs `once` with a new metrics file, and returns the file's samples.
fn once(world: &World, arguments: &[&str], exit_code: i32) -> Samples {
    let file = temp_path();
    world.once(&[&["--metrics-file", file.to_str().unwrap()], arguments].concat(), exit_code);
    samples(&fs::read_to_string(file).unwrap())
}

/// The metrics do not say whether two relays share an outbox, so this test stands for both set-ups.
#[test]
fn a_relay_that_is_down_pages_although_another_relay_runs() {
    let healthy = healthy_relay();
    for job in ["outboxd", "pods"] {
        let other = Target::new(job, "a").serves(0..END, &healthy);
        let stopped = Target::new(job, "b").serves(0..5, &healthy).down(5..END);
        assert_pages(&[&other, &stopped], &["OutboxdGone"]);
    }
}

#[test]
fn an_outbox_whose_relay_never_started_or_whose_last_pod_is_gone_pages() {
    let healthy = healthy_relay();
    let shop = Target::new("outboxd-shop", "a").serves(0..END, &healthy);
    let billing = || Target::new("outboxd-billing", "b");
    assert_pages(&[&shop, &billing().down(0..END)], &["OutboxdGone"]);
    assert_pages(&[&shop, &billing().serves(0..5, &healthy)], &["OutboxdGone"]);
}

#[test]
fn the_outage_of_the_only_relay_pages() {
    let relay = || Target::new("outboxd", "a");
    let stopped = relay().serves(0..5, &healthy_relay());
    assert_pages(&[&stopped], &["OutboxdGone"]);
    assert_pages(&[&stopped.down(5..END)], &["OutboxdGone"]);
    assert_pages(&[&relay().down(0..END)], &["OutboxdGone"]);
}

/// The targets last for about the five minutes that their own alerts would need.
#[test]
fn a_relay_that_keeps_crashing_under_new_addresses_pages() {
    for minutes in 3..=6 {
        let pod = |n: usize| Target::new("outboxd", &n.to_string()).down(minutes * n..minutes * (n + 1));
        let pods = Vec::from_iter((0..END / minutes).map(pod));
        assert_pages(&Vec::from_iter(&pods), &["OutboxdGone"]);
    }
}

#[test]
fn an_outbox_without_its_relay_pages_while_the_only_other_relay_keeps_missing_scrapes() {
    let shop = Target::new("outboxd-shop", "a").serves(0..5, &healthy_relay()).down(5..END);
    let mut billing = Target::new("outboxd-billing", "b");
    for minute in (0..END).step_by(5) {
        billing = billing.serves(minute..minute + 4, &healthy_relay()).down(minute + 4..minute + 5);
    }
    assert_pages(&[&shop, &billing], &["OutboxdGone"]);
}

#[test]
fn a_healthy_exporter_without_a_relay_pages_nobody_whatever_its_job_is_named() {
    let relay = Target::new("outboxd-shop", "vm:9790").serves(0..END, &healthy_relay());
    for (job, metric) in [("outboxd-shop", "outboxd_audit_success"), ("outboxd-postgres", "pg_up")] {
        let exporter = Target::new(job, "vm:9791").serves(0..END, &Samples::from([(metric.into(), 1.0)]));
        assert_pages(&[&relay, &exporter], &[]);
    }
}

#[test]
fn an_upgrade_a_rollout_and_the_outage_of_another_program_page_nobody() {
    let new = healthy_relay();
    let older = |name: &str| name.replace(env!("CARGO_PKG_VERSION"), "0.1.0");
    let old: Samples = new.iter().map(|(name, value)| (older(name), *value)).collect();
    let upgraded = Target::new("outboxd-shop", "vm").serves(0..5, &old).down(5..8).serves(8..END, &new);
    let old_pod = Target::new("outboxd-billing", "a").serves(0..5, &old).down(5..6);
    let new_pod = Target::new("outboxd-billing", "b").down(3..4).serves(4..END, &new);
    let other_program = Target::new("web", "vm").down(0..END);
    assert_pages(&[&upgraded, &old_pod, &new_pod, &other_program], &[]);
}

#[test]
fn an_event_that_becomes_dead_before_a_new_relay_is_first_scraped_pages() {
    let dead = "outboxd_events_dead_total{reason=\"unroutable\"}";
    let pod = Target::new("outboxd", "a").serves(1..END, &healthy_relay()).with(1..END, dead, 1.0);
    assert_pages(&[&pod], &["OutboxdDeadEvents"]);

    let started_yesterday = pod.with(1..END, "process_start_time_seconds", -86_400.0);
    assert_pages(&[&started_yesterday], &[]);
}

#[test]
fn an_event_that_stage_1_makes_dead_pages_although_no_counter_has_it() {
    let relay = Target::new("outboxd", "a").serves(0..END, &healthy_relay());
    assert_pages(&[&relay.with(5..END, "outboxd_events{status=\"dead\"}", 1.0)], &["OutboxdDeadEvents"]);
}

#[test]
fn an_event_that_a_relay_makes_dead_raises_one_page_although_all_replicas_count_it() {
    let (healthy, counted) = (healthy_relay(), "outboxd_events{status=\"dead\"}");
    let [a, b] =
        ["a", "b"].map(|it| Target::new("outboxd", it).serves(0..END, &healthy).with(9..END, counted, 1.0));
    let dead = "outboxd_events_dead_total{reason=\"unroutable\"}";
    let a = a.with(0..5, dead, 0.0).with(5..END, dead, 1.0);
    assert_alerts_by(
        "alertname, instance, reason",
        "page",
        &[&a, &b],
        &["alertname=\"OutboxdDeadEvents\",instance=\"a\",reason=\"unroutable\"".into()],
    );
}

#[test]
fn a_restart_beside_old_dead_events_pages_nobody() {
    let mut world = World::new();
    world.insert_with("old", "{}", "status", "'DEAD'");
    // A relay that has not counted the table yet has the samples of one that cannot read it.
    let (_relay, addr) = shown(&world, &["--table", "nowhere"]);
    let (starting, running) = (metrics(addr), samples_of_relay(&world));
    assert_eq!(running["outboxd_events{status=\"dead\"}"], 1.0);

    let before = Target::new("outboxd", "vm").serves(0..5, &running).down(5..6);
    let restarted = before.serves(6..7, &starting).serves(7..END, &running);
    let new_pod = Target::new("outboxd", "pod").serves(6..7, &starting).serves(7..END, &running);
    assert_pages(&[&restarted, &new_pod], &[]);
}

#[test]
fn an_expired_event_opens_a_ticket_for_run_and_for_once() {
    let expired = "outboxd_events_expired_total";
    let relay = |minutes| Target::new("outboxd", "a").serves(minutes, &healthy_relay());
    let old = |target: Target| target.with(0..END, "process_start_time_seconds", -86_400.0);
    assert_alerts("ticket", &[&old(relay(0..END)).with(5..END, expired, 1.0)], &["OutboxdEventsExpired"]);
    assert_alerts("ticket", &[&old(relay(0..END)).with(0..END, expired, 1.0)], &[]);
    assert_alerts("ticket", &[&relay(1..END).with(1..END, expired, 1.0)], &["OutboxdEventsExpired"]);

    let mut world = World::new();
    world.insert_with("late", "{}", "expired_at", "now()");
    let (during, after) = (once(&world, &[], 0), once(&world, &[], 0));
    let node = Target::new("node", "vm").serves(0..1, &during).serves(1..END, &after);
    assert_alerts("ticket", &[&node], &["OutboxdEventsExpired"]);
}

#[test]
fn an_event_that_once_makes_dead_pages_even_if_that_run_is_never_scraped() {
    let mut world = World::new();
    let before = once(&world, &[], 0);
    world.insert(&unique("unbound"), "{}");
    let during = once(&world, &["--max-failures", "1"], 75);
    let after = once(&world, &[], 0);

    // This outbox has had its dead event all along.
    let shop = Target::new("node", "vm:9100").serves(0..END, &after);
    let billing = || Target::new("outboxd-billing", "vm:9791");
    assert_pages(&[&shop, &billing().serves(0..END, &before)], &[]);

    let first_run = billing().serves(0..1, &during).serves(1..END, &after);
    assert_pages(&[&shop, &first_run], &["OutboxdDeadEvents"]);

    // The timer units run twice a minute, so the next run can replace the file before a scrape.
    let not_scraped = billing().serves(0..5, &before).serves(5..END, &after);
    assert_pages(&[&shop, &not_scraped], &["OutboxdDeadEvents"]);
}

#[test]
fn an_outbox_pages_if_once_no_longer_runs_or_its_metrics_file_is_no_longer_served() {
    let healthy = once(&World::new(), &[], 0);
    let shop = Target::new("node", "a").serves(0..END, &healthy);
    let billing = || Target::new("node", "b").serves(0..5, &healthy);
    assert_pages(&[&shop, &billing().serves_unchanged(5..END, &healthy)], &["OutboxdNoSuccess"]);
    assert_pages(&[&shop, &billing().down(5..END)], &["OutboxdGone"]);
    assert_pages(&[&shop, &billing().serves(5..END, &Samples::new())], &["OutboxdGone"]);
}

#[test]
fn runs_of_once_that_keep_failing_page_even_if_none_has_ever_succeeded() {
    let world = World::new();
    let nowhere = format!("postgres://app@127.0.0.1:{}/app", free_port());
    let failed = once(&world, &["--database-url", &nowhere], 69);
    let healthy = once(&world, &[], 0);
    let node = || Target::new("node", "vm");
    assert_pages(&[&node().serves(0..END, &failed)], &["OutboxdRunFailed"]);
    assert_pages(&[&node().serves(0..3, &failed).serves(3..END, &healthy)], &[]);
}

#[test]
fn a_run_of_once_with_gone_or_many_unconfirmed_events_opens_a_ticket() {
    let node = Target::new("node", "vm").serves(0..END, &once(&World::new(), &[], 0));
    assert_alerts("ticket", &[&node], &[]);
    for (outcome, alert) in [("gone", "OutboxdEventsGone"), ("unconfirmed", "OutboxdPossibleDuplicates")] {
        let name = format!("outboxd_last_run_events{{outcome={outcome:?}}}");
        assert!(node.series.contains_key(&name), "{name}");
        assert_alerts("ticket", &[&node.clone().with(5..6, &name, 2000.0)], &[alert]);
    }
}

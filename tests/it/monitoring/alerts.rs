//! The packaged alerts and dashboard use only existing metrics, and the alerts fire.

use std::collections::BTreeSet;
use std::fs;

use super::{get, promtool, shown};
use crate::world::{World, temp_path};

pub(super) const ALERTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/alerts.yml");
pub(super) const DASHBOARD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/grafana-dashboard.json");

/// Returns every word of `text` that begins with `outboxd_` or `process_`.
pub(super) fn named(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let ours = |word: &&str| word.starts_with("outboxd_") || word.starts_with("process_");
    words.filter(ours).map(str::to_owned).collect()
}

/// The names of all samples that `run`, `once` and `audit` can give.
fn known() -> BTreeSet<String> {
    let mut world = World::new();
    let (_relay, addr) = shown(&world, &[]);
    let file = temp_path();
    world.once(&["--metrics-file", file.to_str().unwrap()], 0);
    let text = get(addr, "/metrics").body + &fs::read_to_string(&file).unwrap();
    let consumer = "a \"b\"\\\nc";
    world.sql(outboxd::inbox::schema_sql());
    world.client.execute("insert into event_inbox values ($1, 'e')", &[&consumer]).unwrap();
    world.outboxd(&["audit", "--consumer", consumer, "--type=*", "--metrics-file", file.to_str().unwrap()]);
    let audited = fs::read_to_string(&file).unwrap();
    promtool(&["check", "metrics"], &audited);
    let text = text + &audited;
    let mut names = BTreeSet::new();
    for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, kind) = line.split_once(' ').unwrap();
        match kind {
            "histogram" => names.extend(["bucket", "sum", "count"].map(|it| format!("{name}_{it}"))),
            _ => drop(names.insert(name.to_owned())),
        }
    }
    names
}

/// Returns a line of `input_series` with the label `instance`. That label keeps the cases of one group of tests apart.
/// They share a group, because `promtool` evaluates all rules anew for each group.
fn input_series(instance: &str, series: &str, values: &str) -> String {
    let (name, rest) = match series.split_once('{') {
        Some((name, labels)) => (name, format!(",{labels}")),
        None => (series, "}".into()),
    };
    format!("      - {{series: '{name}{{instance=\"{instance}\"{rest}', values: '{values}'}}\n")
}

/// These tests need `promtool`.
mod slow {
    use super::*;

    /// With a poll interval of an hour, the alerts stay quiet for two hours and fire after three.
    #[test]
    fn the_lag_alerts_allow_for_the_poll_interval() {
        let series = [
            ("OutboxdNoSuccess", "outboxd_last_success_timestamp_seconds", "0+0x300"),
            ("OutboxdLagging", "outboxd_oldest_due_age_seconds", "0+60x300"),
            ("OutboxdRefused", "outboxd_oldest_refused_age_seconds", "0+60x300"),
            ("OutboxdSourceLagging", "outboxd_source_oldest_pending_age_seconds{source=\"a\"}", "0+60x300"),
        ];
        let (mut inputs, mut tests) = (String::new(), String::new());
        for (alert, name, values) in series {
            for (poll_interval, minutes, firing) in [
                // `None` stands for `once` run by cron, which exports no poll interval.
                (None, 25, 1),
                (Some(30), 25, 1),
                (Some(3600), 60, 0),
                (Some(3600), 119, 0),
                (Some(3600), 180, 1),
            ] {
                let instance = format!("{alert}-{}-{minutes}", poll_interval.unwrap_or(0));
                inputs += &input_series(&instance, name, values);
                if let Some(seconds) = poll_interval {
                    let values = format!("{seconds}+0x300");
                    inputs += &input_series(&instance, "outboxd_interval_seconds", &values);
                }
                tests += &format!(
                    "      - expr: 'count(ALERTS{{alertname=\"{alert}\",alertstate=\"firing\",instance=\"{instance}\"}}) or vector(0)'\n        \
                     eval_time: {minutes}m\n        exp_samples: [{{value: {firing}}}]\n",
                );
            }
        }
        let text = format!(
            "rule_files: [{ALERTS}]\nevaluation_interval: 1m\ntests:\n  \
             - interval: 1m\n    input_series:\n{inputs}    promql_expr_test:\n{tests}"
        );
        let file = temp_path();
        fs::write(&file, &text).unwrap();
        let said = promtool(&["test", "rules", file.to_str().unwrap()], "");
        assert!(said.contains("SUCCESS"), "{said}");
    }

    #[test]
    fn every_alert_is_valid_and_fires_only_when_its_condition_holds() {
        promtool(&["check", "rules", ALERTS], "");
        let quiet = "  - interval: 1m\n    input_series:\n      \
            - {series: outboxd_build_info, values: '1+0x90'}\n      \
            - {series: outboxd_oldest_due_age_seconds, values: '20+0x90'}\n      \
            - {series: outboxd_oldest_refused_age_seconds, values: '60+0x90'}\n      \
            - {series: outboxd_unmarked_events, values: '0+0x90'}\n      \
            - {series: outboxd_events_unwritten_total, values: '3+0x90'}\n      \
            - {series: outboxd_events_expired_total, values: '3+0x90'}\n      \
            - {series: outboxd_events_gone_total, values: '3+0x90'}\n      \
            - {series: outboxd_last_success_timestamp_seconds, values: '0+60x90'}\n      \
            - {series: outboxd_backlog_timestamp_seconds, values: '0+60x90'}\n      \
            - {series: 'outboxd_up{server=\"broker\"}', values: '1+0x90'}\n      \
            - {series: outboxd_audit_missing_events, values: '0+0x90'}\n      \
            - {series: outboxd_audit_success, values: '1+0x90'}\n      \
            - {series: outboxd_audit_timestamp_seconds, values: '0+0x90'}\n      \
            - {series: outboxd_broker_blocked, values: '0+0x90'}\n      \
            - {series: outboxd_other_relays, values: '0+0x44 1+0x5 0+0x40'}\n      \
            - {series: 'outboxd_events_dead_total{reason=\"unroutable\"}', values: '4+0x90'}\n      \
            - {series: 'outboxd_events{status=\"dead\"}', values: '0+0x90'}\n      \
            - {series: outboxd_source_oldest_pending_age_seconds, values: '604800+0x90'}\n      \
            - {series: outboxd_source_late_rows, values: '0+0x90'}\n      \
            - {series: outboxd_blocked_keys, values: '0+0x90'}\n    alert_rule_test:\n";
        // Each alert is listed with a series that makes it fire.
        let firing = [
            ("OutboxdGone", "up{job=\"node\"}", "1+0x90", ""),
            ("OutboxdLagging", "outboxd_oldest_due_age_seconds", "400+0x90", ""),
            ("OutboxdRefused", "outboxd_oldest_refused_age_seconds", "0+60x90", ""),
            ("OutboxdNotWritten", "outboxd_unmarked_events", "2+0x90", ""),
            ("OutboxdEventsExpired", "outboxd_events_expired_total", "0+1x90", ""),
            ("OutboxdEventsGone", "outboxd_events_gone_total", "0+1x90", ""),
            ("OutboxdNoSuccess", "outboxd_last_success_timestamp_seconds", "0+0x90", ""),
            ("OutboxdServerDown", "outboxd_up{server=\"broker\"}", "0+0x90", "server: broker"),
            ("OutboxdBrokerBlocked", "outboxd_broker_blocked", "1+0x90", ""),
            ("OutboxdSilentDestination", "outboxd_silent_destination{routing_key=\"q\"}", "1+0x90", ""),
            ("OutboxdRelaysDiffer", "outboxd_other_relays{problem=\"stand_by\"}", "1+0x90", ""),
            ("OutboxdDeadEvents", "outboxd_events_dead_total{reason=\"denied\"}", "0+1x90", "reason: denied"),
            ("OutboxdDeadEventsLeft", "outboxd_events{status=\"dead\"}", "2+0x90", "status: dead"),
            ("OutboxdKeysBlocked", "outboxd_blocked_keys", "1+0x90", ""),
            (
                "OutboxdPossibleDuplicates",
                "outboxd_possible_duplicates_total{reason=\"connection\"}",
                "0+100x90",
                "",
            ),
            ("OutboxdBacklogUnknown", "outboxd_build_info", "1+0x90", ""),
            ("OutboxdSourceDown", "outboxd_source_outages", "1+0x90", ""),
            ("OutboxdSourceRowsStuck", "outboxd_source_warnings", "1+0x90", ""),
            ("OutboxdSourceLagging", "outboxd_source_late_rows", "1+0x90", ""),
            ("OutboxdRunFailed", "outboxd_last_run_success", "0+0x90", ""),
            ("OutboxdEventsMissing", "outboxd_audit_missing_events{consumer=\"billing\"}", "7+0x90", ""),
            ("OutboxdAuditFailed", "outboxd_audit_success{consumer=\"billing\"}", "0+0x90", ""),
        ];
        let mut text = format!("rule_files: [{ALERTS}]\nevaluation_interval: 1m\ntests:\n{quiet}");
        for (alert, ..) in firing {
            text += &format!("      - {{eval_time: 50m, alertname: {alert}, exp_alerts: []}}\n");
        }
        let rules = fs::read_to_string(ALERTS).unwrap();
        assert_eq!(rules.matches("- alert: ").count(), firing.len(), "each alert has its case");
        // `OutboxdGone` fires only in a group without any relay, and then has no `instance`.
        for group in [&firing[..1], &firing[1..]] {
            let (mut inputs, mut tests) = (String::new(), String::new());
            for &(alert, series, values, labels) in group {
                let (_, rule) = rules.split_once(&format!("alert: {alert}\n")).unwrap();
                let severity = rule.split("severity: ").nth(1).unwrap().lines().next().unwrap();
                let labels = [&format!("severity: {severity}"), labels].map(str::to_owned).join(", ");
                inputs += &input_series(alert, series, values);
                tests += &format!(
                    "      - expr: 'count by (alertname, severity, server, reason, status) \
                     (ALERTS{{alertname=\"{alert}\",alertstate=\"firing\",instance=~\"{alert}|\"}})'\n        \
                     eval_time: 75m\n        exp_samples:\n          \
                     - {{labels: '{{alertname=\"{alert}\", {}}}', value: 1}}\n",
                    labels.trim_end_matches(", ").replace(": ", "=\"").replace(", ", "\", ") + "\"",
                );
            }
            text += &format!("  - interval: 1m\n    input_series:\n{inputs}    promql_expr_test:\n{tests}");
        }
        let file = temp_path();
        fs::write(&file, &text).unwrap();
        let said = promtool(&["test", "rules", file.to_str().unwrap()], "");
        assert!(said.contains("SUCCESS"), "{said}");
    }

    #[test]
    fn the_alerts_and_the_dashboard_use_only_existing_metrics() {
        let known = known();
        for path in [ALERTS, DASHBOARD] {
            let named = named(&fs::read_to_string(path).unwrap());
            assert!(named.len() > 5, "{path}: {named:?}");
            let unknown: Vec<_> = named.difference(&known).collect();
            assert!(unknown.is_empty(), "{path}: {unknown:?}, but there are {known:?}");
        }
        let dashboard: serde_json::Value =
            serde_json::from_str(&fs::read_to_string(DASHBOARD).unwrap()).unwrap();
        assert!(dashboard["panels"].as_array().unwrap().len() > 10);
    }
}

//! The packaged dashboard shows only living relays. Grafana does not run here, so `promtool` evaluates the panels' queries.

use std::fs;

use serde_json::{Value, json};

use super::alerts::DASHBOARD;
use super::promtool;
use crate::world::temp_path;

fn panels() -> Vec<Value> {
    let dashboard: Value = serde_json::from_str(&fs::read_to_string(DASHBOARD).unwrap()).unwrap();
    dashboard["panels"].as_array().unwrap().clone()
}

fn tiles() -> Vec<Value> {
    let tiles = Vec::from_iter(panels().into_iter().filter(|panel| panel["type"] == "stat"));
    assert!(tiles.len() >= 5);
    tiles
}

/// A tile with a query over the dashboard's time range shows the last value that it finds, however old that is.
#[test]
fn the_tiles_show_the_present_and_are_not_green_without_a_value() {
    for tile in tiles() {
        assert!(
            tile["targets"].as_array().unwrap().iter().all(|it| it["instant"] == true),
            "{}",
            tile["title"]
        );
        let mappings = tile["fieldConfig"]["defaults"]["mappings"].as_array().unwrap();
        let without_value = mappings.iter().find(|it| it["options"]["match"] == "null").unwrap();
        assert_eq!(without_value["options"]["result"]["color"], "orange", "{}", tile["title"]);
    }
}

/// Returns the panel's query, with the dashboard's variables at their defaults.
fn query(panel: &Value) -> String {
    let query = panel["targets"][0]["expr"].as_str().unwrap();
    query.replace("$job", ".*").replace("$instance", ".*").replace("$__rate_interval", "5m")
}

fn assert_result(series: &[Value], query: &str, time: &str, expected: &Value) {
    let query = json!({"expr": query, "eval_time": time, "exp_samples": expected});
    let test = json!({"interval": "1m", "input_series": series, "promql_expr_test": [query]});
    let file = temp_path();
    fs::write(&file, json!({"tests": [test]}).to_string()).unwrap();
    promtool(&["test", "rules", file.to_str().unwrap()], "");
}

/// These tests need `promtool`.
mod slow {
    use super::*;

    #[test]
    fn the_panels_for_memory_and_cpu_leave_out_other_programs() {
        let process = ["process_resident_memory_bytes", "process_cpu_seconds_total"];
        let mut series = Vec::new();
        for (job, further) in [
            ("outboxd", &["outboxd_build_info"][..]),
            ("web", &[]),
            // A node exporter serves a relay's metrics file beside the metrics of its own process.
            ("node", &["outboxd_build_info", "node_textfile_scrape_error"]),
        ] {
            let sample =
                |name| json!({"series": format!("{name}{{job={job:?},instance=\"vm\"}}"), "values": "1+1x9"});
            series.extend(process.iter().chain(further).map(sample));
        }
        let only_the_relay = json!([{"labels": "{job=\"outboxd\"}", "value": 1}]);
        for title in ["Memory", "CPU"] {
            let panel = panels().into_iter().find(|panel| panel["title"] == title).unwrap();
            assert_result(&series, &format!("group by (job) ({})", query(&panel)), "8m", &only_the_relay);
        }
    }

    /// An exporter goes on serving the metrics file of a relay that has died.
    #[test]
    fn the_tiles_ignore_a_metrics_file_that_is_no_longer_written() {
        let names = [
            "outboxd_up",
            "outboxd_broker_blocked",
            "outboxd_oldest_due_age_seconds",
            "outboxd_events",
            "outboxd_blocked_keys",
            "outboxd_backlog_timestamp_seconds",
        ];
        let labels = "job=\"node\",instance=\"vm\",status=\"dead\"";
        let series = names.map(|name| json!({"series": format!("{name}{{{labels}}}"), "values": "1+0x20"}));
        for tile in tiles() {
            let count = format!("count({})", query(&tile));
            assert_result(&series, &count, "10m", &json!([{"labels": "{}", "value": 1}]));
            assert_result(&series, &count, "20m", &json!([]));
        }
    }
}

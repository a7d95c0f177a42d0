//! Scenarios that run a relay of any release on the features for operators: the texts in `last_error`, undoing a
//! skip, the samples of a dry run, and figures that are lower bounds.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde_json::Value;

use super::releases::{LAST_ERRORS, snapshot, stored};
use super::scene::{Scene, assert_has_fields};
use crate::harness::{AmqpValue, Proc};
use crate::world::temp_path;

/// `status` describes at most this many groups of dead and refused events.
const GROUPS_MAX: usize = 10;

/// An entry of a file in `last-errors`: a text in `last_error`, and what the release made of that text.
#[derive(serde::Deserialize)]
struct Stored {
    /// The event's id and type.
    name: String,
    status: String,
    fail_count: i32,
    last_error: String,
    /// The names of the reasons with which `--error` finds the event.
    reasons: Vec<String>,
    /// Whether the event is sent as a possible duplicate. A finished event is retried first.
    possible_duplicate: bool,
    /// The command that `status` offers if the event is DEAD.
    retry: String,
}

fn stored_rows() -> Vec<Stored> {
    let read = |file| serde_json::from_str::<Vec<Stored>>(&stored(file)).unwrap();
    LAST_ERRORS.into_iter().flat_map(read).collect()
}

/// Returns the text in the field `name` of each entry of a JSON array.
fn texts<'a>(entries: &'a Value, name: &str) -> BTreeSet<&'a str> {
    entries.as_array().unwrap().iter().map(|entry| entry[name].as_str().unwrap()).collect()
}

// Each scenario needs an outbox that is there, and empty.
impl Scene<'_> {
    fn store(&mut self, rows: &[Stored]) {
        let sql = "insert into event_outbox (event_id, event_type, payload, routing_key, status, fail_count, last_error)
            values ($1::text, $1::text, '{}', 't', $2, $3, $4)";
        for Stored { name, status, fail_count, last_error, .. } in rows {
            self.world.client.execute(sql, &[name, status, fail_count, last_error]).unwrap();
        }
    }

    /// Expects that `--error` finds each stored text under the same reasons, and that `status` offers the same
    /// command, or one whose `--cause` finds the event.
    pub fn classifies_last_errors(&mut self) {
        let rows = stored_rows();
        self.store(&rows);
        // An event keeps its text if a lowered `max_failures` makes it DEAD.
        self.world.sql("update event_outbox set status = 'DEAD'");
        for reason in BTreeSet::from_iter(rows.iter().flat_map(|row| &row.reasons)) {
            let listed = self.json(&["list", "--error", reason, "--limit", "100"], 0);
            let expected = rows.iter().filter(|row| row.reasons.contains(reason)).map(|row| &*row.name);
            assert_eq!(texts(&listed["events"], "event_id"), expected.collect(), "--error {reason}");
        }
        for some_rows in rows.chunks(GROUPS_MAX) {
            self.world.sql("delete from event_outbox");
            self.store(some_rows);
            self.world.sql("update event_outbox set status = 'DEAD'");
            let status = self.json(&["status"], 0);
            let groups = status["refusals"]["groups"].as_array().unwrap();
            for row in some_rows {
                let group = groups.iter().find(|group| group["event_type"] == row.name).expect(&row.name);
                let offered = group["retry"].as_str().unwrap();
                if offered != row.retry {
                    let (_, cause) = offered.split_once(" --cause ").expect(offered);
                    let listed = self.json(&["list", "--type", &row.name, "--cause", cause], 0);
                    assert_eq!(texts(&listed["events"], "event_id"), [&*row.name].into(), "{offered}");
                }
            }
        }
    }

    /// Expects that each stored text's event is sent, as a possible duplicate where that is due, and that `retry` undoes
    /// a skip. The order and the pace of the messages are not promised.
    pub fn sends_events_with_last_errors(&mut self) {
        let rows = stored_rows();
        self.store(&rows);
        self.world.broker.declare_queue("t", &[]);
        let unfinished = self.world.count("WAITING") + self.world.count("FAILED");
        let relay =
            Proc::spawn(self.relay, &["run", "--min-age", "0s", "--interval", "200ms"], &self.world.env());
        self.world.wait_for_published_by(&relay, unfinished);

        // `--all` takes the DEAD event and no skipped one. Only its id selects a cancelled event.
        let retries: [(&[&str], u64); 5] = [
            (&["--all"], 1),
            (&["--id", "skipped"], 1),
            (&["--status", "skipped"], 2),
            (&["--id", "cancelled"], 1),
            (&["--status", "expired", "--no-deadline"], 2),
        ];
        for (filter, changed) in retries {
            assert_eq!(self.json(&[&["retry"], filter].concat(), 0)["changed"], changed, "{filter:?}");
        }
        self.world.wait_for_published_by(&relay, rows.len().try_into().unwrap());

        let messages = self.world.broker.drain_ready("t");
        let marked = Some(&AmqpValue::Boolean(true));
        let arrived = messages
            .iter()
            .map(|message| (message.id(), message.headers.get("x-outboxd-possible-duplicate") == marked));
        let expected = rows.iter().map(|row| (&*row.name, row.possible_duplicate));
        assert_eq!(BTreeMap::from_iter(arrived), BTreeMap::from_iter(expected));
    }

    /// Expects that the dry run shows the newest row of a source that has no pending row.
    pub fn previews_samples(&mut self) {
        self.world.configure(&snapshot("samples/outboxd.toml"));
        self.world.sql(&snapshot("samples/sources.sql"));
        let dry_run = serde_json::from_str(&snapshot("samples/dry-run.json")).unwrap();
        assert_has_fields(&self.json(&["once", "--dry-run", "--payload"], 0), &dry_run, "the dry run");
    }

    /// Expects that each figure about a large backlog is exact, or is marked as a lower bound. The number of rows that a
    /// relay reads is not promised.
    pub fn marks_lower_bounds(&mut self) {
        const DEAD: u64 = 51_000;
        const HELD_BACK: u64 = 204_000;
        let assert_true = |name: &str, figure: u64, is_lower_bound: bool, truth: u64| {
            let holds = if is_lower_bound { (1..=truth).contains(&figure) } else { figure == truth };
            assert!(holds, "{name} is {figure} of {truth}; marked as a lower bound: {is_lower_bound}");
        };
        self.world.sql(&snapshot("backlog.sql"));

        let status = self.json(&["status"], 0);
        for (figure, mark, truth) in [
            ("/held_back", "/backlog_more", HELD_BACK),
            ("/refusals/groups/0/count", "/refusals/more", DEAD),
            ("/blocked_keys/count", "/blocked_keys/more", DEAD),
        ] {
            let field = |path| status.pointer(path).unwrap_or_else(|| panic!("{path} is gone: {status:#}"));
            assert_true(figure, field(figure).as_u64().unwrap(), field(mark).as_bool().unwrap(), truth);
        }

        let file = temp_path();
        self.run(&["once", "--metrics-file", file.to_str().unwrap()], 0);
        let metrics = fs::read_to_string(&file).unwrap();
        let gauge = |name: &str| -> u64 {
            let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            value.unwrap_or_else(|| panic!("{name} is gone:\n{metrics}")).parse().unwrap()
        };
        for (figure, mark, truth) in [
            (
                r#"outboxd_backlog_events{state="held_back"}"#,
                r#"outboxd_lower_bound{of="backlog"}"#,
                HELD_BACK,
            ),
            ("outboxd_blocked_keys", r#"outboxd_lower_bound{of="blocked_keys"}"#, DEAD),
        ] {
            assert_true(figure, gauge(figure), gauge(mark) == 1, truth);
        }
    }
}

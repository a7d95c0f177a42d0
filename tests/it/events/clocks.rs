//! Times in the future: a clock that was set back, one that runs ahead, and the hour that is repeated in autumn.

use serde_json::{Value, json};

use crate::operating::json;
use crate::world::World;

const ZONELESS: &str = "alter table event_outbox alter created_at type timestamp, \
    alter last_retried_at type timestamp, alter available_at type timestamp";

/// Returns a time zone whose summer time ends in half an hour.
pub fn zone_before_the_end_of_summer_time(world: &mut World) -> String {
    let sql = "select format('AAA0BBB,%s,%s/%s', (day + 180) % 365, day, to_char(at, 'HH24:MI')) \
        from timezone('UTC', now() + '90 min') as at, cast(extract(doy from at) - 1 as int) as day";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

fn state(world: &World, id: i64, zone: &str) -> Value {
    json(world, &["show", &format!("row:{id}"), "--min-age", "10m", "--time-zone", zone])["due"]["state"]
        .clone()
}

#[test]
fn once_reports_an_event_dated_slightly_ahead_and_the_event_held_back_behind_it() {
    let mut world = World::new();
    let queue = world.queue();
    for at in ["now()", "now() + '59 s'", "now()"] {
        world.insert_with(&queue, "{}", "ordering_key, created_at", &format!("'k', {at}"));
    }
    world.once(&["--min-age", "0s", "--max-events", "1"], 0);
    let said = world.once(&["--min-age", "0s"], 0).stdout;
    assert!(said.contains("1 dated up to a minute ahead") && said.contains("1 held back"), "{said}");
}

/// In the hour before summer time ends, PostgreSQL reads a new `timestamp` value as one hour later than it was written.
#[test]
fn a_back_off_ends_on_time_when_daylight_saving_time_is_about_to_end() {
    let mut world = World::new();
    let zone = zone_before_the_end_of_summer_time(&mut world);
    world.sql(&format!("{ZONELESS}; set timezone = '{zone}'"));
    let id = world.insert_with("nobody.there", "{}", "created_at", "now()");
    for (backoff, code, failures) in [("10ms", 75, 1), ("10m", 75, 2), ("10m", 0, 2)] {
        world.once(&["--min-age", "10m", "--backoff-base", backoff, "--time-zone", &zone], code);
        assert_eq!(world.row(id).fail_count, failures);
        world.sql("select pg_sleep(0.01)");
    }
    assert_eq!(state(&world, id, &zone), "backing_off");
}

#[test]
fn events_dated_in_the_future_do_not_stop_a_purge() {
    let mut world = World::new();
    world.insert_many("t", 5000);
    world.sql("update event_outbox set created_at = now() + '1 year'");
    world.insert_with("t", "{}", "status, created_at, available_at", "'SKIPPED', 'infinity', '2020-01-01'");
    assert_eq!(json(&world, &["purge", "--older-than", "1d"])["changed"], json!(1));
}

/// This test runs the program many times.
mod slow {
    use super::*;

    #[test]
    fn the_show_and_status_commands_agree_with_the_relay_on_which_future_dated_events_are_due() {
        let cases = [
            ("'WAITING', now() + '1 h', null, null, null", "due"),
            ("'WAITING', 'infinity', null, null, null", "due"),
            ("'WAITING', '294276-12-31 23:59', null, null, null", "due"),
            ("'WAITING', now() + '9 min', null, null, null", "young"),
            ("'WAITING', now() + '1 h', null, now() + '1 h', null", "scheduled"),
            ("'WAITING', now() + '1 h', now() + '1 h', now() + '1 day', null", "scheduled"),
            ("'WAITING', now() + '1 h', now() + '1 h', null, null", "due"),
            ("'WAITING', '2020-01-01', now() + '1 h', now() + '61 min', 'unconfirmed x3: lost'", "due"),
            ("'FAILED', '2020-01-01', now() + '1 h', now() + '61 min', 'no'", "due"),
            ("'FAILED', '2020-01-01', 'infinity', null, null", "due"),
            ("'FAILED', '2020-01-01', now() + '1 h', 'infinity', 'no'", "backing_off"),
            ("'FAILED', now() + '1 h', now(), now() + '9 min', 'no'", "backing_off"),
        ];
        for change in ["", ZONELESS] {
            let mut world = World::new();
            world.sql(&format!("set timezone = 'UTC'; {change}"));
            let queue = world.queue();
            let columns = "ordering_key, status, created_at, last_retried_at, available_at, last_error";
            let mut due = Vec::new();
            for (key, (values, expected)) in cases.into_iter().enumerate() {
                let head = world.insert_with(&queue, "{}", columns, &format!("{key}, {values}"));
                let next = world.insert_with(
                    &queue,
                    "{}",
                    "ordering_key, created_at",
                    &format!("{key}, '2020-01-01'"),
                );
                assert_eq!(state(&world, head, "UTC"), expected, "{values}");
                if change.is_empty() {
                    let behind = if expected == "due" { "due" } else { "held_back" };
                    assert_eq!(state(&world, next, "UTC"), behind, "{values}");
                }
                due.extend([head, next].map(|id| (id, expected == "due", values)));
            }
            let status = json(&world, &["status", "--min-age", "10m", "--time-zone", "UTC"]);
            let counts = ["due", "younger_than_min_age", "scheduled", "backing_off", "held_back"];
            assert_eq!(counts.map(|it| &status[it]), [14, 1, 2, 2, 5]);
            world.once(&["--min-age", "10m", "--time-zone", "UTC"], 0);
            for (id, is_due, values) in due {
                assert_eq!(world.row(id).published, is_due, "{values}");
            }
        }
    }
}

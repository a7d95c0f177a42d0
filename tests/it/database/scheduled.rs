//! Beside scheduled events, a poll only asks whether one could be due, and the metrics only count them.

use std::fs;

use super::idle::{SETTINGS, wait_for_round_trips};
use super::ordinary_day::{Day, LIST, SEARCH};
use super::sql_texts::filled;
use crate::events::clocks::zone_before_the_end_of_summer_time;
use crate::harness::wait_until;
use crate::monitoring::{address, get};
use crate::table::partitioned::layout;
use crate::world::{DEADLINE, World, temp_path};

fn schedule(world: &mut World, event_type: &str, count: i64) {
    world.sql(&format!(
        "select outbox_append('{event_type}', '{{}}', available_in => '1 day') from generate_series(1, {count})"
    ));
}

/// The numbers lie on both sides of a claim's first span, and of the limits on a cheap pass.
#[test]
fn a_poll_beside_any_number_of_scheduled_events_is_one_round_trip_until_one_is_due() {
    let mut day = Day::new();
    for (published, further) in [(1, 1), (2, 150), (3, 150), (4, 2000)] {
        schedule(&mut day.world, &day.queue, further);
        day.begin_count();
        let relay = day.start();
        let poll = format!("{SETTINGS}execute ");
        wait_for_round_trips(&day, &[&poll, &poll, &poll]);

        day.world.sql(
            "update event_outbox set available_at = now() where id = (select max(id) from event_outbox)",
        );
        day.world.wait_for_published_by(&relay, published);
        // A claim that began with the list of ids would not skip the scheduled events.
        assert!(further < 2000 || day.count(LIST) == 0);
    }
}

#[test]
fn a_claim_beside_many_scheduled_events_searches_only_if_one_is_due() {
    let mut day = Day::new();
    schedule(&mut day.world, &day.queue, 600);
    day.world.once(&[], 0);
    assert_eq!(day.count(SEARCH), 0);
    day.world.insert(&day.queue, "{}");
    day.world.once(&[], 0);
    assert!(day.count(SEARCH) > 0 && day.world.published() == 1);
}

#[test]
fn without_the_index_by_due_time_no_poll_asks_a_question_that_needs_it() {
    let mut day = Day::new();
    schedule(&mut day.world, &day.queue, 2000);
    day.world.sql("drop index event_outbox_due");
    let relay = day.start();
    day.idle();
    assert_eq!(day.count("select true as found"), 0);
    day.publish(&relay, "null");
}

/// Returns what the questions for few and for many scheduled events answer.
fn answers(world: &mut World, counts_attempted: &'static str) -> [bool; 2] {
    ["idle::could_be_due_among_few", "idle::could_be_due_among_many"].map(|name| {
        let question = filled(name, &[("counts_attempted", counts_attempted)]);
        world.client.execute(&question, &[]).unwrap() > 0
    })
}

/// The claim of every 30 seconds would hide a question that rules out too much, so this test asks the questions itself.
#[test]
fn the_questions_rule_out_only_events_whose_due_time_and_deadline_are_ahead() {
    let zoneless =
        "alter table event_outbox alter available_at type timestamp, alter expired_at type timestamp";
    let (past, ahead) = ("now() - interval '1 s'", "now() + interval '1 day'");
    for change in [String::new(), zoneless.into(), format!("drop table event_outbox cascade; {}", layout())] {
        let mut world = World::new();
        world.sql(&format!("{change}; set timezone = 'Asia/Tokyo'"));
        assert_eq!(world.outboxd(&["init", "--time-zone", "Asia/Tokyo"]).code, Some(0));
        // Each case has the status, the failures, the due time, the deadline, and the answers without and with max_age.
        for (status, failures, due, deadline, expected) in [
            ("WAITING", 0, ahead, "null", [false, false]),
            ("WAITING", 0, ahead, ahead, [false, false]),
            ("WAITING", 0, ahead, "'-infinity'", [false, false]),
            ("FAILED", 1, ahead, "null", [false, true]),
            ("DEAD", 1, past, past, [false, false]),
            ("WAITING", 0, "null", "null", [true, true]),
            ("FAILED", 1, "null", "null", [true, true]),
            ("WAITING", 0, past, "null", [true, true]),
            ("FAILED", 1, past, "null", [true, true]),
            ("WAITING", 0, "'-infinity'", "null", [true, true]),
            ("WAITING", 0, ahead, past, [true, true]),
        ] {
            world.sql("delete from event_outbox");
            let values = format!("'{status}', {failures}, {due}, {deadline}");
            world.insert_with("t", "{}", "status, fail_count, available_at, expired_at", &values);
            let found = ["false", "true"].map(|counts_attempted| answers(&mut world, counts_attempted));
            assert_eq!(found, expected.map(|it| [it; 2]), "{values} after {change}");
        }
    }
}

#[test]
fn the_questions_find_a_back_off_that_has_ended_when_summer_time_is_about_to_end() {
    let mut world = World::new();
    let zone = zone_before_the_end_of_summer_time(&mut world);
    world
        .sql(&format!("alter table event_outbox alter available_at type timestamp; set timezone = '{zone}'"));
    world.insert_with(
        "t",
        "{}",
        "status, fail_count, available_at",
        "'FAILED', 1, now() + interval '10 min'",
    );
    assert_eq!(answers(&mut world, "false"), [false; 2]);
    world.sql("update event_outbox set available_at = now()");
    assert_eq!(answers(&mut world, "false"), [true; 2]);
}

/// An empty table must not count, or the metrics would report an event as scheduled that was sent after their count.
#[test]
fn all_events_count_as_scheduled_only_if_there_is_one() {
    let mut world = World::new();
    let question = filled("scheduled::are_all", &[]);
    let are_all = |world: &mut World| world.client.query_one(&question, &[]).unwrap().get::<_, bool>(0);
    assert!(!are_all(&mut world));
    schedule(&mut world, "t", 1);
    assert!(are_all(&mut world));
    world.insert("t", "{}");
    assert!(!are_all(&mut world));
}

#[test]
fn the_status_page_reports_a_wrong_date_although_all_events_are_scheduled() {
    let mut world = World::new();
    world.insert_with(
        "t",
        "{}",
        "created_at, available_at",
        "now() + interval '9 h', now() + interval '1 day'",
    );
    let mut relay = world.start(&["--metrics-addr", "127.0.0.1:0"]);
    let page = address(&mut relay);
    wait_until("the page has the alert", DEADLINE, || {
        get(page, "/").body.contains("in the future").then_some(())
    });
}

/// These tests wait for something that a relay does every 30 seconds.
mod slow {
    use super::*;
    use crate::harness::together;

    /// These cases mostly wait, so they run in parallel.
    #[test]
    fn what_the_cheap_questions_leave_out_is_read_later() {
        together(&[
            an_event_that_the_question_rules_out_is_found_by_a_later_claim,
            the_metrics_keep_a_large_count_of_scheduled_events_until_another_event_is_unfinished,
        ]);
    }

    fn an_event_that_the_question_rules_out_is_found_by_a_later_claim() {
        let mut day = Day::new();
        schedule(&mut day.world, &day.queue, 1);
        let _relay = day.start();
        wait_for_round_trips(&day, &[SETTINGS, SETTINGS]);
        day.world
            .sql("update event_outbox set status = 'FAILED', fail_count = 1000, last_retried_at = now()");
        wait_until("the event is DEAD", DEADLINE, || (day.world.count("DEAD") == 1).then_some(()));
    }

    fn the_metrics_keep_a_large_count_of_scheduled_events_until_another_event_is_unfinished() {
        let mut day = Day::new();
        day.world.insert_many(&day.queue, 50_000);
        day.world.sql("update event_outbox set available_at = now() + interval '1 day'");
        let path = temp_path();
        // The pause after a read is 70 times its duration, which depends on the machine's load.
        let deadline = 3 * DEADLINE;
        let wait_for = |lines: &[&str]| {
            wait_until(&format!("the metrics have {lines:?}"), deadline, || {
                fs::read_to_string(&path).ok().filter(|text| lines.iter().all(|line| text.contains(line)))
            })
        };
        let _relay = day.world.start(&["--min-age", "0s", "--metrics-file", path.to_str().unwrap()]);
        wait_for(&["{state=\"scheduled\"} 50000\n", "{status=\"waiting\"} 50000\n"]);
        wait_until("the table is read again", deadline, || (day.count("as are_all") > 1).then_some(()));
        assert_eq!(day.count("- failed as waiting"), 1);

        day.world.sql("update event_outbox set status = 'DEAD' where id = 1");
        wait_for(&["{state=\"scheduled\"} 49999\n", "{status=\"dead\"} 1\n"]);
    }
}

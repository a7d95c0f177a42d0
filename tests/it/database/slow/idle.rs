//! Most polls of an idle relay only read. The relay must still find out by itself that it could not publish an event.

use crate::database::ordinary_day::Day;
use crate::harness::together;
use crate::world::DEADLINE;

fn assert_is_reported(change: &str, line: &str) {
    let mut day = Day::new();
    let role = day.world.create_role("select, update");
    day.world.database.url = role.url;
    let mut relay = day.start();
    day.idle();
    assert!(!relay.output().1.contains(line), "{relay}");
    day.world.sql(&change.replace("ROLE", &role.name));
    relay.wait_for_line(line, DEADLINE);
}

/// These cases mostly wait, so they run in parallel.
#[test]
fn an_idle_relay_reports_what_keeps_it_from_its_events() {
    together(&[
        an_idle_relay_reports_a_lost_privilege,
        an_idle_relay_reports_row_security_that_begins_to_hide_its_events,
    ]);
}

fn an_idle_relay_reports_a_lost_privilege() {
    assert_is_reported("revoke update on event_outbox from ROLE", "permission denied");
}

fn an_idle_relay_reports_row_security_that_begins_to_hide_its_events() {
    assert_is_reported("alter table event_outbox enable row level security", "row security hides");
}

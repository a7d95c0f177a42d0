//! Most polls of an idle relay only read. The relay must still find out by itself that it could not publish an event.

use crate::database::ordinary_day::Day;
use crate::world::DEADLINE;

#[test]
fn an_idle_relay_reports_row_security_that_begins_to_hide_its_events() {
    let mut day = Day::new();
    day.world.database.url = day.world.create_role("select, update").url;
    let mut relay = day.start();
    day.idle();
    assert!(!relay.output().1.contains("row security hides"), "{relay}");
    day.world.sql("alter table event_outbox enable row level security");
    relay.wait_for_line("row security hides", DEADLINE);
}

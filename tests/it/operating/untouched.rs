//! No filter of `retry`, `skip` or `purge` takes an event that it does not describe, or one whose column is null.

use super::{contents, says};
use crate::world::World;

/// A filter, with the column that it tests. `matching` and `other` are SQL for values that it must take and leave.
struct Filter {
    flags: &'static str,
    column: &'static str,
    matching: &'static str,
    other: &'static str,
}

const fn filter(
    flags: &'static str,
    column: &'static str,
    matching: &'static str,
    other: &'static str,
) -> Filter {
    Filter { flags, column, matching, other }
}

const UNROUTABLE: &str = "'NO_ROUTE (312): there is no queue'";
const RECENT: &str = "now() - interval '1 minute'";
const OLD: &str = "now() - interval '3 hours'";

/// These filters are the same for the three commands.
const COMMON: [Filter; 5] = [
    filter("--id event:wanted", "event_id", "'wanted'", "'other'"),
    filter("--type *.paid", "event_type", "'order.paid'", "'order.created'"),
    filter("--key order-7", "ordering_key", "'order-7'", "'order-70'"),
    filter("--error queue", "last_error", UNROUTABLE, "'too large'"),
    filter("--cause unroutable", "last_error", UNROUTABLE, "'too large'"),
];

const BY_CREATION: [Filter; 2] = [
    filter("--older-than 1h", "created_at", OLD, RECENT),
    filter("--newer-than 1h", "created_at", RECENT, OLD),
];

/// Returns a world whose table allows nulls, as other people's tables do.
fn world() -> World {
    let mut world = World::new();
    world.sql(
        "alter table event_outbox alter event_id drop not null, alter event_type drop not null,
            alter status drop not null, alter created_at drop not null",
    );
    world
}

/// Writes three events with `status`, and expects the command to change only the first. The third has a null column. A
/// healthy event, which has neither failed nor any optional column, must stay as it is too.
#[track_caller]
fn assert_takes_only_the_match(world: &mut World, command: &str, status: &str, filter: &Filter) {
    let Filter { flags, column, matching, other } = filter;
    world.sql(&format!(
        "truncate event_outbox restart identity;
        insert into event_outbox (event_id, event_type, payload, status, created_at, published_at)
        select n, 't', '', '{status}', {OLD}, case when '{status}' = 'PUBLISHED' then {OLD} end from generate_series(1, 3) as n;
        update event_outbox set {column} = case id when 1 then {matching} when 2 then {other} end;
        insert into event_outbox (event_id, event_type, payload, created_at) select 'healthy', 't', '', created_at
        from event_outbox where id = 2"
    ));
    let before = contents(world);
    let line = format!("{command} {flags}");
    says(world, &Vec::from_iter(line.split(' ')));
    let after = contents(world);
    assert!(!after.contains(&before[0]) && after.ends_with(&before[1..]), "{line}: {before:#?} {after:#?}");
}

#[test]
fn each_filter_of_retry_leaves_other_events_and_null_columns_alone() {
    let mut world = world();
    for filter in COMMON.iter().chain(&BY_CREATION) {
        assert_takes_only_the_match(&mut world, "retry", "DEAD", filter);
    }
    assert_takes_only_the_match(
        &mut world,
        "retry",
        "DEAD",
        &filter("--status dead", "status", "'DEAD'", "'FAILED'"),
    );
    let window = "--since 2020-01-01T00:00:00Z --until 2020-01-03T00:00:00Z";
    for outside in ["'2019-12-31'", "'2020-01-04'"] {
        let of_window = filter(window, "published_at", "timestamptz '2020-01-02'", outside);
        assert_takes_only_the_match(&mut world, "retry --status published", "PUBLISHED", &of_window);
    }
}

#[test]
fn each_filter_of_skip_leaves_other_events_and_null_columns_alone() {
    let mut world = world();
    let of_status = filter("--status dead", "status", "'DEAD'", "'FAILED'");
    for filter in COMMON.iter().chain(&BY_CREATION).chain([&of_status]) {
        assert_takes_only_the_match(&mut world, "skip", "FAILED", filter);
    }
}

#[test]
fn each_filter_of_purge_leaves_other_events_and_null_columns_alone() {
    let mut world = world();
    for filter in &COMMON {
        assert_takes_only_the_match(&mut world, "purge --older-than 1h", "PUBLISHED", filter);
    }
    let of_status = filter("--status skipped", "status", "'SKIPPED'", "'DEAD'");
    assert_takes_only_the_match(&mut world, "purge --older-than 1h", "SKIPPED", &of_status);
    // An event without any other time counts as finished when it was created.
    let of_age = filter("--older-than 1h", "created_at", OLD, RECENT);
    assert_takes_only_the_match(&mut world, "purge", "SKIPPED", &of_age);
}

#[test]
fn no_cause_takes_an_event_that_has_never_failed() {
    let mut world = World::new();
    world.insert("t", "{}");
    for cause in outboxd::relay::Reason::ALL.map(outboxd::relay::Reason::as_str) {
        world.outboxd(&["skip", "--cause", cause]);
        assert_eq!(world.count("WAITING"), 1, "{cause}");
    }
}

//! `max_age` and scheduled events: their age counts from their due time.

use serde_json::Value;

use super::scheduled::schedule;
use crate::world::World;

const COLUMNS: &str = "created_at, available_at, last_retried_at, last_error";

/// A WAITING event's times in minutes from now, and its state under a `max_age` of an hour.
struct Case {
    name: &'static str,
    created: i32,
    available: i32,
    /// The time of an unconfirmed attempt, if there was one.
    tried: Option<i32>,
    state: &'static str,
}

const CASES: [Case; 8] = [
    Case { name: "not due yet", created: -600, available: 600, tried: None, state: "scheduled" },
    Case { name: "just due", created: -600, available: -1, tried: None, state: "due" },
    Case { name: "due for too long", created: -600, available: -61, tried: None, state: "ending" },
    Case { name: "due before it was written", created: -1, available: -600, tried: None, state: "due" },
    Case { name: "unconfirmed when due", created: -600, available: -5, tried: Some(-4), state: "due" },
    Case { name: "unconfirmed long ago", created: -600, available: -90, tried: Some(-4), state: "ending" },
    Case { name: "in a back-off", created: -600, available: 30, tried: Some(-4), state: "ending" },
    Case { name: "after a back-off", created: -600, available: -1, tried: Some(-4), state: "ending" },
];

fn write(world: &mut World, queue: &str, case: &Case) -> i64 {
    let at = |minutes: i32| format!("now() + interval '{minutes} minutes'");
    let attempt =
        case.tried.map_or("null, null".into(), |tried| format!("{}, 'unconfirmed x1: lost'", at(tried)));
    world.insert_with(
        queue,
        "{}",
        COLUMNS,
        &format!("{}, {}, {attempt}", at(case.created), at(case.available)),
    )
}

fn json(world: &World, command: &[&str]) -> Value {
    let output = world.outboxd(&[command, &["--max-age", "1h", "--json"]].concat());
    serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
fn a_scheduled_event_expires_max_age_after_its_due_time() {
    let mut world = World::new();
    // With many scheduled events in the table, a claim uses a different query.
    for beside in [0, 600] {
        world.sql("truncate event_outbox restart identity");
        let queue = world.queue();
        schedule(&mut world, &queue, beside, "created_at", "now() - interval '1 day'");
        let ids = CASES.each_ref().map(|case| write(&mut world, &queue, case));
        world.once(&["--max-age", "1h"], 0);
        for (case, id) in CASES.iter().zip(ids) {
            let expected = match case.state {
                "due" => "PUBLISHED",
                "ending" => "EXPIRED",
                _ => "WAITING",
            };
            assert_eq!(world.row(id).status, expected, "{}, beside {beside}", case.name);
        }
        assert_eq!((world.arrivals(&queue).len(), world.count("WAITING")), (3, beside as i64 + 1));
    }
}

#[test]
fn a_last_retried_at_from_the_insert_does_not_make_a_reminder_expire() {
    let mut world = World::new();
    let queue = world.queue();
    for preset in ["now() - interval '1 day', null", "now() - interval '1 day', ''", "'0001-01-01', 'none'"] {
        for due in ["now() - interval '1 minute'", "now() + interval '1 day'"] {
            world.insert_with(&queue, "{}", COLUMNS, &format!("now() - interval '1 day', {due}, {preset}"));
        }
    }
    world.once(&["--max-age", "1h"], 0);
    assert_eq!((world.published(), world.count("WAITING")), (3, 3));
}

#[test]
fn the_show_and_status_commands_measure_the_age_of_a_scheduled_event_as_the_relay_does() {
    let mut world = World::new();
    for case in &CASES {
        let id = write(&mut world, "reminder", case).to_string();
        assert_eq!(json(&world, &["show", &id])["due"]["state"], case.state, "{}", case.name);
    }
    assert_eq!(json(&world, &["status"])["scheduled"], 1);
}

#[test]
fn a_preview_counts_the_age_of_a_source_row_from_its_due_time() {
    let mut world = World::new();
    let table = "create table reminders (id int primary key, created timestamptz, due timestamptz);
        insert into reminders values
            (1, now() - interval '1 day', now() - interval '1 minute'),
            (2, now() - interval '1 day', now() - interval '2 hours'),
            (3, now() - interval '1 day', now() + interval '1 day')";
    world.sql(table);
    world.configure(
        r#"
        [[source]]
        table = "reminders"
        pending = "true"
        done = "delete"
        event_type = "'reminder.' || id"
        payload = "id"
        created_at = "created"
        available_at = "due"
        "#,
    );
    let said = world.once(&["--dry-run", "--max-age", "1h"], 0).stdout;
    let plan = |event_type| said.lines().find(|line| line.contains(event_type))?.split(' ').next();
    assert_eq!(
        ["reminder.1", "reminder.2", "reminder.3"].map(plan),
        [Some("publish"), Some("expire"), None],
        "{said}"
    );
}

/// If a claim stopped at each too old event, the next event of a busy key would be too old by the next claim, for ever.
#[test]
fn one_claim_goes_past_the_too_old_events_of_a_key_and_sends_the_others() {
    let mut world = World::new();
    let queue = world.queue();
    let times = ["now() - interval '2 hours'", "now()"].repeat(5);
    let ids = Vec::from_iter(times.into_iter().map(|created_at| {
        world.insert_with(&queue, "{}", "ordering_key, created_at", &format!("'k', {created_at}"))
    }));
    world.once(&["--min-age", "0s", "--max-age", "1h"], 0);
    let young = Vec::from_iter(ids.iter().skip(1).step_by(2).map(|id| world.row(*id).event_id));
    assert_eq!((world.arrivals(&queue), world.count("EXPIRED")), (young, 5));
    // A claim leaves the rest of a key to the next claim after a second, so the number of claims depends on the load.
    let sent_by_the_same_claim = "select from event_outbox as expired
        join event_outbox as later on later.id > expired.id and later.xmin = expired.xmin
        where expired.status = 'EXPIRED' and later.status = 'PUBLISHED'";
    assert!(!world.client.query(sent_by_the_same_claim, &[]).unwrap().is_empty());
}

#[test]
fn a_backlog_of_one_key_expires_in_few_transactions() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 5000);
    world.insert_with(&queue, "{}", "created_at", "now()");
    world.sql("update event_outbox set ordering_key = 'k'");
    world.once(&["--min-age", "0s", "--max-age", "30m"], 0);
    assert_eq!((world.count("EXPIRED"), world.published()), (5000, 1));
    let transactions = world.client.query("select distinct xmin::text from event_outbox", &[]).unwrap().len();
    assert!(transactions < 50, "{transactions}");
}

//! `show` and `status` follow an event from its commit to its consumers.

use serde_json::{Value, json};

use crate::harness::{Output, Proc, Servers, wait_until, without_styles};
use crate::world::{DEADLINE, OUTBOXD, World, outboxd_on};

const HANDLED: &str = "insert into event_inbox values
    ('billing', 'earlier', now()), ('search', 'earlier', now()), ('search', 'paid', '2026-01-31 10:00 UTC')";

/// Returns a world with the published event `paid`, and no inbox.
fn with_published_event() -> World {
    let mut world = World::new();
    world.sql(
        "select outbox_append('t', '{}', event_id => 'paid'); update event_outbox set status = 'PUBLISHED'",
    );
    world.sql("update event_outbox set created_at = '2026-01-31 09:59 UTC'");
    world
}

fn with_inbox() -> World {
    let mut world = with_published_event();
    assert_eq!(world.outboxd(&["init", "--inbox"]).code, Some(0));
    world.sql(HANDLED);
    world
}

#[track_caller]
fn printed(output: Output) -> String {
    assert_eq!(output.code, Some(0), "{output:?}");
    output.stdout
}

fn shown(world: &World) -> String {
    printed(world.outboxd(&["show", "row:1", "--config", world.config_path()]))
}

fn json_of(world: &World, arguments: &[&str]) -> Value {
    let arguments = [arguments, &["--json", "--config", world.config_path()]].concat();
    serde_json::from_str(&printed(world.outboxd(&arguments))).unwrap()
}

#[test]
fn show_says_which_consumers_have_handled_a_published_event_and_nothing_without_an_inbox() {
    assert!(shown(&with_published_event()).ends_with("\nfinished: PUBLISHED\n"));

    let mut world = with_inbox();
    let said = shown(&world);
    let listed = "  billing  no record of this event\n  search   handled at 2026-01-31T10:00:00.000Z\n";
    assert!(said.contains(listed) && said.contains("outboxd status") && !said.contains("cutoff"), "{said}");
    let consumers = &json_of(&world, &["show", "row:1"])["inbox"]["consumers"];
    assert_eq!(
        json!([0, 1].map(|index| ["name", "handled_at", "earlier_event_at"].map(|field| &consumers[index][field]))),
        json!([["billing", null, null], ["search", "2026-01-31T10:00:00.000Z", null]])
    );

    world.sql("update event_outbox set status = 'WAITING'");
    assert!(!shown(&world).contains("billing"));
}

#[test]
fn a_record_that_is_over_a_day_older_than_the_event_does_not_count_as_handled() {
    let mut world = with_inbox();
    let audit = ["audit", "--consumer", "search", "--type", "t", "--since", "2026-01-01T00:00:00Z", "--json"];
    for (written, is_handled) in [("2026-02-01 09:59 UTC", true), ("2026-02-01 10:01 UTC", false)] {
        world.sql(&format!("update event_outbox set created_at = '{written}', published_at = '{written}'"));
        let said = shown(&world);
        assert_eq!(said.contains("search   handled at"), is_handled, "{said}");
        assert_eq!(said.contains("search   probably dropped as a duplicate"), !is_handled, "{said}");

        let audited = world.outboxd(&audit);
        let counts: Value = serde_json::from_str(&audited.stdout).unwrap();
        let expected = if is_handled { json!([0, 1, 0, 0]) } else { json!([75, 0, 0, 1]) };
        assert_eq!(
            json!([audited.code, counts["handled"], counts["missing"], counts["undecided"]]),
            expected
        );
        assert_eq!(audited.stderr.contains("first in row 1: the inbox has had the event id"), !is_handled);
    }
}

#[test]
fn show_names_the_cutoff_of_the_inbox_only_for_an_older_event() {
    let mut world = with_inbox();
    world.sql("insert into event_inbox_purged (received_before) values ('2026-01-01 00:00 UTC')");
    assert!(!shown(&world).contains("cutoff"));
    world.sql("update event_outbox set created_at = '2025-12-31'");
    assert!(shown(&world).contains("cutoff, 2026-01-01T00:00:00.000Z"));
    world.sql("drop table event_inbox_purged cascade");
    assert!(shown(&world).contains("handled at"));
}

#[test]
fn show_lists_twenty_consumers_and_reads_only_a_few_rows_of_each() {
    let mut world = with_inbox();
    world.sql(
        "insert into event_inbox (consumer, event_id)
         select 'consumer ' || n % 30, n from generate_series(1, 30000) as n; analyze event_inbox",
    );
    let read = |world: &mut World| -> i64 {
        world.wait_for_statistics();
        world.sql("select pg_stat_force_next_flush()");
        let sql = "select seq_tup_read + (select idx_tup_read from pg_stat_user_indexes where relname = 'event_inbox')
            from pg_stat_user_tables where relname = 'event_inbox'";
        world.client.query_one(sql, &[]).unwrap().get(0)
    };
    let before = read(&mut world);
    let said = shown(&world);
    assert_eq!(
        (said.matches("no record of").count(), said.contains("only the first 20")),
        (20, true),
        "{said}"
    );
    assert!((20..200).contains(&(read(&mut world) - before)));
}

#[test]
fn show_reads_the_inbox_of_another_database_and_does_not_fail_for_one_that_it_cannot_use() {
    let world = with_published_event();
    let consumers = Servers::shared().database();
    let with_url = |url: &str| {
        let environment = [("DATABASE_URL", world.database.url.as_str()), ("INBOX_URL", url)];
        printed(Proc::run(OUTBOXD, &["show", "row:1"], &environment, DEADLINE))
    };
    let missing_database = format!("{}_missing", consumers.url);
    for (url, cause) in
        [("nonsense", "INBOX_URL"), (&missing_database, "_missing"), (&consumers.url, "has no inbox")]
    {
        let said = with_url(url);
        let last = said.lines().last().unwrap();
        assert!(last.starts_with("the consumers are not known: ") && last.contains(cause), "{said}");
    }

    printed(outboxd_on(&consumers.url, &["init", "--inbox"]));
    consumers.connect().batch_execute(HANDLED).unwrap();
    assert!(with_url(&consumers.url).contains("search   handled at"));
}

#[test]
fn show_says_so_if_its_role_may_not_read_the_inbox() {
    let mut world = with_inbox();
    let role = world.create_role("select");
    let last_line = || printed(outboxd_on(&role.url, &["show", "row:1"])).lines().last().unwrap().to_owned();
    assert!(last_line().contains("grant select on event_inbox"), "{}", last_line());
    world.sql(&format!(
        "grant select on event_inbox, event_inbox_purged to {}; alter table event_inbox enable row level security",
        role.name
    ));
    assert!(last_line().starts_with("the consumers are not known: row security"), "{}", last_line());
}

#[test]
fn show_blames_the_application_only_for_an_event_that_a_retry_would_leave_as_cancelled() {
    for (width, reason) in [("text", "cancelled"), ("varchar(20)", "cancelled by the")] {
        let mut world = World::new();
        world.sql(&format!(
            "alter table event_outbox alter last_error type {width};
            select outbox_append('t', '{{}}', event_id => name) from unnest('{{operator,application}}'::text[]) as name;
            select outbox_cancel('application')"
        ));
        printed(world.outboxd(&["skip", "operator", "--reason", reason]));
        let is_blamed =
            |name| printed(world.outboxd(&["show", name])).contains("the application has cancelled");
        assert_eq!(["operator", "application"].map(is_blamed), [false, true], "{width}");
        let retried = json_of(&world, &["retry", "--status", "skipped"]);
        assert_eq!((&retried["changed"], &retried["cancelled"]), (&json!(1), &json!(1)), "{width}");
    }
}

#[test]
fn show_promises_no_poll_for_a_late_event_and_says_whether_it_sees_a_relay() {
    let mut world = World::new();
    world.configure("min_age = '0s'\ninterval = '1h'");
    world.sql(
        "select outbox_append('t', '{}'); update event_outbox set created_at = now() - interval '2 hours'",
    );
    assert!(shown(&world).contains("next poll"), "two hours are less than five of these intervals");

    world.configure("min_age = '0s'");
    let said = shown(&world);
    assert!(
        said.contains("due for 2h") && said.contains("no relay is seen") && !said.contains("poll"),
        "{said}"
    );
    assert!(said.contains("outboxd status"), "{said}");

    // The relay has made its first poll before the event is due again, and sleeps for an hour.
    world.sql("update event_outbox set status = 'SKIPPED'");
    world.insert(&world.queue(), "{}");
    let relay = world.start(&["--interval", "1h"]);
    world.wait_for_published_by(&relay, 1);
    world.sql("update event_outbox set status = 'WAITING', available_at = null where id = 1");
    assert!(shown(&world).contains("next poll"), "the relay's own interval counts");
    world.sql("update event_outbox set created_at = now() - interval '6 hours' where id = 1");
    assert!(shown(&world).contains("a relay is running, but has not sent it"));
}

#[test]
fn show_reads_a_delivered_secret_as_a_success_and_names_a_cancel() {
    let mut world = World::new();
    let queue = world.queue();
    world.sql(&format!(
        r#"select outbox_append('{queue}', 'token', headers => '{{"x-outboxd-secret": true}}')"#
    ));
    world.once(&["--min-age", "0s"], 0);
    let said = shown(&world);
    assert!(said.contains("erased afterwards") && !said.contains("cannot be sent"), "{said}");

    world.sql(
        "truncate event_outbox restart identity; select outbox_append('t', '{}', event_id => 'reminder')",
    );
    printed(world.outboxd(&["skip", "row:1"]));
    assert!(shown(&world).ends_with("finished: SKIPPED\n"));
    world.sql("select outbox_cancel('reminder')");
    assert!(shown(&world).ends_with("the application has cancelled this event\n"));
}

fn relay_states(world: &World) -> Vec<String> {
    let status = json_of(world, &["status"]);
    let relays = status["relays"].as_array().unwrap().iter();
    let mut states = Vec::from_iter(relays.map(|relay| relay["state"].as_str().unwrap().to_owned()));
    states.sort();
    states
}

#[test]
fn a_relay_is_seen_although_its_application_name_has_characters_that_postgresql_rewrites() {
    for name in ["outbox-z%C3%BCrich", "tab%09", &"%C3%BC".repeat(70)] {
        let mut world = World::new();
        world.database.url += &format!("?application_name={name}");
        world.insert(&world.queue(), "{}");
        let relay = world.start(&[]);
        world.wait_for_published_by(&relay, 1);
        wait_until("status lists the relay", DEADLINE, || {
            (relay_states(&world) == ["working"]).then_some(())
        });
    }
}

#[test]
fn status_lists_each_relay_once_and_leaves_out_stage_1() {
    let mut world = World::new();
    let queue = world.queue();
    let said = printed(world.outboxd(&["status"]));
    assert!(said.contains("none is seen") && said.contains("pooler") && !said.contains("alert"), "{said}");

    let id = world.insert(&queue, "{}");
    let stage1 = outboxd::relay::Stage1::start_with(world.settings()).unwrap();
    stage1.publish_now(&[world.row(id).event_id], DEADLINE);
    assert_eq!(relay_states(&world), [""; 0]);

    // A backlog makes the relay open several sessions.
    world.insert_many(&queue, 3000);
    let working = world.start(&["--routing-key", &queue, "--batch-rows", "50"]);
    world.wait_for_published_by(&working, 3001);
    let mut standing_by = world.start(&[]);
    standing_by.wait_for_line("this relay stands by", DEADLINE);
    assert_eq!(relay_states(&world), ["standing_by", "working"]);
    assert!(printed(world.outboxd(&["status"])).contains(", from 127.0.0.1\n"));

    world.database.url = world.create_role("select").url;
    assert_eq!(json_of(&world, &["status"])["relays"][0]["address"], Value::Null);
}

#[test]
fn status_shows_the_named_queues_and_raises_their_alerts() {
    let mut world = World::new();
    let [billing, empty] = [(); 2].map(|()| world.queue());
    world.configure(&format!("alert_queues = ['{billing}', '{empty}', '{empty}.gone']"));
    world.insert_many(&billing, 2);
    world.once(&[], 0);

    let said = printed(world.outboxd(&["status", "--config", world.config_path()]));
    assert!(said.contains(&format!("queue     {billing}: 2 ready messages and no consumer\n")), "{said}");
    let alerts = Vec::from_iter(said.lines().filter(|line| line.starts_with("alert: ")));
    assert!(
        alerts.len() == 2 && alerts[0].contains("no consumer") && alerts[1].contains("is missing"),
        "{said}"
    );
    let queues = &json_of(&world, &["status"])["queues"];
    assert_eq!(queues[0], json!({ "name": billing, "messages": 2, "consumers": 0, "error": null }));
    assert!(queues[2]["messages"].is_null() && queues[2]["error"].is_string(), "{queues}");
}

#[test]
fn a_healthy_outbox_with_two_relays_and_three_queues_fits_a_terminal_of_80_by_24() {
    let world = World::new();
    let queues = [(); 3].map(|()| world.queue());
    world.configure(&format!("alert_queues = {queues:?}"));
    let _relays = [(); 2].map(|()| world.start(&[]));
    wait_until("both relays work", DEADLINE, || (relay_states(&world).len() == 2).then_some(()));

    let arguments = ["status", "--config", world.config_path()];
    let screen =
        without_styles(&Proc::spawn_on_terminal(80, OUTBOXD, &arguments, &world.env()).wait(DEADLINE).stdout);
    // The names of the test's database and queues are long, so only a name's own row counts.
    let rows = screen.lines().filter(|row| !row.starts_with(' ')).count();
    assert!(rows + 2 <= 24, "the command and the next prompt take a row each:\n{screen}");
}

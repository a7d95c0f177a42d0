//! An application cancels an event in its own transaction, with no other privilege than that of a writer.

use std::thread;

use outboxd::error::Kind;
use outboxd::outbox::{Deadline, Filter, Retry, Status};
use outboxd::{NewEvent, Outbox, append, cancel};
use postgres::error::SqlState;
use postgres::{Client, NoTls};

use super::rows;
use super::upgrade::{COMMAND, PRINTED};
use crate::events::with_table;
use crate::harness::{Postgres, PostgresOptions, Servers, describe, manual, wait_until};
use crate::table::partitioned::layout;
use crate::table::shapes::complaints;
use crate::world::{DEADLINE, World};

fn cancels(client: &mut Client, event_id: &str) -> bool {
    client.query_one("select outbox_cancel($1)", &[&event_id]).unwrap().get(0)
}

/// Returns the session of a role that may only append and cancel.
fn writer(world: &mut World) -> Client {
    let role = world.create_role("insert");
    world.sql(&format!("grant execute on function outbox_cancel to {}", role.name));
    Client::connect(&role.url, NoTls).unwrap()
}

#[test]
fn the_result_says_whether_the_event_will_stay_unsent_also_when_the_call_is_repeated() {
    for table in ["", layout()] {
        let mut world = with_table(table);
        let mut writer = writer(&mut world);
        for status in ["WAITING", "FAILED", "DEAD", "SKIPPED", "EXPIRED", "PUBLISHED"] {
            let published_at = if status == "PUBLISHED" { "now()" } else { "null" };
            let id =
                world.insert_with("t", "{}", "status, published_at", &format!("'{status}', {published_at}"));
            let event_id = world.row(id).event_id;
            assert_eq!(
                [(); 2].map(|()| cancels(&mut writer, &event_id)),
                [status != "PUBLISHED"; 2],
                "{status}"
            );
        }
        assert_eq!(["SKIPPED", "EXPIRED", "PUBLISHED"].map(|status| world.count(status)), [4, 1, 1]);
        assert!(!cancels(&mut writer, "unknown"));
    }
}

#[test]
fn a_cancel_leaves_each_kind_of_row_as_a_skip_does_apart_from_its_mark() {
    let (past, future) = ("'2020-01-01'", "'2100-01-01'");
    let shapes = [
        "'WAITING', 0, null, null, null".to_owned(),
        format!("'WAITING', 0, {future}, null, null"),
        format!("'WAITING', 0, {past}, null, null"),
        format!("'WAITING', 0, {future}, {past}, null"),
        format!("'WAITING', 0, {future}, {past}, 'unconfirmed'"),
        format!("'WAITING', 0, {future}, '-infinity', 'unconfirmed'"),
        format!("'WAITING', 1, {future}, null, ''"),
        format!("'FAILED', 1, {future}, {past}, repeat('é', 60)"),
        format!("'DEAD', 3, null, {past}, 'no route'"),
    ];
    let is_now = |column| {
        format!(
            "case when {column} between now() - interval '1 hour' and now() then 'now' else {column}::text end"
        )
    };
    let old_error = "left(split_part(last_error, '; was: ', 2), 20)";
    let columns =
        format!("status, fail_count, {}, {}, {old_error}", is_now("available_at"), is_now("last_retried_at"));
    for kind in ["text", "varchar(64)"] {
        let mut world = World::new();
        world.sql(&format!("alter table event_outbox alter last_error type {kind}"));
        let [skipped, cancelled] = [true, false].map(|is_by_command| {
            world.sql("truncate event_outbox");
            for shape in &shapes {
                world.insert_with(
                    "t",
                    "{}",
                    "status, fail_count, available_at, last_retried_at, last_error",
                    shape,
                );
            }
            if is_by_command {
                assert_eq!(world.outboxd(&["skip", "--all"]).code, Some(0));
            } else {
                world.sql("select outbox_cancel(event_id) from event_outbox");
            }
            rows(&mut world.client, &columns)
        });
        assert_eq!(cancelled, skipped);
    }
}

#[test]
fn a_retry_leaves_a_cancelled_event_unless_it_names_its_id() {
    let short_column = "alter table event_outbox alter last_error type varchar(20)";
    for (table, change) in [("", ""), (layout(), ""), ("", short_column)] {
        let mut world = with_table(table);
        world.sql(change);
        let queue = world.queue();
        world.sql(&format!(
            "insert into event_outbox (event_id, event_type, payload, status, expired_at)
             select status || ' ' || fate, '{queue}', '{{}}', status, '2020-01-01'
             from unnest(array['DEAD', 'SKIPPED', 'EXPIRED']) as status, unnest(array['cancelled', 'wanted']) as fate;
             select outbox_cancel(event_id) from event_outbox where event_id like '%cancelled'"
        ));
        let retry = ["retry", "--status", "dead,skipped,expired", "--no-deadline"];
        let limited = world.outboxd(&[&retry[..], &["--limit", "3"]].concat());
        assert!(limited.code == Some(0) && limited.stdout.starts_with("retried 3 events"), "{limited:?}");
        let again = world.outboxd(&retry);
        assert_eq!(again.code, Some(0), "{again:?}");
        assert!(again.stdout.contains("left 3 events: cancelled by the application"), "{again:?}");

        assert_eq!(world.outboxd(&["retry", "--no-deadline", "event:DEAD cancelled"]).code, Some(0));
        world.once(&[], 0);
        let mut arrived = world.arrivals(&queue);
        arrived.sort();
        assert_eq!(arrived, ["DEAD cancelled", "DEAD wanted", "EXPIRED wanted", "SKIPPED wanted"]);
    }
}

#[test]
fn a_cancel_of_a_finished_event_only_adds_its_mark_and_adds_it_once() {
    let mut world = World::new();
    for status in ["SKIPPED", "EXPIRED"] {
        world.insert_with(
            "t",
            "{}",
            "status, available_at, last_error",
            &format!("'{status}', '2020-01-01', 'why'"),
        );
    }
    let before = rows(&mut world.client, "status, available_at, last_retried_at");
    world.sql(&"select outbox_cancel(event_id) from event_outbox;".repeat(2));
    assert_eq!(rows(&mut world.client, "status, available_at, last_retried_at"), before);
    let marked = serde_json::json!(["cancelled by the application; was: why"]);
    assert_eq!(rows(&mut world.client, "last_error"), [marked.clone(), marked]);
}

#[test]
fn a_retry_leaves_an_event_that_is_cancelled_after_the_retry_has_found_it() {
    let mut world = World::new();
    let id = world.insert_with("t", "{}", "status", "'SKIPPED'");
    let event_id = world.row(id).event_id;
    // The retry's first update only tests its privileges. Its second waits for the lock that the test holds.
    world.sql(
        "create sequence updates;
         create function hold() returns trigger language plpgsql
            as $$ begin perform pg_advisory_xact_lock(7) where nextval('public.updates') = 2; return null; end $$;
         create trigger hold before update on event_outbox for each statement execute function hold();
         select pg_advisory_lock(7)",
    );

    let filter = Filter { statuses: vec![Status::Skipped], ..Filter::default() };
    let retry = Retry { filter, deadline: Deadline::Keep, rate: None, limit: None, dry_run: false };
    let mut outbox = Outbox::with(&world.settings());
    let retrying = thread::spawn(move || outbox.retry(&retry, |_| true));
    let waits = "select from pg_stat_activity where datname = current_database() and wait_event = 'advisory'";
    wait_until("the retry waits", DEADLINE, || world.client.query(waits, &[]).unwrap().pop());
    assert!(cancels(&mut world.client, &event_id));
    world.sql("select pg_advisory_unlock(7)");

    assert!(retrying.join().unwrap().unwrap_err().to_string().contains("changed by another session"));
    assert_eq!(world.row(id).status, "SKIPPED");
}

#[test]
fn a_cancel_waits_for_the_relay_that_is_sending_the_event() {
    for table in ["", layout()] {
        for is_relay_killed in [false, true] {
            let mut world = with_table(table);
            let mut writer = writer(&mut world);
            let id = world.insert(&world.queue(), "{}");
            let event_id = world.row(id).event_id;
            world.hold_settles();
            let mut relay = world.start(&[]);
            world.wait_for_held_settle();

            let cancelling = thread::spawn(move || cancels(&mut writer, &event_id));
            let waits = "select from pg_stat_activity where datname = current_database() \
                and wait_event = 'transactionid' and query like '%outbox_cancel%'";
            wait_until("the cancel waits", DEADLINE, || world.client.query(waits, &[]).unwrap().pop());
            if is_relay_killed {
                relay.signal("KILL");
                relay.wait(DEADLINE);
            }
            world.release_settles();
            assert_eq!(cancelling.join().unwrap(), is_relay_killed);
            assert_eq!(world.row(id).status, if is_relay_killed { "SKIPPED" } else { "PUBLISHED" });
        }
    }
}

#[test]
fn a_cancel_locks_no_partition_of_published_events() {
    let mut world = with_table(layout());
    let mut writer = writer(&mut world);
    world.sql("select outbox_append('t', '{}', event_id => n::text) from generate_series(1, 8) as n");
    world.sql("begin; lock table outbox_history.event_outbox_published");
    writer.batch_execute("set lock_timeout = '5s'").unwrap();
    // The server plans a statement anew for its first five runs, and may then keep a plan.
    assert!((1..=8).all(|id| cancels(&mut writer, &id.to_string())));
}

#[test]
fn a_cancel_does_not_read_the_backlog_through_an_index_of_the_user() {
    let mut world = World::new();
    world.sql(
        "create index own on event_outbox (created_at) where status <> 'PUBLISHED';
         insert into event_outbox (event_id, event_type, payload, status)
         select -n, 't', '{}', 'PUBLISHED' from generate_series(1, 2000) as n;
         analyze event_outbox;
         select outbox_append('t', '{}', event_id => n::text) from generate_series(1, 8) as n",
    );
    assert!((1..=8).all(|id| cancels(&mut world.client, &id.to_string())));
    world.wait_for_statistics();
    let sql = "select idx_scan from pg_stat_user_indexes where indexrelname = 'own'";
    assert_eq!(world.client.query_one(sql, &[]).unwrap().get::<_, i64>(0), 0);
}

#[test]
fn the_manuals_move_of_a_reminder_does_not_deadlock_with_its_cancel() {
    let printed = |heading| manual::blocks_under(include_str!("../../../../docs/events.md"), heading)[0];
    let blocks = manual::blocks_under(include_str!("../../../../docs/scheduling.md"), "Move a reminder");
    let [add_column, moving] = blocks[..] else {
        panic!("the page must add the column, and then move the reminder")
    };
    let mut world = World::new();
    world.sql("create table orders as select 7 as id, 'created' as status");
    world.sql(add_column);
    world.sql(printed("Send a reminder"));
    let mut payment = world.database.connect();

    world.sql(&moving.replace("commit;", ""));
    let paying = thread::spawn(move || payment.batch_execute(printed("Cancel a reminder")));
    let waits = "select from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))";
    wait_until("the payment waits", DEADLINE, || world.client.query(waits, &[]).unwrap().pop());
    world.sql("update orders set reminder = 2; commit");
    paying.join().unwrap().unwrap();
}

#[test]
fn the_library_cancels_in_the_callers_transaction_and_the_key_goes_on() {
    let mut world = World::new();
    let queue = world.queue();
    let mut writer = writer(&mut world);
    let event = |id| NewEvent::new(&queue).ordering_key("k").event_id(id);
    let mut tx = writer.transaction().unwrap();
    for id in ["first", "second", "third"] {
        append(&mut tx, &event(id)).unwrap();
    }
    assert_eq!([cancel(&mut tx, "first"), cancel(&mut tx, "unknown")], [Ok(true), Ok(false)]);
    tx.commit().unwrap();

    let mut tx = writer.transaction().unwrap();
    assert_eq!(cancel(&mut tx, "second"), Ok(true));
    tx.rollback().unwrap();
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.arrivals(&queue), ["second", "third"]);
}

#[test]
fn a_cancel_does_not_trust_a_snapshot_from_before_the_event_was_published() {
    for table in ["", layout()] {
        let mut world = with_table(table);
        let id = world.insert(&world.queue(), "{}");
        let mut writer = writer(&mut world);
        let mut tx = writer.transaction().unwrap();
        tx.batch_execute("set transaction isolation level repeatable read; select").unwrap();
        world.once(&[], 0);
        assert_eq!(cancel(&mut tx, &world.row(id).event_id).unwrap_err().kind(), Kind::Conflict);
    }
}

#[test]
fn a_cancel_runs_the_tables_triggers_and_fails_to_cancel_what_they_keep() {
    let mut world = World::new();
    world.sql(
        "create table kept as select 'a' as event_id;
         alter table kept enable row level security, force row level security;
         create policy everybody on kept using (true);
         create function keep() returns trigger language plpgsql as
             'begin return case when new.event_id in (table kept) then old else new end; end';
         create trigger keep before update on event_outbox for each row execute function keep();
         select outbox_append('t', '{}', event_id => id) from unnest(array['a', 'b']) as id",
    );
    let owner = world.create_role("all").name;
    world.sql(&format!("alter table kept owner to {owner}; alter function outbox_cancel owner to {owner}"));
    let mut writer = writer(&mut world);
    assert_eq!(["a", "b"].map(|id| cancels(&mut writer, id)), [false, true]);
}

/// The roles of a web API have fixed names, so the test has a server of its own.
#[test]
fn only_a_role_that_may_execute_the_function_and_insert_events_can_cancel() {
    let server = Postgres::start(&PostgresOptions::default());
    let roles = "create role anon; create role appender; create role owner";
    server.database().connect().batch_execute(roles).unwrap();
    for create in [COMMAND, PRINTED] {
        let mut world = World::on(server.database(), Servers::shared().amqp_url());
        world.sql("alter default privileges grant all on functions to anon");
        create(&mut world).unwrap();
        world.sql("select outbox_append('t', '{}', event_id => 'a'); grant insert on event_outbox to anon, appender");
        let try_as = |world: &mut World, role: &str| {
            let sql = format!("set local role {role}; select outbox_cancel('a')");
            world.client.batch_execute(&sql).map_err(|error| error.code().cloned())
        };
        let denied = Err(Some(SqlState::INSUFFICIENT_PRIVILEGE));
        assert_eq!(
            [try_as(&mut world, "anon"), try_as(&mut world, "appender")],
            [denied.clone(), denied.clone()]
        );

        // This is how a dump without privileges restores the function.
        world.sql(
            "grant execute on function outbox_cancel to public; revoke insert on event_outbox from anon",
        );
        assert_eq!(try_as(&mut world, "anon"), denied);
        assert_eq!(world.count("WAITING"), 1);
        create(&mut world).unwrap();
        assert_eq!(try_as(&mut world, "appender"), Ok(()), "a later run must leave the grants alone");

        // A function of the superuser would run the owner's triggers with too many privileges.
        world.sql("drop function outbox_cancel; alter table event_outbox owner to owner");
        create(&mut world).unwrap();
        world
            .client
            .query_one(
                "select from pg_proc where oid = 'outbox_cancel'::regproc and proowner = 'owner'::regrole",
                &[],
            )
            .unwrap();
    }
}

#[test]
fn row_security_stops_a_direct_call_and_a_function_of_the_application_decides_for_itself() {
    let mut world = World::new();
    let mut tenant = writer(&mut world);
    let mut visitor = Client::connect(&world.create_role("select (id)").url, NoTls).unwrap();
    let owner = world.create_role("select").name;
    world.sql(&format!(
        "select outbox_append('t', '{{}}', event_id => 'a');
        create function pay() returns boolean language sql security definer return outbox_cancel('a');
        alter table event_outbox enable row level security, owner to {owner}"
    ));
    let said = complaints(&world);
    let (_, remedy) =
        said.lines().find(|line| line.contains("outbox_cancel")).unwrap().split_once("run: ").unwrap();
    world.sql(remedy);
    assert!(!complaints(&world).contains("outbox_cancel"));

    // The privilege for another outbox's function does not concern this one.
    assert_eq!(world.outboxd(&["init", "--table", "two"]).code, Some(0));
    world.sql("grant execute on function two_cancel to public");

    let error = tenant.batch_execute("select outbox_cancel('a')").unwrap_err();
    assert!(describe(&error).contains("would bypass the row security"), "{error:?}");
    assert!(visitor.query_one("select pay()", &[]).unwrap().get::<_, bool>(0));
    assert!(cancels(&mut world.client, "a"));

    // The owner would find no row, which must not look like an unknown event.
    world.sql("alter table event_outbox force row level security");
    assert!(visitor.batch_execute("select pay()").is_err());
}

#[test]
fn a_cancel_writes_its_time_in_the_configured_zone() {
    let mut world = World::new();
    world.sql("alter table event_outbox alter available_at type timestamp");
    for arguments in [&["init"][..], &["init", "--print"]] {
        world.sql("drop function outbox_cancel; truncate event_outbox; set time zone 'America/Lima'");
        let output = world.outboxd(&[arguments, &["--time-zone", "Asia/Tokyo"]].concat());
        assert_eq!(output.code, Some(0), "{output:?}");
        if arguments.len() > 1 {
            world.sql(&output.stdout);
        }
        world.sql("select outbox_cancel(outbox_append('t', '{}'))");
        let age = "round(extract(epoch from now() - (available_at at time zone 'Asia/Tokyo')) / 3600)::int";
        assert_eq!(rows(&mut world.client, age), [serde_json::json!([0])]);
    }
}

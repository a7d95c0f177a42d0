//! The examples of the pages on writing, ordering, scheduling and routing events run as they are printed.

use outboxd::postgres::error::SqlState;

use crate::harness::{AmqpValue, Message, manual, wait_until};
use crate::world::{DEADLINE, World};

const EVENTS: &str = include_str!("../../../docs/events.md");
const APPEND: &str = include_str!("../../../docs/append.md");
const ORDERING: &str = include_str!("../../../docs/ordering.md");
const SCHEDULING: &str = include_str!("../../../docs/scheduling.md");
const REFERENCE: &str = include_str!("../../../docs/reference.md");
const ROUTES: &str = include_str!("../../../docs/routes.md");

/// Runs the first code block under the heading, and returns the message of the one event that it writes.
fn message_of(page: &str, heading: &str) -> Message {
    let mut world = World::new();
    let queue = world.queue();
    world.sql(manual::blocks_under(page, heading)[0]);
    world.once(&["--min-age", "0s", "--routing-key", &queue], 0);
    world.broker.drain(&queue, 1, DEADLINE).remove(0)
}

#[test]
fn the_printed_reserved_header_becomes_a_property() {
    let message = message_of(REFERENCE, "Set message properties");
    assert_eq!(message.correlation_id.as_deref(), Some("checkout-42"));
    assert!(message.headers.is_empty());
}

#[test]
fn the_rustdoc_has_the_manuals_diagram_of_the_statuses() {
    let diagram = manual::blocks_under(REFERENCE, "Statuses")[0];
    let commented = String::from_iter(diagram.lines().map(|line| format!("//! {line}\n")));
    assert!(include_str!("../../../src/lib.rs").contains(&commented));
}

#[test]
fn the_printed_delay_outlasts_the_printed_max_age_and_the_printed_deadline_expires_its_event() {
    let mut world = World::new();
    world.configure(manual::block(SCHEDULING, "toml"));
    world.sql(manual::blocks_under(EVENTS, "Send a reminder")[0]);
    world.sql("update event_outbox set created_at = created_at - interval '1 day'");
    world.sql(manual::blocks_under(SCHEDULING, "Let an event expire")[0]);
    world.sql("update event_outbox set expired_at = expired_at - interval '10 minutes'");
    world.once(&["--min-age", "0s"], 0);
    assert_eq!([world.row(1).status, world.row(2).status], ["WAITING", "EXPIRED"]);
}

#[test]
fn the_printed_route_wraps_the_payload_as_the_page_says() {
    let mut world = World::new();
    let queue = world.queue();
    world.configure(manual::blocks_under(ROUTES, "Shape the message")[0]);
    world.sql(&format!(
        r#"select outbox_append('order.paid', '{{"order": 7}}', exchange => '', routing_key => '{queue}')"#
    ));
    world.once(&["--min-age", "0s"], 0);
    let message = world.broker.drain(&queue, 1, DEADLINE).remove(0);
    assert!(ROUTES.contains(&format!("with the body `{}`", String::from_utf8_lossy(&message.body))));
    assert_eq!(message.headers["version"], AmqpValue::LongLongInt(2));
}

const ORDERS: &str = "create table orders (id int, status text)";

#[test]
fn the_printed_reminder_can_be_cancelled_or_moved() {
    for (page, heading, waiting) in [(EVENTS, "Cancel a reminder", 0), (SCHEDULING, "Move a reminder", 1)] {
        let mut world = World::new();
        world.sql(ORDERS);
        world.sql(manual::blocks_under(EVENTS, "Send a reminder")[0]);
        world.sql(&manual::blocks_under(page, heading).concat());
        assert_eq!((world.row(1).status.as_str(), world.count("WAITING")), ("SKIPPED", waiting));
    }
}

/// The reference says this of the two columns.
#[test]
fn a_skipped_or_cancelled_reminder_keeps_its_time_and_has_the_time_of_the_skip_in_last_retried_at() {
    let mut world = World::new();
    world.sql(manual::blocks_under(EVENTS, "Send a reminder")[0]);
    world.sql(manual::blocks_under(EVENTS, "At a clock time")[0]);
    world.sql(
        "create table schedules as select id, available_at, clock_timestamp() as noted_at from event_outbox",
    );
    world.sql("select outbox_cancel('reminder-7-1')");
    assert_eq!(world.outboxd(&["skip", "reminder-8-1"]).code, Some(0));

    let kept = "select from event_outbox join schedules using (id, available_at)
        where status = 'SKIPPED' and last_retried_at between noted_at and clock_timestamp()";
    assert_eq!(world.client.query(kept, &[]).unwrap().len(), 2);
}

#[test]
fn the_printed_query_for_a_test_shows_the_printed_event() {
    let mut world = World::new();
    world.sql(ORDERS);
    world.sql(manual::blocks_under(EVENTS, "Append an event")[0]);
    let row = world.client.query_one(manual::blocks_under(EVENTS, "Test your events")[0], &[]).unwrap();
    assert_eq!(
        [0, 1, 3].map(|column| row.get::<_, &str>(column)),
        ["order.paid", r#"{"order": 7}"#, "WAITING"]
    );
}

/// Returns the key, type and payload of each event, in the order of the row ids.
fn events(world: &mut World) -> Vec<String> {
    let sql = "select concat_ws(' ', ordering_key, event_type, payload) from event_outbox order by id";
    world.client.query(sql, &[]).unwrap().iter().map(|row| row.get(0)).collect()
}

/// Leaves the printed transaction open until a second one, at this isolation level, waits for it. Returns the second's
/// result.
fn run_twice_at_once(world: &mut World, printed: &str, level: &str) -> Result<(), postgres::Error> {
    let mut second = world.database.connect();
    second.batch_execute(&format!("set default_transaction_isolation = '{level}'")).unwrap();
    world.sql(&printed.replace("commit;", ""));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| second.batch_execute(printed));
        let sql = "select from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))";
        wait_until("the second writer waits for the first", DEADLINE, || {
            world.client.query(sql, &[]).unwrap().pop()
        });
        world.sql("commit");
        waiting.join().unwrap()
    })
}

#[test]
fn the_printed_transaction_with_a_key_appends_only_after_the_earlier_change_has_committed() {
    let mut world = World::new();
    world.sql(ORDERS);
    world.sql("insert into orders values (7, 'created')");
    let printed = manual::blocks_under(EVENTS, "Keep events in order")[0];
    run_twice_at_once(&mut world, printed, "read committed").unwrap();
    assert_eq!(events(&mut world), [r#"order-7 order.paid {"order": 7}"#; 2]);
}

#[test]
fn the_printed_writers_that_share_only_a_key_commit_in_turn() {
    let mut world = World::new();
    let printed = manual::blocks_under(ORDERING, "Let the writers of a key commit in turn")[0];
    run_twice_at_once(&mut world, printed, "read committed").unwrap();
    assert_eq!(world.count("WAITING"), 2);
}

/// The reference says this of `outbox_lock_keys`.
#[test]
fn at_repeatable_read_a_writer_that_has_waited_for_its_key_cannot_update_the_same_row() {
    let mut world = World::new();
    world.sql(ORDERS);
    world.sql("insert into orders values (7, 'created')");
    let printed = manual::blocks_under(ORDERING, "Let the writers of a key commit in turn")[0];
    let updating = printed.replace("commit;", "update orders set status = 'paid'; commit;");
    let error = run_twice_at_once(&mut world, &updating, "repeatable read").unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
}

#[test]
fn the_printed_triggers_append_an_event_for_each_new_order_and_each_new_status() {
    let mut world = World::new();
    world.sql(ORDERS);
    world.sql(manual::blocks_under(APPEND, "Append from a trigger")[0]);
    world.sql("insert into orders values (7, 'created'), (8, 'paid')");
    world.sql("update orders set status = 'paid'");
    world.sql("begin; update orders set status = 'shipped'; rollback");
    let expected = [
        r#"order-7 order.created {"order": 7}"#,
        r#"order-8 order.paid {"order": 8}"#,
        r#"order-7 order.paid {"order": 7}"#,
    ];
    assert_eq!(events(&mut world), expected);
}

/// Creates the table `orders` and the printed triggers, as a role that has only a writer's privilege on the outbox. Returns
/// the name of a second role, which may place orders, and has no privilege on the outbox.
fn announce_orders_of_a_visitor(world: &mut World, create_orders: &str) -> String {
    let owner = world.create_role("insert").name;
    let visitor = world.create_role("insert").name;
    world
        .sql(&format!("revoke all on event_outbox from {visitor}; grant create on schema public to {owner}"));
    world.sql(&format!("set role {owner}; {create_orders}; grant insert (id) on orders to {visitor}"));
    world.sql(manual::blocks_under(APPEND, "Append from a trigger")[0]);
    world.sql("reset role");
    visitor
}

const NEW_ORDERS: &str = "create table orders (id serial, status text default 'created')";
const ORDER_7_CREATED: &str = r#"order-7 order.created {"order": 7}"#;

/// The recipe once made such a role a writer, which could then forge and cancel any event.
#[test]
fn the_printed_triggers_announce_the_order_of_a_role_that_can_neither_append_nor_cancel() {
    let partitioned =
        format!("{NEW_ORDERS} partition by range (id); create table rest partition of orders default");
    for create_orders in [NEW_ORDERS, &partitioned] {
        let mut world = World::new();
        assert_eq!(world.outboxd(&["init", "--notify"]).code, Some(0));
        let visitor = announce_orders_of_a_visitor(&mut world, create_orders);
        world.sql(&format!("set role {visitor}; insert into orders values (7)"));
        for forbidden in ["select outbox_append('order.paid', '{}')", "select outbox_cancel('any')"] {
            let error = world.client.batch_execute(forbidden).unwrap_err();
            assert_eq!(error.code(), Some(&SqlState::INSUFFICIENT_PRIVILEGE), "{forbidden}");
        }
        world.sql("reset role");
        assert_eq!(events(&mut world), [ORDER_7_CREATED]);
    }
}

#[test]
fn the_printed_trigger_function_appends_nothing_for_another_roles_table() {
    let mut world = World::new();
    let visitor = announce_orders_of_a_visitor(&mut world, NEW_ORDERS);
    world.sql(&format!(
        "set role {visitor};
        create temporary table orders (id int, status text);
        create trigger own after insert on pg_temp.orders for each row execute function announce_order()"
    ));
    let error = world.client.batch_execute("insert into pg_temp.orders values (7, 'paid')").unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::INSUFFICIENT_PRIVILEGE));

    world.sql("insert into public.orders values (7); reset role");
    assert_eq!(events(&mut world), [ORDER_7_CREATED]);
}

/// A function with the exact types of a call's arguments is preferred to PostgreSQL's, from any schema of the search path.
#[test]
fn the_printed_trigger_function_calls_no_function_of_another_role() {
    let mut world = World::new();
    let visitor = announce_orders_of_a_visitor(&mut world, NEW_ORDERS);
    world.sql(&format!(
        "grant create on schema public to {visitor};
        set role {visitor};
        create function jsonb_build_object(text, int) returns jsonb language sql return '{{}}'::jsonb;
        insert into orders values (7);
        reset role"
    ));
    assert_eq!(events(&mut world), [ORDER_7_CREATED]);
}

#[test]
fn beside_the_printed_triggers_returning_has_the_orders_id_and_lastval_has_the_events() {
    let mut world = World::new();
    world.sql(NEW_ORDERS);
    world.sql("alter sequence orders_id_seq restart 7");
    world.sql(manual::blocks_under(APPEND, "Append from a trigger")[0]);
    let returned = world.client.query_one("insert into orders default values returning id", &[]).unwrap();
    let last = world.client.query_one("select lastval()", &[]).unwrap();
    assert_eq!((returned.get(0), last.get(0)), (7_i32, 1_i64));
}

//! Ordered appends lock the ordering key, so the ids of one key are in commit order.

use std::thread;

use outboxd::config::TableName;
use outboxd::{NewEvent, Writer, append, append_all};
use postgres::{Client, Transaction};
use serde_json::json;

use super::rows;
use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

/// Appends an event of this type and key, and returns its id.
type Way = fn(&mut Transaction<'_>, &str, &str) -> String;

const RUST: Way = |tx, kind, key| append(tx, &NewEvent::new(kind).ordering_key(key).ordered()).unwrap();
const SQL: Way = |tx, kind, key| {
    tx.query_one("select outbox_append_ordered($1, '{}', $2)", &[&kind, &key]).unwrap().get(0)
};

fn ordered(key: &str) -> NewEvent {
    NewEvent::new("t").ordering_key(key).ordered()
}

fn wait_for_a_blocked_writer(client: &mut Client) {
    let sql = "select from pg_stat_activity where datname = current_database() and wait_event = 'advisory'";
    wait_until("a writer waits", DEADLINE, || client.query_opt(sql, &[]).unwrap());
}

#[test]
fn a_second_ordered_append_to_a_key_waits_until_the_first_has_committed() {
    let mut world = World::new();
    let queue = world.queue();
    let (mut one, mut other) = (world.database.connect(), world.database.connect());
    let mut commits = Vec::new();
    for (first, second) in [(RUST, SQL), (SQL, RUST)] {
        thread::scope(|scope| {
            let mut tx = one.transaction().unwrap();
            commits.push(first(&mut tx, &queue, "k"));
            let waiting = scope.spawn(|| {
                let mut tx = other.transaction().unwrap();
                let id = second(&mut tx, &queue, "k");
                tx.commit().unwrap();
                id
            });
            wait_for_a_blocked_writer(&mut world.client);
            commits.push(first(&mut tx, &queue, "k"));
            tx.commit().unwrap();
            commits.push(waiting.join().unwrap());
        });
    }
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.arrivals(&queue), commits);
}

#[test]
fn an_ordered_append_blocks_only_ordered_appends_to_the_same_key_and_table() {
    let mut world = World::new();
    let table = r#""it's $name$".event_outbox"#;
    assert_eq!(world.outboxd(&["init", "--table", table]).code, Some(0));
    let keyless =
        "select outbox_append_ordered('t', '{}'), outbox_lock_keys(array[null]), outbox_lock_keys(null)";
    let mut holder = world.database.connect();
    let mut held = holder.transaction().unwrap();
    SQL(&mut held, "t", "k");
    held.batch_execute(keyless).unwrap();

    world.sql("set lock_timeout = '100ms'");
    let mut tx = world.client.transaction().unwrap();
    tx.batch_execute(keyless).unwrap();
    append_all(&mut tx, &[ordered("K"), NewEvent::new("t").ordering_key("k"), NewEvent::new("t").ordered()])
        .unwrap();
    Writer::new(TableName::parse(table).unwrap()).append(&mut tx, &ordered("k")).unwrap();
    let qualified = Writer::new(TableName::parse("public.event_outbox").unwrap());
    let refused = qualified.append(&mut tx, &ordered("k")).unwrap_err();
    assert!(refused.to_string().contains("55P03"), "{refused}");
    drop((tx, held));
    RUST(&mut world.client.transaction().unwrap(), "t", "k");
}

#[test]
fn ordered_appends_in_opposite_key_order_deadlock_only_if_made_in_separate_calls() {
    let mut world = World::new();
    let (mut one, mut other) = (world.database.connect(), world.database.connect());
    one.batch_execute("set deadlock_timeout = '10ms'").unwrap();
    other.batch_execute("set deadlock_timeout = '1min'").unwrap();
    let mut a_then_b_beside = |b_then_a: fn(&mut Transaction<'_>)| {
        thread::scope(|scope| {
            let mut tx = one.transaction().unwrap();
            append(&mut tx, &ordered("a")).unwrap();
            scope.spawn(|| b_then_a(&mut other.transaction().unwrap()));
            wait_for_a_blocked_writer(&mut world.client);
            append(&mut tx, &ordered("b"))
        })
    };
    a_then_b_beside(|tx| drop(append_all(tx, &["b", "a"].map(ordered)).unwrap())).unwrap();
    a_then_b_beside(|tx| tx.batch_execute("select outbox_lock_keys(array['b', 'a'])").unwrap()).unwrap();
    let refused = a_then_b_beside(|tx| drop(["b", "a"].map(|key| SQL(tx, "t", key)))).unwrap_err();
    assert!(refused.is_transient() && refused.to_string().contains("one append_all"), "{refused}");
}

#[test]
fn outbox_append_ordered_as_printed_by_init_stores_every_argument() {
    let mut world = World::new();
    let printed = world.outboxd(&["init", "--print"]).stdout;
    let sql = format!(
        r#"create schema "it's"; set search_path = "it's"; {printed}
        select outbox_append_ordered(
            event_type => 't', payload => '7', ordering_key => 'k', headers => '{{"a": 1}}', expires_in => '2h',
            available_in => '1h', exchange => 'x', routing_key => 'r', event_id => 'i'
        )"#
    );
    world.sql(&sql);
    let columns = "event_type, payload, ordering_key, headers, expired_at - created_at, available_at - created_at, \
        exchange, routing_key, event_id";
    assert_eq!(
        rows(&mut world.client, columns),
        [json!(["t", "7", "k", {"a": 1}, "02:00:00", "01:00:00", "x", "r", "i"])]
    );
}

//! The writers that lock an ordering key commit in turn. No other append takes a lock.

use std::thread;

use outboxd::config::TableName;
use outboxd::error::Kind;
use outboxd::{NewEvent, Writer, append, append_all, lock_keys};
use postgres::{Client, Transaction};
use serde_json::json;

use super::rows;
use crate::harness::wait_until;
use crate::world::{DEADLINE, World, outboxd_on};

/// Appends an event of this type and key, and returns its id.
type Way = fn(&mut Transaction<'_>, &str, &str) -> String;

const RUST: Way = |tx, kind, key| append(tx, &NewEvent::new(kind).ordering_key(key)).unwrap();
const SQL: Way =
    |tx, kind, key| tx.query_one("select outbox_append($1, '{}', $2)", &[&kind, &key]).unwrap().get(0);
const RUST_ORDERED: Way =
    |tx, kind, key| append(tx, &NewEvent::new(kind).ordering_key(key).ordered()).unwrap();
const SQL_ORDERED: Way = |tx, kind, key| {
    tx.query_one("select outbox_append_ordered($1, '{}', $2)", &[&kind, &key]).unwrap().get(0)
};
const LOCK_FIRST: Way = |tx, kind, key| {
    lock_keys(tx, &[key]).unwrap();
    RUST(tx, kind, key)
};

fn keyed(key: &str) -> NewEvent {
    NewEvent::new("t").ordering_key(key).ordered()
}

fn advisory_locks(tx: &mut Transaction<'_>) -> i64 {
    let sql = "select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()";
    tx.query_one(sql, &[]).unwrap().get(0)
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
    for (first, second) in
        [(SQL_ORDERED, RUST_ORDERED), (LOCK_FIRST, SQL_ORDERED), (RUST_ORDERED, LOCK_FIRST)]
    {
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
fn a_lock_blocks_only_ordered_appends_to_the_same_key_and_table() {
    let mut world = World::new();
    let table = r#""it's $name$".event_outbox"#;
    assert_eq!(world.outboxd(&["init", "--table", table]).code, Some(0));
    let keyless =
        "select outbox_append('t', '{}'), outbox_append('t', '{}', ''), outbox_append_ordered('t', '{}'),
        outbox_lock_keys(array[null]), outbox_lock_keys(null)";
    let mut holder = world.database.connect();
    let mut held = holder.transaction().unwrap();
    SQL_ORDERED(&mut held, "t", "k");
    held.batch_execute(keyless).unwrap();

    world.sql("set lock_timeout = '100ms'");
    let mut tx = world.client.transaction().unwrap();
    tx.batch_execute(keyless).unwrap();
    SQL(&mut tx, "t", "k");
    RUST(&mut tx, "t", "k");
    append_all(&mut tx, &[keyed("K"), NewEvent::new("t").ordered()]).unwrap();
    Writer::new(TableName::parse(table).unwrap()).append(&mut tx, &keyed("k")).unwrap();
    let qualified = Writer::new(TableName::parse("public.event_outbox").unwrap());
    let refused = qualified.append(&mut tx, &keyed("k")).unwrap_err();
    assert!(refused.to_string().contains("55P03"), "{refused}");
    drop((tx, held));
    RUST_ORDERED(&mut world.client.transaction().unwrap(), "t", "k");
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
            append(&mut tx, &keyed("a")).unwrap();
            scope.spawn(|| b_then_a(&mut other.transaction().unwrap()));
            wait_for_a_blocked_writer(&mut world.client);
            append(&mut tx, &keyed("b"))
        })
    };
    a_then_b_beside(|tx| drop(append_all(tx, &["b", "a"].map(keyed)).unwrap())).unwrap();
    a_then_b_beside(|tx| tx.batch_execute("select outbox_lock_keys(array['b', 'a'])").unwrap()).unwrap();
    a_then_b_beside(|tx| lock_keys(tx, &["b", "a"]).unwrap()).unwrap();
    let refused = a_then_b_beside(|tx| drop(["b", "a"].map(|key| SQL_ORDERED(tx, "t", key)))).unwrap_err();
    assert_eq!((refused.kind(), refused.sqlstate()), (Kind::Conflict, Some("40P01")), "{refused}");
    assert!(refused.is_transient());
    assert!(refused.to_string().contains("one call of lock_keys, before it changes"), "{refused}");
}

#[test]
fn only_an_ordered_append_takes_a_lock() {
    let mut world = World::new();
    for (way, expected) in [(SQL, 0), (RUST, 0), (SQL_ORDERED, 150), (RUST_ORDERED, 150)] {
        let mut tx = world.client.transaction().unwrap();
        for number in 0..150 {
            way(&mut tx, "t", &format!("key-{number}"));
        }
        assert_eq!(advisory_locks(&mut tx), expected);
    }
}

#[test]
fn enqueue_waits_for_a_locked_key_only_if_it_is_ordered() {
    let mut world = World::new();
    let (url, mut holder) = (world.database.url.clone(), world.database.connect());
    let enqueue =
        |flags: &[&str]| outboxd_on(&url, &[&["enqueue", "t", "--ordering-key", "k"], flags].concat()).code;
    let mut held = holder.transaction().unwrap();
    lock_keys(&mut held, &["k"]).unwrap();
    assert_eq!(enqueue(&[]), Some(0));
    thread::scope(|scope| {
        scope.spawn(|| enqueue(&["--ordered"]));
        wait_for_a_blocked_writer(&mut world.client);
        held.commit().unwrap();
    });
    assert_eq!(world.count("WAITING"), 2);
}

#[test]
fn lock_keys_takes_the_locks_of_the_sql_function_of_its_table_until_the_transaction_ends() {
    let mut world = World::new();
    assert_eq!(world.outboxd(&["init", "--table", "other"]).code, Some(0));
    let mut holder = world.database.connect();
    let mut held = holder.transaction().unwrap();
    lock_keys(&mut held, &["b", "it's", "b"]).unwrap();
    lock_keys(&mut held, &Vec::<String>::new()).unwrap();
    Writer::new(TableName::parse("other").unwrap()).lock_keys(&mut held, &[String::from("c")]).unwrap();

    world.sql("set lock_timeout = '100ms'");
    for (call, is_locked) in [
        ("outbox_lock_keys(array['b'])", true),
        ("outbox_lock_keys(array['it''s'])", true),
        ("other_lock_keys(array['c'])", true),
        ("outbox_lock_keys(array['c'])", false),
        ("other_lock_keys(array['b'])", false),
    ] {
        assert_eq!(world.client.batch_execute(&format!("select {call}")).is_err(), is_locked, "{call}");
    }
    let refused = lock_keys(&mut world.client.transaction().unwrap(), &["b"]).unwrap_err();
    assert!(refused.what().starts_with("locking ordering keys of event_outbox failed"), "{refused}");

    held.commit().unwrap();
    lock_keys(&mut world.client.transaction().unwrap(), &["b"]).unwrap();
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

/// These tests start a server, and append many events.
mod slow {
    use postgres::error::SqlState;

    use crate::check::grants::grant_as_documented;
    use crate::harness::{Postgres, PostgresOptions, Servers};
    use crate::world::{World, init};

    /// Starts a server with the default number of connections, on which the size of the lock table also depends.
    fn server_with(max_locks: u32) -> Postgres {
        let config = vec!["max_connections = 100".into(), format!("max_locks_per_transaction = {max_locks}")];
        Postgres::start(&PostgresOptions { config, ..Default::default() })
    }

    fn as_writer(server: &Postgres) -> World {
        let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
        grant_as_documented(&mut world);
        world.sql("set role outbox_writer");
        world
    }

    fn append_keys(first: u32, count: u32) -> String {
        format!(
            "select count(outbox_append_ordered('t', '{{}}', 'key-' || {first} + n))
            from generate_series(1, {count}) as n"
        )
    }

    #[test]
    fn a_backfill_of_fifty_thousand_keys_succeeds_and_leaves_room_for_other_writers() {
        let server = server_with(64);
        let mut world = as_writer(&server);
        world.sql("begin");
        world.sql(&append_keys(0, 50_000).replace("_ordered", ""));
        world.database.connect().batch_execute(&append_keys(50_000, 1)).unwrap();
        world.sql("commit");
    }

    #[test]
    fn keys_that_overfill_the_lock_table_can_be_appended_in_transactions_of_a_thousand() {
        let server = server_with(64);
        let mut world = as_writer(&server);
        let error = world.client.batch_execute(&append_keys(0, 20_000)).unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::OUT_OF_MEMORY), "{error:?}");
        for first in (0..20_000).step_by(1000) {
            world.sql(&append_keys(first, 1000));
        }
        world.sql("reset role");
        assert_eq!(world.count("WAITING"), 20_000);
    }
}

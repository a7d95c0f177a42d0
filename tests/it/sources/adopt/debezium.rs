//! A table that a reader of the write-ahead log has sent so far. A slot that is read by SQL stands in for Debezium.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use postgres::{Client, SimpleQueryMessage};

use super::{StopOnDrop, adopt, application, choosing, in_order, says};
use crate::harness::{AmqpValue, Postgres, PostgresOptions, Servers, manual, wait_until};
use crate::world::{DEADLINE, World, init};

const WARNING: &str = "may have sent these rows already";

fn server() -> Postgres {
    Postgres::start(&PostgresOptions {
        config: vec!["wal_level = logical".into()],
        ..PostgresOptions::default()
    })
}

#[test]
fn adopt_names_the_slots_and_publications_only_for_a_table_without_a_mark() {
    let server = server();
    let mut world = World::on(server.database(), Servers::shared().amqp_url());
    world.sql(
        "create table bare (type text, payload text, is_snapshot bool);
        create table parted (type text, payload text) partition by list (type);
        create table part partition of parted default;
        create table marked as select 't' as type, 'x' as payload, now() as sent_at;
        create table with_status as select 't' as type, 'x' as payload, 'SENT' as status;
        create type delivery as enum ('NEW', 'SENT');
        create table with_delivery as select 't' as type, 'x' as payload, 'SENT'::delivery as delivery;
        create table unused as select 't' as type, 'x' as payload, false as published;
        create type change as enum ('CREATED', 'UPDATED');
        create table with_change as select 't' as type, 'x' as payload, unnest(enum_range(null::change)) as op;
        create table with_flag as select 't' as type, 'x' as payload, unnest(array[true, false]) as tombstone",
    );
    server
        .database()
        .connect()
        .batch_execute("select pg_create_physical_replication_slot('standby')")
        .unwrap();
    let told = |world: &World, table| adopt(world, table).stdout;
    assert!(!told(&world, "bare").contains(WARNING));

    world.sql("create publication others for table parted, marked, with_status");
    assert!(!told(&world, "bare").contains(WARNING));
    says(&told(&world, "parted"), &[WARNING, "the publication others"]);

    world.sql("create publication everything for all tables");
    world.sql("select pg_create_logical_replication_slot('connector', 'pgoutput')");
    let output = adopt(&world, "bare");
    for text in [&output.stdout, &output.stderr] {
        says(text, &[WARNING, "slot connector or the publication everything;", "Replace Debezium"]);
    }
    for table in ["with_change", "with_flag"] {
        says(&told(&world, table), &[WARNING]);
    }
    says(&told(&world, "unused"), &[WARNING, "\n# pending = \"published is not true\"\n"]);
    world.sql("insert into unused (published) values (true)");
    for table in ["unused", "marked", "with_status", "with_delivery"] {
        assert!(!told(&world, table).contains(WARNING), "{table}");
    }
}

/// Takes the slot's changes, and returns the numbers of the inserted rows.
fn read_slot(client: &mut Client) -> Vec<u32> {
    let sql = "select substring(encode(data, 'escape') from '<(\\d+)>')
        from pg_logical_slot_get_binary_changes('debezium', null, null, 'proto_version', '1', 'publication_names', 'dbz')
        where get_byte(data, 0) = ascii('I')";
    client.query(sql, &[]).unwrap().iter().map(|row| row.get::<_, &str>(0).parse().unwrap()).collect()
}

/// Runs printed statements, and returns the first value that they select.
fn first_value(client: &mut Client, sql: &str) -> Result<String, postgres::Error> {
    let value = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    Ok(client.simple_query(sql)?.iter().find_map(value).unwrap())
}

#[test]
fn the_manuals_cut_over_misses_no_row_of_a_writer_and_repeats_only_those_of_the_overlap() {
    let section = manual::section(include_str!("../../../../docs/migrating.md"), "Replace Debezium");
    let [mark_history, has_caught_up, drop_slot] = manual::blocks(section, "sql")[..] else {
        panic!("{section}")
    };
    let server = server();
    let mut world = World::on(server.database(), Servers::shared().amqp_url());
    let queue = world.queue();
    world.sql("create table outbox (id serial primary key, type text, payload text); create publication dbz for table outbox");
    world.sql("select pg_create_logical_replication_slot('debezium', 'pgoutput')");
    let (mut writer, is_stopped) = (world.database.connect(), AtomicBool::new(false));
    let written = |world: &mut World| -> i64 {
        world.client.query_one("select count(*) from outbox", &[]).unwrap().get(0)
    };
    let wait_for_more_rows = |world: &mut World| {
        let before = written(world);
        wait_until("the application writes", DEADLINE, || {
            Some(written(world)).filter(|now| *now > before + 20)
        })
    };

    let (by_debezium, history, stopped_at, relay) = thread::scope(|scope| {
        let _stop = StopOnDrop(&is_stopped);
        scope.spawn(|| {
            for number in (1..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                let insert = format!("insert into outbox (type, payload) values ('{queue}', '<{number}>')");
                writer.batch_execute(&format!("{insert}; select pg_sleep(0.01)")).unwrap();
            }
        });
        wait_for_more_rows(&mut world);
        let mut by_debezium = read_slot(&mut world.client);
        // Debezium is behind by these rows when the history is marked.
        let history = wait_for_more_rows(&mut world);
        let position = wait_until("the lock is free", DEADLINE, || {
            first_value(&mut world.database.connect(), mark_history).ok()
        });

        let file = adopt(&world, "outbox").stdout;
        says(&file, &["\npending = \"not sent\"\n", "\ndone = \"sent = true\"\n"]);
        world.configure(&in_order(&file));
        assert_eq!(world.outboxd(&["init", "--config", world.config_path()]).code, Some(0));

        let has_caught_up = has_caught_up.replace("POSITION", &position);
        assert_eq!(first_value(&mut world.client, &has_caught_up).unwrap(), "f");
        wait_for_more_rows(&mut world);
        by_debezium.extend(read_slot(&mut world.client));
        assert_eq!(first_value(&mut world.client, &has_caught_up).unwrap(), "t");
        let stopped_at = written(&mut world);

        wait_for_more_rows(&mut world);
        let relay = world.start(&[]);
        world.sql(drop_slot);
        wait_for_more_rows(&mut world);
        (by_debezium, history, stopped_at, relay)
    });

    let all = written(&mut world);
    let sql = "select not exists (select from outbox where not sent)
        and not exists (select from event_outbox where status <> 'PUBLISHED')";
    wait_until(&format!("all rows are published:\n{relay}"), DEADLINE, || {
        world.client.query_one(sql, &[]).unwrap().get::<_, bool>(0).then_some(())
    });
    let messages = world.broker.drain_ready(&queue);
    let by_relay = messages.iter().map(|it| it.text().trim_matches(['<', '>']).parse().unwrap());
    let mut copies = BTreeMap::<i64, u32>::new();
    by_debezium.into_iter().chain(by_relay).for_each(|number| *copies.entry(number.into()).or_default() += 1);
    assert_eq!(Vec::from_iter(copies.keys().copied()), Vec::from_iter(1..=all));
    let twice =
        BTreeSet::from_iter(copies.iter().filter(|(_, count)| **count > 1).map(|(number, _)| *number));
    assert!(
        twice.first() > Some(&history) && twice.last() <= Some(&stopped_at),
        "{history} {stopped_at} {twice:?}"
    );
    assert!(world.client.query("table pg_replication_slots", &[]).unwrap().is_empty());
}

#[test]
fn the_manuals_cut_over_keeps_the_order_of_overlapping_writers_and_the_header_with_the_id() {
    let section = manual::section(include_str!("../../../../docs/migrating.md"), "Replace Debezium");
    let setting = |key: &str| section.split('`').find(|code| code.starts_with(&format!("{key} = "))).unwrap();
    let (mut world, queue) = application(
        "create table orders as select 0 as version;
        create table outbox (id uuid primary key default gen_random_uuid(), aggregateid text default '7',
            type text default 'QUEUE', payload text, created_at timestamptz default now());
        insert into outbox (payload) values ('sent by Debezium')",
    );
    world.sql(manual::block(section, "sql"));
    let file = choosing(&adopt(&world, "outbox").stdout, &["ordering_key = \"aggregateid"]);
    for key in ["pending", "done", "order_by"] {
        says(&file, &[&format!("\n{}\n", setting(key))]);
    }
    world.configure(&format!("{file}{}", setting("headers")));
    init(&world.database.url);

    let change = "update orders set version = version + 1; insert into outbox (payload) table orders";
    let mut slow_request = world.database.connect();
    for _ in 0..3 {
        // This request has the earlier start and the lower transaction id, but locks the order second.
        slow_request.batch_execute("begin; select pg_current_xact_id()").unwrap();
        world.sql(change);
        slow_request.batch_execute(&format!("{change}; commit")).unwrap();
    }
    world.once(&[], 0);
    let messages = world.broker.drain_ready(&queue);
    assert_eq!(Vec::from_iter(messages.iter().map(|it| it.text())), ["1", "2", "3", "4", "5", "6"]);
    assert!(
        messages.iter().all(|it| it.headers["id"] == AmqpValue::LongString(it.id().into())),
        "{messages:?}"
    );
}

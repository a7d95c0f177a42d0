//! The inbox in unusual cases: concurrent creation, another schema, and extreme timestamps.

use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use outboxd::Settings;
use outboxd::inbox::{first_time, init_with, purge};
use postgres::IsolationLevel;

use super::{consumer, count, receive};
use crate::harness::Servers;

#[test]
fn concurrent_calls_of_inbox_init_all_succeed() {
    const MANY: usize = 6;
    for _ in 0..5 {
        let database = Servers::shared().database();
        let settings = Settings::builder(&database.url, "amqp://h").build().unwrap();
        let together = Barrier::new(MANY);
        thread::scope(|scope| {
            for _ in 0..MANY {
                scope.spawn(|| {
                    together.wait();
                    assert_eq!(init_with(&settings), Ok(()));
                });
            }
        });
        assert!(receive(&mut database.connect(), "billing", "01J"));
    }
}

#[test]
fn the_inbox_is_created_in_the_schema_of_the_search_path() {
    let database = Servers::shared().database();
    let mut client = database.connect();
    client.batch_execute("create schema app").unwrap();
    let url = format!("{}?options=-csearch_path%3Dapp", database.url);
    init_with(&Settings::builder(&url, "amqp://h").build().unwrap()).unwrap();
    client.batch_execute("set search_path = app").unwrap();
    assert!(receive(&mut client, "billing", "01J"));
    let sql = "select count(*) from app.event_inbox";
    assert_eq!(client.query_one(sql, &[]).unwrap().get::<_, i64>(0), 1);
    assert_eq!(purge(&mut client, Duration::ZERO, 10), Ok(1));
}

#[test]
fn an_inbox_purge_with_the_maximum_age_deletes_only_rows_from_minus_infinity() {
    let database = consumer();
    let mut client = database.connect();
    assert!(receive(&mut client, "billing", "01J"));
    client.batch_execute("update event_inbox set received_at = '-infinity'").unwrap();
    assert!(receive(&mut client, "billing", "01K"));
    assert_eq!(purge(&mut client, Duration::MAX, 10), Ok(1));
    assert_eq!(count(&mut client), 1);
}

/// The purge also keeps the row of the event that the consumer is still handling.
#[test]
fn an_inbox_purge_and_an_open_consumer_transaction_do_not_block_each_other() {
    let database = consumer();
    let (mut client, mut other) = (database.connect(), database.connect());
    assert!(receive(&mut client, "billing", "old"));
    let mut tx = client.transaction().unwrap();
    assert!(first_time(&mut tx, "billing", "new").unwrap());
    assert_eq!(purge(&mut other, Duration::ZERO, 10), Ok(1));
    assert!(first_time(&mut tx, "billing", "old").unwrap(), "it is forgotten");
    tx.commit().unwrap();
    assert_eq!(count(&mut other), 2);
}

#[test]
fn a_concurrent_duplicate_gives_a_transient_error_at_isolation_levels_above_read_committed() {
    let database = consumer();
    let (mut client, mut other) = (database.connect(), database.connect());
    for level in [IsolationLevel::RepeatableRead, IsolationLevel::Serializable] {
        let id = format!("{level:?}");
        let mut tx = client.build_transaction().isolation_level(level).start().unwrap();
        tx.execute("select 1", &[]).unwrap();
        assert!(receive(&mut other, "billing", &id));
        let error = first_time(&mut tx, "billing", &id).unwrap_err();
        assert!(error.is_transient(), "{error}");
        drop(tx);
        assert!(!receive(&mut client, "billing", &id));
    }
}

#[test]
fn a_purge_of_a_partitioned_inbox_keeps_young_and_referenced_rows() {
    let database = Servers::shared().database();
    let mut client = database.connect();
    let old = "insert into event_inbox select 'a', n, '2020-01-01' from generate_series(1, 1500) as n";
    let tables = "create table event_inbox (consumer text, event_id text, received_at timestamptz, primary key (consumer, event_id))
            partition by list (consumer);
        create table a partition of event_inbox for values in ('a');
        create table b partition of event_inbox default;
        create table invoice (c text, e text, foreign key (c, e) references event_inbox initially deferred);
        insert into event_inbox select 'b', n, now() from generate_series(1, 50) as n";
    client.batch_execute(&format!("{tables}; {old}")).unwrap();
    let day = Duration::from_secs(86_400);
    assert_eq!((purge(&mut client, day, 9000), count(&mut client)), (Ok(1500), 50));

    let held = "insert into invoice values ('a', '1'), ('a', '777'); insert into event_inbox values ('c', '1', '2020-01-01')";
    client.batch_execute(&format!("{old}; {held}")).unwrap();
    assert_eq!(purge(&mut client, day, 1), Ok(1));
    assert_eq!((purge(&mut client, day, 9000), count(&mut client)), (Ok(1498), 52));
}

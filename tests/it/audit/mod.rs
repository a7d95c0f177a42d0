//! The consumer's inbox: each event is handled once, however often it is received.

mod evidence;
mod failed;
mod losses;
mod missing;
mod odd;
mod replay;
mod resume;
pub mod shop;

use std::thread;
use std::time::Duration;

use outboxd::error::Kind;
use outboxd::inbox::{first_time, purge};
use postgres::Client;

use crate::harness::{Database, Proc, Servers, wait_until};
use crate::world::{DEADLINE, OUTBOXD, outboxd_on};

/// Returns a consumer's database, which has an inbox and no outbox.
fn consumer() -> Database {
    Servers::shared().database_from("inbox", |url| {
        for _ in 0..2 {
            let made = outboxd_on(url, &["init", "--inbox"]);
            assert_eq!(
                (made.code, made.stdout.as_str()),
                (Some(0), "table event_inbox is there\n"),
                "{made:?}"
            );
        }
    })
}

/// Receives an event in its own transaction. Returns true if this was the first delivery.
fn receive(client: &mut Client, consumer: &str, id: &str) -> bool {
    let mut tx = client.transaction().unwrap();
    let first = first_time(&mut tx, consumer, id).unwrap();
    tx.commit().unwrap();
    first
}

fn count(client: &mut Client) -> i64 {
    client.query_one("select count(*) from event_inbox", &[]).unwrap().get(0)
}

#[test]
fn the_first_time_function_returns_true_only_once_per_consumer_and_event() {
    let database = consumer();
    let mut client = database.connect();
    let received = ["billing", "billing", "shipping"].map(|name| receive(&mut client, name, "01J"));
    assert_eq!(received, [true, false, true]);
    // An event whose transaction is rolled back does not count as handled.
    let mut tx = client.transaction().unwrap();
    assert!(first_time(&mut tx, "billing", "01K").unwrap());
    assert!(!first_time(&mut tx, "billing", "01K").unwrap());
    tx.rollback().unwrap();
    assert!(receive(&mut client, "billing", "01K"));
    assert_eq!(count(&mut client), 3);
}

#[test]
fn a_concurrent_delivery_of_the_same_event_waits_for_the_first_transaction() {
    let database = consumer();
    let (mut first, mut watch) = (database.connect(), database.connect());
    for (id, commit) in [("committed", true), ("rolled back", false)] {
        let mut tx = first.transaction().unwrap();
        assert!(first_time(&mut tx, "billing", id).unwrap());
        let mut second = database.connect();
        let waiting = thread::spawn(move || receive(&mut second, "billing", id));
        wait_until("the second waits", DEADLINE, || {
            assert!(!waiting.is_finished(), "it did not wait");
            let sql = "select count(*) from pg_stat_activity \
                where datname = current_database() and wait_event_type = 'Lock'";
            (watch.query_one(sql, &[]).unwrap().get::<_, i64>(0) == 1).then_some(())
        });
        if commit {
            tx.commit().unwrap()
        } else {
            tx.rollback().unwrap()
        }
        assert_eq!(waiting.join().unwrap(), !commit, "{id}");
        assert!(!receive(&mut first, "billing", id));
    }
}

#[test]
fn an_invalid_consumer_or_event_id_is_rejected_without_aborting_the_transaction() {
    let database = consumer();
    let mut client = database.connect();
    let mut tx = client.transaction().unwrap();
    let long = "x".repeat(256);
    for (consumer, id) in [("", "01J"), ("billing", ""), ("billing", long.as_str()), ("a\0", "01J")] {
        assert_eq!(first_time(&mut tx, consumer, id).unwrap_err().kind(), Kind::Invalid);
    }
    assert!(first_time(&mut tx, "billing", &long[1..]).unwrap());
    tx.commit().unwrap();
}

#[test]
fn the_error_for_a_missing_inbox_table_says_how_to_create_it() {
    let database = Servers::shared().database();
    let mut client = database.connect();
    let missing = first_time(&mut client.transaction().unwrap(), "billing", "01J").unwrap_err();
    assert!(missing.to_string().ends_with("create it with: outboxd init --inbox"), "{missing}");
    let missing = purge(&mut client, Duration::ZERO, 1).unwrap_err();
    assert_eq!(missing.kind(), Kind::Configuration);
    // The SQL that `init --print --inbox` prints creates the same inbox.
    let printed = Proc::run(OUTBOXD, &["init", "--print", "--inbox"], &[], DEADLINE);
    assert_eq!((printed.code, printed.stderr.as_str()), (Some(0), ""), "{printed:?}");
    client.batch_execute(&printed.stdout).unwrap();
    assert!(receive(&mut client, "billing", "01J"));
    let tables: i64 =
        client.query_one("select count(*) from pg_class where relname = 'event_outbox'", &[]).unwrap().get(0);
    assert_eq!(tables, 0);
}

#[test]
fn an_inbox_purge_deletes_old_rows_up_to_its_limit_and_skips_locked_rows() {
    let database = consumer();
    let mut client = database.connect();
    let fill = "insert into event_inbox (consumer, event_id, received_at) \
        select 'billing', n::text, clock_timestamp() - case when n <= 3500 then interval '2 days' else '1 hour' end \
        from generate_series(1, 4000) as n";
    client.execute(fill, &[]).unwrap();
    let day = Duration::from_secs(24 * 60 * 60);
    assert_eq!(purge(&mut client, day, 0), Ok(0));
    assert_eq!(purge(&mut client, day, 1_200), Ok(1_200));
    assert_eq!(count(&mut client), 2_800);
    let mut other = database.connect();
    let mut holds = other.transaction().unwrap();
    let hold = "select 1 from event_inbox where event_id in ('3400', '3500') for update";
    assert_eq!(holds.query(hold, &[]).unwrap().len(), 2);
    assert_eq!(purge(&mut client, day, 1_000_000), Ok(2_298));
    holds.rollback().unwrap();
    assert_eq!(purge(&mut client, day, 1_000_000), Ok(2));
    assert_eq!(count(&mut client), 500);
    assert_eq!(purge(&mut client, day, 1_000_000), Ok(0));
}

#[test]
fn each_batch_of_a_purge_is_a_transaction_of_its_own() {
    let database = consumer();
    let mut client = database.connect();
    let fill = "insert into event_inbox select 'b', n::text, '2020-01-01' from generate_series(1, 2500) as n";
    client.execute(fill, &[]).unwrap();
    // Transaction ids alone would count the other tests' transactions too.
    let note = "create table noted (id bigint);
        create function note() returns trigger language plpgsql as
            'begin insert into noted values (txid_current()); return null; end';
        create trigger note after delete on event_inbox for each row execute function note()";
    client.batch_execute(note).unwrap();
    assert_eq!(purge(&mut client, Duration::ZERO, 2_500), Ok(2_500));
    let transactions: i64 = client.query_one("select count(distinct id) from noted", &[]).unwrap().get(0);
    assert_eq!(transactions, 3);
}

#[test]
fn an_inbox_purge_reaches_its_limit_although_the_first_old_row_is_locked() {
    let database = consumer();
    let (mut client, mut other) = (database.connect(), database.connect());
    assert!(receive(&mut client, "billing", "locked") && receive(&mut client, "billing", "free"));
    other.batch_execute("begin; select from event_inbox where event_id = 'locked' for update").unwrap();
    assert_eq!(purge(&mut client, Duration::ZERO, 1), Ok(1));
}

/// Young rows come first in a table whose free space has been used again.
#[test]
fn an_inbox_purge_does_not_read_the_young_rows_again_for_each_batch() {
    let database = consumer();
    let mut client = database.connect();
    let fill = "insert into event_inbox
        select 'b', n::text, case when n <= 20000 then now() else '2020-01-01' end from generate_series(1, 40000) as n";
    // The server keeps a session's counts apart for as long as its transaction is open.
    client.batch_execute(&format!("begin; {fill}")).unwrap();
    assert_eq!(purge(&mut client, Duration::from_secs(86_400), u64::MAX), Ok(20_000));
    let sql = "select pg_stat_get_xact_tuples_returned('event_inbox'::regclass)";
    let rows_read: i64 = client.query_one(sql, &[]).unwrap().get(0);
    assert!((40_000..=120_000).contains(&rows_read), "{rows_read} rows");
}

/// A policy stands in for the timeout. It cancels the only statement that numbers its rows.
#[test]
fn an_inbox_purge_goes_on_if_its_first_scan_times_out() {
    let database = consumer();
    let mut client = database.connect();
    assert!(receive(&mut client, "billing", "old"));
    let sql = "create function is_in_time() returns boolean language plpgsql as $$ begin
            if current_query() like '%row_number%' then raise query_canceled; end if;
            return true;
        end $$;
        alter table event_inbox enable row level security;
        create policy slow on event_inbox using (is_in_time());
        grant all on all tables in schema public to pg_monitor;
        set role pg_monitor";
    client.batch_execute(sql).unwrap();
    assert_eq!(purge(&mut client, Duration::ZERO, 10), Ok(1));
}

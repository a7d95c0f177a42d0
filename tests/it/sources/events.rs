//! How a source row becomes an event, through `once`, a dry run or the library.

use std::collections::HashSet;

use outboxd::Settings;
use outboxd::config::Source;
use outboxd::relay::{Relay, Stop};

use super::{App, says};
use crate::harness::Pooler;

#[test]
fn source_expressions_reach_postgresql_unchanged() {
    let mut app = App::new(&[
        ("pending", "not sent and body like '%' -- $rows"),
        ("done", "sent = true -- {table}"),
        ("order_by", "id desc -- newest first"),
        ("payload", "body || $do$ {table} $1 %s \\ $do$ || extra::int -- }"),
        ("headers", "'{\"a\": 1}'"),
        ("created_at", "timestamp '2020-01-01 09:00'"),
    ]);
    app.sql("insert into app (key, body, extra) values ('k', 'a', '1'), ('k', 'b', '2'), (null, 'c', 'x')");
    app.once(&["--time-zone", "Asia/Tokyo"], 75);
    let messages = app.broker.drain_ready(&app.queue);
    assert_eq!(
        Vec::from_iter(messages.iter().map(|it| it.text())),
        ["b {table} $1 %s \\ 2", "a {table} $1 %s \\ 1"]
    );
    assert_eq!((messages[0].timestamp, messages[0].id().len()), (Some(1_577_836_800), 26));
    assert!(messages[0].headers.contains_key("a"));
}

#[test]
fn an_empty_list_or_json_null_in_source_headers_means_no_headers() {
    let mut app = App::new(&[("headers", "extra")]);
    app.sql(
        "insert into app (key, body, extra) values ('k', 'a', '[]'), ('k', 'b', 'null'), ('k', 'c', '{}')",
    );
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["a", "b", "c"]);
}

#[test]
fn rows_that_tie_in_order_by_arrive_in_the_order_of_their_transactions_and_statements() {
    let mut app = App::new(&[("order_by", "key")]);
    // The partitions put the later row at an earlier place than the row before it, as a gap on a page does.
    app.sql(
        "drop table app;
        create table app (key text, body text, sent bool not null default false) partition by list (body);
        create table app_last partition of app for values in ('c');
        create table app_others partition of app default;
        begin;
        insert into app values ('k', 'a');
        insert into app values ('k', 'b');
        insert into app values ('k', 'c');
        commit",
    );
    app.sql("insert into app values ('k', 'd')");
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["a", "b", "c", "d"]);
}

#[test]
fn a_binary_source_payload_is_sent_after_running_the_suggested_alter_table() {
    let mut app = App::new(&[]);
    app.sql(
        "alter table app alter body type bytea using null; insert into app (body) values ('é'), ('\\xff00')",
    );
    let log = app.once(&[], 75).stderr.replace("\\\"", "\"");
    assert_eq!(app.bodies(), ["é"]);
    app.sql(log[log.find("alter table").unwrap()..].split(';').next().unwrap());
    app.once(&[], 0);
    assert_eq!(app.broker.drain_ready(&app.queue)[0].body, [0xff, 0]);
}

#[test]
fn a_large_object_payload_is_sent_as_its_content_and_not_its_oid() {
    let mut app = App::new(&[]);
    app.sql(
        "alter table app alter body type oid using null;
         insert into app (body) values (lo_from_bytea(0, 'a document')), (1)",
    );
    says(&app.once(&[], 75).stderr, &["id = '2'", "`payload` fails"]);
    assert_eq!(app.bodies(), ["a document"]);
}

#[test]
fn the_default_event_id_differs_for_each_row_and_each_version_of_a_row() {
    let mut app = App::new(&[]);
    app.sql("alter table app drop id; insert into app (body) values ('same'), ('same')");
    app.configure(&app.source(&[("order_by", "body")]));
    let foreseen = app.once(&["--dry-run"], 0).stdout;
    app.once(&[], 0);
    let mut ids = app.arrivals(&app.queue);
    says(&foreseen, &[&ids[0], &ids[1]]);

    app.sql("update app set sent = false");
    app.once(&[], 0);
    ids.extend(app.arrivals(&app.queue));
    assert_eq!(HashSet::<&String>::from_iter(&ids).len(), 4, "{ids:?}");
    assert!(ids.iter().all(|id| ulid::Ulid::from_string(id).unwrap().to_string() == *id), "{ids:?}");
}

#[test]
fn an_event_id_too_long_for_the_outbox_is_reported_with_the_alter_table_that_fixes_it() {
    let mut app = App::new(&[("event_id", "md5(body)::uuid")]);
    app.sql("alter table event_outbox alter event_id type varchar(26), alter payload type jsonb using null; insert into app (body) values ('1')");
    says(&app.once(&[], 75).stderr, &["alter event_id type text"]);
    app.sql("alter table event_outbox alter event_id type text");
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["1"]);
}

#[test]
fn a_source_row_can_be_sent_again_but_a_different_row_with_the_same_event_id_is_rejected() {
    let mut app = App::new(&[("event_id", "extra")]);
    app.sql("insert into app (body) values ('first'), ('second')");
    says(&app.once(&[], 75).stderr, &["id = '2'", "a different event", "leave event_id out"]);
    assert_eq!(app.bodies(), ["first"]);
    for status in ["PUBLISHED", "DEAD", "WAITING"] {
        app.sql(&format!(
            "update app set sent = id = 2; update event_outbox set status = '{status}', published_at = null"
        ));
        let log = app.once(&[], 0).stderr + &app.once(&[], 0).stderr;
        says(&log, &["sent again"]);
        assert_eq!(app.arrivals(&app.queue), vec!["1"; 1 + usize::from(status == "WAITING")], "{status}");
    }
}

/// None of the three indexes makes `event_id` unique.
#[test]
fn a_duplicate_event_id_is_detected_even_without_a_unique_index() {
    let mut app = App::new(&[("event_id", "extra")]);
    app.sql(
        "alter table event_outbox drop constraint event_outbox_event_id_key;
         create index on event_outbox (event_id);
         create unique index on event_outbox (event_id, id);
         create unique index on event_outbox (event_id) where status = 'DEAD';
         insert into app (body) values ('first'), ('second')",
    );
    says(&app.once(&[], 75).stderr, &["id = '2'", "a different event"]);
    assert_eq!(app.bodies(), ["first"]);
}

#[test]
fn once_moves_at_most_max_events_rows_and_a_dry_run_moves_none() {
    let mut app = App::new(&[("done", "delete")]);
    app.sql("insert into app (body) select n from generate_series(1, 150) as n");
    says(&app.once(&["--dry-run"], 0).stdout, &["publish ", &app.queue, "the first 100 of 150"]);
    assert_eq!((app.pending(), app.count("WAITING")), (150, 0));
    says(&app.once(&["--max-events", "20"], 75).stdout, &["stopped by --max-events 20, more events are due"]);
    app.once(&["--max-events", "30", "--min-age", "1h"], 75);
    assert_eq!((app.pending(), app.count("WAITING"), app.published()), (100, 30, 20));
    app.once(&["--max-events", "130"], 0);
    assert_eq!(app.bodies().len(), 150);
}

#[test]
fn no_source_row_is_moved_while_the_broker_is_unreachable() {
    let mut app = App::new(&[]);
    app.sql("insert into app (body) values ('a')");
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    app.amqp_url = format!("amqp://{}", silent.local_addr().unwrap());
    app.once(&["--open-timeout", "1s"], 69);
    assert_eq!(app.pending(), 1);
}

#[test]
fn an_embedded_relay_moves_rows_through_a_transaction_pooler() {
    let mut app = App::new(&[]);
    app.sql("insert into app (body) values ('1'), ('x'), ('3')");
    let pooler = Pooler::to(app.database.url.parse::<postgres::Config>().unwrap().get_ports()[0], &[]);
    let builder = || Settings::builder(&pooler.url(&app.database.name), &app.amqp_url);
    let source = Source::new("app").pending("true").done("delete").event_type(format!("'{}'", app.queue));
    let problems = builder().source(source.clone().set("paylod", "body")).build().unwrap_err();
    says(&problems.to_string(), &["did you mean payload?", "payload of source 1: missing"]);
    let mut relay = Relay::with(builder().source(source.payload("body::int")).build().unwrap());
    assert_eq!(relay.tick(&Stop::new()).tally.published, 2);
    app.sql("update app set body = '2'");
    let _ = relay.tick(&Stop::new());
    assert_eq!(app.sorted_bodies(), ["1", "2", "3"]);
}

/// This test starts servers.
mod slow {
    use super::*;
    use crate::harness::{Postgres, PostgresOptions};
    use crate::world::{World, init};

    #[test]
    fn after_a_failover_a_replicated_row_keeps_its_event_id_and_a_new_row_gets_another() {
        let primary = Postgres::start(&PostgresOptions::default());
        let amqp_url = World::new().amqp_url;
        let mut app = App::on(World::on(primary.database_from("outbox", init), &amqp_url), &[]);
        app.sql("insert into app (body) values ('replicated')");
        let standby = primary.standby();
        let standby_url = standby.url(&app.database.name);
        let mut promoted = postgres::Client::connect(&standby_url, postgres::NoTls).unwrap();
        promoted.batch_execute("select pg_promote()").unwrap();

        let mut ids = Vec::new();
        for (url, body) in [(app.database.url.clone(), "lost"), (standby_url, "new")] {
            let mut client = postgres::Client::connect(&url, postgres::NoTls).unwrap();
            client.execute("insert into app (id, body) values (2, $1)", &[&body]).unwrap();
            app.database.url = url;
            app.once(&[], 0);
            ids.push(app.arrivals(&app.queue));
        }
        assert!(ids[0][0] == ids[1][0] && ids[0][1] != ids[1][1], "{ids:?}");
    }
}

#[test]
fn a_dry_run_shows_the_newest_row_as_a_sample_only_while_none_is_pending() {
    let mut app = App::new(&[("order_by", "extra desc, id"), ("expired_at", "now() - interval '1 day'")]);
    let messages = ["--dry-run", "--payload"];
    assert!(!app.once(&messages, 0).stdout.contains("sample"));
    app.sql("insert into app (extra, body, sent) values ('1', '4710', true), ('1', '4711', true), ('2', '4712', true)");
    let shown = app.once(&messages, 0).stdout;
    says(&shown, &["sample ", "will not be sent", " 4711\n", "0 due"]);
    let json: serde_json::Value =
        serde_json::from_str(&app.once(&["--dry-run", "--payload", "--json"], 0).stdout).unwrap();
    assert_eq!((&json["samples"][0]["message"]["body"], &json["due"]), (&"4711".into(), &0.into()));
    assert_eq!((app.number("select count(*) from event_outbox"), app.bodies().len()), (0, 0));

    app.sql("insert into app (body) values ('pending')");
    assert!(!app.once(&messages, 0).stdout.contains("sample"));
}

#[test]
fn a_move_does_not_run_the_trigger_that_orders_events() {
    let mut app = App::new(&[]);
    app.sql(
        "create table calls ();
        create or replace function outbox_order_at_commit() returns trigger language plpgsql
            as 'begin insert into calls default values; return null; end';
        insert into app (key, body) values ('k', 'a'), ('k', 'b')",
    );
    app.once(&[], 0);
    assert_eq!((app.bodies().len(), app.number("select count(*) from calls")), (2, 0));
    app.sql("select outbox_append('t', '{}', 'k')");
    assert_eq!(app.number("select count(*) from calls"), 1);
}

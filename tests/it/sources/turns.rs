//! What a relay remembers from one turn of a table to the next: whose turn it is, and which rows are held.

use std::time::Duration;

use outboxd::Relay;
use outboxd::relay::Stop;

use super::{App, DEADLINE, RUN, TABLE};

/// Creates further tables like `app`, and returns the sources of `app` and of those tables, in that order.
fn sources_with(app: &mut App, tables: &[&str], changes: &[(&str, &str)]) -> String {
    let mut sources = app.source(changes);
    for table in tables {
        app.sql(&format!("create table {table} {TABLE}"));
        sources += &app.source(&[changes, &[("table", table)]].concat());
    }
    sources
}

fn relay_of(app: &App, sources: &str, batch_rows: usize) -> Relay {
    Relay::with(app.builder().set("batch_rows", batch_rows).toml(sources).unwrap().build().unwrap())
}

/// Runs a tick that may move `rows_max` rows, and returns whether it has left rows that could be moved.
fn tick(relay: &mut Relay, rows_max: u64) -> bool {
    let tick = relay.tick_within(&Stop::new(), Some(DEADLINE), Some(rows_max));
    assert!(tick.trouble.is_none(), "{tick:?}");
    tick.more
}

#[test]
fn tables_with_a_backlog_take_turns_and_a_table_without_one_goes_first() {
    let mut app = App::new(&[]);
    let sources = sources_with(&mut app, &["b", "c"], &[]);
    app.sql(
        "insert into app (body) select 'a' from generate_series(1, 9);
         insert into b (body) select 'b' from generate_series(1, 9);
         insert into c (body) values ('c')",
    );
    let mut relay = relay_of(&app, &sources, 100);
    for round in ["abc", "cab", "cab"] {
        for table in round.chars() {
            assert!(tick(&mut relay, 1));
            assert_eq!(app.bodies(), [table.to_string()], "in the round {round}");
        }
        app.sql("insert into c (body) values ('c'), ('c')");
    }

    app.sql("truncate app, b, c");
    assert!(!tick(&mut relay, 1), "a backlog that somebody else has removed is over");
}

/// The slow table alone would take longer than the deadline.
#[test]
fn a_table_with_slow_rows_gives_way_to_the_next_table() {
    let mut app = App::new(&[]);
    let sources = sources_with(&mut app, &["quick"], &[("payload", "body || pg_sleep(extra::float)")]);
    app.configure(&sources);
    app.sql(
        "insert into app (body, extra) select 'slow', '0.2' from generate_series(1, 500);
         insert into quick (body, extra) values ('quick', '0')",
    );
    let relay = app.start(&[&RUN[..], &["--batch-rows", "2"]].concat());
    app.await_true("select sent from quick", &relay);
}

#[test]
fn stuck_rows_are_tried_once_on_the_way_to_the_rows_behind_them_and_only_some_at_the_next_poll() {
    let mut app = App::new(&[]);
    let counted = ("payload", "case when nextval('tries') > 0 then body end");
    let sources = sources_with(&mut app, &["small"], &[counted]);
    app.sql(
        "create sequence tries;
         insert into app (body) select null from generate_series(1, 200);
         insert into small (body) select null from generate_series(1, 30)",
    );
    let mut relay = relay_of(&app, &sources, 100);
    for (body, tries_max) in [("first", 250), ("second", 125)] {
        app.sql(&format!("alter sequence tries restart; insert into app (body) values ('{body}')"));
        assert!(!tick(&mut relay, 10));
        assert_eq!(app.bodies(), [body]);
        let tries = app.number("select last_value from tries");
        assert!(tries < tries_max, "{tries} rows were tried before the {body} one");
    }
}

#[test]
fn a_row_that_was_locked_is_moved_before_the_backlog_behind_it_ends() {
    let mut app = App::new(&[]);
    app.sql("insert into app (key, body) select n, n from generate_series(1, 100) as n");
    let mut relay = relay_of(&app, &app.source(&[]), 100);
    app.sql("begin; select from app where id = 1 for update");
    tick(&mut relay, 5);
    app.sql("commit");
    tick(&mut relay, 5);
    tick(&mut relay, 5);
    assert!(app.bodies().contains(&"1".into()));
}

#[test]
fn the_first_poll_after_an_outage_moves_the_rows_that_were_held_before_it() {
    let mut app = App::new(&[]);
    app.sql("insert into app (key, body) values ('a', null), ('b', 'b')");
    let mut relay = relay_of(&app, &app.source(&[("done", "sent = true, sent_at = now()")]), 1);
    assert!(!tick(&mut relay, 10));
    app.sql("alter table app add sent_at timestamptz; update app set body = key");
    assert!(!tick(&mut relay, 10));
    assert_eq!(app.sorted_bodies(), ["a", "b"]);
}

#[test]
fn a_row_whose_earlier_event_awaits_a_retry_holds_back_its_key_and_lets_the_relay_rest() {
    let mut app = App::new(&[]);
    app.sql("insert into app (key, body) values ('k', 'again')");
    let mut relay = relay_of(&app, &app.source(&[("event_id", "id")]), 1);
    tick(&mut relay, 10);
    app.sql(
        "update event_outbox set status = 'FAILED', published_at = null, available_at = 'infinity';
         update app set sent = false;
         insert into app (key, body) values ('k', 'later')",
    );
    assert!(!tick(&mut relay, 10));
    assert_eq!((app.pending(), app.number("select count(*) from event_outbox")), (2, 1));
}

#[test]
fn a_flush_skips_a_locked_row_but_waits_for_a_row_whose_earlier_event_is_unsent() {
    let mut app = App::new(&[]);
    app.sql("insert into app (body) values ('locked'), ('again')");
    let mut application = app.database.connect();
    application.batch_execute("begin; select from app where id = 1 for update").unwrap();
    let builder = app.builder().set("interval", "1h").toml(&app.source(&[("event_id", "id")])).unwrap();
    let relay = Relay::with(builder.build().unwrap()).spawn().unwrap();
    relay.flush(DEADLINE).unwrap();
    assert_eq!(app.bodies(), ["again"]);

    // The row `again` follows a row that can be moved, so the turn in which it is held asks for another turn.
    app.sql(
        "update event_outbox set status = 'WAITING', published_at = null, available_at = 'infinity';
         update app set sent = false where id = 2;
         insert into app (id, body) values (0, 'new')",
    );
    let error = relay.flush(Duration::from_secs(1)).unwrap_err();
    assert!(error.what().contains("did not end within"), "{error}");
}

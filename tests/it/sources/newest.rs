//! `check` builds the messages of a source's pending and newest rows.

use super::{App, says};

fn indexed_app(changes: &[(&str, &str)]) -> App {
    let mut app = App::new(changes);
    app.sql("create index on app (id) where not sent");
    app
}

fn check_exits_with(app: &App) -> Option<i32> {
    app.outboxd(&["check", "--config", app.config_path()]).code
}

#[test]
fn check_names_what_would_stop_a_row_like_one_that_was_sent() {
    let mut app = indexed_app(&[("routing_key", "nullif(extra, '1')"), ("headers", "body")]);
    for (columns, values, why) in [
        ("extra, body", "repeat('x', 256), '{}'", "routing_key is over 255 bytes"),
        ("key, body", "repeat('x', 1025), '{}'", "more than 1024 bytes"),
        ("body", "'7'", "headers are not a JSON object"),
        ("body", "'no JSON'", "SQLSTATE 22P02"),
    ] {
        app.sql(&format!(
            "truncate app;
            insert into app (sent, {columns}) values (true, {values});
            insert into app (sent, body) values (true, '{{}}')"
        ));
        says(&app.problem().0, &["1 of its newest 2 rows", why]);
    }
    assert_eq!(check_exits_with(&app), Some(0));

    app.sql("insert into app (sent, body) select true, '{}' from generate_series(1, 99)");
    assert_eq!(app.problems(), [], "the odd row is no longer among the newest");
}

#[test]
fn check_accepts_sent_rows_whose_payload_was_erased() {
    let mut app = indexed_app(&[]);
    let route = format!("[[route]]\nevent_type = '{}'\nexchange = ''\nbody = '[{{payload}}]'", app.queue);
    app.configure(&format!("{}{route}", app.source(&[])));
    app.sql("insert into app (sent, body) values (true, null), (true, ''), (true, '{}')");
    assert_eq!(app.problems(), []);
}

#[test]
fn check_fails_if_the_message_of_a_pending_row_cannot_be_built() {
    let mut app = indexed_app(&[("headers", "extra"), ("available_at", "now() + interval '1 day'")]);
    app.sql("insert into app (body, extra) values ('a', '{}')");
    assert_eq!(check_exits_with(&app), Some(0));
    app.sql("insert into app (body, extra) values ('a', '7')");
    says(&app.problem().0, &["1 of its first pending rows cannot be sent", "not a JSON object"]);
    assert_eq!(check_exits_with(&app), Some(78));
}

#[test]
fn check_fails_if_all_sent_rows_are_dated_centuries_ahead() {
    let mut app = indexed_app(&[("created_at", "to_timestamp(extra::int8)")]);
    app.sql("insert into app (sent, body, extra) values (true, 'a', '1700000000000')");
    says(&app.problem().1, &["milliseconds"]);
    assert_eq!(check_exits_with(&app), Some(78));
    app.sql("insert into app (sent, body, extra) values (true, 'a', '1700000000')");
    assert_eq!(check_exits_with(&app), Some(0));
}

#[test]
fn check_accepts_an_oversized_pending_row_that_will_only_expire() {
    let mut app = indexed_app(&[]);
    app.configure(&format!("payload_max = '1KiB'\n{}", app.source(&[("expired_at", "until")])));
    app.sql("alter table app add until timestamptz; insert into app (body) values (repeat('x', 3000))");
    for (until, code) in [("now() - interval '1 hour'", 0), ("now() + interval '1 hour'", 78)] {
        app.sql(&format!("update app set until = {until}"));
        assert_eq!(check_exits_with(&app), Some(code), "{until}");
    }
}

#[test]
fn check_examines_a_large_row_among_small_ones() {
    let mut app = indexed_app(&[]);
    app.configure(&format!("payload_max = '100KiB'\n{}", app.source(&[])));
    app.sql("insert into app (sent, body) select true, repeat('x', n) from unnest(array[1, 80000, 200000, 1]) as n");
    says(&app.problem().0, &["1 of its newest 4 rows", "200000 bytes"]);
}

#[test]
fn check_says_if_it_has_not_found_the_newest_rows_in_time() {
    let mut app = indexed_app(&[("order_by", "slow(id)")]);
    app.sql(
        "insert into app (sent, body) values (true, 'a');
        create function slow(id int) returns int language plpgsql as 'begin perform pg_sleep(60); return id; end'",
    );
    let output = app.outboxd(&["check", "--config", app.config_path()]);
    assert_eq!(output.code, Some(0), "{output:?}");
    says(&output.stdout, &["the newest rows were not examined", "not found in time"]);
}

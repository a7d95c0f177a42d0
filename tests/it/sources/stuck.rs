//! A row that cannot be moved is named, and holds back only its key.

use super::{App, says};

/// Test rows, of which row 1 cannot be moved.
const ROWS: &str = "truncate app restart identity; insert into app (key, body, extra)
    values ('a', 'a1', 's3cr3t'), ('a', 'a2', '1'), ('b', 'b1', '1'), (null, 'c1', '1')";

fn holds_back_its_key(app: &mut App, why: &str) {
    app.sql(ROWS);
    let log = app.once(&[], 75).stderr;
    says(&log, &["id = '1'", why]);
    assert!(!log.contains("s3cr3t"), "{log}");
    assert_eq!(app.sorted_bodies(), ["b1", "c1"], "{why}");
    app.sql("update app set extra = '1' where id = 1");
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["a1", "a2"], "{why}");
}

#[test]
fn a_row_that_fails_the_list_of_pending_rows_holds_back_only_its_key() {
    let mut app = App::new(&[("pending", "not sent and extra::int > 0")]);
    holds_back_its_key(&mut app, "`pending` fails");
}

#[test]
fn a_stuck_row_with_an_empty_key_holds_back_no_other() {
    let mut app = App::new(&[("available_at", "now() + make_interval(secs => extra::int - 1)")]);
    app.sql(&ROWS.replace("'a',", "'',"));
    app.once(&[], 75);
    assert_eq!(app.sorted_bodies(), ["a2", "b1", "c1"]);
}

/// A trigger with an EXCEPTION clause writes under another transaction id than the relay.
#[test]
fn a_row_that_a_subtransaction_makes_pending_again_holds_back_only_its_key() {
    let mut app = App::new(&[]);
    app.sql(
        "create function undo() returns trigger language plpgsql as $$ begin
             begin update app set sent = false where id = new.id; exception when others then end;
             return null;
         end $$;
         create trigger undo after update on app
             for each row when (new.sent and new.extra <> '1') execute function undo()",
    );
    holds_back_its_key(&mut app, "pending again");
}

#[test]
fn check_names_a_row_whose_time_cannot_be_read() {
    let mut app = App::new(&[]);
    app.configure(&format!("time_zone = 'UTC'\n{}", app.source(&[("available_at", "extra")])));
    app.sql(ROWS);
    says(
        &app.outboxd(&["check", "--config", app.config_path()]).stdout,
        &["id = '1'", "`available_at` fails"],
    );
}

#[test]
fn a_failing_trigger_is_named_and_neither_the_rows_nor_the_source_are_blamed() {
    let mut app = App::new(&[]);
    app.sql("create table history (who text not null); insert into app (body) select 's3cr3t' from generate_series(1, 22)");
    for (who, code, error) in [
        ("current_setting('app.user', true)", 75, "23502"),
        ("current_setting('app.user')", 78, "42704"),
        ("new.body::json", 75, "22P02"),
        ("currval('app_id_seq')", 69, "55000"),
    ] {
        app.sql(&format!(
            "drop function if exists note cascade;
             create function note() returns trigger language plpgsql
                 as $$ begin insert into history values ({who}); return null; end $$;
             create trigger note after update on app for each row execute function note()"
        ));
        let log = app.once(&[], code).stderr;
        says(&log, &[error, "function note() line 1", "trigger"]);
        assert!(!["as done", "[[source]]", "s3cr3t"].iter().any(|it| log.contains(it)), "{log}");
    }
}

#[test]
fn a_running_relay_moves_all_stuck_rows_once_the_cause_is_fixed() {
    let mut app = App::new(&[("payload", "(select 'x' from ready)")]);
    app.sql("create table ready (); insert into app (body) select null from generate_series(1, 300)");
    let mut relay = app.start(&super::RUN);
    relay.wait_for_line("payload is null", super::DEADLINE);
    app.sql("insert into ready default values");
    app.await_published(300, &relay);
}

#[test]
fn once_ends_although_several_tables_each_hold_more_rows_than_a_turn_lists() {
    let mut app = App::new(&[("table", "t_*.app")]);
    for tenant in 1..=3 {
        app.sql(&format!(
            "create schema t_{tenant} create table app {};
             insert into t_{tenant}.app (key, body) select 'k', nullif(n, 1) from generate_series(1, 150) as n;
             insert into t_{tenant}.app (key, body) values ('other', '{tenant}')",
            super::TABLE
        ));
        app.once(&["--max-events", "200"], 75);
        assert_eq!(app.bodies(), [tenant.to_string()]);
    }
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn an_expression_that_fails_on_one_row_holds_back_only_that_rows_key() {
        let mut app = App::new(&[]);
        let event_type = format!("case extra when '1' then '{}' end", app.queue);
        app.sql("select lo_from_bytea(1, '')");
        for (key, sql, why) in [
            ("payload", "body::bytea || lo_get(length(extra))", "`payload` fails"),
            ("payload", "repeat(body, extra::int)", "`payload` fails"),
            ("payload", "case extra when '1' then body end", "payload is null"),
            ("event_type", &event_type, "event_type is null"),
            ("headers", "'{\"n\": ' || extra || '}'", "`headers` fails"),
            ("order_by", "extra::int desc, id", "`order_by` fails"),
            ("done", "sent = extra::bool", "22P02"),
            ("done", "sent = extra = '1'", "`done` leaves the row pending"),
        ] {
            app.configure(&app.source(&[(key, sql)]));
            holds_back_its_key(&mut app, why);
        }
        app.configure(&app.source(&[("ordering_key", "extra::int")]));
        app.sql(ROWS);
        says(&app.once(&[], 75).stderr, &["id = '1'", "`ordering_key` fails"]);
        assert_eq!(app.bodies(), ["a2", "b1", "c1"]);
    }

    #[test]
    fn thousands_of_bad_rows_neither_starve_the_rest_nor_flood_the_log() {
        let mut app = App::new(&[("payload", "body::int")]);
        app.sql(
            "insert into app (key, body) values ('k', '1'), ('k', 'x');
             insert into app (key, body) select (array['k', null, n::text])[n % 3 + 1], (array['0', null, 'x'])[n % 3 + 1]
             from generate_series(1, 6000) as n;
             insert into app (body) values ('2')",
        );
        let log = app.once(&[], 75).stderr;
        assert!(log.lines().count() < 50, "{log}");
        assert_eq!(app.sorted_bodies(), ["1", "2"]);
    }

    #[test]
    fn a_trigger_that_keeps_a_source_row_pending_holds_back_only_the_key_of_that_row() {
        let mut app = App::new(&[]);
        for (trigger, body, why) in [
            ("trigger t before update on app", "", "prevents the source's `done` from changing the row"),
            (
                "trigger t after update on app",
                "update app set sent = false where id = new.id;",
                "pending again",
            ),
            (
                "constraint trigger t after update on app initially deferred",
                "update app set sent = false where id = new.id;",
                "pending again",
            ),
            (
                "constraint trigger t after update on app initially deferred",
                "raise 'not this one';",
                "not this one",
            ),
        ] {
            app.sql(&format!(
                "drop function if exists f cascade;
             create function f() returns trigger language plpgsql as $$ begin {body} return null; end $$;
             create {trigger} for each row when (new.sent and new.extra <> '1') execute function f()"
            ));
            holds_back_its_key(&mut app, why);
        }
    }
}

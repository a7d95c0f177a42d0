//! The relay refuses a source whose events could be reordered, altered or sent at the wrong time.

use super::{App, says};
use crate::world::{World, init};

impl App {
    /// Asserts that the relay, `check` and `alerts` all fail with `why`, and that no row is moved.
    #[track_caller]
    fn assert_refused(&mut self, why: &str) {
        let before = self.pending();
        says(&self.once(&[], 78).stderr, &[why]);
        for (command, code) in [("check", 78), ("alerts", 75)] {
            let output = self.outboxd(&[command, "--config", self.config_path()]);
            assert_eq!(output.code, Some(code), "{output:?}");
            says(&output.stdout, &[why]);
        }
        assert_eq!(self.pending(), before);
    }
}

/// The server's zone is Seoul's, and the column `at` has a time in UTC that is an hour ahead.
fn app_in_seoul() -> App {
    let mut app = App::new(&[]);
    let name = app.database.name.clone();
    app.sql(&format!(
        "alter database {name} set timezone = 'Asia/Seoul';
        create domain moment as timestamp;
        alter table app add at timestamp default (now() at time zone 'UTC' + interval '1 hour'),
            add moment moment, add day date, add zoned timestamptz;
        insert into app (body) values ('a')"
    ));
    app
}

#[test]
fn a_time_without_a_zone_is_refused_until_time_zone_is_set() {
    let mut app = app_in_seoul();
    for (key, sql) in [
        ("available_at", "at"),
        ("available_at", "coalesce(at, now())"),
        ("available_at", "day"),
        ("available_at", "day at time zone 'UTC'"),
        ("expired_at", "least(at, day::timestamp at time zone 'UTC')"),
        ("expired_at", "extra::timestamptz"),
        ("expired_at", "extra::jsonb ->> 'until'"),
        ("expired_at", "extra"),
        ("expired_at", "moment"),
        ("expired_at", "extra::timestamp"),
        ("created_at", "zoned at time zone 'UTC'"),
        ("payload", "json_build_object('at', at::timestamptz)"),
    ] {
        app.configure(&app.source(&[(key, sql)]));
        says(&app.once(&[], 78).stderr, &[&format!("without a time zone (in {key})")]);
    }

    let reminder = app.source(&[("pending", "not sent and at <= now()")]);
    app.configure(&reminder);
    app.assert_refused("(in the condition `pending`)");
    says(&app.once(&[], 78).stderr, &["Asia/Seoul", "time_zone = \"UTC\""]);
    app.configure(&format!("time_zone = 'UTC'\n{reminder}"));
    app.once(&[], 0);
    assert_eq!(app.pending(), 1, "the reminder waits");

    app.configure(&app.source(&[("payload", "json_build_object('at', at)")]));
    app.once(&[], 0);
    assert_eq!(app.pending(), 0, "a time that is passed on as it is needs no zone");
}

#[test]
fn a_table_that_only_seems_idle_in_the_sessions_zone_is_refused() {
    let mut app = app_in_seoul();
    app.configure(&app.source(&[("pending", "not sent and at > now()")]));
    app.assert_refused("(in the condition `pending`)");
}

#[test]
fn a_source_that_names_the_zone_or_reads_no_zoneless_time_needs_no_setting() {
    let app = app_in_seoul();
    app.configure(&app.source(&[
        ("pending", "not sent and moment is null and coalesce(zoned, now()) <= now()"),
        ("done", "sent = true, moment = now()"),
        ("order_by", "at, id"),
        ("created_at", "zoned"),
        ("expired_at", "at at time zone 'UTC'"),
    ]));
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["a"]);
}

#[test]
fn a_date_with_the_advised_zone_and_a_text_with_an_offset_give_the_right_moment() {
    let mut app = app_in_seoul();
    app.sql("update app set day = '2020-01-02', extra = '2020-01-02T03:00:00+03:00'");
    for (setting, sql) in [("", "day::timestamp at time zone 'UTC'"), ("time_zone = 'Asia/Seoul'", "extra")] {
        app.sql("update app set sent = false");
        app.configure(&format!("{setting}\n{}", app.source(&[("created_at", sql)])));
        app.once(&[], 0);
        assert_eq!(app.broker.drain_ready(&app.queue)[0].timestamp, Some(1_577_923_200), "{sql}");
    }
}

#[test]
fn rows_are_moved_into_an_outbox_that_is_a_view_or_has_indexes_only_on_its_partitions() {
    for outbox in [
        "create view event_outbox as select * from part",
        "create table event_outbox (like part including defaults) partition by range (id);
        create sequence ids;
        alter table event_outbox alter id set default nextval('ids');
        alter table part alter id drop identity if exists;
        alter table event_outbox attach partition part for values from (minvalue) to (maxvalue)",
    ] {
        let mut app = App::new(&[]);
        app.sql(&format!(
            "insert into app (body) values ('a'); alter table event_outbox rename to part; {outbox}"
        ));
        app.once(&[], 0);
        assert_eq!(app.bodies(), ["a"], "{outbox}");
    }
}

#[test]
fn no_row_is_moved_into_an_outbox_that_a_restore_has_not_indexed_yet() {
    let mut app = App::new(&[]);
    app.sql(
        "insert into app (body) values ('a');
        alter table event_outbox rename to whole;
        create table event_outbox (like whole including all excluding indexes);
        drop table whole cascade",
    );
    says(&app.once(&[], 78).stderr, &["has no index, as during a restore"]);
    assert_eq!(app.pending(), 1);
    app.sql("alter table event_outbox add primary key (id)");
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["a"]);
}

#[test]
fn no_row_with_a_key_is_moved_while_the_sequence_is_behind_the_restored_events() {
    for status in ["WAITING", "DEAD"] {
        let mut app = App::new(&[]);
        app.sql(&format!(
            "insert into event_outbox (id, event_id, event_type, payload, ordering_key, status, available_at)
                 overriding system value values (5000, 'e', 't', '{{}}', 'k', '{status}', 'tomorrow');
             insert into app (body) values ('no key')"
        ));
        app.once(&[], 0);
        app.sql("insert into app (body, key) values ('newer', 'k')");
        says(&app.once(&[], 78).stderr, &["would overtake", "outboxd init"]);
        assert_eq!(app.pending(), 1);

        crate::world::init(&app.database.url);
        app.once(&[], 0);
        assert_eq!((app.pending(), app.bodies()), (0, vec!["no key".into()]));
    }
}

#[test]
fn bytes_do_not_pass_through_an_encoding_that_could_change_them() {
    let mut app = App::on(World::in_encoding("EUC_JP"), &[]);
    app.sql("insert into app (body) values ('text')");
    app.once(&[], 0);

    // These are the bytes of a broken bar in UTF-8, which EUC_JP gives back as a full-width one.
    app.sql(r"alter table app add bytes bytea; insert into app (bytes) values ('\xc2a6')");
    app.configure(&app.source(&[("payload", "bytes")]));
    says(&app.once(&[], 78).stderr, &["`payload` yields bytes"]);
    assert_eq!(app.pending(), 1);
    let (_, remedy) = app.problem();
    app.sql(&remedy[remedy.find("alter table").unwrap()..remedy.find("; then run").unwrap()]);
    init(&app.database.url);
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["text", "\u{a6}"]);
}

#[test]
fn a_row_that_is_dated_centuries_ahead_stays_pending() {
    let mut app = App::new(&[]);
    app.sql("alter table app add millis int8; insert into app (body, millis) values ('a', 1700000000000)");
    for key in ["created_at", "available_at"] {
        app.configure(&app.source(&[(key, "to_timestamp(millis)")]));
        says(&app.once(&[], 75).stderr, &["more than 100 years ahead"]);
    }
    assert_eq!(app.outboxd(&["check", "--config", app.config_path()]).code, Some(78));
    let time = "to_timestamp(millis / 1000.0)";
    let times = [("created_at", time), ("available_at", time), ("expired_at", "'9999-12-31'")];
    app.configure(&app.source(&times));
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["a"]);
}

#[test]
fn a_rows_unset_times_count_as_null() {
    let mut app = App::new(&[("created_at", "at"), ("expired_at", "at")]);
    app.sql("alter table app add at timestamptz default '0001-01-01'; insert into app (body) values ('a')");
    let alerts = app.outboxd(&["alerts", "--config", app.config_path()]);
    assert_eq!(alerts.code, Some(0), "{alerts:?}");
    app.once(&["--max-age", "1h"], 0);
    assert_eq!(app.bodies(), ["a"]);
    assert_eq!(
        app.number("select count(*) from event_outbox where created_at > now() - interval '1 day'"),
        1
    );
}

#[test]
fn check_leaves_the_order_of_a_transactions_rows_as_it_is() {
    let mut app = App::new(&[("order_by", "key")]);
    app.sql("insert into app (key, body) values ('k', 'created'), ('k', 'paid'), ('k', 'shipped')");
    app.problems();
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["created", "paid", "shipped"]);
}

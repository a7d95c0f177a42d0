//! A source's row is marked as done if, and only if, its event is appended to the outbox.

use super::{App, says};

/// SQL that decides how a batch is moved. A plain table is moved in one statement, and a table with a rule step by step.
const WAYS: [&str; 2] = ["", "create rule noted as on insert to app do also notify app"];

/// Returns a source with the pending row `a`, which is moved in one of the [`WAYS`].
fn app_with_row(changes: &[(&str, &str)], way: &str) -> App {
    let mut app = App::new(changes);
    app.sql(&format!("insert into app (body) values ('a'); {way}"));
    app
}

#[test]
fn a_row_stays_pending_if_a_trigger_on_the_outbox_discards_its_event() {
    for way in WAYS {
        let mut app = app_with_row(&[("done", "delete")], way);
        app.sql(
            "create function discard() returns trigger language plpgsql as 'begin return null; end';
             create trigger discard before insert on event_outbox for each row execute function discard()",
        );
        says(&app.once(&[], 75).stderr, &["discards the insert"]);
        assert_eq!(app.pending(), 1, "{way}");
    }
}

#[test]
fn a_row_is_not_sent_if_done_leaves_it_pending() {
    for way in WAYS {
        let app = app_with_row(&[("done", "extra = 'marked'")], way);
        says(&app.once(&["--max-events", "5"], 75).stderr, &["`done` leaves the row pending"]);
        assert_eq!(app.bodies(), [""; 0], "{way}");
    }
}

/// The catalog shows such a trigger only for the partition, and not for the source's own table.
#[test]
fn a_row_is_not_sent_if_a_deferred_trigger_of_its_partition_makes_it_pending_again() {
    let mut app = App::new(&[]);
    app.sql(
        "alter table app rename to app_all;
         create table app (like app_all including defaults) partition by list (id);
         alter table app attach partition app_all default;
         create function undo() returns trigger language plpgsql as
             'begin update app set sent = false; return null; end';
         create constraint trigger undo after update on app_all initially deferred
             for each row when (new.sent) execute function undo();
         insert into app (body) values ('a')",
    );
    says(&app.once(&["--max-events", "5"], 75).stderr, &["pending again"]);
    assert_eq!(app.bodies(), [""; 0]);
}

#[test]
fn no_row_is_moved_while_another_relay_moves_rows_of_the_table() {
    for way in WAYS {
        let mut app = app_with_row(&[], way);
        app.sql("select pg_advisory_lock(hashtext('outboxd source'), 'app'::regclass::oid::int4)");
        app.once(&[], 0);
        assert_eq!((app.pending(), app.published()), (1, 0), "{way}");
    }
}

/// The condition reads another table, so the row itself does not change between the list and its batch.
#[test]
fn a_listed_row_is_not_moved_if_it_is_no_longer_pending() {
    let mut app = App::new(&[("pending", "not sent and not exists (select from event_outbox)")]);
    app.sql("insert into app (body) values ('a'), ('b')");
    app.once(&["--batch-rows", "1"], 0);
    assert_eq!((app.bodies(), app.pending()), (vec!["a".into()], 1));
}

/// The outbox would take these rows, but their events could never be sent.
#[test]
fn a_row_with_an_empty_type_or_a_too_long_event_id_or_key_stays_pending() {
    let mut app = app_with_row(&[], "");
    for (change, why) in [
        (("event_type", "''"), "event_type is null or empty"),
        (("event_id", "repeat('é', 128)"), "event_id has more than 255 bytes"),
        (("ordering_key", "repeat('é', 513)"), "ordering_key has more than 1024 bytes"),
    ] {
        app.configure(&app.source(&[change]));
        says(&app.once(&[], 75).stderr, &[why]);
        assert_eq!(app.pending(), 1, "{why}");
    }
}

#[test]
fn a_row_does_not_replace_an_event_with_its_id_that_differs_in_any_column() {
    let mut app = App::new(&[("event_id", "id")]);
    app.sql("insert into app (body) select 'a' from generate_series(1, 6)");
    app.once(&[], 0);
    let changes = [
        "event_type = 'x'",
        "payload = 'x'",
        "ordering_key = 'x'",
        "headers = '{}'",
        "exchange = 'x'",
        "routing_key = 'x'",
    ];
    for (event_id, change) in (1..).zip(changes) {
        app.sql(&format!("update event_outbox set {change} where event_id = '{event_id}'"));
    }
    app.sql("update app set sent = false");
    says(&app.once(&[], 75).stderr, &["a different event"]);
    assert_eq!(app.pending(), 6);
}

#[test]
fn a_dead_event_that_its_source_sends_again_keeps_its_place_in_its_key() {
    let mut app = App::new(&[("event_id", "id")]);
    app.sql("insert into app (key, body) values ('k', 'first'), ('k', 'second')");
    app.once(&[], 0);
    app.bodies();
    app.sql(
        "update event_outbox set status = case id when 1 then 'DEAD' else 'WAITING' end, published_at = null;
         update app set sent = false where id = 1",
    );
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["first", "second"]);
}

/// The first event waits for a retry, so the later events of its key stay as the move has left them.
#[test]
fn an_event_that_is_sent_again_starts_afresh_counts_towards_the_limit_and_changes_no_other_event() {
    let mut app = App::new(&[("event_id", "id")]);
    app.sql("insert into app (key, body) select 'k', '' from generate_series(1, 5)");
    app.once(&[], 0);
    app.sql(
        "update event_outbox set status = 'DEAD', published_at = null, fail_count = 9, last_error = 'refused',
             last_retried_at = now(), available_at = 'infinity' where id in (1, 2, 5);
         update event_outbox set status = 'FAILED' where id = 1;
         update app set sent = false where id in (2, 3, 4);
         insert into app (id, key, body) values (0, 'k', '')",
    );
    let others = [app.row(4), app.row(5)];
    app.once(&["--max-events", "3"], 75);
    assert_eq!([app.row(4), app.row(5)], others);

    // The DEAD event keeps its row. The published one gets a new row, after that of the source's first row.
    let unsent = "select id from event_outbox where status in ('WAITING', 'FAILED') and id > 1 order by id";
    let ids = app.client.query(unsent, &[]).unwrap();
    let rows = Vec::from_iter(ids.iter().map(|id| app.row(id.get(0))));
    assert_eq!(
        Vec::from_iter(rows.iter().map(|row| (row.event_id.as_str(), row.last_error.as_deref()))),
        [("2", Some("re-sent by hand")), ("0", None), ("3", Some("re-sent by hand"))]
    );
    assert!(rows.iter().all(|row| row.fail_count == 0 && !row.attempted && !row.backs_off), "{rows:?}");
}

/// The relay lists one row more than it may move, and here it gets through that whole list.
#[test]
fn once_says_that_rows_are_left_if_it_reaches_its_limit_beside_a_locked_row() {
    let mut app = App::new(&[]);
    app.sql("insert into app (body) values ('locked'), ('a'), ('b'), ('c')");
    app.sql("begin; select from app where id = 1 for update");
    says(&app.once(&["--max-events", "2"], 75).stdout, &["more events are due"]);
    assert_eq!(app.sorted_bodies(), ["a", "b"]);
}

#[test]
fn once_says_that_rows_are_left_if_it_reaches_its_limit_before_the_turn_of_another_source() {
    let mut app = App::new(&[]);
    app.configure(&(app.source(&[]) + &app.source(&[("table", "other")])));
    app.sql(&format!("create table other {}", super::TABLE));
    app.sql("insert into app (body) values ('a'), ('b'); insert into other (body) values ('c')");
    says(&app.once(&["--max-events", "2"], 75).stdout, &["more events are due"]);
    assert_eq!(app.sorted_bodies(), ["a", "b"]);
}

/// The trigger changes the second row after the relay has listed it.
#[test]
fn once_moves_a_row_that_changes_before_its_batch() {
    let mut app = App::new(&[]);
    app.sql(
        "insert into app (body) values ('a'), ('b');
         create function change_next() returns trigger language plpgsql as
             $$ begin update app set body = 'changed' where id = 2; return null; end $$;
         create trigger change_next after update on app for each row when (new.id = 1) execute function change_next()",
    );
    app.once(&["--batch-rows", "1"], 0);
    assert_eq!(app.sorted_bodies(), ["a", "changed"]);
}

//! A migration strikes after the relay has prepared its statements for a source.

use super::{App, DEADLINE};
use crate::harness::Proc;

/// A session has prepared the statements of a turn after this many turns.
const TURNS: i64 = 30;

/// Starts a relay, and lets it move rows one by one.
fn start_and_prepare(app: &mut App) -> Proc {
    let relay = app.start(&["--interval", "10ms", "--min-age", "0s"]);
    for count in 1..=TURNS {
        app.sql("insert into app (body) values ('before')");
        app.await_published(count, &relay);
    }
    assert_eq!(app.bodies().len() as i64, TURNS);
    relay
}

#[test]
fn a_new_trigger_that_makes_a_row_pending_again_is_noticed() {
    let mut app = App::new(&[]);
    let mut relay = start_and_prepare(&mut app);
    app.sql(
        "create function undo() returns trigger language plpgsql as
            'begin update app set sent = false where id = new.id; return null; end';
         create trigger undo after update on app for each row when (new.sent) execute function undo();
         insert into app (body) values ('after')",
    );
    relay.wait_for_line("a trigger makes the row pending again", DEADLINE);
    assert_eq!(app.number("select count(*) from event_outbox"), TURNS);
}

#[test]
fn a_new_cascade_to_pending_rows_is_noticed() {
    let mut app = App::new(&[("done", "delete")]);
    let mut relay = start_and_prepare(&mut app);
    app.sql("alter table app add parent int references app on delete cascade");
    app.sql("insert into app (id, body, parent) values (100, 'parent', null), (101, 'child', 100)");
    relay.wait_for_line("would delete pending rows", DEADLINE);
    assert_eq!(app.pending(), 2);
}

#[test]
fn rows_are_moved_from_a_table_that_was_created_again_with_other_columns() {
    let mut app = App::new(&[]);
    let relay = start_and_prepare(&mut app);
    app.sql(
        "drop table app; create table app (sent bool, body bytea, id bigint, key uuid);
         insert into app values (false, 'after', 1, gen_random_uuid())",
    );
    app.await_published(TURNS + 1, &relay);
    assert_eq!((app.bodies(), app.pending()), (vec!["after".into()], 0));
}

#[test]
fn the_constant_now_is_the_time_of_each_move() {
    let mut app = App::new(&[("done", "sent = true, sent_at = 'now'")]);
    app.sql("alter table app add sent_at timestamptz");
    let _relay = start_and_prepare(&mut app);
    assert_eq!(app.number("select count(distinct sent_at) from app"), TURNS);
}

//! One round over the tenants' tables may take longer than a session or a run lasts.

use std::collections::HashSet;

use outboxd::Relay;
use outboxd::relay::Stop;

use super::{App, DEADLINE, RUN, TABLE};

/// Returns a source with the schemas `t_0`, `t_1` and so on. Each table has `rows` pending rows, whose payload is the
/// name of their schema.
fn with_tenants(tenants: usize, rows: usize) -> App {
    let mut app = App::new(&[("table", "t_*.app"), ("payload", "{schema}")]);
    for number in 0..tenants {
        app.sql(&format!(
            "create schema t_{number}; create table t_{number}.app {TABLE};
             insert into t_{number}.app (body) select '' from generate_series(1, {rows})"
        ));
    }
    app
}

#[test]
fn queued_tenants_are_moved_on_a_new_session_without_the_statements_of_the_lost_one() {
    let mut app = with_tenants(40, 1);
    // The session has prepared the statements of a turn before its thirtieth turn.
    app.sql(
        "create sequence moves;
         create function end_session() returns trigger language plpgsql as $$ begin
             if nextval('moves') = 30 then perform pg_terminate_backend(pg_backend_pid()); end if;
             return new;
         end $$;
         create trigger end_session before insert on event_outbox for each row execute function end_session()",
    );
    let mut relay = app.start(&RUN);
    app.await_published(40, &relay);
    relay.wait_for_line("usable again", DEADLINE);
    assert!(!relay.output().1.contains("SQLSTATE 26000"), "{relay}");
}

#[test]
fn runs_of_once_that_end_early_do_not_all_serve_the_same_tenant() {
    // The chance that this many runs begin at the same one of two tables is below one in a hundred billion.
    const RUNS_MAX: usize = 40;
    let app = with_tenants(2, RUNS_MAX + 1);
    let mut served = HashSet::new();
    for _ in 0..RUNS_MAX {
        app.once(&["--max-events", "1"], 75);
        served.extend(app.bodies());
        if served.len() == 2 {
            return;
        }
    }
    panic!("only {served:?} was served");
}

#[test]
fn once_takes_sources_that_may_share_an_ordering_key_in_the_order_of_the_file() {
    let mut app = App::new(&[]);
    let names = ["f", "e", "d", "c", "b", "a"];
    for name in names {
        app.sql(&format!(
            "create table {name} {TABLE}; insert into {name} (key, body) values ('k', '{name}')"
        ));
    }
    app.configure(&names.map(|name| app.source(&[("table", name)])).concat());
    app.once(&[], 0);
    assert_eq!(app.bodies(), names);
}

/// If a poll tried only some of these tables, a tenant's second table could get its turn before the first.
#[test]
fn all_tenants_that_lacked_a_column_are_served_by_the_first_poll_after_their_migration() {
    let mut app = with_tenants(12, 1);
    let source = app.source(&[("table", "t_*.app"), ("payload", "{schema} || trace")]);
    let mut relay = Relay::with(app.builder().toml(&source).unwrap().build().unwrap());
    assert_eq!(relay.tick(&Stop::new()).tally.published, 0);

    for tenant in 0..12 {
        app.sql(&format!("alter table t_{tenant}.app add trace text default ''"));
    }
    assert_eq!(relay.tick(&Stop::new()).tally.published, 12);
}

/// These tests take several seconds each.
mod slow {
    use std::time::Duration;

    use super::*;
    use crate::harness::{Direction, wait_until};

    #[test]
    fn a_poll_that_falls_due_after_the_move_and_during_the_drain_is_not_skipped() {
        let mut app = App::new(&[]);
        let proxy = app.proxy_broker();
        app.sql("insert into app (body) values ('early')");
        let relay = app.start(&["--interval", "10s"]);
        app.await_published(1, &relay);

        // Each event of a key waits for the confirm of the one before, so the next drain takes 12 s.
        proxy.delay(Direction::ToClient, Duration::from_secs(3));
        app.sql("delete from event_outbox; insert into app (body, key) select 'first', 'k' from generate_series(1, 4)");
        wait_until("the drain is under way", DEADLINE, || {
            (app.broker.queue_len(&app.queue) >= 3).then_some(())
        });
        app.sql("insert into app (body) values ('second')");
        app.await_published(5, &relay);
        // The second event is created at its move. That is after 12 s, and would be after 20 s if the poll were skipped.
        let seconds = app
            .number("select extract(epoch from max(created_at) - min(created_at))::int8 from event_outbox");
        assert!(seconds < 19, "{seconds} s");
    }
}

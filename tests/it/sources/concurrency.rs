//! Beside other relays, the application and its migrations.

use super::{App, DEADLINE, RUN, TABLE};

#[test]
fn a_locked_row_is_not_overtaken_and_holds_back_no_other_key() {
    let mut app = App::new(&[]);
    app.sql(
        "insert into app (key, body) values ('a', 'a1'), ('a', 'a2'), ('a', 'a3');
         insert into app (body) select 'locked' from generate_series(1, 2500);
         insert into app (key, body) values ('a', 'a4'), ('b', 'b1')",
    );
    let mut other = app.database.connect();
    other
        .batch_execute(
            "begin; update app set extra = '2' where body = 'a2'; delete from app where key is null",
        )
        .unwrap();
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["a1", "b1"]);
    other.batch_execute("commit").unwrap();
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["a2", "a3", "a4"]);
}

#[test]
fn each_row_becomes_one_event_in_order_despite_kills_and_updates() {
    let mut app = App::new(&[("payload", "id")]);
    // Both partitions have the same ctids.
    app.sql(&format!(
        "drop table app; create table app {TABLE} partition by hash (id);
         create table app_0 partition of app for values with (modulus 2, remainder 0);
         create table app_1 partition of app for values with (modulus 2, remainder 1)"
    ));
    let arguments = ["--interval", "10ms", "--batch-rows", "20"];
    let mut relays: Vec<_> = (0..3).map(|_| app.start(&arguments)).collect();
    for round in 0..8 {
        app.sql("insert into app (key) select n % 30 from generate_series(1, 200) as n");
        crate::harness::wait_until("half of them are moved", DEADLINE, || {
            app.sql("update app set extra = extra where id = (select id from app where not sent order by random() limit 1)");
            (app.pending() <= 100).then_some(())
        });
        let next = app.start(&arguments);
        std::mem::replace(&mut relays[round % 3], next).kill();
    }
    app.await_published(1600, &relays[0]);
    assert_eq!((app.pending(), app.number("select count(*) from event_outbox")), (0, 1600));
    let misplaced = "select count(*) from (select payload::int <= lag(payload::int) over (partition by ordering_key order by id)
        from event_outbox) as it (is_misplaced) where is_misplaced";
    assert_eq!(app.number(misplaced), 0);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn a_migration_of_one_source_does_not_hold_up_another() {
        let mut app = App::new(&[]);
        app.configure(&(app.source(&[]) + &app.source(&[("table", "other")])));
        app.sql(&format!("create table other {TABLE}; insert into app (body) values ('a'); insert into other (body) values ('b')"));
        let mut migration = app.database.connect();
        migration.batch_execute("begin; alter table app add more int").unwrap();
        let mut relay = app.start(&RUN);
        app.await_published(1, &relay);
        relay.wait_for_line("55P03", DEADLINE);
        migration.batch_execute("commit").unwrap();
        app.await_published(2, &relay);
        assert_eq!(app.bodies(), ["b", "a"]);
    }
}

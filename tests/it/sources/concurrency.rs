//! Sources that other relays, the application and its migrations use at the same time.

use super::{App, DEADLINE, RUN, TABLE};
use crate::harness::{Direction, Postgres, PostgresOptions, Servers, wait_until};
use crate::world::{World, init};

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
    assert_eq!(app.sorted_bodies(), ["a1", "b1"]);
    other.batch_execute("commit").unwrap();
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["a2", "a3", "a4"]);
}

#[test]
fn each_source_row_becomes_one_event_in_order_despite_killed_relays_and_updates() {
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
        wait_until("half of them are moved", DEADLINE, || {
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

#[test]
fn a_vacuum_full_between_two_batches_reorders_nothing() {
    let mut app = App::new(&[("payload", "when_vacuum_waits(id)"), ("done", "delete")]);
    app.sql(
        "create function when_vacuum_waits(id int) returns int language plpgsql as $$
         begin
             while id = 1 and not exists (select from pg_locks where relation = 'app'::regclass and not granted) loop
                 perform pg_sleep(0.01);
             end loop;
             return id;
         end $$",
    );
    // The vacuum removes the rows that were rolled back, and so gives each later row the ctid of another.
    app.sql("begin; insert into app (id) select generate_series(1, 5); rollback");
    app.sql("insert into app (key) select 'k' from generate_series(1, 30)");
    let proxy = app.proxy_database();
    let relay = app.start(&["--interval", "50ms", "--batch-rows", "10"]);
    wait_until("the first batch has begun", DEADLINE, || {
        is_asleep_with_lock_on(&mut app, "app").then_some(())
    });
    // Otherwise the second batch would meet the vacuum's lock, and the relay would list the rows again.
    proxy.stall(Direction::ToClient);
    app.sql("vacuum full app");
    proxy.heal();
    app.await_published(30, &relay);
    assert_eq!(app.bodies(), Vec::from_iter((1..=30).map(|id| id.to_string())));
}

#[test]
fn an_idle_poll_holds_the_locks_of_one_tenant_at_a_time() {
    let mut app = App::new(&[("table", "t_*.app"), ("pending", "not sent or sleeps({schema})")]);
    app.sql(
        "create function sleeps(tenant text) returns bool language sql
         as $$ select pg_sleep(case tenant when 't_2' then 10 else 0 end) is null $$",
    );
    for schema in ["t_1", "t_2"] {
        app.sql(&format!(
            "create schema {schema}; create table {schema}.app {TABLE}; insert into {schema}.app (sent) values (true)"
        ));
    }
    let _relay = app.start(&RUN);
    wait_until("the poll has come to t_2", DEADLINE, || {
        is_asleep_with_lock_on(&mut app, "t_2.app").then_some(())
    });
    assert!(!is_asleep_with_lock_on(&mut app, "t_1.app"));
}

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

fn is_asleep_with_lock_on(app: &mut App, table: &str) -> bool {
    let sessions = format!(
        "select count(*) from pg_locks join pg_stat_activity using (pid)
         where datname = current_database() and wait_event = 'PgSleep' and relation = '{table}'::regclass"
    );
    app.number(&sessions) > 0
}

/// This test starts a server.
mod slow {
    use super::*;

    /// Every commit that notifies needs one server-wide lock. Here a commit holds that lock while it waits for a
    /// standby.
    #[test]
    fn moving_rows_waits_for_the_notify_lock_of_a_slow_commit_without_failing() {
        let config = vec!["synchronous_commit = local".to_owned()];
        let server = Postgres::start(&PostgresOptions { config, ..PostgresOptions::default() });
        let mut app =
            App::on(World::on(server.database_from("outbox", init), Servers::shared().amqp_url()), &[]);
        assert_eq!(app.outboxd(&["init", "--notify"]).code, Some(0));
        app.sql("insert into app (body) values ('a')");
        server.set_synchronous_standby_names("gone");
        let mut writer = app.database.connect();
        let writer = std::thread::spawn(move || {
            writer.batch_execute("set synchronous_commit = on; create table orders (); notify orders")
        });
        let writers = "from pg_stat_activity where wait_event = 'SyncRep'";
        wait_until("the application's commit waits", DEADLINE, || {
            (app.number(&format!("select count(*) {writers}")) == 1).then_some(())
        });
        let relay = app.start(&RUN);
        wait_until(&format!("the mover's commit has waited for 500 ms:\n{relay}"), DEADLINE, || {
            let waiting = "select count(*) from pg_stat_activity
                where wait_event = 'object' and query_start < now() - interval '500 ms'";
            (app.number(waiting) == 1).then_some(())
        });
        app.sql(&format!("select pg_cancel_backend(pid) {writers}"));
        writer.join().unwrap().unwrap();
        app.await_published(1, &relay);
    }
}

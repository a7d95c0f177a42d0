//! Sources with several tables, and outages of single tables.

use super::{App, DEADLINE, RUN, TABLE, says};
use crate::harness::manual;

fn tenant(app: &mut App, schema: &str, rows: usize) {
    app.sql(&format!(
        "create schema {schema}; create table {schema}.app {TABLE};
         insert into {schema}.app (body) select '' from generate_series(1, {rows})"
    ));
}

#[test]
fn a_running_relay_finds_a_new_tenant_table_even_while_another_tenants_table_is_broken() {
    let mut app = App::new(&[("table", "t_*.app"), ("payload", "{schema} || body")]);
    for schema in ["t_1", "tx"] {
        tenant(&mut app, schema, 1);
    }
    let mut relay = app.start(&RUN);
    app.await_published(1, &relay);
    app.sql("create schema t_empty; alter table t_1.app rename body to text");
    says(&relay.wait_for_line("does not exist", DEADLINE), &["t_1.app", "body"]);
    tenant(&mut app, r#""t_'{pending}"".\%""#, 1);
    app.await_published(2, &relay);
    app.sql("alter table t_1.app rename text to body; insert into t_1.app (body) values ('!')");
    app.await_published(3, &relay);
    assert_eq!(app.bodies(), ["t_1", r#"t_'{pending}".\%"#, "t_1!"]);
    app.sql("drop table t_1.app");
    relay.wait_for_line("t_1.app: the table does not exist", DEADLINE);
    assert!(!relay.kill().stderr.contains("t_empty"));
}

#[test]
fn a_new_tenants_rows_wait_for_the_manuals_grants_and_need_no_restart() {
    let blocks = manual::blocks_under(include_str!("../../../docs/sources.md"), "A schema for each tenant");
    let [source, grants] = blocks[..] else { panic!("{blocks:?}") };
    let mut app = App::new(&[]);
    let role = app.create_role("select, insert, update");
    app.database.url = role.url;
    app.configure(source);
    let mut relay = app.start(&RUN);

    let queue = app.queue.clone();
    app.sql(&format!(
        "create schema tenant_b;
         create table tenant_b.outbox as select 1 as id, '{queue}' as type, 'b' as body, 7 as aggregate_id"
    ));
    relay.wait_for_line("tenant_b.outbox", DEADLINE);
    assert_eq!(app.published(), 0);
    app.sql(&grants.replace("outbox_relay", &role.name));
    app.await_published(1, &relay);
    assert_eq!(app.bodies(), ["b"]);
}

#[test]
fn a_faulty_source_expression_is_logged_once_for_all_tenants() {
    let mut app = App::new(&[("table", "t_*.app"), ("event_type", "paid")]);
    for number in 0..5 {
        tenant(&mut app, &format!("t_{number}"), 1);
    }
    let log = app.once(&[], 78).stderr;
    says(&log, &["`event_type` fails", "single quotes", "the first of 5 tables"]);
    assert!(!log.contains("t_4"), "{log}");
}

#[test]
fn one_tenants_backlog_does_not_make_another_wait() {
    let mut app = App::new(&[("table", "t_*.app"), ("payload", "{schema}")]);
    tenant(&mut app, "t_1", 5000);
    tenant(&mut app, "t_2", 1);
    app.once(&["--max-events", "400"], 75);
    assert!(app.bodies().contains(&"t_2".into()));
}

#[test]
fn once_serves_the_working_sources_and_exits_with_78_for_a_broken_one() {
    let mut app = App::new(&[]);
    for (change, why) in [
        (("table", "gone"), "does not exist"),
        (("table", "none_*.app"), "does not exist"),
        (("table", "event_outbox"), "own outbox"),
        (("done", "sent = 'perhaps'"), "perhaps"),
    ] {
        app.configure(&(app.source(&[change]) + &app.source(&[])));
        app.sql("insert into app (body) values ('a')");
        says(&app.once(&[], 78).stderr, &[why]);
        assert_eq!(app.bodies(), ["a"]);
    }
}

#[test]
fn the_once_command_fails_if_row_level_security_hides_source_rows() {
    let mut app = App::new(&[]);
    let role = app.create_role("all");
    app.sql(&format!("grant all on app to {}", role.name));
    app.sql("insert into app (body) values ('a'); alter table app enable row level security");
    app.database.url = role.url;
    let output = app.outboxd(&["once", "--config", app.config_path()]);
    assert!(output.code != Some(0) && output.stderr.contains("security"), "{output:?}");
    app.sql("create policy everything on app using (true)");
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["a"]);
}

#[test]
fn status_does_not_compute_a_source_rows_age_from_an_expiry_column() {
    let mut app = App::new(&[]);
    app.sql(
        "alter table app add expires timestamptz not null default now() + '1 day',
            add stored timestamptz not null default now() - interval '3 hours';
        insert into app (body) values ('x')",
    );
    says(&app.outboxd(&["status", "--config", app.config_path()]).stdout, &["1 pending, the oldest is 3h"]);
}

#[test]
fn marking_a_source_row_as_done_can_move_it_to_a_partition_with_another_column_layout() {
    let mut app = App::new(&[]);
    app.sql(
        "alter table app rename to app_pending;
        alter table app_pending drop extra, drop constraint app_pkey;
        create table app (like app_pending including defaults) partition by list (sent);
        alter table app attach partition app_pending for values in (false);
        create table app_sent partition of app for values in (true);
        insert into app (key, body) values ('k', 'a'), ('k', 'b')",
    );
    app.once(&[], 0);
    assert_eq!((app.bodies(), app.pending()), (vec!["a".into(), "b".into()], 0));
}

#[test]
fn done_delete_is_rejected_only_if_it_cascades_through_a_third_table_to_another_source() {
    let mut app = App::new(&[]);
    app.configure(&(app.source(&[("done", "delete")]) + &app.source(&[("table", "hooks")])));
    app.sql(
        "create table orders (id int primary key references app on delete cascade);
        create table hooks (like app including all);
        insert into app (body) values ('harmless')",
    );
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["harmless"]);

    app.sql(
        "alter table hooks add order_id int references orders on delete cascade;
        insert into app (id, body) values (7, 'kept');
        insert into orders values (7);
        insert into hooks (body, order_id) values ('hook', 7)",
    );
    says(&app.once(&[], 78).stderr, &["hooks_order_id_fkey", "rows of public.hooks"]);
    assert_eq!((app.bodies(), app.pending()), (vec!["hook".into()], 1));
}

#[test]
fn under_row_security_rows_are_marked_without_a_sequential_scan() {
    let rows_read = "sent = true, extra = pg_stat_get_xact_tuples_returned('app'::regclass)";
    let mut app = App::new(&[("done", rows_read)]);
    let role = app.create_role("all");
    // The stuck row makes the relay move this batch in several statements.
    app.sql(&format!(
        "insert into app (sent) select true from generate_series(1, 5000);
         insert into app (body) values (null), ('a'), ('b');
         create index on app (id) where not sent;
         analyze app;
         grant all on app to {};
         create policy keyless on app using (key is null);
         alter table app enable row level security",
        role.name
    ));
    app.database.url = role.url;
    app.once(&[], 75);
    assert_eq!(app.sorted_bodies(), ["a", "b"]);
    assert!(app.number("select max(extra::int8) from app") < 5000);
}

#[test]
fn a_broken_outbox_sequence_is_reported_as_an_outage_and_not_as_a_bad_row() {
    let mut app = App::new(&[]);
    app.sql("insert into app (body) select 'old' from generate_series(1, 50)");
    app.once(&[], 0);
    app.sql("insert into app (body) values ('new'), ('new')");
    for (fault, remedy) in [
        ("alter table event_outbox alter id set maxvalue 50", "maxvalue"),
        ("alter table event_outbox alter id set no maxvalue restart", "outboxd init"),
    ] {
        app.sql(fault);
        let log = app.once(&[], 78).stderr;
        says(&log, &["sequence", remedy]);
        assert!(!log.contains("mark the row as done"), "{log}");
    }
    assert_eq!(app.outboxd(&["init"]).code, Some(0));
    app.once(&[], 0);
    assert_eq!(app.published(), 52);
}

#[test]
fn a_row_that_the_outbox_rejects_is_reported_without_advice_to_mark_it_done() {
    for rule in [
        "alter table event_outbox add constraint short check (length(payload) < 5)",
        "create unique index short on event_outbox (payload);
         insert into event_outbox (event_id, event_type, payload, status) values ('1', 't', 'too long', 'SKIPPED')",
        "create function short() returns trigger language plpgsql as 'begin raise unique_violation; end';
         create trigger short before insert on event_outbox
             for each row when (length(new.payload) > 4) execute function short()",
    ] {
        let mut app = App::new(&[]);
        app.sql(&format!("{rule}; insert into app (body) values ('too long'), ('b')"));
        let log = app.once(&[], 75).stderr;
        says(&log, &["id = '1'", "the outbox table rejected the row's event", "short"]);
        assert!(!log.contains("mark the row as done"), "{log}");
        assert_eq!(app.bodies(), ["b"]);
    }
}

#[test]
fn a_published_source_without_a_replica_identity_gets_that_remedy_however_its_rows_are_marked() {
    for done in ["sent = true", "delete"] {
        let mut app = App::new(&[("done", done)]);
        app.sql(
            "alter table app drop constraint app_pkey; insert into app (body) values ('a');
             create publication p for table app",
        );
        let check = app.outboxd(&["check", "--config", app.config_path()]).stdout;
        for said in [check, app.once(&[], 78).stderr] {
            says(&said, &["needs a replica identity"]);
            assert!(!said.contains("correct the SQL"), "{said}");
        }
        app.sql("alter table app replica identity full");
        app.once(&[], 0);
        assert_eq!(app.bodies(), ["a"]);
    }
}

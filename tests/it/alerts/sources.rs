//! The alerts about sources, and the count of late rows in `status` and in the metrics.

use std::fs;

use serde_json::{Value, json};

use super::{assert_alerts, assert_quiet, run};
use crate::world::{World, temp_path};

/// Returns a world whose source has this condition. Its rows were written last week, unless an insert says otherwise.
pub(super) fn with_source(pending: &str) -> World {
    let mut world = World::new();
    world.sql(
        "create table mails (
            id serial primary key, body text default '{}', created_at timestamptz default now() - interval '7 days',
            send_at timestamptz, is_sent boolean not null default false
        );
        create index on mails (id) where not is_sent",
    );
    world.configure(&format!(
        "[[source]]\ntable = 'mails'\npending = \"{pending}\"\ndone = 'is_sent = true'\norder_by = 'id'\n\
         event_type = \"'t'\"\npayload = 'body'"
    ));
    world
}

fn status_of_source(world: &World) -> Value {
    let output = world.outboxd(&["status", "--json", "--config", world.config_path()]);
    serde_json::from_str::<Value>(&output.stdout).unwrap()["sources"][0].clone()
}

#[test]
fn a_row_is_late_after_five_minutes_and_two_intervals() {
    let mut world = with_source("not is_sent");
    world.sql("insert into mails (created_at) values (now() - interval '3 minutes')");
    assert_quiet(&world, &[]);
    assert_alerts(&world, &["--max-wait", "1m"], 75, &["source_late"]);
    world.sql("update mails set created_at = now() - interval '20 minutes'");
    assert_alerts(&world, &[], 75, &["source_late"]);
    assert_quiet(&world, &["--interval", "15m"]);
}

#[test]
fn the_metrics_count_the_late_rows() {
    let mut world = with_source("not is_sent and send_at <= now()");
    world.sql("insert into mails (send_at) values (now()), (now() - interval '1 hour')");
    let broker = world.proxy_broker();
    broker.refuse(true);
    let file = temp_path();
    world.once(&["--metrics-file", file.to_str().unwrap()], 69);
    let metrics = fs::read_to_string(&file).unwrap();
    assert!(metrics.contains("outboxd_source_late_rows{source=\"mails\"} 1\n"), "{metrics}");
}

/// `OutboxdSourceLagging` needs the age in this case.
#[test]
fn a_source_with_one_table_of_unknown_age_exports_the_oldest_age_but_no_count_of_late_rows() {
    let mut world = World::new();
    world.sql(
        "create schema tenant_a; create schema tenant_b;
        create table tenant_a.mails (id serial primary key, created_at timestamptz);
        create table tenant_b.mails (id serial primary key);
        insert into tenant_a.mails values (1, now() - interval '1 hour'); insert into tenant_b.mails values (1)",
    );
    world.configure(
        "[[source]]\ntable = 'tenant_*.mails'\npending = 'true'\ndone = 'delete'\nevent_type = \"'t'\"\npayload = 'id'",
    );
    let broker = world.proxy_broker();
    broker.refuse(true);
    let file = temp_path();
    world.once(&["--metrics-file", file.to_str().unwrap()], 69);
    let metrics = fs::read_to_string(&file).unwrap();
    assert!(metrics.contains("\noutboxd_source_oldest_pending_age_seconds{"), "{metrics}");
    assert!(!metrics.contains("\noutboxd_source_late_rows{"), "{metrics}");
}

#[test]
fn the_late_rows_of_a_table_without_a_time_of_writing_are_not_known() {
    let mut world = with_source("not is_sent");
    world.sql("alter table mails drop created_at; insert into mails (send_at) values ('2020-01-01')");
    assert_quiet(&world, &[]);
    assert_eq!(status_of_source(&world)["late"], json!(null));
    let check = world.outboxd(&["check", "--config", world.config_path()]).stdout;
    assert!(check.contains("1 pending; the age of its rows is not known"), "{check}");
}

#[test]
fn a_row_is_as_old_as_the_latest_of_its_times_that_has_passed() {
    let mut world = with_source("not is_sent");
    for column in [
        "timestamptz default now()",
        "timestamp default now()",
        "timestamp default (now() at time zone 'UTC')",
    ] {
        world.sql(&format!(
            "alter database {} set timezone = 'Asia/Tokyo'; set timezone = 'Asia/Tokyo';
             alter table mails add \"Changed\" {column};
             insert into mails (send_at) values (now() + interval '1 day')",
            world.database.name
        ));
        assert_quiet(&world, &[]);
        world.sql(r#"update mails set "Changed" = "Changed" - interval '1 hour'"#);
        assert_alerts(&world, &[], 75, &["source_late"]);
        world.sql(r#"delete from mails; alter table mails drop "Changed""#);
    }
}

#[test]
fn a_stuck_row_and_a_broken_source_raise_alerts() {
    let mut world = with_source("not is_sent");
    world.sql("insert into mails (body, created_at) values ('{}', now())");
    assert_quiet(&world, &[]);
    world.sql("update mails set body = null");
    assert!(assert_alerts(&world, &[], 75, &["source"]).contains("stays pending"));
    world.sql("delete from mails; alter table mails rename body to text");
    assert!(assert_alerts(&world, &[], 75, &["source"]).contains("body"));
}

#[test]
fn the_command_reads_only_the_first_pending_rows_and_runs_no_trigger() {
    let mut world = with_source("not is_sent");
    world.sql(
        "insert into mails (is_sent) select false from generate_series(1, 20000);
         analyze mails;
         create function fail() returns trigger language plpgsql as $$ begin raise 'a trigger ran'; end $$;
         create trigger fail before update on mails execute function fail()",
    );
    assert_alerts(&world, &[], 75, &["source_late"]);
    world.wait_for_statistics();
    world.sql("select pg_stat_force_next_flush()");
    world.sql("select pg_stat_reset()");
    run(&world, &[]);
    world.wait_for_statistics();
    let sql = "select seq_tup_read + idx_tup_fetch from pg_stat_user_tables where relname = 'mails'";
    let rows: i64 = world.client.query_one(sql, &[]).unwrap().get(0);
    assert!((1000..5000).contains(&rows), "{rows} rows");
}

/// This test takes several seconds.
mod slow {
    use super::*;

    #[test]
    fn a_row_with_a_due_time_is_late_by_that_time_and_not_by_its_age() {
        let mut world = with_source("not is_sent and send_at <= now() -- it is due");
        world.sql(
            "insert into mails (send_at) values (now() - interval '6 seconds'), (now() + interval '1 day')",
        );
        assert_quiet(&world, &[]);
        let source = status_of_source(&world);
        assert!(
            source["late"] == 0 && source["oldest_pending_age_seconds"].as_f64() > Some(600_000.0),
            "{source}"
        );

        world.sql("update mails set send_at = send_at - interval '1 hour'");
        assert_alerts(&world, &[], 75, &["source_late"]);
        assert_eq!(status_of_source(&world)["late"], 1);
    }
}

//! The running relay, `alerts` and `status --no-history` look at the outbox regularly, so they must not pay for its history.

use super::{assert_alerts, assert_quiet, write};
use crate::harness::{Servers, wait_until};
use crate::monitoring::{address, get};
use crate::table::partitioned::layout;
use crate::world::{DEADLINE, World, init};

const DEAD: &str = "1 dead event waits";

fn world_of(table: &str) -> World {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    world.sql(table);
    init(&world.database.url);
    world.configure("retention = '30d'");
    world
}

/// Expects the status page and `status --no-history` to show the alert about a dead event, and no failed read.
fn assert_light_readers_see_dead_event(world: &World) {
    let status = world.outboxd(&["status", "--no-history", "--config", world.config_path()]);
    assert!(status.stdout.contains(DEAD) && !status.stdout.contains("could not be read"), "{status:?}");

    // A relay with a retention purges, and so has a reason to read the history.
    let mut relay = world.start(&["--metrics-addr", "127.0.0.1:0", "--retention", "none"]);
    let addr = address(&mut relay);
    let page = wait_until("the page shows the alert", DEADLINE, || {
        Some(get(addr, "/").body).filter(|page| page.contains(DEAD))
    });
    assert!(!page.contains("could not be read"), "{page}");
}

fn rows_read(world: &mut World) -> i64 {
    world.wait_for_statistics();
    let sql = "select (select sum(idx_tup_read) from pg_stat_user_indexes)::int8
        + (select sum(seq_tup_read) from pg_stat_user_tables)::int8";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

#[test]
fn no_regular_look_locks_the_published_partitions_of_the_manual() {
    let mut world = world_of(layout());
    let mut holder = world.database.connect();
    holder.batch_execute("begin; lock table outbox_history.event_outbox_published_default").unwrap();
    assert_quiet(&world, &[]);
    write(&mut world, 1, "status", "'DEAD'");
    assert_alerts(&world, &[], 75, &["dead"]);
    let status = world.outboxd(&["status", "--no-history", "--config", world.config_path()]);
    assert!(status.stdout.contains(DEAD) && !status.stdout.contains("could not be read"), "{status:?}");

    write(&mut world, 1, "ordering_key, created_at", "'k', now() - interval '1 hour'");
    assert_alerts(&world, &[], 75, &["due", "dead"]);
}

#[test]
fn alerts_check_and_a_full_status_report_the_expired_events_of_a_partitioned_table() {
    let mut world = world_of(layout());
    write(&mut world, 5, "status, available_at", "'EXPIRED', now()");
    for command in ["alerts", "check", "status"] {
        assert!(world.outboxd(&[command]).stdout.contains("5 events have expired"), "{command}");
    }
}

#[test]
fn no_regular_look_reads_the_history_of_partitions_whose_key_begins_with_the_time() {
    let (columns, _) = layout().split_once("partition by").unwrap();
    let mut world = world_of(&format!(
        "{columns} partition by range (created_at);
        alter table event_outbox add primary key (created_at, id);
        create table all_days partition of event_outbox default"
    ));
    write(&mut world, 5000, "status, published_at", "'PUBLISHED', now()");
    write(&mut world, 1, "status", "'DEAD'");
    let before = rows_read(&mut world);
    assert_alerts(&world, &[], 75, &["dead"]);
    assert_light_readers_see_dead_event(&world);
    let rows = rows_read(&mut world) - before;
    assert!((1..1000).contains(&rows), "{rows} rows");
}

#[test]
fn the_relay_and_a_status_without_history_read_no_finished_row_of_a_plain_table() {
    let mut world = world_of("");
    write(&mut world, 5000, "status, published_at", "'PUBLISHED', now()");
    write(&mut world, 1, "status", "'DEAD'");
    let before = rows_read(&mut world);
    assert_light_readers_see_dead_event(&world);
    let rows = rows_read(&mut world) - before;
    assert!((1..1000).contains(&rows), "{rows} rows");
}

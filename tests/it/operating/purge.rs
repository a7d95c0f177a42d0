//! `outboxd purge`: which rows it deletes, and that several purges can run at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::{Value, json};

use super::{
    DEAD, EXPIRED, FAILED, PUBLISHED, SCHEDULED, SKIPPED, WAITING, contents, holds, json, leaves, purges,
    says, sending, write,
};
use crate::harness::wait_until;
use crate::world::{DEADLINE, World, assert_no_complaint, outboxd_on};

fn statuses(world: &mut World) -> Vec<String> {
    let rows = world.client.query("select status from event_outbox order by id", &[]).unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[test]
fn purge_deletes_old_finished_events_and_dead_ones_only_on_request() {
    let mut world = World::new();
    for kind in [WAITING, FAILED, SCHEDULED, DEAD, PUBLISHED, EXPIRED, SKIPPED] {
        write(&mut world, kind);
    }
    let before = contents(&mut world);
    let text = says(&world, &["purge", "--older-than", "30min", "--dry-run"]);
    let cutoff = text.strip_prefix("would have purged 3 events\nthe cutoff was 30 minutes ago, at ");
    let cutoff = cutoff.and_then(|rest| rest.lines().next()).unwrap_or_else(|| panic!("{text}"));
    assert!(
        holds(&mut world, 1, &format!("now() - '{cutoff}'::timestamptz between '30 min' and '40 min'")),
        "{text}"
    );
    assert_eq!(purges(&world, &["purge", "--older-than", "3h"]), "purged 0 events\n");
    assert_eq!(contents(&mut world), before);

    let document = json(&world, &["purge", "--older-than", "30min"]);
    assert_eq!((&document["changed"], &document["matched"]), (&json!(3), &json!(3)));
    assert_eq!(statuses(&mut world), ["WAITING", "FAILED", "WAITING", "DEAD"]);
    assert_eq!(purges(&world, &["purge", "--older-than", "55min", "--status", "dead"]), "purged 0 events\n");
    assert_eq!(purges(&world, &["purge", "--older-than", "45min", "--status", "dead"]), "purged 1 event\n");
    assert_eq!(statuses(&mut world), ["WAITING", "FAILED", "WAITING"]);
}

#[test]
fn purge_fails_for_a_locked_event_only_if_that_event_is_still_there_at_a_second_look() {
    let mut world = World::new();
    let locked = write(&mut world, PUBLISHED);
    world.sql(
        "create function hold() returns trigger language plpgsql set lock_timeout = 0 as
             'begin perform pg_advisory_xact_lock(1); return old; end';
         create trigger hold before delete on event_outbox for each row execute function hold()",
    );
    // This session stands for another purge.
    let mut other = world.database.connect();
    other.batch_execute(&format!("begin; delete from event_outbox where id = {locked}")).unwrap();
    assert!(leaves(&world, &["purge", "--older-than", "1s"]).starts_with("purged 0 events\n"));

    write(&mut world, PUBLISHED);
    let url = world.database.url.clone();
    let purge = thread::spawn(move || outboxd_on(&url, &["purge", "--older-than", "1s"]));
    world.wait_for_held_settle();
    other.batch_execute("commit").unwrap();
    let output = purge.join().unwrap();
    assert!(output.code == Some(0) && output.stdout.starts_with("purged 1 event\n"), "{output:?}");
}

#[test]
fn purge_counts_age_from_when_an_event_ended_and_not_from_its_creation() {
    let mut world = World::new();
    let cases = [
        ("'PUBLISHED', null, null, null, now() - interval '2 days'", true),
        ("'PUBLISHED', now() - interval '3 days', now() - interval '3 days', null, now()", false),
        // An older program leaves `published_at` null.
        ("'PUBLISHED', null, null, now() - interval '2 days', null", true),
        ("'PUBLISHED', null, null, now(), null", false),
        ("'EXPIRED', null, now() - interval '2 days', null, null", true),
        ("'EXPIRED', now(), now() - interval '2 days', null, null", false),
        ("'EXPIRED', null, now(), null, null", false),
        ("'SKIPPED', now() - interval '2 days', null, null, null", true),
        ("'SKIPPED', now(), null, null, null", false),
        ("'SKIPPED', now() - interval '2 days', null, now(), null", false),
        // A deadline in the future is not the time at which the event ended.
        ("'SKIPPED', now() - interval '2 days', now() + interval '2 days', null, null", true),
        ("'SKIPPED', now() - interval '2 days', 'infinity', null, null", true),
        ("'DEAD', null, null, now() - interval '2 days', null", true),
        ("'DEAD', null, null, now(), null", false),
    ];
    let columns = "created_at, status, available_at, expired_at, last_retried_at, published_at";
    let rows: Vec<(i64, String, bool)> = cases
        .iter()
        .map(|(values, goes)| {
            let values = format!("now() - interval '30 days', {values}");
            (world.insert_with("x", "{}", columns, &values), values, *goes)
        })
        .collect();
    let all = ["published", "expired", "skipped", "dead"].map(|status| ["--status", status]).concat();
    says(&world, &[&["purge", "--older-than", "1d"], &all[..]].concat());
    for (id, name, goes) in rows {
        let left = world.client.query("select 1 from event_outbox where id = $1", &[&id]).unwrap();
        assert_eq!(left.is_empty(), goes, "{name}");
    }
}

#[test]
fn purge_keeps_an_old_event_that_was_skipped_or_expired_just_now() {
    let mut world = World::new();
    let skipped = world.insert_with("x", "{}", "created_at", "now() - interval '60 days'");
    let columns = "created_at, expired_at";
    let expired =
        world.insert_with("x", "{}", columns, "now() - interval '60 days', now() - interval '59 days'");
    says(&world, &["skip", "--id", &skipped.to_string()]);
    world.once(&[], 0);
    assert_eq!(world.row(expired).status, "EXPIRED");
    assert_eq!(purges(&world, &["purge", "--older-than", "30d"]), "purged 0 events\n");
    assert_eq!(statuses(&mut world), ["SKIPPED", "EXPIRED"]);
}

#[test]
fn purge_ignores_a_time_of_creation_that_lies_in_the_future() {
    let mut world = World::new();
    write(&mut world, ("status, created_at, available_at", "'SKIPPED', '2999-01-01', '2020-01-01'"));
    assert_eq!(purges(&world, &["purge", "--older-than", "30d"]), "purged 1 event\n");
}

#[test]
fn purge_obeys_filters_a_limit_and_the_retention_setting() {
    let mut world = World::new();
    world.insert_many("a.b", 3_500);
    world.insert_many("c", 10);
    let sql = "update event_outbox set status = 'PUBLISHED', published_at = now() - interval '2 days'";
    world.client.execute(sql, &[]).unwrap();
    let left = |world: &mut World| world.published();
    assert_eq!(purges(&world, &["purge", "--older-than", "1d", "--limit", "1200"]), "purged 1200 events\n");
    assert_eq!(left(&mut world), 2_310);
    assert_eq!(purges(&world, &["purge", "--retention", "1d", "--type", "a.*"]), "purged 2300 events\n");
    assert_eq!(left(&mut world), 10);
    world.configure("retention = \"3d\"");
    let config = world.config_path().to_owned();
    assert_eq!(purges(&world, &["purge", "--config", &config]), "purged 0 events\n");
    world.configure("retention = \"1d\"");
    assert_eq!(purges(&world, &["purge", "--config", &config]), "purged 10 events\n");
}

#[test]
fn a_purge_by_a_short_retention_keeps_expired_events_for_a_day() {
    let mut world = World::new();
    write(
        &mut world,
        ("status, created_at, available_at", "'EXPIRED', '2020-01-01', now() - interval '25 hours'"),
    );
    for kind in [PUBLISHED, EXPIRED, SKIPPED] {
        write(&mut world, kind);
    }
    assert_eq!(purges(&world, &["purge", "--retention", "1h"]), "purged 3 events\n");
    assert_eq!(statuses(&mut world), ["EXPIRED"]);
    assert_eq!(purges(&world, &["purge", "--older-than", "1h"]), "purged 1 event\n");
}

#[test]
fn purge_finds_old_rows_behind_young_ones_and_keeps_the_young() {
    let mut world = World::new();
    let old = |world: &mut World, count| {
        world.insert_many("old", count);
    };
    old(&mut world, 1_500);
    world.insert_many("young", 2_000);
    old(&mut world, 1_500);
    world.insert_many("young", 5_000);
    world.insert_many("young", 5_000);
    let sql = "update event_outbox set status = 'PUBLISHED',
        published_at = case event_type when 'old' then now() - interval '2 days' else now() end,
        created_at = case event_type when 'old' then now() - interval '2 days' else now() end";
    world.client.execute(sql, &[]).unwrap();
    assert_eq!(purges(&world, &["purge", "--older-than", "1d"]), "purged 3000 events\n");
    assert_eq!(world.published(), 12_000);
}

#[test]
fn purge_leaves_a_locked_row_and_reports_it() {
    let mut world = World::new();
    let (held, free) = (write(&mut world, SKIPPED), write(&mut world, SKIPPED));
    let relay = sending(&world, held);
    let text = leaves(&world, &["purge", "--older-than", "1h"]);
    assert!(text.starts_with("purged 1 event\nleft 1 event"), "{text}");
    assert!(holds(&mut world, held, "status = 'SKIPPED'"), "{free}");
    drop(relay);
}

#[test]
fn rows_that_a_foreign_key_or_a_trigger_protects_stop_neither_purge_nor_retention() {
    let mut world = World::new();
    world.insert_many("old", 1500);
    let protect = "update event_outbox set status = 'PUBLISHED', published_at = now() - interval '2 days';
        create table receipt (event bigint constraint receipt_event references event_outbox initially deferred);
        insert into receipt values (1), (700), (701);
        create function hold() returns trigger language plpgsql as $$ begin raise 'legal hold'; end $$;
        create trigger hold before delete on event_outbox for each row when (old.id = 1400) execute function hold()";
    world.sql(protect);
    let purge = ["purge", "--older-than", "1d", "--limit", "1"];
    let said = outboxd_on(&world.database.url, &purge);
    assert!(
        said.stdout.starts_with("purged 1 event\nleft 1 event") && said.stderr.contains("receipt_event"),
        "{said:?}"
    );
    assert_eq!(said.code, Some(75), "{said:?}");

    let mut relay = world.start(&["--retention", "1d", "--interval", "20ms"]);
    relay.wait_for_line("msg=\"retention: purged\" events=1495", DEADLINE);
    relay.signal("TERM");
    assert_eq!((relay.wait(DEADLINE).stderr.matches("receipt_event").count(), world.published()), (1, 4));
}

#[test]
fn purge_keeps_a_fresh_event_whose_last_attempt_is_dated_in_the_year_1() {
    let mut world = World::new();
    world.insert_with("t", "{}", "status, last_retried_at", "'PUBLISHED', '0001-01-01'");
    assert_eq!(purges(&world, &["purge", "--older-than", "1d"]), "purged 0 events\n");
}

#[test]
fn a_purge_that_may_not_read_the_table_names_the_grants_of_a_purge() {
    let mut world = World::new();
    world.database.url = world.create_role("delete").url;
    let output = world.outboxd(&["purge", "--older-than", "1d"]);
    assert!(output.code == Some(77) && output.stderr.contains("grant select, delete"), "{output:?}");
}

/// These tests need a large table.
mod slow {
    use super::*;

    #[test]
    fn three_concurrent_purges_beside_a_writer_and_a_relay_cause_no_error_or_loss() {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many("old", 20_000);
        // Retention leaves every other row, so the commands find some however late they start.
        let sql = "update event_outbox set status = 'PUBLISHED', published_at = now() - (1 + id % 2 * 47) * interval '1 hour'";
        world.client.execute(sql, &[]).unwrap();
        let mut relay = world.start(&["--interval", "50ms", "--min-age", "0s", "--retention", "1d"]);

        let stop = AtomicBool::new(false);
        let database = &world.database;
        let purge = || {
            // This short age also purges the writer's events soon after they are published.
            let line = ["purge", "--older-than", "100ms", "--json"];
            let output = outboxd_on(&database.url, &line);
            let document: Value = serde_json::from_str(&output.stdout).unwrap();
            // A purge cannot know whether another purge will finish the rows that it has locked.
            let code = if document["being_sent"] == 0 { 0 } else { 75 };
            assert_eq!((output.code, output.stderr.as_str()), (Some(code), ""), "{output:?}");
            document["changed"].as_u64().unwrap()
        };
        let (written, purged) = thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut client = database.connect();
                let mut written = 0_i64;
                while !stop.load(Ordering::Relaxed) {
                    let id = ulid::Ulid::generate().to_string();
                    let sql =
                        "insert into event_outbox (event_id, event_type, payload) values ($1, $2, '{}')";
                    client.execute(sql, &[&id, &queue]).unwrap();
                    written += 1;
                }
                written
            });
            let purges: Vec<_> =
                (0..3).map(|_| scope.spawn(|| (0..6).map(|_| purge()).sum::<u64>())).collect();
            // The writer is stopped even if a purge has failed; otherwise the scope would never end.
            let purges: Vec<_> = purges.into_iter().map(|it| it.join()).collect();
            stop.store(true, Ordering::Relaxed);
            let purged: u64 = purges.into_iter().map(Result::unwrap).sum();
            (writer.join().unwrap(), purged)
        });
        assert!(purged > 0);
        wait_until("all written events to be published", DEADLINE, || {
            let sql = "select count(*) from event_outbox where status <> 'PUBLISHED'";
            (world.client.query_one(sql, &[]).unwrap().get::<_, i64>(0) == 0).then_some(())
        });
        relay.signal("TERM");
        let output = relay.wait(DEADLINE);
        assert_eq!(output.code, Some(0), "{output:?}");
        assert_no_complaint(&output.stderr);
        assert!(!output.stderr.contains("deadlock"), "{output:?}");
        assert_eq!(i64::try_from(world.arrivals(&queue).len()).unwrap(), written);
        json(&world, &["purge", "--older-than", "0s"]);
        assert_eq!(world.published(), 0);
    }
}

//! The values under `/metrics` agree with what happened to the events.

use super::{get, metrics, promtool, samples, shown, wait_for_samples};
use crate::harness::{AmqpValue, wait_until};
use crate::world::{DEADLINE, World};

#[test]
fn metrics_count_events_by_outcome_and_reason() {
    let mut world = World::new();
    let (queue, full) = (world.queue(), crate::harness::unique("full"));
    let limits = [
        ("x-max-length", AmqpValue::LongInt(1)),
        ("x-overflow", AmqpValue::LongString("reject-publish".into())),
    ];
    world.broker.declare_queue(&full, &limits);
    world.insert_many(&queue, 5);
    world.insert_many(&full, 2);
    world.insert("nobody.asks", "{}");
    world.insert_with(&queue, "{}", "created_at, exchange", "now() - interval '1 hour', 'no-such-exchange'");
    world.insert(&queue, &"x".repeat(2000));
    world.insert_with(&queue, "{}", "created_at, headers", "now() - interval '1 hour', '[]'");
    world.insert_with(
        &queue,
        "{}",
        "created_at, expired_at",
        "now() - interval '2 hours', now() - interval '1 hour'",
    );
    let (_relay, addr) = shown(
        &world,
        &["--max-failures", "2", "--payload-max", "1KiB", "--backoff-base", "1h", "--backoff-max", "1h"],
    );
    wait_until("a tick has ended", DEADLINE, || {
        (metrics(addr)["outboxd_ticks_total{result=\"ok\"}"] >= 1.0).then_some(())
    });
    let samples = wait_for_samples(
        addr,
        &[
            ("outboxd_events_claimed_total", 12.0),
            ("outboxd_events_published_total", 6.0),
            ("outboxd_events_failed_total{reason=\"nacked\"}", 1.0),
            ("outboxd_events_failed_total{reason=\"unroutable\"}", 1.0),
            ("outboxd_events_failed_total{reason=\"no_exchange\"}", 1.0),
            ("outboxd_events_failed_total{reason=\"too_large\"}", 1.0),
            ("outboxd_events_dead_total{reason=\"invalid\"}", 1.0),
            ("outboxd_events_expired_total", 1.0),
            ("outboxd_events_failed_total{reason=\"other\"}", 0.0),
            ("outboxd_up{server=\"database\"}", 1.0),
            ("outboxd_up{server=\"broker\"}", 1.0),
            ("outboxd_broker_blocked", 0.0),
            ("outboxd_reconnects_total{server=\"broker\"}", 0.0),
        ],
    );
    // Four events were never sent: those with a missing exchange, a large payload, invalid headers and a past deadline.
    // The nacked event is sent twice, unless an ack follows its nack on the same channel.
    assert!([8.0, 9.0].contains(&samples["outboxd_confirm_duration_seconds_count"]), "{samples:?}");
    assert_eq!(samples["outboxd_batch_events_sum"], 12.0);
    for name in ["claim", "publish", "settle", "confirm"] {
        let sum = samples[&format!("outboxd_{name}_duration_seconds_sum")];
        let count = samples[&format!("outboxd_{name}_duration_seconds_count")];
        assert!(count >= 1.0 && sum > 0.0 && sum / count < 10.0, "{name}: {sum} over {count}");
    }
}

#[test]
fn backlog_metrics_count_events_by_status_and_by_reason_for_waiting() {
    let mut world = World::new();
    let hour = "now() - interval '1 hour'";
    world.insert_with("x", "{}", "status, fail_count", "'DEAD', 3");
    world.insert_with(
        "x",
        "{}",
        "created_at, status, fail_count, ordering_key",
        &format!("{hour}, 'DEAD', 3, 'k'"),
    );
    world.insert_with("x", "{}", "created_at, ordering_key", &format!("{hour}, 'k'"));
    world.insert_with("x", "{}", "created_at, available_at", &format!("{hour}, now() + interval '1 hour'"));
    world.insert_with("x", "{}", "created_at", "now() + interval '59 s'");
    world.insert_with(
        "x",
        "{}",
        "status, fail_count, available_at",
        "'FAILED', 1, now() + interval '1 hour'",
    );
    for _ in 0..3 {
        world.insert_with("x", "{}", "status, published_at", "'PUBLISHED', now()");
    }
    let (_relay, addr) = shown(&world, &[]);
    wait_for_samples(
        addr,
        &[
            ("outboxd_events{status=\"waiting\"}", 3.0),
            ("outboxd_events{status=\"failed\"}", 1.0),
            ("outboxd_events{status=\"dead\"}", 2.0),
            ("outboxd_backlog_events{state=\"due\"}", 0.0),
            ("outboxd_backlog_events{state=\"young\"}", 1.0),
            ("outboxd_backlog_events{state=\"backing_off\"}", 1.0),
            ("outboxd_backlog_events{state=\"scheduled\"}", 1.0),
            ("outboxd_backlog_events{state=\"held_back\"}", 1.0),
            ("outboxd_blocked_keys", 1.0),
            ("outboxd_oldest_due_age_seconds", 0.0),
        ],
    );
}

#[test]
fn the_age_of_the_oldest_due_event_is_by_the_database_clock() {
    let mut world = World::new();
    // The test locks the event, so it stays due while the metric is read.
    world.insert_with("x", "{}", "created_at", "now() - interval '90 seconds'");
    world.sql("begin; select from event_outbox for update");
    let (_relay, addr) = shown(&world, &[]);
    let age = wait_until("the age is known", DEADLINE, || {
        metrics(addr).get("outboxd_oldest_due_age_seconds").copied()
    });
    assert!((60.0..100.0).contains(&age), "{age}");
    world.sql("rollback");
}

/// The age of the oldest due event starts again after each back-off, so it cannot show an event that keeps failing.
#[test]
fn the_oldest_refused_age_metric_counts_events_that_are_still_backing_off() {
    let mut world = World::new();
    let columns = "created_at, status, fail_count, available_at";
    let later = "now() + interval '1 hour'";
    world.insert_with("x", "{}", columns, &format!("now() - interval '90 seconds', 'FAILED', 1, {later}"));
    // Neither event counts: the first has not failed since an operator retried it, and the second has no finite age.
    world.insert_with("x", "{}", columns, &format!("now() - interval '1 day', 'FAILED', 0, {later}"));
    world.insert_with("x", "{}", columns, &format!("'-infinity', 'FAILED', 1, {later}"));
    let (_relay, addr) = shown(&world, &[]);
    let samples = wait_for_samples(addr, &[("outboxd_oldest_due_age_seconds", 0.0)]);
    let age = samples["outboxd_oldest_refused_age_seconds"];
    assert!((89.0..190.0).contains(&age), "{age}");
}

/// These tests need a large table, or `promtool`.
mod slow {
    use super::*;

    #[test]
    fn metrics_stay_consistent_while_twenty_thousand_events_are_published() {
        let mut world = World::new();
        let queue = world.queue();
        let count = 20_000.0;
        let (_relay, addr) = shown(&world, &[]);
        let (mut before, mut written) = (0.0, 0);
        wait_until("everything is published", DEADLINE, || {
            // The events are inserted in batches, so that some scrapes happen during the drain however fast it is.
            if written < 20_000 {
                world.insert_many(&queue, 2_000);
                written += 2_000;
            }
            let samples = metrics(addr);
            assert_eq!(get(addr, "/healthz").status, 200);
            let published = samples["outboxd_events_published_total"];
            assert!(published >= before && published <= count, "{before} {published}");
            assert!(samples["outboxd_events_claimed_total"] >= published);
            before = published;
            (published == count).then_some(())
        });
        let samples = wait_for_samples(
            addr,
            &[
                ("outboxd_events_claimed_total", count),
                ("outboxd_confirm_duration_seconds_count", count),
                ("outboxd_confirm_duration_seconds_bucket{le=\"+Inf\"}", count),
                ("outboxd_batch_events_sum", count),
            ],
        );
        assert!(samples["outboxd_batch_events_count"] >= 10.0, "{samples:?}");
        assert_eq!(world.published(), 20_000);
    }

    #[test]
    fn the_metrics_response_passes_promtool_and_has_the_prometheus_content_type() {
        let world = World::new();
        let (_relay, addr) = shown(&world, &[]);
        wait_for_samples(addr, &[("outboxd_events{status=\"dead\"}", 0.0)]);
        let response = get(addr, "/metrics");
        assert!(response.head.contains("Content-Type: text/plain; version=0.0.4"), "{}", response.head);
        // `promtool` must not even warn about names or help texts.
        assert_eq!(promtool(&["check", "metrics"], &response.body), "");
        let samples = samples(&response.body);
        for name in
            ["cpu_seconds_total", "resident_memory_bytes", "open_fds", "max_fds", "start_time_seconds"]
        {
            assert!(samples[&format!("process_{name}")] > 0.0 || name == "cpu_seconds_total", "{name}");
        }
        let version = format!("outboxd_build_info{{version=\"{}\",tls=\"", env!("CARGO_PKG_VERSION"));
        assert!(samples.keys().any(|name| name.starts_with(&version)), "{samples:?}");
    }
}

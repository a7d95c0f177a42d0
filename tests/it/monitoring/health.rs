//! `/readyz` follows the state of the servers, and `/healthz` does not.

use std::time::{Duration, Instant};

use super::{get, shown, shown_with, wait_for_samples, wait_for_status};
use crate::harness::{Postgres, PostgresOptions, Servers, breakable, free_port, wait_until};
use crate::world::{DEADLINE, World, init};

#[test]
fn a_relay_that_starts_without_its_broker_reports_the_database_as_it_is() {
    let world = World::new();
    let [no_broker, no_database] =
        ["amqp", "postgres"].map(|it| format!("{it}://app@127.0.0.1:{}/app", free_port()));
    for (database_url, is_up) in [(&world.database.url, 1.0), (&no_database, 0.0)] {
        let (_relay, addr) = shown(&world, &["--amqp-url", &no_broker, "--database-url", database_url]);
        wait_until("the broker was tried", DEADLINE, || {
            get(addr, "/readyz").body.contains("broker").then_some(())
        });
        wait_for_samples(
            addr,
            &[("outboxd_up{server=\"broker\"}", 0.0), ("outboxd_up{server=\"database\"}", is_up)],
        );
    }
}

#[test]
fn a_relay_whose_table_is_missing_is_alive_and_not_ready() {
    let world = World::new();
    let (_relay, addr) = shown(&world, &["--table", "nowhere"]);
    wait_until("the table is named", DEADLINE, || {
        get(addr, "/readyz").body.contains("nowhere").then_some(())
    });
    assert_eq!((get(addr, "/readyz").status, get(addr, "/healthz").status), (503, 200));
    wait_for_samples(addr, &[("outboxd_up{server=\"database\"}", 0.0)]);
}

/// These tests block, stop or freeze servers of their own.
mod slow {
    use super::*;

    #[test]
    fn a_broker_memory_alarm_fails_readiness_but_not_liveness() {
        let rabbit = breakable();
        let mut world = World::with_broker(&rabbit.url());
        let queue = world.queue();
        let (_relay, addr) = shown(&world, &[]);
        wait_for_status(addr, "/readyz", 200);
        rabbit.memory_alarm(true);
        // RabbitMQ reports an alarm only to connections that publish.
        world.insert(&queue, "{}");
        let why = wait_for_status(addr, "/readyz", 503);
        assert!(why.contains("blocks publishers") && why.contains("memory"), "{why}");
        wait_for_samples(addr, &[("outboxd_broker_blocked", 1.0), ("outboxd_up{server=\"broker\"}", 1.0)]);
        assert_eq!(get(addr, "/healthz").status, 200);
        rabbit.memory_alarm(false);
        wait_for_status(addr, "/readyz", 200);
        let known = [("outboxd_broker_blocked", 0.0), ("outboxd_reconnects_total{server=\"broker\"}", 0.0)];
        wait_for_samples(addr, &known);
    }

    /// The poll interval is an hour, so the relay must notice the outage between polls.
    #[test]
    fn a_broker_outage_fails_readiness_at_once_but_not_liveness() {
        let rabbit = breakable();
        let world = World::with_broker(&rabbit.url());
        let (_relay, addr) = shown_with(&world, &["--interval", "1h"]);
        wait_for_status(addr, "/readyz", 200);
        rabbit.stop_app();
        wait_for_status(addr, "/readyz", 503);
        wait_for_samples(
            addr,
            &[("outboxd_up{server=\"broker\"}", 0.0), ("outboxd_up{server=\"database\"}", 1.0)],
        );
        assert_eq!(get(addr, "/healthz").status, 200);
        rabbit.start_app();
        wait_for_status(addr, "/readyz", 200);
        let known =
            [("outboxd_up{server=\"broker\"}", 1.0), ("outboxd_reconnects_total{server=\"broker\"}", 1.0)];
        wait_for_samples(addr, &known);
    }

    #[test]
    fn a_database_outage_fails_readiness_but_not_liveness() {
        let mut postgres = Postgres::start(&PostgresOptions::default());
        let world = World::on(postgres.database_from("outbox", init), Servers::shared().amqp_url());
        let (relay, addr) = shown(&world, &[]);
        wait_for_status(addr, "/readyz", 200);

        postgres.kill();
        wait_for_status(addr, "/readyz", 503);
        wait_for_samples(
            addr,
            &[("outboxd_up{server=\"database\"}", 0.0), ("outboxd_up{server=\"broker\"}", 1.0)],
        );
        assert_eq!(get(addr, "/healthz").status, 200);
        postgres.restart();
        wait_for_status(addr, "/readyz", 200);
        wait_for_samples(addr, &[("outboxd_reconnects_total{server=\"database\"}", 1.0)]);

        // A frozen database blocks the relay until its call times out. The relay still counts as alive meanwhile.
        postgres.freeze();
        wait_until(&format!("it is not ready:\n{relay}"), DEADLINE, || {
            let asked = Instant::now();
            assert_eq!(get(addr, "/healthz").status, 200);
            let ready = get(addr, "/readyz").status;
            assert!(asked.elapsed() < Duration::from_secs(10), "{:?}", asked.elapsed());
            (ready == 503).then_some(())
        });
        postgres.thaw();
        wait_for_status(addr, "/readyz", 200);
    }
}

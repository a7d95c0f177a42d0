//! An application that embeds the relay gets the binary's monitoring from a `Monitor`, and pays nothing without one.

use std::fs;
use std::net::TcpListener;

use outboxd::relay::Stopped;
use outboxd::{Monitor, Relay};

use super::alerts::{ALERTS, named};
use super::{get, promtool, samples, wait_for_samples};
use crate::harness::{free_port, wait_until};
use crate::world::{DEADLINE, World, temp_path};

#[test]
fn a_monitor_serves_while_its_relay_runs_and_then_frees_its_port_and_session() {
    let mut world = World::new();
    let mut relay = Relay::with(world.settings());
    let addr = Monitor::start(&mut relay).unwrap().serve(([127, 0, 0, 1], free_port()).into()).unwrap();
    let relay = relay.spawn().unwrap();
    wait_for_samples(addr, &[("outboxd_up{server=\"broker\"}", 1.0)]);
    assert_eq!(["/", "/healthz"].map(|path| get(addr, path).status), [200, 200]);

    assert!(matches!(relay.stop(DEADLINE), Stopped::Ended(_)));
    wait_until("the port is free", DEADLINE, || TcpListener::bind(addr).ok());
    let sql = "select from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()";
    wait_until("the sessions are gone", DEADLINE, || {
        world.client.query(sql, &[]).unwrap().is_empty().then_some(())
    });
}

#[test]
fn the_settings_alone_start_no_monitoring() {
    let (world, file, addr) = (World::new(), temp_path(), format!("127.0.0.1:{}", free_port()));
    let builder = world.builder().set("metrics_addr", &addr).set("metrics_file", file.display());
    let relay = Relay::with(builder.build().unwrap()).spawn().unwrap();
    wait_until("the relay has polled", DEADLINE, || relay.status().last_tick);
    TcpListener::bind(&addr).unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap_or_default(), "");
}

/// This test needs `promtool`.
mod slow {
    use super::*;

    #[test]
    fn a_monitor_has_every_metric_that_the_alerts_need_of_a_running_relay() {
        let mut world = World::new();
        let queue = world.queue();
        world.insert(&queue, "{}");
        let mut relay = Relay::with(world.settings());
        let monitor = Monitor::start(&mut relay).unwrap();
        assert_eq!(monitor.readiness(), Err("the first poll has not ended".into()));
        let relay = relay.spawn().unwrap();
        let text = wait_until("the event and the backlog are counted", DEADLINE, || {
            let text = monitor.readiness().map(|()| monitor.metrics()).ok()?;
            let all = samples(&text);
            (all["outboxd_events_published_total"] == 1.0
                && all.contains_key("outboxd_backlog_timestamp_seconds"))
            .then_some(text)
        });
        promtool(&["check", "metrics"], &text);
        let mut needed = named(&fs::read_to_string(ALERTS).unwrap());
        needed.retain(|name| !name.starts_with("outboxd_last_run_") && !name.starts_with("outboxd_audit_"));
        assert_eq!(Vec::from_iter(needed.difference(&named(&text))), Vec::<&String>::new());

        assert_eq!(monitor.health(), Ok(()));
        assert!(matches!(relay.stop(DEADLINE), Stopped::Ended(_)));
        assert_eq!(monitor.health(), Err("the relay has ended".into()));
        assert_eq!(samples(&monitor.metrics())["outboxd_up{server=\"broker\"}"], 0.0);
        assert_eq!(samples(&monitor.metrics())["outboxd_up{server=\"database\"}"], 0.0);
    }
}

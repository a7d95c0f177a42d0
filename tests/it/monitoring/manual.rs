//! The commands and the query of `docs/monitoring.md`, as they are printed.

use std::collections::BTreeSet;

use super::{response, shown};
use crate::harness::{manual, wait_until};
use crate::world::{DEADLINE, World, run_in_shell};

const PAGE: &str = include_str!("../../../docs/monitoring.md");

#[test]
fn the_manuals_curl_shows_both_servers_and_its_host_header_lets_a_proxy_read_the_page() {
    let world = World::new();
    let (_relay, addr) = shown(&world, &[]);
    let transcript = manual::block(manual::section(PAGE, "With Prometheus"), "console");
    let (command, expected) = transcript.strip_prefix("$ ").unwrap().split_once('\n').unwrap();
    let command = command.replace("127.0.0.1:9790", &addr.to_string());
    wait_until("both servers are up", DEADLINE, || {
        (run_in_shell(&command, &[("no_proxy", "127.0.0.1")]).stdout == expected).then_some(())
    });

    let header = PAGE.split('`').find(|code| code.starts_with("Host: ")).unwrap();
    let status = |header| response(addr, format!("GET / HTTP/1.1\r\n{header}\r\n\r\n").as_bytes()).status;
    assert_eq!([status(header), status("Host: status.example")], [200, 421]);
}

#[test]
fn the_manuals_query_counts_dead_events_by_type_without_reading_published_events() {
    let mut world = World::new();
    world.insert_many("order.created", 20_000);
    world.sql("update event_outbox set status = 'PUBLISHED', published_at = now()");
    world.insert_with("order.paid", "{}", "status", "'DEAD'");
    world.insert("order.shipped", "{}");
    world.sql("vacuum analyze event_outbox");

    let query = manual::block(manual::section(PAGE, "Whose events are dead?"), "sql");
    let rows = world.client.query(query, &[]).unwrap();
    let counts = BTreeSet::from_iter(rows.iter().map(|row| (row.get(0), row.get(1), row.get(2))));
    assert_eq!(counts, BTreeSet::from([("order.paid", "DEAD", 1_i64), ("order.shipped", "WAITING", 1)]));
    let plan = world.client.query(&format!("explain {query}"), &[]).unwrap();
    let plan = String::from_iter(plan.iter().map(|row| row.get::<_, &str>(0)));
    assert!(plan.contains("event_outbox_unfinished") && plan.contains("event_outbox_refused"), "{plan}");
}

//! Sources in `status`, `check`, `/readyz`, the page and the metrics.

use serde_json::Value;

use super::{get, promtool, shown, wait_for_samples, wait_for_status};
use crate::world::World;

const PENDING: &str = "outboxd_source_pending_rows{source=\"tenant_*.outbox\"}";
const OLDEST: &str = "outboxd_source_oldest_pending_age_seconds{source=\"tenant_*.outbox\"}";
const RENAME: &str = "alter table tenant_b.outbox rename body to content";

/// Creates two tenants, each with a row that is stuck because its type is null. Two sources read the same tables.
fn tenants() -> World {
    let mut world = World::new();
    for schema in ["tenant_a", "tenant_b"] {
        let sql = format!(
            "create schema {schema};
             create table {schema}.outbox (id int primary key, type text, body text, at timestamptz, sent bool);
             insert into {schema}.outbox values (7, null, '{{}}', now() - interval '1 hour', false)"
        );
        world.sql(&sql);
    }
    let source = |pending, payload| {
        format!(
            "[[source]]\ntable = 'tenant_*.outbox'\npending = '{pending}'\ndone = 'sent = true'\n\
             order_by = 'id'\nevent_type = 'type'\npayload = '{payload}'\ncreated_at = 'at'\n"
        )
    };
    world.configure(&(source("sent is null", "id") + &source("not sent", "body")));
    world
}

#[test]
fn the_status_and_check_commands_report_the_backlog_and_the_outages_of_sources() {
    let mut world = tenants();
    let says = |world: &World, line: &[&str], code, parts: &[&str]| {
        let output = world.outboxd(&[line, &["--config", world.config_path()]].concat());
        assert!(output.code == Some(code) && parts.iter().all(|it| output.stdout.contains(it)), "{output:?}");
        output.stdout
    };
    says(
        &world,
        &["status"],
        0,
        &["tenant_*.outbox: 2 pending, the oldest is 1h", "warning: source tenant_a"],
    );
    says(&world, &["check"], 0, &["2 pending", "create index"]);
    world.sql("update tenant_b.outbox set type = 'nobody.listens'");
    says(&world, &["check"], 78, &["queue \"nobody.listens\", which does not exist"]);
    world.sql(RENAME);
    says(&world, &["status"], 78, &["OUTAGE: source tenant_b.outbox", "body"]);
    says(&world, &["check"], 78, &["error    source", "body"]);
    let document: Value = serde_json::from_str(&says(&world, &["status", "--json"], 78, &[])).unwrap();
    let source = &document["sources"][0];
    assert!(
        source["pending"] == 2 && source["oldest_pending_age_seconds"].as_f64() >= Some(3600.0),
        "{source}"
    );
    assert_eq!(["outages", "warnings"].map(|it| source[it].as_array().unwrap().len()), [1, 1]);
}

/// This test needs `promtool`.
mod slow {
    use super::*;

    #[test]
    fn an_outage_of_a_source_fails_readiness_and_a_stuck_row_does_not() {
        let mut world = tenants();
        let (_relay, addr) = shown(&world, &[]);
        let all = wait_for_samples(
            addr,
            &[(PENDING, 2.0), ("outboxd_source_warnings", 2.0), ("outboxd_source_outages", 0.0)],
        );
        assert!(all[OLDEST] >= 3600.0);
        let text = get(addr, "/metrics").body;
        assert_eq!(text.matches("tenant_").count(), 3, "{text}");
        promtool(&["check", "metrics"], &text);
        wait_for_status(addr, "/readyz", 200);

        world.sql(RENAME);
        assert!(wait_for_status(addr, "/readyz", 503).contains("tenant_b.outbox"));
        wait_for_samples(addr, &[("outboxd_source_outages", 1.0)]);
        let page = get(addr, "/").body;
        for part in ["bad\"><b>Source tenant_b.outbox", "bad\"><b>Source tenant_a.outbox", "pending rows"] {
            assert!(page.contains(part), "{part} in {:?}", page.split("<body>").nth(1));
        }
        world.sql("alter table tenant_b.outbox rename content to body");
        wait_for_status(addr, "/readyz", 200);
    }
}

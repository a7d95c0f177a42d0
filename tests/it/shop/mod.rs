//! The shop of the manual. `docs/deploy.md` sets it up, `docs/consumers.md` consumes its events, and `docs/incident.md`
//! leads it through incidents.
//!
//! A user must be able to set up the shop without another page, so some recipes stand on two pages. The tests of this
//! file keep those copies equal.

mod slow;

use crate::harness::manual;

const DEPLOY: &str = include_str!("../../../docs/deploy.md");
const CONSUMERS: &str = include_str!("../../../docs/consumers.md");
const INCIDENT: &str = include_str!("../../../docs/incident.md");
const PRIVILEGES: &str = include_str!("../../../docs/privileges.md");
const MONITORING: &str = include_str!("../../../docs/monitoring.md");

/// Returns the statements in a page's SQL that create this role or grant it a privilege on an object of outboxd.
fn statements_for(role: &str, page: &str) -> Vec<String> {
    let sql = manual::blocks(page, "sql").concat();
    let code: String = sql.lines().filter(|line| !line.starts_with("--")).collect();
    let is_of_role = |statement: &&str| {
        let is_own_grant = statement.contains(" on ") && statement.ends_with(&format!(" to {role}"));
        statement.starts_with(&format!("create role {role} ")) || is_own_grant
    };
    let statements =
        code.split(';').filter(is_of_role).filter(|statement| !statement.contains("billing_entries"));
    statements.map(Into::into).collect()
}

#[test]
fn the_shops_roles_have_the_grants_of_the_page_on_privileges() {
    for (role, page) in [
        ("outbox_relay", DEPLOY),
        ("outbox_purger", DEPLOY),
        ("outbox_oncall", DEPLOY),
        ("outbox_consumer", CONSUMERS),
    ] {
        let expected = statements_for(role, PRIVILEGES);
        assert!(expected.len() >= 3, "{expected:?}");
        assert_eq!(statements_for(role, page), expected);
    }
    assert!(DEPLOY.contains(manual::block(manual::section(PRIVILEGES, "RabbitMQ"), "sh")));
}

#[test]
fn the_shop_has_the_cron_line_and_the_queues_of_the_page_on_monitoring() {
    assert_eq!(manual::block(DEPLOY, "text"), manual::block(MONITORING, "text"));
    assert!(manual::block(DEPLOY, "toml").contains(manual::block(MONITORING, "toml")));
}

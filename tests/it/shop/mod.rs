//! The shop of the manual. `docs/shop.md` and `docs/deploy.md` set it up, `docs/consumers.md` consumes its events, and
//! `docs/incident.md` leads it through incidents.

mod slow;

use crate::harness::manual;

const SHOP: &str = include_str!("../../../docs/shop.md");
const DEPLOY: &str = include_str!("../../../docs/deploy.md");
const CONSUMERS: &str = include_str!("../../../docs/consumers.md");
const INCIDENT: &str = include_str!("../../../docs/incident.md");
const SECRETS: &str = include_str!("../../../docs/secrets.md");

#[test]
fn the_recommended_configuration_has_the_queues_of_the_page_on_monitoring() {
    let queues = manual::block(include_str!("../../../docs/monitoring.md"), "toml");
    assert!(include_str!("../../../packaging/recommended.toml").contains(queues));
}

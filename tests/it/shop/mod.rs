//! The shop of the manual. The guide sets it up, and `docs/incident.md` leads it through incidents.

mod slow;

use crate::harness::manual;

const FIRST_STEPS: &str = include_str!("../../../docs/first-steps.md");
const DEPLOY: &str = include_str!("../../../docs/deploy.md");
const CONSUMERS: &str = include_str!("../../../docs/consumers.md");
const INCIDENT: &str = include_str!("../../../docs/incident.md");
const SECRETS: &str = include_str!("../../../docs/secrets.md");

#[test]
fn the_guide_prints_the_recommended_configuration() {
    let printed: toml::Table = manual::block(FIRST_STEPS, "toml").parse().unwrap();
    assert_eq!(printed, include_str!("../../../packaging/recommended.toml").parse().unwrap());
}

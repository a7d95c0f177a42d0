//! The alerts about the servers, and the exit codes of a command that cannot look.

use super::{assert_alerts, assert_quiet, run, write};
use crate::harness::Direction::ToClient;
use crate::world::World;

#[test]
fn a_server_that_cannot_be_used_raises_an_alert_and_hides_no_other() {
    let mut world = World::new();
    let (broker, database) = (world.proxy_broker(), world.proxy_database());
    assert_quiet(&world, &[]);
    write(&mut world, 1, "status", "'DEAD'");
    broker.refuse(true);
    assert_alerts(&world, &[], 69, &["broker", "dead"]);
    database.stall(ToClient);
    assert_alerts(&world, &["--open-timeout", "1s"], 69, &["database", "broker"]);
}

#[test]
fn a_refused_login_a_missing_table_and_an_invalid_configuration_have_their_usual_exit_codes() {
    let mut world = World::new();
    assert_alerts(&world, &["--table", "missing"], 78, &["database"]);

    let mut url = url::Url::parse(&world.amqp_url).unwrap();
    url.set_password(Some("rotated-away")).unwrap();
    world.amqp_url = url.into();
    assert!(!assert_alerts(&world, &[], 77, &["broker"]).contains("rotated-away"));

    world.configure("max_failure = 10");
    let output = run(&world, &[]);
    assert!(output.code == Some(78) && output.stderr.contains("max_failure"), "{output:?}");
}

/// This test needs a broker of its own.
mod slow {
    use super::*;
    use crate::harness::breakable;

    #[test]
    fn a_broker_that_blocks_publishers_raises_an_alert() {
        let rabbit = breakable();
        let world = World::with_broker(&rabbit.url());
        assert_quiet(&world, &[]);
        rabbit.memory_alarm(true);
        assert!(assert_alerts(&world, &[], 75, &["broker"]).contains("blocks publishers"));
        rabbit.memory_alarm(false);
    }
}

//! The alerts about the servers, and the exit codes of a command that cannot look.

use super::sources::with_source;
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
fn late_events_and_rows_are_blamed_on_the_relay_only_while_the_broker_is_usable() {
    let mut world = with_source("not is_sent");
    world.sql("insert into mails default values");
    write(&mut world, 1, "created_at", "now() - interval '1 hour'");
    let broker = world.proxy_broker();
    for (is_down, advice, wrong_advice) in [
        (false, "is a relay running", "until both servers"),
        (true, "until both servers", "is a relay running"),
    ] {
        broker.refuse(is_down);
        for command in ["alerts", "status"] {
            let printed = world.outboxd(&[command, "--config", world.config_path()]).stdout;
            assert!(printed.matches(advice).count() == 2 && !printed.contains(wrong_advice), "{printed}");
        }
    }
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

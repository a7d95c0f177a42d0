//! The alerts about the servers, and the exit codes of a command that cannot look.

use super::sources::with_source;
use super::{assert_alerts, assert_quiet, run, write};
use crate::harness::Direction::ToClient;
use crate::harness::{Postgres, PostgresOptions, Servers, wait_until};
use crate::world::{DEADLINE, World, init};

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
fn a_server_that_is_read_only_by_default_raises_an_alert_but_a_read_only_url_does_not() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
    let read_only = format!("{}?options=-c%20default_transaction_read_only%3Don", world.database.url);
    assert_quiet(&world, &["--database-url", &read_only]);
    world.sql("alter system set default_transaction_read_only = on");
    world.sql("select pg_reload_conf()");
    wait_until("the server has reloaded", DEADLINE, || (run(&world, &[]).code != Some(0)).then_some(()));
    assert!(assert_alerts(&world, &[], 75, &["read_only"]).starts_with("the server is read-only"));
}

#[test]
fn late_events_and_rows_are_blamed_on_the_relay_only_while_the_broker_is_usable() {
    let mut world = with_source("not is_sent");
    world.sql("insert into mails default values");
    write(&mut world, 1, "created_at", "now() - interval '1 hour'");
    let broker = world.proxy_broker();
    for (is_down, advice, wrong_advice) in
        [(false, "relay run", "a server is not usable"), (true, "a server is not usable", "relay run")]
    {
        broker.refuse(is_down);
        for command in ["alerts", "status"] {
            let printed = world.outboxd(&[command, "--config", world.config_path()]).stdout;
            assert!(printed.matches(advice).count() == 2 && !printed.contains(wrong_advice), "{printed}");
        }
    }
}

#[test]
fn status_does_not_blame_the_relay_for_a_late_event_on_a_standby() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
    write(&mut world, 1, "created_at", "now() - interval '1 hour'");
    let standby = server.standby();
    let printed = world.outboxd(&["status", "--database-url", &standby.url(&world.database.name)]).stdout;
    assert!(
        printed.contains("a server is not usable") && !printed.contains("is a relay running"),
        "{printed}"
    );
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

/// These tests need a broker of their own, or the broker's tools.
mod slow {
    use super::*;
    use crate::harness::{AmqpValue, breakable, rabbit, unique};

    #[test]
    fn a_broker_that_blocks_publishers_raises_an_alert() {
        let rabbit = breakable();
        let mut world = World::with_broker(&rabbit.url());
        let queue = world.queue();
        world.insert(&queue, "{}");
        world.once(&[], 0);
        assert_quiet(&world, &[]);
        rabbit.memory_alarm(true);
        assert!(assert_alerts(&world, &[], 75, &["broker"]).contains("blocks publishers"));
        // Queues are still counted during the alarm.
        assert_alerts(&world, &["--alert-queues", &queue], 75, &["broker", "no_consumer"]);
        rabbit.memory_alarm(false);
        wait_until("the alarm has ended", DEADLINE, || (run(&world, &[]).code == Some(0)).then_some(()));
    }

    #[test]
    fn the_queue_of_the_manual_keeps_the_test_message_from_counting_as_dropped() {
        let rabbit = breakable();
        let mut world = World::with_broker(&rabbit.url());
        let dropped = || {
            rabbit.eval(
                "lists:sum([maps:get(messages_unroutable_dropped_total, Counters, 0)
                    || Counters <- maps:values(rabbit_global_counters:overview())]).",
            )
        };
        let at_start = dropped();
        assert_quiet(&world, &[]);
        let before = dropped();
        assert_ne!(before, at_start);
        let policy = r#"{"max-length": 8000000, "overflow": "reject-publish"}"#;
        rabbit.ctl(&["set_policy", "default", "^outboxd.probe$", policy]);
        let mut arguments = vec![("x-max-length", AmqpValue::LongInt(0))];
        // The policy nacks the test message, which shows as much as a confirm does.
        world.broker.declare_queue("outboxd.probe", &arguments);
        let check = world.outboxd(&["check"]);
        assert!(
            check.code == Some(0) && check.stdout.contains("none: the broker takes messages"),
            "{check:?}"
        );
        world.broker.delete_queue("outboxd.probe");

        arguments.push(("x-queue-type", AmqpValue::LongString("classic".into())));
        arguments.push(("x-overflow", AmqpValue::LongString("drop-head".into())));
        world.broker.declare_queue("outboxd.probe", &arguments);
        assert_quiet(&world, &[]);
        world.once(&[], 0);
        assert_eq!((dropped(), world.broker.queue_len("outboxd.probe")), (before, 0));
        world.insert("outboxd.probe", "{}");
        world.once(&[], 0);
        world.broker.delete_queue("outboxd.probe");
        rabbit.ctl(&["clear_policy", "default"]);
    }

    #[test]
    fn with_the_permissions_and_limits_of_the_manual_the_command_passes_beside_a_relay() {
        let (rabbit, user) = (rabbit(), unique("least"));
        let mut world = World::with_broker(&rabbit.url());
        rabbit.add_user(&user, "secret");
        rabbit.set_permissions("/", &user, ["^$", r"^amq\.default$", "^$"]);
        rabbit.ctl(&["set_user_limits", &user, r#"{"max-connections": 2, "max-channels": 8}"#]);
        world.amqp_url = rabbit.url().replace("guest:guest", &format!("{user}:secret"));
        world.insert(&world.queue(), "{}");
        let relay = world.start(&[]);
        world.wait_for_published_by(&relay, 1);
        assert_quiet(&world, &[]);
        let log = std::fs::read_to_string(rabbit.log_path()).unwrap();
        assert!(!log.contains(&format!("refused for user '{user}'")), "{log}");
    }
}

//! `check` on the broker: the connection, alarms, and the user's permissions.

use super::{PASSWORD, Told};
use crate::harness::{breakable, rabbit, wait_until};
use crate::world::{DEADLINE, World, servers_env};

fn told(world: &World, amqp_url: &str) -> Told {
    Told::by(&[], &servers_env(&world.database.url, amqp_url))
}

#[test]
fn check_warns_if_claim_max_idle_is_shorter_than_the_brokers_heartbeat_timeout() {
    let world = World::new();
    Told::of(&world, &["--claim-max-idle", "10s"]).ends(0).is(
        "claim_max_idle",
        "warning",
        &["10s is below the 30s", "raise claim_max_idle"],
    );
    let url = format!("{}?heartbeat=0", world.amqp_url);
    told(&world, &url).ends(0).is("claim_max_idle", "warning", &["heartbeat=0"]);
}

/// These tests start a broker, or wait for the pause before it refuses a login.
mod slow {
    use super::*;

    #[test]
    fn check_exits_with_77_for_a_failed_login_or_an_unknown_virtual_host() {
        let world = World::new();
        let url = world.amqp_url.replace("guest:guest@", &format!("guest:{PASSWORD}@"));
        told(&world, &url).ends(77).is(
            "broker",
            "error",
            &["login refused", "check user and password in AMQP_URL"],
        );
        told(&world, &url.replace("%2F", "")).ends(77).is("broker", "error", &["virtual host is \"/\""]);
        let url = world.amqp_url.replace("%2F", "nowhere");
        told(&world, &url).ends(77).is("broker", "error", &["nowhere", "check the virtual host"]);
    }

    #[test]
    fn check_reports_broker_alarms_and_missing_broker_permissions_as_errors() {
        let rabbit = breakable();
        let mut world = World::with_broker(&rabbit.url());
        told(&world, &rabbit.url()).ends(0).is("alarms", "ok", &["takes messages"]);
        world.insert_with("x", "{}", "exchange", "'amq.topic'");
        rabbit.memory_alarm(true);
        // The broker takes a moment to announce the alarm to its connections.
        let seen = wait_until("the alarm is told", DEADLINE, || {
            let seen = told(&world, &rabbit.url());
            (seen.output.code == Some(69)).then_some(seen)
        });
        seen.is("alarms", "error", &["blocks publishers", "free memory or disk space"]).is(
            "indexes",
            "ok",
            &[],
        );
        // The alarm is the only error, because `check` looks up the exchanges before it tests for alarms.
        seen.is("exchange", "ok", &["amq.topic"]);
        assert_eq!(seen.document["errors"], 1);
        rabbit.memory_alarm(false);
        wait_until("the alarm is over", DEADLINE, || {
            (told(&world, &rabbit.url()).output.code == Some(0)).then_some(())
        });

        rabbit.add_user("app", PASSWORD);
        rabbit.set_permissions("/", "app", ["^$", "^orders$", "^$"]);
        let url = rabbit.url().replace("guest:guest@", &format!("app:{PASSWORD}@"));
        told(&world, &url).ends(77).is("exchange", "error", &["amq.topic", "write permission"]);
        rabbit.set_permissions("/", "app", ["^$", "^amq.topic$", "^$"]);
        // At first all events use another exchange. Once the table is empty, new events would use the default exchange.
        told(&world, &url).ends(0).is(
            "alarms",
            "warning",
            &["needs the default exchange", "would be refused"],
        );
        world.sql("delete from event_outbox");
        let seen = told(&world, &url);
        seen.ends(77).is("broker", "ok", &["as app"]).is("alarms", "error", &["events are routed there"]);
        assert_eq!(seen.about("alarms").remove(0).2, "add amq.default to the user's write permission");
        rabbit.set_permissions("/", "app", ["^$", "^amq.(topic|default)$", "^$"]);
        told(&world, &url).ends(0).is("alarms", "ok", &["takes messages"]);

        // A missing queue or exchange is never reported as ok, although newer brokers do not let this user look it up.
        world.insert("nobody", "{}");
        let version: Vec<u32> = world.broker.version().split('.').map_while(|it| it.parse().ok()).collect();
        let (state, words) =
            if version < vec![4, 2, 6] { ("error", "does not exist") } else { ("warning", "not known") };
        told(&world, &url).is("route", state, &["nobody", words]);
        world.insert_with("x", "{}", "exchange", "'missing'");
        told(&world, &url).is("exchange", state, &["missing"]);
    }

    #[test]
    fn a_silent_queue_fails_the_check_and_does_not_hide_a_missing_one() {
        let mut world = World::with_broker(&rabbit().url());
        let silent = world.queue();
        world.insert(&silent, "{}");
        Told::of(&world, &[]).ends(0).lacks("route");
        rabbit().suspend_queue(&silent);
        let alone = Told::of(&world, &[]);
        world.insert(&format!("{silent}-typo"), "{}");
        let seen = Told::of(&world, &[]);
        rabbit().resume_queue(&silent);
        alone.ends(69).is("route", "error", &["has not answered"]);
        seen.ends(78).is("alarms", "ok", &[]);
        let found = seen.about("route");
        assert!(found[0].1.contains("has not answered"), "{found:?}");
        assert!(found[1].1.contains("-typo\", which does not exist"), "{found:?}");
    }

    #[test]
    fn a_busy_queue_that_answers_after_more_than_two_seconds_passes_the_check() {
        let mut world = World::with_broker(&rabbit().url());
        let busy = world.queue();
        world.insert(&busy, "{}");
        // The queue's process goes on 2.3 s after the first request has reached it.
        rabbit().eval(&format!(
            "{{ok, Queue}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<\"/\">>, queue, <<\"{busy}\">>)),
             Pid = amqqueue:get_pid(Queue),
             ok = sys:suspend(Pid),
             spawn(fun Wait() ->
                 {{messages, Messages}} = process_info(Pid, messages),
                 case lists:keymember('$gen_call', 1, Messages) of
                     true -> timer:sleep(2300), sys:resume(Pid);
                     false -> timer:sleep(20), Wait()
                 end
             end),
             ok."
        ));
        Told::of(&world, &[]).ends(0).lacks("route");
    }

    /// If each queue got as much time as the first, the check would take longer than the test's deadline.
    #[test]
    fn check_waits_only_briefly_for_further_queues_once_one_has_been_silent() {
        let mut world = World::with_broker(&rabbit().url());
        let queues = [(); 12].map(|()| world.queue());
        for queue in &queues {
            world.insert(queue, "{}");
            rabbit().suspend_queue(queue);
        }
        let told = Told::of(&world, &[]);
        for queue in &queues {
            rabbit().resume_queue(queue);
        }
        assert_eq!(told.ends(69).output.stdout.matches("has not answered").count(), queues.len());
    }

    #[test]
    fn check_repeats_the_answer_of_a_broker_that_refuses_the_test_message() {
        let rabbit = breakable();
        let world = World::with_broker(&rabbit.url());
        told(&world, &rabbit.url()).ends(0).is("alarms", "ok", &["takes messages"]);
        // RabbitMQ 3 and 4 keep the limit in different places.
        let set_limit = |bytes: &str| {
            rabbit.eval(&format!(
                "application:set_env(rabbit, max_message_size, {bytes}), persistent_term:put(max_message_size, {bytes})."
            ))
        };
        let usual = rabbit.eval("element(2, application:get_env(rabbit, max_message_size)).");
        // Even the empty test message is above this limit.
        set_limit("-1");
        told(&world, &rabbit.url()).ends(0).is("alarms", "warning", &["not known", "406", "message size"]);
        let status = world.outboxd(&["status"]).stdout;
        assert!(status.contains("alarms not known"), "{status}");
        set_limit(&usual);
    }
}

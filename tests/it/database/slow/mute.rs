//! A database whose address accepts connections and never answers. Each connection there blocks a thread of the relay.

use std::time::Instant;

use outboxd::Settings;
use outboxd::relay::{Relay, Stop};

use crate::database::{behind_a_proxy, lines, port};
use crate::harness::{Direction, Proxy, together, wait_until};
use crate::world::{DEADLINE, World};

const SOURCE: &str = r#"
[[source]]
table = "app"
pending = "not sent"
done = "sent = true"
order_by = "id"
event_type = "'order.paid'"
payload = "body"
"#;

/// Returns how many logins each caller may have begun, since an unanswered login is overdue after 20 s at the earliest.
fn logins_since(began: Instant) -> u64 {
    1 + began.elapsed().as_secs() / 20
}

/// These cases mostly wait, so they run in parallel.
#[test]
fn a_relay_recovers_from_unanswered_logins_without_piling_them_up() {
    together(&[
        the_relay_and_its_listener_recover_although_their_first_logins_are_never_answered,
        a_relay_with_a_source_does_not_pile_up_connections_to_a_silent_database,
        repeated_backlogs_do_not_pile_up_connections_to_a_silent_first_host,
    ]);
}

fn the_relay_and_its_listener_recover_although_their_first_logins_are_never_answered() {
    let (mut world, database) = behind_a_proxy();
    world.insert(&world.queue(), "{}");
    database.swallow(Direction::ToServer, true);
    let mut relay = world.start(&["--interval", "1s", "--min-age", "0s", "--open-timeout", "2s", "--listen"]);
    wait_until("both logins have timed out", DEADLINE, || {
        (lines(&relay, "outage") > 0 && lines(&relay, "not receiving commit") > 0).then_some(())
    });
    database.heal();
    world.wait_for_published_by(&relay, 1);
    relay.wait_for_line("receiving commit notifications on", DEADLINE);
}

fn a_relay_with_a_source_does_not_pile_up_connections_to_a_silent_database() {
    let (world, database) = behind_a_proxy();
    database.stall(Direction::ToServer);
    // The drain asks for a session of its own after the move has waited half a second for one.
    // The timeout is in the URL, because `open_timeout` would also limit the login to the healthy broker.
    let url = format!("{}?connect_timeout=1", world.database.url);
    let mut relay =
        Relay::with(Settings::builder(&url, &world.amqp_url).toml(SOURCE).unwrap().build().unwrap());
    let began = Instant::now();
    for _ in 0..8 {
        let error = relay.tick(&Stop::new()).trouble.unwrap().error;
        assert!(error.what().starts_with("connecting to database"), "{error}");
    }
    // The move waits for one attempt and the drain for another. A drain's wait may last into the next tick.
    assert!(database.accepted() <= 3 * logins_since(began), "{} connections", database.accepted());
}

fn repeated_backlogs_do_not_pile_up_connections_to_a_silent_first_host() {
    let mut world = World::new();
    let queue = world.queue();
    let mute = Proxy::to(port(&world.database.url));
    mute.stall(Direction::ToServer);
    let hosts = world.database.url.replace('@', &format!("@127.0.0.1:{},", mute.port()));
    let builder = Settings::builder(&format!("{hosts}?connect_timeout=1"), &world.amqp_url);
    let mut relay = Relay::with(builder.set("batch_rows", 10).build().unwrap());
    let end_sessions = "select pg_terminate_backend(pid) from pg_stat_activity \
        where datname = current_database() and application_name = 'outboxd'";
    let began = Instant::now();
    for backlogs in 1..=4 {
        world.insert_many(&queue, 50);
        wait_until("the backlog is published", DEADLINE, || {
            let _ = relay.tick(&Stop::new());
            (world.published() == backlogs * 50).then_some(())
        });
        world.sql(end_sessions);
    }
    // The pool opens at most four sessions in the background, and a claim opens one.
    assert!(mute.accepted() <= 5 * logins_since(began), "{} connections", mute.accepted());
}

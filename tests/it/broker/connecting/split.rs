//! Relays that share a table but have different brokers or routes detect each other.

use outboxd::Settings;
use outboxd::relay::{Answer, Relay, Stage1, Stop};

use super::address_of;
use crate::harness::{Pooler, Proxy, rabbit, unique, wait_until};
use crate::monitoring::{address, get};
use crate::world::{DEADLINE, World};

/// Returns an idle relay, which keeps its database sessions open until it is dropped.
fn resting(database_url: &str, amqp_url: &str) -> Relay {
    let mut relay = Relay::with(Settings::builder(database_url, amqp_url).build().unwrap());
    assert!(relay.tick(&Stop::new()).trouble.is_none());
    relay
}

fn locks(world: &mut World) -> i64 {
    let sql = "select count(*) from pg_locks join pg_database on oid = database
        where locktype = 'advisory' and datname = current_database()";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

#[test]
fn an_error_is_reported_if_relays_of_one_table_use_different_virtual_hosts() {
    let (mut world, vhost) = (World::with_broker(&rabbit().url()), unique("other"));
    rabbit().add_vhost(&vhost);
    rabbit().set_permissions(&vhost, "guest", [".*", ".*", ".*"]);
    let other = resting(&world.database.url, &rabbit().url().replace("%2F", &vhost));
    let mut relay = world.start(&["--metrics-addr", "127.0.0.1:0"]);
    let page = address(&mut relay);
    let line = relay.wait_for_line("level=error msg=\"events are split between two brokers", DEADLINE);
    assert!(line.contains("a virtual host other than"), "{line}");
    wait_until("the page says it", DEADLINE, || {
        get(page, "/").body.contains("Events are split").then_some(())
    });
    let told = world.outboxd(&["check"]);
    assert!(told.code == Some(78) && told.stdout.contains("only a part of the events"), "{told:?}");
    // A separate table for each virtual host is the correct setup.
    for command in ["init", "check"] {
        assert_eq!(world.outboxd(&[command, "--table", "second"]).code, Some(0));
    }
    drop((other, relay));
    wait_until("the locks end with the relays", DEADLINE, || (locks(&mut world) == 0).then_some(()));
}

#[test]
fn relays_on_two_addresses_of_the_same_broker_cause_no_warning() {
    let mut world = World::new();
    let (_proxy, other_address) = Proxy::in_front_of(&world.amqp_url);
    let _other = resting(&world.database.url, &other_address);
    assert!(locks(&mut world) > 0);
    assert!(world.outboxd(&["check"]).stdout.contains("0 errors, 0 warnings"));
}

#[test]
fn a_relay_leaves_no_advisory_lock_in_the_sessions_of_a_pooler() {
    let mut world = World::new();
    let pooler = Pooler::to(address_of(&world.database.url).port(), &[]);
    let _relay = resting(&pooler.url(&world.database.name), &world.amqp_url);
    assert_eq!(locks(&mut world), 0);
}

#[test]
fn a_role_that_cannot_read_pg_locks_still_publishes() {
    let mut world = World::new();
    let role = world.create_role("all");
    world.sql("revoke all on pg_locks from public");
    world.insert(&world.queue(), "{}");
    let _relay = resting(&role.url, &world.amqp_url);
    assert_eq!(world.published(), 1);
}

const ROUTE: &str = "[[route]]\nevent_type = 'order.*'\nexchange = 'amq.topic'";

/// Returns whether the log and `check` warn of a relay with different routes. No command may fail because of that.
fn warn_of_routes(world: &World) -> [bool; 2] {
    let [once, check, _alerts] = ["once", "check", "alerts"].map(|command| {
        let output = world.outboxd(&[command, "--config", world.config_path()]);
        assert_eq!(output.code, Some(0), "{output:?}");
        output
    });
    [once.stderr, check.stdout].map(|text| text.contains("has different routes"))
}

#[test]
fn the_log_and_check_warn_only_if_a_running_relay_has_different_routes() {
    let world = World::new();
    let _other = resting(&world.database.url, &world.amqp_url);
    assert_eq!(warn_of_routes(&world), [false, false]);
    world.configure(ROUTE);
    assert_eq!(warn_of_routes(&world), [true, true]);
}

#[test]
fn stage_1_may_lack_the_routes_of_other_applications() {
    let mut world = World::new();
    let id = world.insert(&world.queue(), "{}");
    let stage1 = Stage1::start_with(world.settings()).unwrap();
    assert_eq!(stage1.publish_now(&[world.row(id).event_id], DEADLINE), [Answer::Published]);
    world.wait_for_published(1);
    world.configure(ROUTE);
    assert_eq!(warn_of_routes(&world), [false, false]);
}

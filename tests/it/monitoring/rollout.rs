//! A relay that can publish nothing is not ready, and harms no event.

use super::{get, shown, wait_for_samples, wait_for_status};
use crate::harness::{ExchangeType, rabbit, unique, wait_until};
use crate::world::{DEADLINE, World};

/// With these flags, the first counted failure makes an event DEAD.
const STRICT: [&str; 2] = ["--max-failures", "1"];

/// Starts a relay whose only destination is rejected with `reason`, and lets `repair` remove the cause.
fn waits_until_repaired(mut world: World, event_type: &str, reason: &str, repair: impl FnOnce(&World)) {
    let check = world.outboxd(&["check", "--config", world.config_path()]);
    assert!(check.code != Some(0) && check.stdout.contains(reason), "{check:?}");
    let (relay, addr) = shown(&world, &STRICT);
    wait_until(reason, DEADLINE, || get(addr, "/readyz").body.contains(reason).then_some(()));
    let id = world.insert(event_type, "{}");
    let before = world.row(id);
    wait_for_samples(addr, &[("outboxd_events_claimed_total", 1.0)]);
    assert_eq!((get(addr, "/readyz").status, world.row(id)), (503, before));

    repair(&world);
    world.wait_for_published_by(&relay, 1);
    wait_for_status(addr, "/readyz", 200);
}

/// Sends all events to a new fanout exchange with a queue, and returns the exchange's name.
fn route_to_exchange(world: &World) -> String {
    let name = world.queue();
    world.broker.declare_exchange(&name, ExchangeType::Fanout);
    world.broker.bind(&name, &name, "");
    world.configure(&format!("exchange = \"{name}\"\n"));
    name
}

#[test]
fn a_missing_exchange_keeps_a_new_relay_unready() {
    let (world, exchange) = (World::new(), unique("odrers"));
    world.configure(&format!(
        "[[route]]\nevent_type = \"*\"\nexchange = \"{exchange}\"\nunroutable = \"accept\"\n"
    ));
    waits_until_repaired(world, "paid", "no exchange", |world| {
        world.broker.declare_exchange(&exchange, ExchangeType::Fanout);
    });
}

#[test]
fn a_missing_queue_of_the_only_route_keeps_a_new_relay_unready() {
    let (world, queue) = (World::new(), unique("odrers"));
    world.configure(&format!("routing_key = \"{queue}\"\n"));
    waits_until_repaired(world, "paid", "which does not exist", |world| {
        world.broker.declare_queue(&queue, &[])
    });
}

#[test]
fn an_idle_relay_is_ready_if_the_rows_of_its_source_name_their_exchange() {
    let mut world = World::new();
    world.sql("create table mails (id serial primary key, kind text, exchange text, body jsonb)");
    world.configure(
        "[[source]]\ntable = 'mails'\npending = 'true'\ndone = 'delete'\norder_by = 'id'\n\
         event_type = 'kind'\npayload = 'body'\nexchange = 'exchange'\n\
         [[route]]\nevent_type = '*'\nexchange = ''\nrouting_key = ''\n",
    );
    assert_eq!(world.outboxd(&["check", "--config", world.config_path()]).code, Some(0));
    let (_relay, addr) = shown(&world, &[]);
    wait_for_status(addr, "/readyz", 200);
}

#[test]
fn the_write_permission_check_delivers_no_message() {
    let world = World::new();
    let queue = route_to_exchange(&world);
    assert_eq!(world.outboxd(&["check", "--config", world.config_path()]).code, Some(0));
    let (_relay, addr) = shown(&world, &[]);
    wait_for_status(addr, "/readyz", 200);
    assert_eq!(world.arrivals(&queue), [""; 0]);
}

#[test]
fn events_for_a_missing_exchange_start_to_fail_after_any_other_event_is_confirmed() {
    let mut world = World::new();
    let own = route_to_exchange(&world);
    world.configure(&format!("exchange = \"{}\"\n", unique("odrers")));
    let routed = world.insert("paid", "{}");
    let (_relay, addr) = shown(&world, &STRICT);
    wait_for_samples(addr, &[("outboxd_events_claimed_total", 1.0)]);
    world.insert_with("paid", "{}", "created_at, exchange", &format!("'2020-01-01', '{own}'"));
    world.wait_for_published(1);
    wait_for_status(addr, "/readyz", 200);
    wait_until("it is refused", DEADLINE, || (world.row(routed).status == "DEAD").then_some(()));
}

#[test]
fn a_missing_exchange_fails_its_events_under_the_once_command_or_if_another_route_works() {
    let mut world = World::new();
    let (queue, missing) = (world.queue(), unique("odrers"));
    let broken = format!("[[route]]\nevent_type = \"paid\"\nexchange = \"{missing}\"\n");
    world.configure(&broken);
    world.insert("paid", "{}");
    assert_eq!(world.once(&STRICT, 75).stdout, "claimed 1: dead 1\n");

    world.configure(&format!("{broken}[[route]]\nevent_type = \"{queue}\"\nexchange = \"\"\n"));
    let id = world.insert("paid", "{}");
    let (_relay, addr) = shown(&world, &STRICT);
    wait_for_status(addr, "/readyz", 200);
    wait_until("it is refused", DEADLINE, || (world.row(id).status == "DEAD").then_some(()));
}

/// This test takes several seconds.
mod slow {
    use super::*;

    #[test]
    fn a_missing_write_permission_keeps_a_new_relay_unready() {
        for has_exchange in [false, true] {
            let (mut world, user) = (World::with_broker(&rabbit().url()), unique("user"));
            let queue = if has_exchange { route_to_exchange(&world) } else { world.queue() };
            rabbit().add_user(&user, "guest");
            rabbit().set_permissions("/", &user, [".*", "^$", ".*"]);
            world.amqp_url = world.amqp_url.replace("guest:", &format!("{user}:"));
            let reason = if has_exchange { "write permission" } else { "default" };
            waits_until_repaired(world, &queue, reason, |_| rabbit().set_permissions("/", &user, [".*"; 3]));
        }
    }
}

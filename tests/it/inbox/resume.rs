//! A replay that is killed, refused or cut off goes on where it was.

use outboxd::config::{Config, Secret};
use outboxd::error::{Kind, Server};
use outboxd::replay::{Replay, Stopped};
use outboxd::route::Unroutable;
use serde_json::json;

use super::shop::{AUDIT, REPLAY, Shop, named, pipe};
use crate::harness::{AmqpValue, Direction, Pooler, Proxy, wait_until};
use crate::world::DEADLINE;

fn with_window(shop: &Shop, window: usize) -> Config {
    let mut config = shop.config();
    config.broker.window = window;
    config
}

fn proxied(shop: &Shop) -> (Proxy, String) {
    let mut url = url::Url::parse(&shop.world.amqp_url).unwrap();
    let proxy = Proxy::to(url.port().unwrap());
    url.set_port(Some(proxy.port())).unwrap();
    (proxy, url.into())
}

/// Through a transaction pooler, where a session's lock would outlive its owner.
#[test]
fn a_killed_replay_goes_on_and_keeps_others_out_while_it_lives() {
    let mut shop = Shop::with(1000);
    shop.handled("id <= 300");
    let pooler = Pooler::to(url::Url::parse(&shop.world.database.url).unwrap().port().unwrap(), &[]);
    shop.world.database.url = pooler.url(&shop.world.database.name);
    let (proxy, url) = proxied(&shop);
    let flags = "--window 10 --rate 100 --publish-timeout 5m";
    let replay = shop.start(&format!("AMQP_URL={url} exec {REPLAY} {flags} --ids <({AUDIT} --json)"));
    let first = shop.world.broker.drain(&shop.queue, 20, DEADLINE);
    wait_until("more messages", DEADLINE, || (shop.world.broker.queue_len(&shop.queue) >= 30).then_some(()));
    // The next window arrives, and its confirms do not.
    proxy.swallow(Direction::ToClient, true);
    shop.json(75, &format!("{REPLAY} --allow-nonempty"), json!({ "sent": 0, "stopped": "another_replay" }));
    let holding = "select count(backend_xmin) + count(backend_xid) from pg_stat_activity \
        where datname = current_database() and state = 'idle in transaction'";
    assert_eq!(shop.text(holding), "0", "the lock does not hold vacuum back");
    replay.kill();

    // The next audit finds other events than the first did.
    shop.handle(&first);
    shop.add(1001, 1002);
    shop.json(75, REPLAY, json!({ "stopped": "queue_not_empty" }));
    shop.json(75, &format!("{} --restart", pipe()), json!({ "stopped": "queue_not_empty" }));
    shop.json(0, &pipe(), json!({ "postponed": 2 }));
    let rest = shop.take();
    assert!((681..=690).contains(&rest.len()), "{}", rest.len());
    assert_eq!(shop.handle(&rest), named(321..=1000));
    shop.json(0, &pipe(), json!({ "sent": 2, "resumed_after": null }));
}

#[test]
fn a_refused_event_holds_its_key_back_across_runs() {
    let mut shop = Shop::with(8);
    shop.set("ordering_key = id % 2");
    shop.set("headers = '[]' where id = 1");
    let first = Replay::to(&shop.queue).run(&with_window(&shop, 4), |_| false).unwrap();
    assert_eq!((first.sent, first.held_back, first.stopped), (2, 1, Some(Stopped::Asked)));
    shop.json(75, REPLAY, json!({ "sent": 2, "refused": 1, "held_back": 3, "resumed_after": 4 }));
    assert_eq!(shop.arrivals(), named([2, 4, 6, 8]));
    shop.says(75, &format!("{REPLAY} --on-dead skip"), &["sent 7", "row 1: headers are not a JSON object"]);
}

#[test]
fn a_window_is_bounded_in_bytes() {
    let mut shop = Shop::with(5);
    shop.set("payload = repeat('x', case id when 3 then 5000 else 500 end)");
    let (mut config, mut sent) = (shop.config(), Vec::new());
    config.broker.window_bytes = 1024;
    let replayed = Replay::to(&shop.queue).run(&config, |so_far| {
        sent.push(so_far.sent);
        true
    });
    assert_eq!((replayed.unwrap().is_complete(), sent), (true, vec![2, 3, 5]));
}

#[test]
fn a_full_queue_slows_it_down_and_reorders_no_key() {
    let mut shop = Shop::with(20);
    shop.set("ordering_key = 'k'");
    shop.world.broker.delete_queue(&shop.queue);
    let overflow = ("x-overflow", AmqpValue::LongString("reject-publish".into()));
    shop.world.broker.declare_queue(&shop.queue, &[("x-max-length", AmqpValue::LongInt(5)), overflow]);
    shop.json(75, &format!("{REPLAY} --publish-timeout 2s"), json!({ "sent": 5, "stopped": "queue_full" }));
    let (replay, mut arrived) = (shop.start(REPLAY), Vec::new());
    wait_until("all events", DEADLINE, || {
        arrived.extend(shop.arrivals());
        (arrived.len() >= 20).then_some(())
    });
    assert_eq!((replay.wait(DEADLINE).code, arrived), (Some(0), named(1..=20)));
}

#[test]
fn a_lost_broker_queue_or_lock_ends_it_and_skips_nothing() {
    let mut shop = Shop::with(10);
    let ((proxy, url), mut config) = (proxied(&shop), with_window(&shop, 2));
    config.broker.url = Secret::new(url);
    config.routing.fallback.unroutable = Unroutable::Accept;
    let replay = Replay::to(&shop.queue);
    // The fault comes after the first window.
    let fails = |fault: &mut dyn FnMut()| {
        let replayed = replay.run(&config, |_| {
            fault();
            true
        });
        replayed.unwrap_err().kind()
    };
    let cut_off = &mut || {
        proxy.refuse(true);
        proxy.reset();
    };
    assert_eq!(fails(cut_off), Kind::Unavailable(Server::Broker));
    proxy.heal();
    assert_eq!(fails(&mut || shop.world.broker.delete_queue(&shop.queue)), Kind::Configuration);
    shop.world.broker.declare_queue(&shop.queue, &[]);
    let end_lock = "select pg_terminate_backend(pid) from pg_stat_activity \
        where datname = current_database() and state = 'idle in transaction'";
    assert_eq!(fails(&mut || shop.sql(end_lock)), Kind::Unavailable(Server::Database));
    // A broker that comes back at once costs only a new connection.
    let replayed = replay.run(&config, |_| {
        proxy.reset();
        true
    });
    assert!(replayed.unwrap().is_complete());
    assert_eq!(shop.arrivals(), named([5, 6, 5, 6, 7, 8, 9, 10]));
}

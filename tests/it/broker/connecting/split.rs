//! Relays that share a table but have different brokers or routes detect each other. The one that came first keeps the
//! table.

use std::net::SocketAddr;
use std::thread;

use outboxd::Settings;
use outboxd::error::Kind;
use outboxd::relay::{Answer, Relay, Stage1, Stop};
use serde_json::Value;

use super::address_of;
use crate::harness::{Pooler, Proc, Proxy, rabbit, unique, wait_until};
use crate::monitoring::{address, get};
use crate::world::{DEADLINE, World};

/// With these flags, `alerts` reports whatever has lasted for about a second.
const AT_ONCE: [&str; 4] = ["--max-wait", "1s", "--interval", "100ms"];

const SOURCE: &str = "[[source]]\ntable = 'mails'\npending = 'true'\ndone = 'delete'\norder_by = 'id'
event_type = 'kind'\npayload = 'body'";
const MAILS: &str = "create table mails (id serial primary key, kind text, body text default '{}')";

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

/// Returns a world, and the URL of another virtual host on its broker.
fn with_other_vhost() -> (World, String) {
    let vhost = unique("other");
    rabbit().add_vhost(&vhost);
    rabbit().set_permissions(&vhost, "guest", [".*", ".*", ".*"]);
    (World::with_broker(&rabbit().url()), rabbit().url().replace("%2F", &vhost))
}

/// Returns the statement with which a session plays a relay whose broker has no name, and is on another host. The values
/// have the form in which the last release announces them. Stage 1 announces only the first five facts.
fn announcement(world: &World, facts: usize) -> String {
    let url = url::Url::parse(&world.amqp_url).unwrap();
    let vhost = url.path().strip_prefix('/').unwrap_or("/").replace("%2F", "/").replace("%2f", "/");
    format!(
        r#"select pg_advisory_lock_shared(hashtext('outboxd relay ' || 'event_outbox'::regclass::oid || ' ' || place), value)
           from (
               select place, hashtext(fact) as value
               from unnest(array['id', '{vhost}', 'rabbit@far', 'false', 'far:5672', '[["*","","{{event_type}}",null]]'])
                   with ordinality as given (fact, place)
               where place <= {facts}
               union all values (7, 30), (8, extract(epoch from now())::int8::oid::int4)
           ) as announced"#
    )
}

/// Makes the test's own session look like a working relay that may have another broker.
fn play_doubtful_relay(world: &mut World) {
    world.sql(&announcement(world, 6));
}

/// Starts a relay that has routes, so that a newcomer without any stands by.
fn with_routes(world: &World) -> Relay {
    let mut relay = Relay::with(world.builder().set("routing_key", world.queue()).build().unwrap());
    assert!(relay.tick(&Stop::new()).trouble.is_none());
    relay
}

fn start_standing_by(world: &World) -> (Proc, SocketAddr) {
    let mut relay = world.start(&["--metrics-addr", "127.0.0.1:0", "--interval", "1s", "--retention", "1h"]);
    let page = address(&mut relay);
    let line = relay.wait_for_line("this relay stands by", DEADLINE);
    assert!(line.contains("cannot publish") && line.contains("pg_terminate_backend"), "{line}");
    (relay, page)
}

fn wait_for_readiness(page: SocketAddr, words: &str) {
    wait_until(&format!("/readyz says {words}"), DEADLINE, || {
        get(page, "/readyz").body.contains(words).then_some(())
    });
}

/// Returns the items of the alerts about relays.
fn alerts(world: &World, flags: &[&str]) -> Vec<String> {
    let output = world.outboxd(&[&["alerts", "--json"], flags].concat());
    let document: Value = serde_json::from_str(&output.stdout).unwrap();
    let alerts = document["alerts"].as_array().unwrap();
    assert_eq!(output.code, Some(if alerts.is_empty() { 0 } else { 75 }), "{output:?}");
    alerts
        .iter()
        .map(|alert| alert["item"].as_str().unwrap().to_owned())
        .filter(|item| item != "due")
        .collect()
}

fn end_other_sessions(world: &mut World) {
    world.sql(
        "select pg_terminate_backend(pid, 60000) from pg_stat_activity
         where datname = current_database() and pid <> pg_backend_pid() and backend_type = 'client backend'",
    );
}

#[test]
fn a_newcomer_with_another_virtual_host_is_refused_and_changes_nothing() {
    let (mut world, other_vhost) = with_other_vhost();
    let other = resting(&world.database.url, &other_vhost);
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    world.sql(&format!("{MAILS}; insert into mails (kind) values ('{queue}')"));
    world.configure(SOURCE);

    for refused in [world.start(&[]).wait(DEADLINE), world.once(&[], 78)] {
        assert_eq!(refused.code, Some(78), "{refused:?}");
        assert!(refused.stderr.contains("a virtual host other than \"/\""), "{refused:?}");
    }
    let told = world.outboxd(&["check"]);
    assert!(told.code == Some(78) && told.stdout.contains("first stop all relays"), "{told:?}");
    assert_eq!(alerts(&world, &[]), ["other_broker"]);
    assert!(world.outboxd(&["status"]).stdout.contains("alert: another relay on this table"));

    let mut embedded = Relay::with(world.settings());
    for tick in [embedded.tick(&Stop::new()), embedded.drain(&Stop::new(), 10 * DEADLINE)] {
        assert_eq!(tick.trouble.unwrap().error.kind(), Kind::Configuration);
    }
    let spawned = embedded.spawn().unwrap();
    assert_eq!(spawned.flush(10 * DEADLINE).unwrap_err().kind(), Kind::Configuration);
    let stage1 = Stage1::start_with(world.settings()).unwrap();
    let answers = stage1.publish_now(&[world.row(id).event_id], DEADLINE);
    assert!(matches!(&answers[..], [Answer::Left(why)] if why.contains("virtual host")), "{answers:?}");
    assert_eq!((world.count("WAITING"), world.published()), (1, 0));

    // A separate table for each virtual host is the correct setup.
    for command in ["init", "once"] {
        assert_eq!(world.outboxd(&[command, "--table", "second"]).code, Some(0));
    }
    // So is a move to the new broker after the old relay has stopped.
    drop((other, spawned, stage1));
    wait_until("the locks end with the relays", DEADLINE, || (locks(&mut world) == 0).then_some(()));
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.published(), 2);
}

#[test]
fn of_two_relays_that_start_together_exactly_one_works() {
    let (mut world, other_vhost) = with_other_vhost();
    let turn = "(hashtext('outboxd relays'), 'event_outbox'::regclass::oid::int4)";
    world.sql(&format!("select pg_advisory_lock{turn}"));
    let starting = [&world.amqp_url, &other_vhost].map(|amqp_url| {
        let mut relay = Relay::with(Settings::builder(&world.database.url, amqp_url).build().unwrap());
        thread::spawn(move || (relay.tick(&Stop::new()).trouble.map(|trouble| trouble.error.kind()), relay))
    });
    wait_until("both wait for their turn", DEADLINE, || (locks(&mut world) == 3).then_some(()));
    world.sql(&format!("select pg_advisory_unlock{turn}"));

    let started = starting.map(|thread| thread.join().unwrap());
    assert_eq!(Vec::from_iter(started.iter().filter_map(|(kind, _)| *kind)), [Kind::Configuration]);
}

#[test]
fn a_working_relay_reports_another_broker_and_does_not_yield_even_on_a_new_session() {
    let mut world = World::new();
    let mut relay = world.start(&["--metrics-addr", "127.0.0.1:0", "--interval", "100ms"]);
    let page = address(&mut relay);
    wait_for_readiness(page, "ok");
    play_doubtful_relay(&mut world);
    end_other_sessions(&mut world);

    relay.wait_for_line("events may be split between two brokers", DEADLINE);
    world.insert(&world.queue(), "{}");
    world.wait_for_published_by(&relay, 1);
    assert!(get(page, "/metrics").body.contains("outboxd_other_relays{problem=\"other_broker\"} 1"));
}

#[test]
fn a_working_relay_stays_visible_if_it_loses_its_session_during_an_outage_of_the_broker() {
    let mut world = World::new();
    let proxy = world.proxy_broker();
    let mut relay = world.start(&["--interval", "100ms"]);
    wait_until("the relay works", DEADLINE, || (locks(&mut world) > 0).then_some(()));
    proxy.refuse(true);
    proxy.reset();
    relay.wait_for_line("outage began", DEADLINE);
    end_other_sessions(&mut world);
    wait_until("the relay is visible again", DEADLINE, || (locks(&mut world) > 0).then_some(()));
}

#[test]
fn a_newcomer_beside_other_hosts_and_another_default_name_is_refused_and_changes_nothing() {
    let mut world = World::new();
    play_doubtful_relay(&mut world);
    world.insert(&world.queue(), "{}");
    let refused = world.start(&[]).wait(DEADLINE);
    assert!(refused.code == Some(78) && refused.stderr.contains("set_cluster_name"), "{refused:?}");
    assert_eq!(world.outboxd(&["check"]).code, Some(78));
    assert_eq!(alerts(&world, &[]), ["other_broker"]);
    assert_eq!(world.count("WAITING"), 1);
}

#[test]
fn a_stand_by_changes_nothing_and_raises_an_alert_if_it_lasts() {
    let mut world = World::new();
    let _working = with_routes(&world);
    let queue = world.queue();
    world.insert(&queue, "{}");
    world.insert_with(&queue, "{}", "status, published_at", "'PUBLISHED', now() - interval '1 day'");
    world.sql(&format!("{MAILS}; insert into mails (kind) values ('{queue}')"));
    world.configure(SOURCE);

    let (_relay, page) = start_standing_by(&world);
    wait_for_readiness(page, "ok");
    assert!(get(page, "/metrics").body.contains("outboxd_other_relays{problem=\"stand_by\"} 1"));
    assert!(alerts(&world, &[]).is_empty(), "a short stand-by is part of a rollout");
    wait_until("the stand-by has lasted", DEADLINE, || {
        (alerts(&world, &AT_ONCE) == ["stand_by"]).then_some(())
    });
    assert_eq!((world.count("WAITING"), world.published()), (1, 1));
}

#[test]
fn a_command_without_routes_sends_nothing_beside_a_relay_that_has_some() {
    let mut world = World::new();
    let (by_type, routed) = (world.queue(), world.queue());
    let mut with_routes = Relay::with(world.builder().set("routing_key", &routed).build().unwrap());
    assert!(with_routes.tick(&Stop::new()).is_complete());
    world.insert(&by_type, "{}");

    assert!(world.once(&[], 78).stderr.contains("these settings have none"));
    let replay = world.outboxd(&["replay", "--to", &by_type]);
    assert!(replay.code == Some(78) && replay.stderr.contains("these settings have none"), "{replay:?}");
    let tick = Relay::with(world.settings()).tick(&Stop::new());
    assert_eq!(tick.trouble.unwrap().error.kind(), Kind::Configuration);
    let (_standing_by, page) = start_standing_by(&world);
    wait_for_readiness(page, "ok");
    assert_eq!(world.count("WAITING"), 1);

    world.once(&["--routing-key", &routed], 0);
    assert_eq!(world.arrivals(&routed).len(), 1);
}

#[test]
fn a_stand_by_keeps_no_newcomer_from_working_whichever_broker_that_has() {
    let (mut world, other_vhost) = with_other_vhost();
    play_doubtful_relay(&mut world);
    let mut standing_by = Relay::with(world.settings());
    assert!(standing_by.tick(&Stop::new()).trouble.is_some());
    world.sql("select pg_advisory_unlock_all()");
    assert!(standing_by.tick(&Stop::new()).trouble.is_some(), "the other relay may only be reconnecting");

    let told = world.outboxd(&["check"]);
    assert!(told.code == Some(0) && told.stdout.contains("stands by"), "{told:?}");
    assert!(world.once(&[], 0).stderr.contains("stands by"));
    resting(&world.database.url, &other_vhost);
}

#[test]
fn a_stand_by_is_ready_only_if_it_could_publish() {
    let mut world = World::new();
    let _working = with_routes(&world);
    let role = world.create_role("select");
    world.sql(MAILS);
    world.configure(SOURCE);
    world.database.url = role.url;

    let (_relay, page) = start_standing_by(&world);
    wait_for_readiness(page, "permission denied for table event_outbox");
    world.sql(&format!("grant all on event_outbox to {}", role.name));
    wait_for_readiness(page, "mails");
}

#[test]
fn in_doubt_no_relay_waits_for_stage_1_and_stage_1_yields() {
    let mut world = World::new();
    world.sql(&announcement(&world, 5));
    world.once(&[], 0);

    let stage1 = Stage1::start_with(world.settings()).unwrap();
    let queue = world.queue();
    let publish = |world: &mut World| {
        let id = world.insert(&queue, "{}");
        stage1.publish_now(&[world.row(id).event_id], DEADLINE).remove(0)
    };
    assert_eq!(publish(&mut world), Answer::Published);
    world.wait_for_published(1);
    // An announcement contains the current second, so a lock of the first one could stay beside the new ones.
    world.sql("select pg_advisory_unlock_all()");
    play_doubtful_relay(&mut world);
    end_other_sessions(&mut world);
    wait_until("stage 1 yields", DEADLINE, || {
        matches!(publish(&mut world), Answer::Left(why) if why.contains("another relay")).then_some(())
    });
    wait_until("only the other relay is announced", DEADLINE, || (locks(&mut world) == 8).then_some(()));
}

#[test]
fn relays_on_two_addresses_of_the_same_broker_cause_no_warning() {
    let mut world = World::new();
    let (_proxy, other_address) = Proxy::in_front_of(&world.amqp_url);
    let _other = resting(&world.database.url, &other_address);
    assert!(locks(&mut world) > 0);
    assert!(world.outboxd(&["check"]).stdout.contains("0 errors, 0 warnings"));
    assert_eq!(world.once(&[], 0).stderr, "");
    assert!(alerts(&world, &AT_ONCE).is_empty());
}

#[test]
fn a_relay_leaves_no_advisory_lock_in_the_sessions_of_a_pooler() {
    let mut world = World::new();
    let pooler = Pooler::to(address_of(&world.database.url).port(), &[]);
    let _relay = resting(&pooler.url(&world.database.name), &world.amqp_url);
    assert_eq!(locks(&mut world), 0);

    // A newcomer behind the pooler still sees a relay that connects directly.
    play_doubtful_relay(&mut world);
    world.database.url = pooler.url(&world.database.name);
    world.once(&[], 78);
    assert_eq!(locks(&mut world), 8);
}

#[test]
fn a_role_that_cannot_read_pg_locks_still_publishes() {
    let mut world = World::new();
    let role = world.create_role("all");
    world.sql("revoke all on pg_locks from public");
    world.insert(&world.queue(), "{}");
    let _relay = resting(&role.url, &world.amqp_url);
    assert_eq!(world.published(), 1);
    world.database.url = role.url;
    assert!(alerts(&world, &[]).is_empty());
}

const ROUTE: &str = "[[route]]\nevent_type = 'order.*'\nexchange = 'amq.topic'";

/// Returns whether the log and `check` warn of a relay with different routes. Neither command may fail because of that.
fn warn_of_routes(world: &World) -> [bool; 2] {
    let [once, check] = ["once", "check"].map(|command| {
        let output = world.outboxd(&[command, "--config", world.config_path()]);
        assert_eq!(output.code, Some(0), "{output:?}");
        output
    });
    [once.stderr, check.stdout].map(|text| text.contains("has different routes"))
}

#[test]
fn a_relay_that_accepts_unroutable_events_has_other_routes_than_one_that_refuses_them() {
    let mut world = World::new();
    world.configure(&format!("{ROUTE}\nunroutable = 'accept'"));
    world.insert("order.paid", "{}");
    let relay = world.start(&[]);
    world.wait_for_published_by(&relay, 1);
    assert_eq!(warn_of_routes(&world), [false, false]);
    world.configure(ROUTE);
    assert_eq!(warn_of_routes(&world), [true, true]);
    assert_eq!(world.outboxd(&["alerts", "--config", world.config_path()]).code, Some(0));
}

#[test]
fn relays_with_different_routes_both_work_and_raise_an_alert_if_that_lasts() {
    let mut world = World::new();
    let other = resting(&world.database.url, &world.amqp_url);
    world.configure(ROUTE);
    world.insert(&world.queue(), "{}");
    let relay = world.start(&[]);
    world.wait_for_published_by(&relay, 1);

    wait_until("the alert is raised", DEADLINE, || {
        (alerts(&world, &AT_ONCE) == ["other_routes"]).then_some(())
    });
    assert!(alerts(&world, &[]).is_empty(), "a short difference is part of a rollout");
    drop(other);
    wait_until("the alert ends", DEADLINE, || alerts(&world, &AT_ONCE).is_empty().then_some(()));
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

mod slow {
    use std::time::Duration;

    use super::*;
    use crate::harness::{Direction, Rabbit, RabbitOptions};

    /// The broker reports another cluster name to each new connection, and so stands in for several brokers.
    #[test]
    fn a_stand_by_takes_over_once_the_working_relay_is_gone_and_a_named_cluster_is_refused() {
        let broker = Rabbit::start(&RabbitOptions::default());
        broker.ctl(&["set_cluster_name", "old"]);
        // With one loopback address alone, the two relays would count as having other hosts.
        let address = address_of(&broker.url());
        let hosts = format!("{address},localhost:{}", address.port());
        let mut world = World::with_broker(&broker.url());
        world.amqp_url = broker.url().replace(&address.to_string(), &hosts);
        let queue = world.queue();
        let mut first = world.start(&["--interval", "1s"]);
        world.insert(&queue, "{}");
        world.wait_for_published_by(&first, 1);

        broker.ctl(&["set_cluster_name", "shop"]);
        let (mut second, page) = start_standing_by(&world);
        wait_for_readiness(page, "ok");
        first.signal("TERM");
        assert_eq!(first.wait(DEADLINE).code, Some(0));
        world.insert(&queue, "{}");
        second.wait_for_line("this relay takes over", DEADLINE);
        world.wait_for_published_by(&second, 2);
        assert!(get(page, "/metrics").body.contains("outboxd_other_relays{problem=\"stand_by\"} 0"));
        assert!(alerts(&world, &AT_ONCE).is_empty());

        broker.ctl(&["set_cluster_name", "staging"]);
        world.amqp_url = broker.url();
        assert!(world.once(&[], 78).stderr.contains("publishes to a cluster other than \"staging\""));
    }

    #[test]
    fn a_working_relay_stays_visible_while_it_replaces_its_session() {
        let mut world = World::new();
        let proxy = world.proxy_database();
        let mut relay = resting(&world.database.url, &world.amqp_url);
        // The delay would make a gap between the two sessions long enough to be seen.
        proxy.delay(Direction::ToServer, Duration::from_millis(100));
        let logins = proxy.accepted();
        thread::scope(|scope| {
            let polling = scope.spawn(|| {
                while proxy.accepted() == logins {
                    assert!(relay.tick(&Stop::new()).trouble.is_none());
                }
            });
            while !polling.is_finished() {
                assert!(locks(&mut world) > 0);
                thread::sleep(Duration::from_millis(10));
            }
        });
    }
}

//! Several hosts in one URL. Proxies in front of one broker stand for the nodes; the chaos run has a real cluster.

use outboxd::error::{Error, Kind, Server};
use outboxd::relay::{Relay, Stop};

use super::{PASSWORD, address_of, changed, once, with_ports};
use crate::harness::{Behaviour, Hostile, Proxy, free_port, wait_until};
use crate::monitoring::{address, get};
use crate::world::{DEADLINE, World};

/// Returns a world whose broker URL names `N` nodes, and the proxies that act as these nodes.
fn cluster<const N: usize>() -> (World, [Proxy; N]) {
    let mut world = World::new();
    let nodes = [(); N].map(|()| Proxy::to(address_of(&world.amqp_url).port()));
    world.amqp_url = with_ports(&world.amqp_url, &nodes.each_ref().map(Proxy::port));
    (world, nodes)
}

/// Opens one connection to the broker with the tick of a new relay, and closes that connection.
fn connect(world: &World) -> Result<(), Error> {
    let mut relay = Relay::with(world.settings());
    let tick = relay.tick(&Stop::new());
    relay.close();
    match tick.trouble {
        Some(trouble) => Err(trouble.error),
        None => Ok(()),
    }
}

#[test]
fn connections_are_spread_over_all_nodes_of_the_url() {
    let (world, nodes) = cluster::<3>();
    let mut sessions = 0;
    while nodes.iter().any(|it| it.accepted() == 0) {
        connect(&world).unwrap();
        sessions += 1;
        assert!(sessions < 60, "a node is never chosen");
    }
    assert_eq!(nodes.iter().map(Proxy::accepted).sum::<u64>(), sessions);
}

#[test]
fn when_no_node_answers_the_error_has_the_reason_of_each() {
    let (world, garbage, closed) = (World::new(), Hostile::start(Behaviour::Garbage), free_port());
    let url = format!("amqp://app:{PASSWORD}@127.0.0.1:{},127.0.0.1:{closed}", garbage.port());
    let told = once(&world.database.url, &url, &[], 69).stderr;
    assert!(told.contains(&format!(":{} failed: the server", garbage.port())), "{told}");
    assert!(told.contains(&format!(":{closed} failed: Connection refused")), "{told}");
}

#[test]
fn a_node_that_goes_down_during_the_login_is_skipped() {
    let (mut world, dying) = (World::new(), Hostile::start(Behaviour::HangUpInLogin));
    world.amqp_url = with_ports(&world.amqp_url, &[dying.port(), address_of(&world.amqp_url).port()]);
    wait_until("it was tried first", DEADLINE, || {
        connect(&world).unwrap();
        (dying.accepted() > 0).then_some(())
    });
}

#[test]
fn a_reconnecting_relay_tries_the_lost_node_last() {
    let (mut world, nodes) = cluster::<2>();
    let (queue, mut relay) = (world.queue(), Relay::with(world.settings()));
    for round in 1..=12 {
        world.insert(&queue, "{}");
        let tick = relay.tick(&Stop::new());
        assert!(tick.trouble.is_none() && tick.tally.published == 1, "{tick:?}");
        let [first, second] = nodes.each_ref().map(Proxy::accepted);
        assert_eq!((first + second, first.abs_diff(second)), (round, round % 2), "they take turns");
        nodes.iter().for_each(Proxy::reset);
    }
}

#[test]
fn after_a_failover_the_new_node_is_shown_in_the_log_on_the_status_page_and_by_the_status_command() {
    let (world, nodes) = cluster::<2>();
    let names = nodes.each_ref().map(|it| format!("127.0.0.1:{}", it.port()));
    nodes[1].refuse(true);
    let mut relay = world.start(&["--metrics-addr", "127.0.0.1:0", "--interval", "200ms"]);
    let page = address(&mut relay);
    relay.wait_for_line(&format!("node={}", names[0]), DEADLINE);
    nodes[1].refuse(false);
    nodes[0].refuse(true);
    nodes[0].reset();
    relay.wait_for_line(&format!("node={}", names[1]), DEADLINE);
    let shown = format!("on node <code>{}</code>", names[1]);
    wait_until("the page names it", DEADLINE, || get(page, "/").body.contains(&shown).then_some(()));
    assert!(!relay.output().1.contains("level=error"), "{relay}");
    let field = format!("\"node\":\"{}\"", names[1]);
    wait_until("status names it", DEADLINE, || {
        world.outboxd(&["status", "--json"]).stdout.contains(&field).then_some(())
    });
}

/// These tests wait for `open_timeout`, or for the three seconds that the broker takes to refuse a login.
mod slow {
    use super::*;

    #[test]
    fn check_warns_of_each_node_that_refuses_or_hangs_and_uses_the_healthy_one() {
        let mut world = World::new();
        let bad = [Behaviour::Silent, Behaviour::StallAfterTune, Behaviour::HangUp].map(Hostile::start);
        let (good, closed) = (address_of(&world.amqp_url).port(), free_port());
        let ports = [bad[0].port(), bad[1].port(), bad[2].port(), closed, good];
        world.amqp_url = with_ports(&world.amqp_url, &ports);
        let told = world.outboxd(&["check", "--open-timeout", "10s"]);
        assert_eq!(told.code, Some(0), "{told:?}");
        for port in ports {
            let line = told
                .stdout
                .lines()
                .find(|it| it.contains("broker_node") && it.contains(&format!(":{port} ")));
            assert!(
                line.is_some_and(|it| it.starts_with(if port == good { "ok" } else { "warning" })),
                "{told:?}"
            );
        }
    }

    /// Each node's share of `open_timeout` is shorter than the three seconds that the broker takes to refuse a login.
    #[test]
    fn a_failed_login_is_not_retried_on_other_nodes() {
        let mut world = World::new();
        let nodes = [(); 5].map(|()| Proxy::to(address_of(&world.amqp_url).port()));
        let wrong = changed(&world.amqp_url, |url| url.set_password(Some(PASSWORD)).unwrap());
        world.amqp_url = with_ports(&wrong, &nodes.each_ref().map(Proxy::port));
        let error = connect(&world).unwrap_err();
        assert_eq!(error.kind(), Kind::Denied(Server::Broker), "{error}");
        assert_eq!(nodes.iter().map(Proxy::accepted).sum::<u64>(), 1);
    }
}

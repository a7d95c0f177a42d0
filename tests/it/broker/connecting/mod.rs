//! Failures to connect to the broker. The relay gives up in time, and its error names the step and the remedy. No event
//! spends an attempt, and a running relay recovers by itself.

mod addresses;
mod hosts;
mod refusals;
mod slow;
mod split;

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;
use std::{io, thread};

use url::Url;

use crate::harness::{Behaviour, Hostile, Output, Proc, wait_until};
use crate::world::{DEADLINE, OUTBOXD, Row, World, servers_env};

/// A password that must not appear in any output.
const PASSWORD: &str = "s3cr3t-marker";

/// Options of a relay that gives up and tries again soon.
const HASTY: [&str; 4] = ["--interval", "300ms", "--open-timeout", "2s"];

/// This deadline is far longer than an `open_timeout` of a few seconds. It is far shorter than an unbounded wait for
/// the kernel, the resolver or a peer that sends one byte at a time.
const IN_TIME: Duration = Duration::from_secs(30);

/// Each way in which a broker can fail to answer, with the step that the error must name. Some steps can end by our
/// timeout or by the client's, which are equally long, so either text is accepted.
const WAYS: [(Behaviour, &[&str]); 7] = [
    (Behaviour::SynSwallowed, &["for a TCP connection", "timed out"]),
    (Behaviour::Silent, &["for the broker to complete the handshake"]),
    (Behaviour::Drip, &["for the broker to complete the handshake"]),
    (Behaviour::StallAfterStart, &["for the broker to complete the handshake"]),
    (Behaviour::StallAfterTune, &["for the broker to complete the handshake"]),
    (Behaviour::Garbage, &["failed: the server does not speak AMQP 0-9-1"]),
    (Behaviour::HangUp, &["closed"]),
];

/// Returns the URL after applying `change` to it.
fn changed(url: &str, change: impl FnOnce(&mut Url)) -> String {
    let mut url = Url::parse(url).unwrap();
    change(&mut url);
    url.into()
}

/// Returns the URL with another port.
fn with_port(url: &str, port: u16) -> String {
    changed(url, |url| url.set_port(Some(port)).unwrap())
}

/// Returns the URL with one loopback host for each of these ports.
fn with_ports(url: &str, ports: &[u16]) -> String {
    let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    changed(&with_port(url, 1), |url| url.set_host(Some("list")).unwrap()).replace("list:1", &hosts.join(","))
}

/// Returns the address on which the server of this URL listens.
fn address_of(url: &str) -> SocketAddr {
    let url = Url::parse(url).unwrap();
    url.socket_addrs(|| Some(5672)).unwrap()[0]
}

/// Runs `once` with this broker. Expects it to exit in time with this code, and not to print the password.
fn once(database_url: &str, amqp_url: &str, arguments: &[&str], code: i32) -> Output {
    let environment = servers_env(database_url, amqp_url);
    let arguments = [&["once", "-vv"], arguments].concat();
    let output = Proc::run(OUTBOXD, &arguments, &environment, IN_TIME);
    assert_eq!(output.code, Some(code), "{output:?}");
    assert_discreet(&(output.stdout.clone() + &output.stderr));
    output
}

fn assert_discreet(told: &str) {
    assert!(!told.contains(PASSWORD), "{told}");
}

/// Accepts connections at this address, and forwards them to `target` until the test process ends.
fn hand_on(address: SocketAddr, target: SocketAddr) {
    // A port that was just closed may take a moment to become free.
    let listener = wait_until("the port is free", DEADLINE, || TcpListener::bind(address).ok());
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(server) = TcpStream::connect(target) else { return };
            for (from, to) in [(&client, &server), (&server, &client)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                thread::spawn(move || {
                    let _ = io::copy(&mut from, &mut to);
                    let _ = to.shutdown(std::net::Shutdown::Write);
                });
            }
        }
    });
}

/// Asserts that the row was published without any failure.
fn assert_published(row: &Row) {
    let found = (row.status.as_str(), row.fail_count, row.published, row.last_error.as_deref());
    assert_eq!(found, ("PUBLISHED", 0, true, None), "{row:?}");
}

#[test]
fn connecting_to_an_unresponsive_broker_fails_in_time_and_names_the_step() {
    let mut world = World::new();
    let id = world.insert("x", "{}");
    let before = world.row(id);
    thread::scope(|scope| {
        for (behaviour, steps) in WAYS {
            let database_url = &world.database.url;
            scope.spawn(move || {
                let hostile = Hostile::start(behaviour);
                let url = hostile.url().replace("guest:guest@", &format!("app:{PASSWORD}@"));
                // A server that answers gets a long timeout, so that its answer always comes first.
                let answers = matches!(behaviour, Behaviour::Garbage | Behaviour::HangUp);
                let timeout = if answers { "20s" } else { "3s" };
                let output = once(database_url, &url, &["--open-timeout", timeout], 69);
                let last = output.stderr.lines().last().unwrap();
                let opening = format!("outboxd: connecting to broker 127.0.0.1:{}", hostile.port());
                assert!(last.starts_with(&opening), "{behaviour:?}: {last}");
                assert!(steps.iter().any(|step| last.contains(step)), "{behaviour:?}: {last}");
                // No server has checked the credentials, so the error must not blame them.
                assert!(!last.contains("password"), "{behaviour:?}: {last}");
            });
        }
    });
    assert_eq!(world.row(id), before);
    assert!(!before.attempted);
}

/// An HTTP response that is parsed as an AMQP frame declares a huge frame size.
#[test]
fn a_web_server_on_the_broker_port_causes_no_growth_in_memory_or_threads() {
    const MEMORY_MAX_KIB: u64 = 64 * 1024;
    let mut world = World::new();
    let hostile = Hostile::start(Behaviour::Garbage);
    world.amqp_url = hostile.url();
    let relay = world.start(&HASTY);
    wait_until("a few tries", DEADLINE, || (hostile.accepted() > 5).then_some(()));
    let value = |name: &str| -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", relay.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    };
    let peak = value("VmHWM:");
    assert!(peak < MEMORY_MAX_KIB, "{peak} KiB");
    // The limit allows for the main threads and for the threads of one connection attempt.
    wait_until("at most 8 threads are left", DEADLINE, || (value("Threads:") <= 8).then_some(()));
}

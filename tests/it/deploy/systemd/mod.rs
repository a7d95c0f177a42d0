//! The relay's notifications to systemd, and its unit files.

pub mod units;

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

use crate::harness::{Direction, Proc, free_port, unique};
use crate::world::{DEADLINE, OUTBOXD, World, database_env, temp_path};

/// With the short watchdog interval below, a relay that sends nothing for this long is stuck.
const SILENCE: Duration = Duration::from_secs(5);

/// A notification socket that stands in for systemd.
struct Manager {
    socket: UnixDatagram,
    name: String,
    _file: Option<tempfile::TempPath>,
}

impl Manager {
    /// Returns a manager that listens on a socket in the file system.
    fn new() -> Manager {
        let path = temp_path();
        let socket = UnixDatagram::bind(&path).unwrap();
        Manager { socket, name: path.to_str().unwrap().into(), _file: Some(path) }
    }

    /// Returns a manager that listens on an abstract socket.
    fn abstract_one() -> Manager {
        let name = unique("outboxd-notify");
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        Manager { socket: UnixDatagram::bind_addr(&address).unwrap(), name: format!("@{name}"), _file: None }
    }

    /// Starts a relay that sends its notifications to this manager.
    fn start(&self, world: &World, arguments: &[&str], further: &[(&str, &str)]) -> Proc {
        let told = [("NOTIFY_SOCKET", self.name.as_str()), ("WATCHDOG_USEC", "400000")];
        let urls = world.env();
        let arguments = [&["run", "--config", world.config_path()], arguments].concat();
        Proc::spawn(OUTBOXD, &arguments, &[&told[..], &urls, further].concat())
    }

    /// Returns the next message, if one arrives within `limit`.
    fn next_within(&self, limit: Duration) -> Option<String> {
        self.socket.set_read_timeout(Some(limit)).unwrap();
        let mut buffer = [0; 8192];
        let length = self.socket.recv(&mut buffer).ok()?;
        Some(String::from_utf8(buffer[..length].to_vec()).unwrap())
    }

    /// Returns all messages up to and including the first one that contains this text.
    fn until(&self, text: &str) -> Vec<String> {
        let mut messages = Vec::new();
        let start = Instant::now();
        while !messages.last().is_some_and(|last: &String| last.contains(text)) {
            assert!(start.elapsed() < DEADLINE, "no {text:?}, but {messages:?}");
            messages.extend(self.next_within(Duration::from_millis(100)));
        }
        messages
    }
}

fn signs_of_life(messages: &[String]) -> usize {
    messages.iter().filter(|it| it.as_str() == "WATCHDOG=1").count()
}

#[test]
fn an_idle_relay_sends_systemd_the_ready_and_watchdog_and_stopping_notifications() {
    let manager = Manager::new();
    let world = World::new();
    let mut relay = manager.start(&world, &["--interval", "1h"], &[]);
    let first = manager.next_within(DEADLINE).unwrap();
    // The relay asks for a watchdog timeout, in microseconds, that covers its longest waits for both servers together.
    assert_eq!(first, "READY=1\nSTATUS=started\nWATCHDOG_USEC=180000000");
    for _ in 0..3 {
        manager.until("WATCHDOG=1");
    }
    relay.signal("TERM");
    manager.until("STOPPING=1\nSTATUS=stopping");
    assert_eq!(relay.wait(DEADLINE).code, Some(0));
}

#[test]
fn a_relay_tells_systemd_that_it_is_ready_even_during_a_database_outage() {
    let manager = Manager::new();
    let world = World::new();
    let url = format!("postgres://nobody@127.0.0.1:{}/nowhere", free_port());
    let mut relay = manager.start(&world, &[], &database_env(&url));
    let messages = manager.until("STATUS=outage: ");
    assert!(messages[0].starts_with("READY=1\n"), "{messages:?}");
    let status = messages.last().unwrap();
    assert!(status.contains("connecting to database 127.0.0.1:") && !status.contains('\n'), "{status}");
    manager.until("WATCHDOG=1");
    assert!(relay.is_running());
}

#[test]
fn a_relay_sends_no_watchdog_ping_if_watchdog_pid_names_another_process() {
    let manager = Manager::new();
    let world = World::new();
    let mut others = manager.start(&world, &["--interval", "100ms"], &[("WATCHDOG_PID", "1")]);
    let mut messages = manager.until("last poll: claimed 0");
    assert_eq!(messages[0], "READY=1\nSTATUS=started");
    others.signal("TERM");
    messages.extend(manager.until("STOPPING=1"));
    assert_eq!(signs_of_life(&messages), 0, "{messages:?}");
    let wrong = manager.start(&world, &[], &[("OUTBOXD_INTERVAL", "soon")]).wait(DEADLINE);
    let told = manager.next_within(Duration::from_millis(100));
    assert_eq!((wrong.code, told), (Some(78), None), "a wrong configuration is not ready");
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn a_stuck_relay_loop_sends_no_watchdog_ping() {
        let (mut world, manager) = (World::new(), Manager::new());
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        world.amqp_url = format!("amqp://{}", silent.local_addr().unwrap());
        let mut relay = manager.start(&world, &["--interval", "200ms", "--open-timeout", "5m"], &[]);
        manager.until("READY=1");
        // The main loop is waiting for the broker's greeting, which stands in for any other way of being stuck.
        let start = Instant::now();
        while let Some(message) = manager.next_within(SILENCE) {
            assert!(start.elapsed() < DEADLINE, "{message} while nothing goes on:\n{relay}");
        }
        assert!(relay.is_running());
        drop(silent);
        manager.until("WATCHDOG=1");
    }

    #[test]
    fn a_long_drain_sends_regular_watchdog_pings_and_ends_with_a_status_update() {
        const MANY: i64 = 200;
        let manager = Manager::abstract_one();
        let mut world = World::new();
        let (queue, proxy) = (world.queue(), world.proxy_broker());
        // The drain takes more than two seconds.
        proxy.delay(Direction::ToClient, Duration::from_millis(10));
        world.insert_many(&queue, MANY);
        let arguments = ["--interval", "1h", "--workers", "1", "--window", "1"];
        let mut relay = manager.start(&world, &arguments, &[]);
        manager.until("READY=1");
        let began = Instant::now();
        let messages =
            manager.until("STATUS=200 published since the start; last poll: claimed 200: published 200");
        // The relay pings five times a second. The test expects only one a second, to allow for a busy machine.
        let expected = began.elapsed().as_secs().max(1);
        assert!(signs_of_life(&messages) as u64 >= expected, "{expected} expected: {messages:?}");
        relay.signal("TERM");
        assert_eq!(relay.wait(DEADLINE).code, Some(0));
    }
}

//! Host names with no address, several addresses or a silent name server, and each part of the broker's URL.

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use socket2::{Domain, Socket, Type};

use super::{IN_TIME, PASSWORD, address_of, assert_published, changed, hand_on, once, with_port};
use crate::harness::{Broker, Output, Proc, Servers, free_port, rabbit, unique};
use crate::world::{OUTBOXD, World, database_env, servers_env, temp_path};

/// The arguments of `unshare` that mount two files over `/etc/hosts` and `/etc/resolv.conf` in a private namespace, and
/// then execute the program.
const NAMESPACE: [&str; 6] = [
    "--map-root-user",
    "--mount",
    "sh",
    "-c",
    "mount --bind \"$1\" /etc/hosts && mount --bind \"$2\" /etc/resolv.conf && shift 2 && exec \"$@\"",
    "sh",
];

/// Temporary replacements for `/etc/hosts` and `/etc/resolv.conf`.
struct Names {
    hosts: tempfile::TempPath,
    servers: tempfile::TempPath,
}

impl Names {
    fn new(hosts: &str, servers: &str) -> Names {
        let file = |text: &str| {
            let path = temp_path();
            fs::write(&path, text).unwrap();
            path
        };
        Names { hosts: file(hosts), servers: file(servers) }
    }

    /// Runs a program that resolves host names with these files.
    fn run(&self, program: &[&str], environment: &[(&str, &str)]) -> Output {
        let paths = [self.hosts.to_str().unwrap(), self.servers.to_str().unwrap()];
        Proc::run("unshare", &[&NAMESPACE[..], &paths, program].concat(), environment, IN_TIME)
    }
}

/// Publishes one event to the host `twofold`, whose first address is dead and whose second address is the broker's.
fn check_second_address(first: &str, second: &str, port: u16, open_timeout: &str) {
    let names = Names::new(&format!("{first} twofold\n{second} twofold\n"), "");
    let order = names.run(&["getent", "ahosts", "twofold"], &[]);
    assert!(order.stdout.starts_with(first) && order.stdout.contains(second), "{order:?}");
    let mut world = World::new();
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    let url = changed(&world.amqp_url, |url| {
        url.set_host(Some("twofold")).unwrap();
        url.set_port(Some(port)).unwrap();
    });
    let environment = servers_env(&world.database.url, &url);
    let output = names.run(&[OUTBOXD, "once", "--open-timeout", open_timeout], &environment);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_published(&world.row(id));
    assert_eq!(world.arrivals(&queue).len(), 1);
}

#[test]
fn user_password_and_virtual_host_may_hold_any_character() {
    let rabbit = rabbit();
    let (user, vhost) = (unique("a:b@c/d é%"), unique("x/y z?#é"));
    let password = "p@s/s:w?r#d%41+ é";
    rabbit.add_user(&user, password);
    rabbit.add_vhost(&vhost);
    for name in [&user, "guest"] {
        rabbit.set_permissions(&vhost, name, [".*", ".*", ".*"]);
    }
    let encoded = |text: &str| -> String { text.bytes().map(|byte| format!("%{byte:02X}")).collect() };
    let mut world = World::new();
    world.broker = Broker::open(&rabbit.url().replace("%2F", &encoded(&vhost)));
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    let url = format!(
        "amqp://{}:{}@127.0.0.1:{}/{}",
        encoded(&user),
        encoded(password),
        rabbit.port(),
        encoded(&vhost)
    );
    let output = once(&world.database.url, &url, &[], 0);
    assert_published(&world.row(id));
    assert_eq!(world.arrivals(&queue).len(), 1);
    let told = output.stdout + &output.stderr;
    assert!(!told.contains(password) && !told.contains(&encoded(password)), "{told}");
}

#[test]
fn the_heartbeat_comes_from_the_url_and_defaults_to_ten_seconds() {
    let rabbit = rabbit();
    let mut world = World::new();
    for (parameter, seconds) in [("", "10"), ("?heartbeat=7", "7"), ("?heartbeat=0", "0")] {
        let user = unique("heartbeat");
        rabbit.add_user(&user, PASSWORD);
        rabbit.set_permissions("/", &user, [".*", ".*", ".*"]);
        world.amqp_url = format!("amqp://{user}:{PASSWORD}@127.0.0.1:{}/%2F{parameter}", rabbit.port());
        let _relay = world.start(&["--interval", "300ms"]);
        let ask = format!(
            "[{{T}} || [{{user, <<\"{user}\">>}}, {{timeout, T}}] <- \
             rabbit_networking:connection_info_all([user, timeout])]."
        );
        let expected = format!("[{{{seconds}}}]");
        crate::harness::wait_until(&format!("a connection with heartbeat {seconds}"), IN_TIME, || {
            // During the login, the broker lists the connection with other values.
            (rabbit.eval(&ask) == expected).then_some(())
        });
    }
}

/// These tests need a namespace for their host names, or IPv6, which a container may lack.
mod slow {
    use super::*;

    /// Returns an address on 127.0.0.2 that never answers a connection attempt, as long as the second value is kept.
    fn swallowing() -> (SocketAddr, impl Sized) {
        // Once the listen backlog is full, further attempts are neither accepted nor refused.
        let full = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        full.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).unwrap();
        full.listen(0).unwrap();
        let address = full.local_addr().unwrap().as_socket().unwrap();
        let wait = std::time::Duration::from_millis(300);
        let mut waiting = Vec::new();
        while let Ok(stream) = std::net::TcpStream::connect_timeout(&address, wait) {
            waiting.push(stream);
        }
        (address, (full, waiting))
    }

    /// The PostgreSQL client has a timeout for each address, which must leave time for the next address.
    #[test]
    fn a_database_whose_first_address_never_answers_is_reached_at_its_second() {
        let (address, _held) = swallowing();
        let world = World::new();
        let target = address_of(&world.database.url);
        hand_on(SocketAddr::from(([127, 0, 0, 3], address.port())), target);
        let names = Names::new("127.0.0.2 twofold\n127.0.0.3 twofold\n", "");
        let url = changed(&world.database.url, |url| {
            url.set_host(Some("twofold")).unwrap();
            url.set_port(Some(address.port())).unwrap();
        });
        let environment = database_env(&url);
        let output = names.run(&[OUTBOXD, "enqueue", "x", "--open-timeout", "8s"], &environment);
        assert_eq!(output.code, Some(0), "{output:?}");
    }

    #[test]
    fn a_broker_whose_first_address_never_answers_is_reached_at_its_second() {
        let (address, _held) = swallowing();
        let target = address_of(Servers::shared().amqp_url());
        hand_on(SocketAddr::from(([127, 0, 0, 3], address.port())), target);
        check_second_address("127.0.0.2", "127.0.0.3", address.port(), "8s");
    }

    #[test]
    fn open_timeout_limits_the_wait_for_a_silent_name_server() {
        // Only root can bind port 53. For other users, the test covers only a name server that is not listening. The
        // address is derived from the process id, because other test processes may run on this machine.
        let [.., high, low] = std::process::id().to_be_bytes();
        let server = Ipv4Addr::new(127, 77, high, low);
        let silent = match UdpSocket::bind((server, 53)) {
            Ok(socket) => Some(socket),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => None,
            Err(error) => panic!("{error}"),
        };
        let world = World::new();
        // The resolver itself would take four minutes.
        let names = Names::new(
            "127.0.0.1 localhost\n",
            &format!("nameserver {server}\noptions timeout:30 attempts:4\n"),
        );
        let url = format!("amqp://app:{PASSWORD}@broker.example/%2F");
        let environment = servers_env(&world.database.url, &url);
        let output = names.run(&[OUTBOXD, "once", "--open-timeout", "3s"], &environment);
        assert_eq!(output.code, Some(69), "{output:?}");
        let last = output.stderr.lines().last().unwrap();
        assert!(last.starts_with("outboxd: connecting to broker broker.example:5672/ "), "{last}");
        if silent.is_some() {
            assert!(
                last.contains("waited longer than open_timeout 3s for the host name to resolve"),
                "{last}"
            );
        }
        assert!(!output.stderr.contains(PASSWORD), "{output:?}");
    }

    #[test]
    fn a_host_is_reached_at_its_second_address_if_the_first_refuses_connections() {
        // Nothing listens on this port of the IPv6 loopback address.
        let port = free_port();
        let target = address_of(Servers::shared().amqp_url());
        hand_on(SocketAddr::from(([127, 0, 0, 1], port)), target);
        check_second_address("::1", "127.0.0.1", port, "20s");
    }

    #[test]
    fn check_tests_each_address_of_a_host_name_as_a_separate_node() {
        let (world, port) = (World::new(), free_port());
        for last in [2, 3] {
            hand_on(SocketAddr::from(([127, 0, 0, last], port)), address_of(&world.amqp_url));
        }
        let names = Names::new("::1 mq\n127.0.0.2 mq\n127.0.0.3 mq\n127.0.0.4 mq\n", "");
        let url = changed(&with_port(&world.amqp_url, port), |url| url.set_host(Some("mq")).unwrap());
        let told = names.run(&[OUTBOXD, "check"], &servers_env(&world.database.url, &url));
        for words in ["(127.0.0.2) accepts the login", "(127.0.0.3) accepts the login", "(127.0.0.4) failed"]
        {
            assert!(told.stdout.contains(&format!("mq:{port} {words}")), "{told:?}");
        }
        assert!(!told.stdout.contains("(::1)"), "a broker need not listen on IPv6: {told:?}");
    }

    #[test]
    fn an_unresolvable_broker_host_exits_with_69_in_time_and_is_named_in_the_error() {
        let mut world = World::new();
        let id = world.insert("x", "{}");
        let before = world.row(id);
        let names = Names::new("127.0.0.1 localhost\n", "");
        let url = format!("amqp://app:{PASSWORD}@nowhere.invalid/%2F");
        let environment = servers_env(&world.database.url, &url);
        let output = names.run(&[OUTBOXD, "once", "--open-timeout", "8s"], &environment);
        assert_eq!(output.code, Some(69), "{output:?}");
        let last = output.stderr.lines().last().unwrap();
        let expected =
            "outboxd: connecting to broker nowhere.invalid:5672/ failed: its name does not resolve: ";
        assert!(last.starts_with(expected), "{last}");
        assert!(!output.stderr.contains(PASSWORD), "{output:?}");
        assert_eq!(world.row(id), before);
    }

    #[test]
    fn a_broker_is_reached_at_an_ipv6_address() {
        let rabbit = rabbit();
        let port = free_port();
        rabbit.eval(&format!("rabbit_networking:start_tcp_listener({{\"::1\", {port}}}, 10)."));
        let mut world = World::new();
        world.broker = Broker::open(&rabbit.url());
        let queue = world.queue();
        let id = world.insert(&queue, "{}");
        once(&world.database.url, &format!("amqp://guest:guest@[::1]:{port}/%2F"), &[], 0);
        assert_published(&world.row(id));
        assert_eq!(world.arrivals(&queue).len(), 1);
        // If nothing listens, the error shows the address in brackets, so that it can be copied into a URL.
        let nobody = free_port();
        let output = once(&world.database.url, &format!("amqp://app:{PASSWORD}@[::1]:{nobody}/%2F"), &[], 69);
        assert!(output.stderr.contains(&format!("broker [::1]:{nobody}/ failed")), "{output:?}");
    }
}

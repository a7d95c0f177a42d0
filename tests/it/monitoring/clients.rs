//! No HTTP client, however hostile, stops the relay or keeps other clients from getting their responses.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::{exchange, get, response, shown, wait_for_status};
use crate::harness::{Proc, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World};

/// How long an answer may take beside hostile clients. Waiting for their timeouts would take 15 s or more.
const SOON: Duration = Duration::from_secs(10);

/// Asserts that the relay still publishes, and still answers HTTP requests promptly.
fn is_well(world: &mut World, addr: SocketAddr, queue: &str, relay: &Proc) {
    let id = world.insert(queue, "{}");
    for path in ["/healthz", "/metrics", "/"] {
        let asked = Instant::now();
        assert_eq!(get(addr, path).status, 200, "{path}");
        assert!(asked.elapsed() < SOON, "{path} took {:?}", asked.elapsed());
    }
    wait_until(&format!("event {id} is published:\n{relay}"), DEADLINE, || {
        (world.row(id).status == "PUBLISHED").then_some(())
    });
}

fn connect(addr: SocketAddr) -> TcpStream {
    TcpStream::connect(addr).unwrap()
}

#[test]
fn valid_and_malformed_http_requests_get_the_right_status_code() {
    let world = World::new();
    let (_relay, addr) = shown(&world, &[]);
    assert_eq!(wait_for_status(addr, "/readyz", 200), "ok\n");
    assert_eq!(get(addr, "/healthz").body, "ok\n");
    let large = format!("GET /metrics HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(1 << 20));
    // A browser may send large cookies that another program on the same host has set.
    let cookies = format!("GET / HTTP/1.1\r\nHost: {addr}\r\nCookie: {}\r\n\r\n", "x".repeat(16_000));
    let cases: [(&[u8], u16); 17] = [
        (b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", 200),
        (b"GET / HTTP/1.1\r\nHost: evil.example\r\n\r\n", 421),
        (cookies.as_bytes(), 200),
        (b"GET /metrics?a=b HTTP/1.1\r\n\r\n", 200),
        (b"GET /metrics HTTP/1.0\r\n\r\n", 200),
        (b"GET /healthz HTTP/1.1\r\n\r\n", 200),
        (b"GET http://localhost:9790/metrics HTTP/1.1\r\nHost: localhost:9790\r\n\r\n", 200),
        (b"GET http://localhost:9790/nothing HTTP/1.1\r\nHost: localhost:9790\r\n\r\n", 404),
        (b"GET /nothing HTTP/1.1\r\n\r\n", 404),
        (b"GET /../etc/passwd HTTP/1.1\r\n\r\n", 404),
        (b"POST /metrics HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc", 405),
        (b"DELETE / HTTP/1.1\r\n\r\n", 405),
        (b"hello, is anybody there?\r\n\r\n", 400),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", 400),
        (b"\0\0\0\0\0\0\0\0", 400),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 505),
        (large.as_bytes(), 431),
    ];
    for (request, expected) in cases {
        let shown = String::from_utf8_lossy(&request[..request.len().min(60)]).into_owned();
        let response = response(addr, request);
        assert_eq!(response.status, expected, "{shown}: {response:?}");
        assert!(response.head.contains("Connection: close"), "{shown}: {response:?}");
        let length = format!("Content-Length: {}", response.body.len());
        assert!(response.head.contains(&length), "{shown}: {response:?}");
    }
    let head = response(addr, b"HEAD /metrics HTTP/1.1\r\n\r\n");
    assert_eq!((head.status, head.body.as_str()), (200, ""));
    assert!(!head.head.contains("Content-Length: 0"), "{head:?}");
    // An incomplete request gets no response.
    assert_eq!(exchange(addr, b"GET /metr"), "");
    assert_eq!(exchange(addr, b""), "");
}

/// These tests limit the time of an answer, or need a network namespace.
mod slow {
    use super::*;

    #[test]
    fn the_relay_exits_if_metrics_addr_is_unusable_and_warns_if_it_is_public() {
        let world = World::new();
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = taken.local_addr().unwrap().to_string();
        let output = world.start(&["--metrics-addr", &addr]).wait(DEADLINE);
        assert_eq!(output.code, Some(69), "{output:?}");
        assert!(output.stderr.contains(&format!("listening on metrics_addr {addr} failed")), "{output:?}");
        assert!(
            output.stderr.contains("another program, or another relay, already listens there"),
            "{output:?}"
        );
        // In a network namespace of its own, the relay opens nothing to the machine's network.
        let isolated = |addr: &str| {
            let arguments = ["--map-root-user", "--net", OUTBOXD, "run", "--metrics-addr", addr];
            Proc::spawn("unshare", &arguments, &world.env())
        };
        let output = isolated("[2001:db8::1]:9790").wait(DEADLINE);
        assert_eq!(output.code, Some(69), "{output:?}");
        let output = world.start(&["--metrics-addr", "localhost:9790"]).wait(DEADLINE);
        assert_eq!(output.code, Some(78), "{output:?}");
        let mut open = isolated("0.0.0.0:0");
        open.wait_for_line("is open to others", DEADLINE);
    }

    /// In namespaces of its own the relay is not root, and the ports below 1024 are reserved for root.
    #[test]
    fn the_relay_exits_with_77_if_it_may_not_listen_on_the_port_of_metrics_addr() {
        let arguments = ["--user", "--net", OUTBOXD, "run", "--metrics-addr", "127.0.0.1:80"];
        let output = Proc::run("unshare", &arguments, &World::new().env(), DEADLINE);
        assert!(output.code == Some(77) && output.stderr.contains("use a port above 1023"), "{output:?}");
    }

    #[test]
    fn two_hundred_idle_http_connections_delay_neither_events_nor_other_clients() {
        let mut world = World::new();
        let queue = world.queue();
        let (relay, addr) = shown(&world, &[]);
        let silent: Vec<TcpStream> = (0..200).map(|_| connect(addr)).collect();
        is_well(&mut world, addr, &queue, &relay);
        drop(silent);
        is_well(&mut world, addr, &queue, &relay);
    }

    #[test]
    fn slow_and_endless_http_requests_delay_neither_events_nor_other_clients() {
        let mut world = World::new();
        let queue = world.queue();
        let (relay, addr) = shown(&world, &[]);
        let over = Arc::new(AtomicBool::new(false));
        let busy = |talk: fn(&mut TcpStream) -> std::io::Result<()>| {
            let over = Arc::clone(&over);
            thread::spawn(move || {
                while !over.load(Ordering::Relaxed) {
                    let mut stream = connect(addr);
                    while !over.load(Ordering::Relaxed) && talk(&mut stream).is_ok() {}
                }
            })
        };
        let mut clients: Vec<_> = Vec::new();
        for _ in 0..10 {
            // These clients send a byte now and then, and never finish their request.
            clients.push(busy(|stream| {
                thread::sleep(Duration::from_millis(50));
                stream.write_all(b"x")
            }));
        }
        // This client sends as fast as it can, without end.
        clients.push(busy(|stream| stream.write_all(&[b'x'; 65536])));
        // This client connects and sends nothing. The pause leaves local ports for the other tests.
        clients.push(busy(|_| {
            thread::sleep(Duration::from_millis(1));
            Err(std::io::ErrorKind::Other.into())
        }));
        for _ in 0..3 {
            is_well(&mut world, addr, &queue, &relay);
        }
        over.store(true, Ordering::Relaxed);
        clients.into_iter().for_each(|client| client.join().unwrap());
    }

    #[test]
    fn an_http_client_that_does_not_read_delays_nobody_and_is_disconnected() {
        let mut world = World::new();
        let queue = world.queue();
        let (relay, addr) = shown(&world, &[]);
        let mut deaf: Vec<TcpStream> = (0..20).map(|_| connect(addr)).collect();
        for stream in &mut deaf {
            stream.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        }
        is_well(&mut world, addr, &queue, &relay);
        for mut stream in deaf {
            // The relay closes the connection without our closing it.
            stream.set_read_timeout(Some(DEADLINE)).unwrap();
            let mut response = Vec::new();
            let _ = stream.read_to_end(&mut response);
        }
        wait_until("the relay holds no connection", DEADLINE, || {
            let descriptors = std::fs::read_dir(format!("/proc/{}/fd", relay.id())).unwrap();
            let sockets = descriptors.filter(|it| {
                let target = std::fs::read_link(it.as_ref().unwrap().path()).unwrap_or_default();
                target.to_string_lossy().starts_with("socket:")
            });
            // The remaining sockets are the listener, the broker connection and a few database sessions.
            (sockets.count() < 12).then_some(())
        });
    }
}

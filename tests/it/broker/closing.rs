//! The broker closes an open connection, and the relay reports the broker's own reason.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

use url::Url;

use crate::harness::Proc;
use crate::world::{DEADLINE, OUTBOXD, World, servers_env};

/// These are the class and method numbers of `channel.open-ok` and `channel.close-ok`.
const CHANNEL_OPEN_OK: [u8; 4] = [0, 20, 0, 11];
const CHANNEL_CLOSE_OK: [u8; 4] = [0, 20, 0, 41];

const SHUTDOWN: &str = "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'";

fn connection_close(code: u16, text: &str) -> Vec<u8> {
    let length = u8::try_from(text.len()).unwrap();
    let method = [&[0, 10, 0, 50][..], &code.to_be_bytes(), &[length], text.as_bytes(), &[0; 4]].concat();
    let size = u32::try_from(method.len()).unwrap();
    [&[1, 0, 0][..], &size.to_be_bytes(), &method, &[0xCE]].concat()
}

/// Forwards the broker's frames up to the first one with the method `last`, and then sends `close`.
fn forward_until(
    mut broker: &TcpStream,
    mut relay: &TcpStream,
    last: [u8; 4],
    close: &[u8],
) -> io::Result<()> {
    loop {
        let mut head = [0; 7];
        broker.read_exact(&mut head)?;
        let size = u32::from_be_bytes([head[3], head[4], head[5], head[6]]);
        let mut rest = vec![0; size as usize + 1];
        broker.read_exact(&mut rest)?;
        relay.write_all(&[&head[..], &rest].concat())?;
        if rest.starts_with(&last) {
            return relay.write_all(close);
        }
    }
}

/// Returns a URL of the world's broker on which each connection gets `close` right after the method `last`. The relay
/// is then about to open its next channel.
fn closing_after(world: &World, last: [u8; 4], close: Vec<u8>) -> String {
    let mut url = Url::parse(&world.amqp_url).unwrap();
    let broker_address = url.socket_addrs(|| Some(5672)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    url.set_host(Some("127.0.0.1")).unwrap();
    url.set_port(Some(listener.local_addr().unwrap().port())).unwrap();

    thread::spawn(move || {
        for relay in listener.incoming().flatten() {
            let broker = TcpStream::connect(&broker_address[..]).unwrap();
            relay.set_nodelay(true).unwrap();
            thread::scope(|scope| {
                scope.spawn(|| io::copy(&mut &relay, &mut &broker));
                forward_until(&broker, &relay, last, &close).unwrap();
            });
        }
    });
    url.into()
}

#[test]
fn check_names_the_reason_of_a_shutdown_between_two_of_its_questions() {
    let world = World::new();
    world.configure(
        "route = [{ event_type = 'a', exchange = 'amq.topic' }, { event_type = 'b', exchange = 'amq.direct' }]",
    );
    let amqp_url = closing_after(&world, CHANNEL_CLOSE_OK, connection_close(320, SHUTDOWN));
    let arguments = ["check", "--config", world.config_path()];
    let output = Proc::run(OUTBOXD, &arguments, &servers_env(&world.database.url, &amqp_url), DEADLINE);
    assert_eq!(output.code, Some(69), "{output:?}");
    assert!(output.stdout.contains(SHUTDOWN) && !output.stderr.contains("panic"), "{output:?}");
}

#[test]
fn the_code_of_a_close_decides_between_an_outage_and_a_refusal() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    for (code, text, exit_code, message) in [
        (320, SHUTDOWN, 69, format!("failed: {SHUTDOWN} (320)")),
        (541, "INTERNAL_ERROR", 69, "failed: INTERNAL_ERROR (541)".into()),
        (403, "ACCESS_REFUSED - no", 77, "failed: ACCESS_REFUSED - no".into()),
        (530, "NOT_ALLOWED - no", 77, "failed: NOT_ALLOWED - no".into()),
    ] {
        let amqp_url = closing_after(&world, CHANNEL_OPEN_OK, connection_close(code, text));
        let output = Proc::run(OUTBOXD, &["once"], &servers_env(&world.database.url, &amqp_url), DEADLINE);
        assert_eq!(output.code, Some(exit_code), "{output:?}");
        assert!(output.stderr.contains(&message) && !output.stderr.contains("panic"), "{output:?}");
    }
    assert_eq!(world.count("WAITING"), 1);
}

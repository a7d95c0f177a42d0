//! The answers of a cluster's nodes while one node is down. A proxy imitates them by rewriting a healthy broker's
//! frames.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use url::Url;

use crate::harness::{Broker, ExchangeType, Proxy, unique, wait_until};
use crate::monitoring::{address, get};
use crate::world::{DEADLINE, World};

const DUPLICATE: &str = "x-outboxd-possible-duplicate";

/// Class and number of AMQP methods.
const OPEN_OK: [u8; 4] = [0, 10, 0, 41];
const CLOSE: [u8; 4] = [0, 10, 0, 50];
const CHANNEL_CLOSE: [u8; 4] = [0, 20, 0, 40];
const ACK: [u8; 4] = [0, 60, 0, 80];
const NACK: [u8; 4] = [0, 60, 0, 120];

/// Starts a proxy and returns its URL. `edit` gets each frame from the broker, and the client's socket.
fn rewriting(url: &str, edit: impl FnMut(&mut Vec<u8>, &TcpStream) + Send + 'static) -> String {
    let (mut url, listener) = (Url::parse(url).unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let broker = url.socket_addrs(|| Some(5672)).unwrap()[0];
    url.set_port(Some(listener.local_addr().unwrap().port())).unwrap();
    let edit = Arc::new(Mutex::new(edit));
    let serve = move |mut client: TcpStream| -> io::Result<()> {
        let mut server = TcpStream::connect(broker)?;
        let (mut from, mut to) = (client.try_clone()?, server.try_clone()?);
        thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
        loop {
            let mut frame = vec![0; 7];
            server.read_exact(&mut frame)?;
            frame.resize(8 + u32::from_be_bytes(frame[3..].try_into().unwrap()) as usize, 0);
            server.read_exact(&mut frame[7..])?;
            edit.lock().unwrap()(&mut frame, &client);
            client.write_all(&frame)?;
        }
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(client));
        }
    });
    url.into()
}

/// Returns the frame's channel, if the frame carries this method.
fn channel_of(frame: &[u8], method: [u8; 4]) -> Option<u8> {
    (frame[0] == 1 && frame[7..11] == method).then_some(frame[2])
}

fn method_frame(channel: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&[1, 0, channel][..], &(body.len() as u32).to_be_bytes(), &body, &[0xCE]].concat()
}

/// Turns the acks of the first channel into nacks, and calls `before` ahead of each.
fn with_a_nacking_channel(url: &str, before: impl Fn() + Send + 'static) -> String {
    rewriting(url, move |frame, _| {
        if channel_of(frame, ACK) == Some(1) {
            before();
            frame[7..11].copy_from_slice(&NACK);
        }
    })
}

/// Makes the first channel in use nack one message a second. RabbitMQ 3.10 takes seven after a queue leader goes
/// silent.
fn with_a_slowly_nacking_channel(url: &str) -> String {
    let (mut sick, mut last_tag) = (None, 0);
    let (nacks, queued) = mpsc::channel::<(TcpStream, Vec<u8>)>();
    thread::spawn(move || {
        queued.iter().try_for_each(|(mut client, nack)| {
            thread::sleep(Duration::from_secs(1));
            client.write_all(&nack)
        })
    });
    rewriting(url, move |frame, client| {
        let Some(channel) = channel_of(frame, ACK) else { return };
        let this = (client.peer_addr().ok(), channel);
        if *sick.get_or_insert(this) == this {
            while last_tag < u64::from_be_bytes(frame[11..19].try_into().unwrap()) {
                last_tag += 1;
                let nack = method_frame(channel, &[&NACK, &last_tag.to_be_bytes(), &[0]]);
                let _ = nacks.send((client.try_clone().unwrap(), nack));
            }
            frame.clear();
        }
    })
}

#[test]
fn the_duplicates_metric_labels_a_confirm_timeout_as_no_confirm_and_not_as_a_lost_connection() {
    let mut world = World::new();
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    let mut acks = 0;
    world.amqp_url = rewriting(&world.amqp_url, move |frame, _| {
        // The first ack is for the message with which the relay tests its write permission.
        if channel_of(frame, ACK).is_some() {
            acks += 1;
            if acks == 2 {
                frame.clear();
            }
        }
    });
    let mut relay =
        world.start(&["--interval", "100ms", "--publish-timeout", "1s", "--metrics-addr", "127.0.0.1:0"]);
    let address = address(&mut relay);
    wait_until("it is published", DEADLINE, || world.row(id).published.then_some(()));
    let zero = |reason| format!("possible_duplicates_total{{reason=\"{reason}\"}} 0");
    let metrics = wait_until("the timeout is counted", DEADLINE, || {
        Some(get(address, "/metrics").body).filter(|metrics| !metrics.contains(&zero("no_confirm")))
    });
    assert!(metrics.contains(&zero("connection")), "{metrics}");
}

#[test]
fn a_broker_node_that_cannot_query_its_connection_limit_is_skipped() {
    const TEXT: &[u8] = b"NOT_ALLOWED - access to vhost '/' refused for user 'guest': \
        connection limit cannot be queried, timeout";
    let mut world = World::new();
    let (refused, refusals) = mpsc::channel();
    let sick = rewriting(&world.amqp_url, move |frame, _| {
        if channel_of(frame, OPEN_OK).is_some() {
            *frame = method_frame(0, &[&CLOSE, &530_u16.to_be_bytes(), &[TEXT.len() as u8], TEXT, &[0; 4]]);
            let _ = refused.send(());
        }
    });
    let port = Url::parse(&sick).unwrap().port().unwrap();
    world.amqp_url = world.amqp_url.replace('@', &format!("@127.0.0.1:{port},"));
    // Nodes are tried in random order.
    wait_until("the sick node comes first", DEADLINE, || {
        world.once(&[], 0);
        refusals.try_recv().ok()
    });
}

/// RabbitMQ 3.12 to 4.0.4 end the connection in place of any error that has a non-Latin name in it.
#[test]
fn a_missing_exchange_with_a_non_latin_name_fails_only_its_own_events() {
    let mut world = World::new();
    let (queue, declared, missing) = (world.queue(), unique("заказы"), unique("счета"));
    world.amqp_url = rewriting(&world.amqp_url, |frame, _| {
        const TEXT: &[u8] = b"INTERNAL_ERROR";
        if channel_of(frame, CHANNEL_CLOSE).is_some() && frame.windows(2).any(|it| it == "а".as_bytes()) {
            *frame = method_frame(0, &[&CLOSE, &541_u16.to_be_bytes(), &[TEXT.len() as u8], TEXT, &[0; 4]]);
        }
    });
    world.configure(&format!(
        "[[route]]\nevent_type = \"order\"\nexchange = \"{declared}\"\ndeclare = \"topic\"\nunroutable = \"accept\"\n\
         [[route]]\nevent_type = \"invoice\"\nexchange = \"{missing}\"\n"
    ));
    let check = world.outboxd(&["check", "--config", world.config_path()]);
    assert!(
        check.stdout.contains("the relay will declare it") && !check.stdout.contains("INTERNAL_ERROR"),
        "{check:?}"
    );
    let [refused, _, _] = ["invoice", "order", &queue].map(|event_type| world.insert(event_type, "{}"));
    assert_eq!(world.once(&[], 75).stdout, "claimed 3: published 2, failed 1\n");
    assert!(world.row(refused).last_error.unwrap().contains(&format!("declare exchange \"{missing}\"")));
}

/// These tests wait for `publish_timeout`, for the one second by which a relay delays a nack, or for nacks that come
/// once a second.
mod slow {
    use super::*;

    #[test]
    fn once_reaches_a_good_node_after_two_connections_that_confirm_nothing() {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, 100);
        let mut url = Url::parse(&world.amqp_url).unwrap();
        let proxy = Proxy::to_broker(url.port().unwrap());
        url.set_port(Some(proxy.port())).unwrap();
        world.amqp_url = url.into();
        proxy.mute(2);
        let output = world.once(&["--publish-timeout", "3s"], 0);
        assert_eq!((world.published(), proxy.accepted()), (100, 3), "{output:?}");
        assert!(!output.stderr.contains("other events are still sent"), "no queue is blamed: {output:?}");
    }

    #[test]
    fn a_channel_that_only_nacks_is_replaced_and_no_event_fails() {
        for workers in ["1", "2"] {
            let mut world = World::new();
            let queue = world.queue();
            world.insert_many(&queue, 200);
            world.amqp_url = with_a_nacking_channel(&world.amqp_url, || ());
            world.once(&["--workers", workers, "--window", "16"], 0);
            assert_eq!(world.published(), 200);
            let messages = world.broker.drain_ready(&queue);
            let again = messages.iter().filter(|it| it.headers.contains_key(DUPLICATE)).count();
            assert!(again > 0 && messages.len() == 200 + again, "{again} of {} are marked", messages.len());
        }
    }

    /// Waiting for a nack of each of these events would take longer than the deadline.
    fn gets_past_slow_nacks(last_error: Option<&str>) {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, 100);
        world.client.execute("update event_outbox set last_error = $1", &[&last_error]).unwrap();
        world.amqp_url = with_a_slowly_nacking_channel(&world.amqp_url);
        let _relay = world.start(&["--workers", "1", "--interval", "100ms", "--backoff-base", "100ms"]);
        world.wait_for_published(100);
        assert!(world.client.query("select from event_outbox where fail_count > 0", &[]).unwrap().is_empty());
    }

    #[test]
    fn the_relay_leaves_a_slowly_nacking_channel_without_waiting_for_every_nack() {
        gets_past_slow_nacks(None);
    }

    #[test]
    fn the_relay_leaves_a_slowly_nacking_channel_while_resending_unconfirmed_events() {
        gets_past_slow_nacks(Some("unconfirmed x1: connection lost: no confirm within publish_timeout 15s"));
    }

    #[test]
    fn an_event_that_was_nacked_and_then_unroutable_is_resent_with_the_possible_duplicate_header() {
        let faults: [fn(&Broker, &str); 2] = [|it, name| it.unbind(name, name, ""), Broker::delete_exchange];
        for fault in faults {
            let mut world = World::new();
            let (name, direct) = (world.queue(), world.amqp_url.clone());
            let bind = |broker: &Broker| {
                broker.declare_exchange(&name, ExchangeType::Fanout);
                broker.bind(&name, &name, "");
            };
            bind(&world.broker);
            world.insert(&name, "{}");
            let (url, exchange) = (direct.clone(), name.clone());
            world.amqp_url = with_a_nacking_channel(&direct, move || fault(&Broker::open(&url), &exchange));
            world.once(&["--workers", "1", "--exchange", &name], 75);
            bind(&world.broker);
            world.end_backoff();
            world.amqp_url = direct;
            world.once(&["--exchange", &name], 0);
            let messages = world.broker.drain_ready(&name);
            assert_eq!(
                Vec::from_iter(messages.iter().map(|it| it.headers.contains_key(DUPLICATE))),
                [false, true]
            );
        }
    }
}

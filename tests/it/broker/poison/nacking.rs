//! A channel that nacks everything while others work, as RabbitMQ 3.10 leaves one after a quorum queue's election.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

use url::Url;

use crate::world::World;

/// Stands in front of the broker for one connection, and turns the acks of the first channel into nacks.
fn with_a_stuck_channel(url: &str) -> String {
    let (mut url, listener) = (Url::parse(url).unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let broker = url.socket_addrs(|| Some(5672)).unwrap()[0];
    url.set_port(Some(listener.local_addr().unwrap().port())).unwrap();
    thread::spawn(move || -> io::Result<()> {
        let (mut client, mut server) = (listener.accept()?.0, TcpStream::connect(broker)?);
        let (mut from, mut to) = (client.try_clone()?, server.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut to));
        loop {
            let mut frame = vec![0; 7];
            server.read_exact(&mut frame)?;
            frame.resize(8 + u32::from_be_bytes(frame[3..].try_into().unwrap()) as usize, 0);
            server.read_exact(&mut frame[7..])?;
            // On channel 1, basic.ack becomes basic.nack.
            if let [1, 0, 1, _, _, _, _, 0, 60, 0, method @ 80, ..] = &mut frame[..] {
                *method = 120;
            }
            client.write_all(&frame)?;
        }
    });
    url.into()
}

#[test]
fn a_channel_that_only_nacks_is_replaced_and_no_event_fails() {
    for workers in ["1", "2"] {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, 200);
        world.amqp_url = with_a_stuck_channel(&world.amqp_url);
        world.once(&["--workers", workers, "--window", "16"], 0);
        assert_eq!(world.count("PUBLISHED"), 200);
        let messages = world.broker.drain_ready(&queue);
        let again =
            messages.iter().filter(|it| it.headers.contains_key("x-outboxd-possible-duplicate")).count();
        assert!(again > 0 && messages.len() == 200 + again, "{again} of {} are marked", messages.len());
    }
}

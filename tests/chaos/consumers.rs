//! Each queue has one consumer at a time. It records a message in the ledger and the inbox before it acknowledges it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use amiquip::{AmqpValue, Connection, ConsumerMessage, ConsumerOptions, Delivery};
use crossbeam_channel::RecvTimeoutError;
use postgres::Client;
use sha2::{Digest, Sha256};

use crate::inbox;
use crate::ledger::{Entry, Ledger, Receipt, now};
use crate::world::World;
use crate::writers::hex;

/// The consumer's prefetch count, which also limits how many receipts it writes to the ledger at once.
const PREFETCH: u16 = 100;

/// How often an idle consumer checks whether it should stop.
const PATROL: Duration = Duration::from_millis(200);

/// Consumes until `end` is set. After any error it reconnects, to the next node.
pub fn consume(world: &World, queue: &str, ledger: &Ledger, end: &AtomicBool) {
    let mut client = world.inbox.database.connect();
    for url in world.broker_urls.iter().cycle().take_while(|_| !end.load(Ordering::Relaxed)) {
        // The consumer closes its connection to a frozen broker after two missed heartbeats.
        if let Ok(mut connection) =
            Connection::insecure_open(&format!("{url}?heartbeat=5&connection_timeout=10000"))
        {
            let _ = session(&mut connection, &mut client, queue, ledger, end);
            let _ = connection.close();
        }
        thread::sleep(PATROL);
    }
}

fn session(
    connection: &mut Connection,
    client: &mut Client,
    queue: &str,
    ledger: &Ledger,
    end: &AtomicBool,
) -> amiquip::Result<()> {
    let channel = connection.open_channel(None)?;
    channel.qos(0, PREFETCH, false)?;
    let consumer = channel.basic_consume(queue, ConsumerOptions::default())?;
    while !end.load(Ordering::Relaxed) {
        let first = match consumer.receiver().recv_timeout(PATROL) {
            Ok(first) => first,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        let mut last = None;
        let mut receipts = Vec::new();
        let mut ended = false;
        for message in std::iter::once(first).chain(consumer.receiver().try_iter()) {
            match message {
                ConsumerMessage::Delivery(delivery) => {
                    receipts.push(receipt(queue, &delivery));
                    last = Some(delivery);
                }
                _ => ended = true,
            }
        }
        inbox::handle(client, &receipts);
        ledger.append(&receipts.into_iter().map(Entry::Receipt).collect::<Vec<_>>());
        if let Some(delivery) = last {
            delivery.ack_multiple(&channel)?;
        }
        if ended {
            break;
        }
    }
    consumer.cancel()
}

fn receipt(queue: &str, delivery: &Delivery) -> Receipt {
    let headers = delivery.properties.headers().clone().unwrap_or_default();
    let text = |name: &str| match headers.get(name) {
        Some(AmqpValue::LongString(text)) => Some(text.clone()),
        _ => None,
    };
    let n = match headers.get("n") {
        Some(AmqpValue::LongLongInt(n)) => *n as u64,
        _ => u64::MAX,
    };
    Receipt {
        queue: queue.into(),
        event_id: delivery.properties.message_id().clone().unwrap_or_default(),
        event_type: delivery.properties.type_().clone().unwrap_or_default(),
        exchange: delivery.exchange.clone(),
        routing_key: delivery.routing_key.clone(),
        sha256: hex(&Sha256::digest(&delivery.body)),
        key: text("key"),
        n,
        redelivered: delivery.redelivered,
        at: now(),
    }
}

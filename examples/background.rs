//! An application runs a relay on a background thread. It monitors the relay, wakes it after each commit, and stops it.
//!
//! Set `DATABASE_URL` and `AMQP_URL`, and run `cargo run --example background`. Each line that you type becomes an
//! event. Ctrl-D ends the program.

#![allow(clippy::print_stdout, reason = "an example is there to be watched")]

mod common;

use std::error::Error;
use std::io;
use std::time::Duration;

use outboxd::policy::Settlement;
use outboxd::relay::{Happening, Stopped};
use outboxd::{Monitor, NewEvent, Relay};
use serde_json::json;

fn main() -> Result<(), Box<dyn Error>> {
    let servers = common::Servers::from_environment()?;
    servers.prepare("note.written")?;

    // This application does not use stage 1, so the relay may send an event at once. With the default `min_age` of 30
    // s, a new event would not be due when the relay is woken.
    let settings = servers.settings().min_age(Duration::ZERO).build()?;
    let mut client = settings.connect()?;

    let mut relay = Relay::with(settings).observed_by(move |happening| match happening {
        // This callback runs on the relay's thread, and blocks the relay while it runs. So it should only count events,
        // or pass them to another thread.
        Happening::Decided { event, settlement } => match settlement {
            Settlement::Published(_) => println!("{}: published", event.event_id),
            other => println!("{}: {other:?}", event.event_id),
        },
        Happening::TroubleBegan(error) => println!("outage: {error}"),
        Happening::TroubleEnded => println!("all is well again"),
        _ => {}
    });
    // An application with an HTTP server of its own would answer with `monitor.metrics()` and `monitor.health()`
    // instead.
    let monitor = Monitor::start(&mut relay)?;
    println!("The status page and the metrics are at http://{}/", monitor.serve("127.0.0.1:0".parse()?)?);
    // `spawn` returns at once, even while a server is down. The relay then reports an outage, and keeps trying.
    let handle = relay.spawn()?;

    println!("Each line becomes an event; the end of input ends it.");
    for line in io::stdin().lines() {
        let mut tx = client.transaction()?;
        outboxd::append(&mut tx, &NewEvent::new("note.written").payload(json!({ "text": line? })))?;
        tx.commit()?;
        // `nudge` makes the relay poll now. Without it, the event would wait for the next poll.
        handle.nudge();
    }

    // An event that the flush leaves is not lost. It stays in the table for the next relay.
    if let Err(error) = handle.flush(Duration::from_secs(30)) {
        println!("{error}");
    }
    // `stop` waits for the confirms of the events that were sent. An event without a confirm stays in the table, and is
    // sent again.
    match handle.stop(Duration::from_secs(10)) {
        Stopped::Ended(total) => println!("ended; {total}"),
        Stopped::Panicked(reason) => println!("ended by a bug: {reason}"),
        Stopped::LeftBehind => println!("left behind; its events are due again by the server's limits"),
    }
    Ok(())
}

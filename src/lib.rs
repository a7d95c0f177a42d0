//! A blocking relay for the transactional outbox: committed events from a PostgreSQL table to RabbitMQ.
//!
//! An application writes its change and an event in one transaction. Every committed event is published *at least
//! once*, and none that was rolled back. An event becomes PUBLISHED only after the broker has confirmed it and routed it
//! to a queue (unless its route accepts unroutable messages). A crash or an outage costs at most duplicates, with
//! the same message id. Events with one ordering key are published in the order of their ids.
//!
//! # What an application needs
//! | item | purpose |
//! |---|---|
//! | [`NewEvent`], [`append`], [`append_all`] | write events in the application's own transaction |
//! | [`Writer`] | writes events to a table of another name |
//! | [`Config`] | holds the URLs and the common options |
//! | [`Settings`] | holds every option; build it with [`Config::builder`] for the functions named `with` or `*_with` |
//! | [`Relay`] | publishes the committed events |
//! | [`Stage1`] | publishes an event right after its commit; optional |
//! | [`Outbox`] | lists, retries, skips, purges and audits events |
//! | [`inbox`] | lets a consumer ignore duplicates |
//! | [`Error`], [`Result`] | say what failed, and what to do about it |
//!
//! # Use
//! Create the table once, with `outboxd init` or [`outbox::init`]. Then:
//! ```no_run
//! use std::time::Duration;
//! use outboxd::postgres::{Client, NoTls};
//! use outboxd::{Config, NewEvent, Relay, Stage1};
//! use serde_json::json;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let database = "postgres://shop@localhost/shop";
//! let config = Config::new(database, "amqp://shop@localhost")?;
//! let relay = Relay::start(config.clone())?; // or the program `outboxd run`
//! let stage1 = Stage1::start(config)?; // optional; clone it for other threads
//!
//! let mut client = Client::connect(database, NoTls)?;
//! let mut tx = client.transaction()?;
//! tx.execute("select outbox_lock_keys(array['order-7'])", &[])?; // first, to keep the key's events in order
//! tx.execute("update orders set status = 'paid' where id = 7", &[])?;
//! let event = NewEvent::new("order.paid").payload(json!({ "order": 7 })).ordering_key("order-7");
//! let event_id = outboxd::append(&mut tx, &event.ordered())?;
//! tx.commit()?;
//!
//! // Stage 1 publishes right after the commit. The relay sends any event that stage 1 could not.
//! let answers = stage1.publish_now(&[&event_id], Duration::from_secs(2));
//! println!("{answers:?}");
//!
//! // Stop the relay on shutdown. It claims no more events; an unsent event waits for the next relay.
//! let stopped = relay.stop(Duration::from_secs(10));
//! println!("{stopped:?}");
//! # Ok(())
//! # }
//! ```
//! A relay and stage 1 both claim rows with row locks, so any number of each may run, in one process or many. So every
//! [`min_age`](config::Claim::min_age) is safe: it only says how long an event that missed stage 1 waits for the relay.
//!
//! | to | use |
//! |---|---|
//! | relay on your own thread | [`Relay::run`], [`tick`](Relay::tick) in your loop, or [`drain`](Relay::drain) once |
//! | have commits wake the relay | [`Config::listening`], [`WakeUp`](relay::WakeUp) |
//! | relay from your own table, or give a route `headers`, a `body` or `declare` | [`Config::builder`], [`Relay::with`] |
//! | collect metrics | [`Relay::observed_by`] |
//! | look up the states of an event | [`outbox::Status`] |
//! | see what a relay would send | [`relay::preview_with`] |
//! | find what a consumer never handled, and send it again | [`Outbox::audit`], [`replay`] |
//!
//! The examples `embed`, `background` and `consumer` are complete programs; `make servers` starts servers for them.
//!
//! # What the application must do
//! * **In an async runtime, use `spawn_blocking`.** Everything blocks, except starting a relay or stage 1. [`append`] and
//!   the [`inbox`] use your `postgres` client, which panics in an async function.
//! * **Roll back after an error** of [`append`] or [`inbox::first_time`]. The server has usually aborted the transaction,
//!   and the client's `commit` still returns `Ok`.
//! * **Keep `panic = "unwind"`**, and set no panic hook that ends the process. The broker client's thread can panic when
//!   a connection closes; unwinding ends only that connection.
//! * **Watch [`RelayHandle::status`](relay::RelayHandle::status).** A relay that has panicked does not restart itself.
//! * **Install a `log` backend, and silence the target `amiquip`.** That AMQP client's lines can hold passwords and
//!   payloads; outboxd's never do. Each record has a complete message, and repeats its values as `kv` fields.
//! * **Stop the relay on shutdown**, allowing it [`grace`](Config::grace). Dropping the handle waits two seconds
//!   at most. Neither a drop nor a kill loses events, but unconfirmed events are sent again.
//!
//! The library installs no signal handler and reads neither the environment nor the configuration file. Its only global
//! state is the generator that keeps event ids rising.
//!
//! With `default-features = false` the crate has no TLS. That saves the few MiB of memory that the system's CAs take.

// The main path, from claim to PUBLISHED, in reading order. `docs/design.md` has the layers around it.
//
//   relay/drain.rs         checks the broker, and then claims, publishes and settles until nothing is due
//   relay/walk.rs          decides where in the table the next claim looks
//   relay/open_claim.rs    holds the state of a claim, and of each of its events
//   outbox/claim/steps.rs  locks and fetches due rows, with sql/claim.sql
//   message/mod.rs         turns an event into a message
//   publisher/session.rs   hands messages to the channel workers, and returns their outcomes
//   publisher/worker.rs    publishes on one channel, and receives acks, nacks and returns
//   confirm.rs             turns an ack into a receipt; nothing else can create a receipt
//   policy/mod.rs          decides from an outcome what is written to the row
//   outbox/settle/mod.rs   updates the rows and commits, with sql/settle.sql
//
// The broker's answer to a message is a `Verdict`: ack, nack or return. The publisher turns the verdict into the event's
// `Outcome`, and `policy` turns the outcome into a `Settlement`, which says what is written to the row.
//
// If a confirm never comes, `publisher/recover.rs` or `relay/drain.rs` ends the wait with the outcome "unknown",
// `relay/open_claim.rs` collects that outcome, and `policy/mod.rs` leaves the row to be sent again.
// `relay/destinations/` then keeps a queue that confirms nothing from holding up the others.
//
// `docs/development.md` says how to add a setting, a statement or a column.
//
// The modules marked `doc(hidden)` are public only because existing programs use them.

mod audit;
#[doc(hidden)]
pub mod cli;
mod clock;
mod compat;
pub mod config;
#[doc(hidden)]
pub mod confirm;
mod diagnosis;
pub mod error;
pub mod event;
#[doc(hidden)]
pub mod message;
mod monitoring;
pub mod outbox;
pub mod policy;
#[doc(hidden)]
pub mod publisher;
pub mod relay;
pub mod replay;
pub mod route;
#[doc(hidden)]
pub mod shell;
mod source;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod testing;
mod text;

#[doc(hidden)]
pub use compat::{check, problem};
pub use outbox::postgres;
#[doc(hidden)]
pub use shell as remedy;
#[doc(inline)]
pub use {
    config::{Config, Settings},
    error::{Error, Result},
    event::NewEvent,
    monitoring::Monitor,
    outbox::{Outbox, Writer, append, append_all, inbox},
    relay::{Relay, Stage1},
};

/// This item makes `cargo test --doc` compile the examples in the manual.
#[cfg(doctest)]
#[doc = include_str!("../docs/rust.md")]
struct Manual;

/// This makes `cargo test --doc` compile the Rust in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

//! Tests against real servers: one binary, one PostgreSQL and one RabbitMQ, each test with a database, queues and
//! exchanges of its own. A test that breaks a server has one for itself.

#![allow(
    unreachable_pub,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::unreachable,
    clippy::indexing_slicing,
    clippy::print_stderr
)]

// A file of the library that a test compiles imports this module from the crate's root.
use outboxd::event;

mod harness;
mod world;

mod alerts;
mod audit;
mod broker;
mod check;
mod commands;
mod database;
mod deploy;
mod events;
mod monitoring;
mod operating;
mod queues;
mod relay;
mod released;
mod rust;
mod shop;
mod sources;
mod table;
mod walkthroughs;

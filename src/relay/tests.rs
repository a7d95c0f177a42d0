//! Tests the relay against models of PostgreSQL and RabbitMQ.

mod drain;
mod probes;
mod renewal;
mod scripted;
mod simulation;

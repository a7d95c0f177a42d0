//! Tests the relay against models of PostgreSQL and RabbitMQ.

mod simulation;

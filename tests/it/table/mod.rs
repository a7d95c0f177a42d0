//! The tables that `outboxd init` creates, and those that other programs created (`docs/database.md`).

mod busy;
mod documented;
mod elsewhere;
mod init;
mod moved;
mod original;
pub mod partitioned;
mod protected;
mod reference;
pub mod shapes;
mod uuid;

//! The table: what `outboxd init` makes of it, and tables that others made (`docs/commands.md`).

mod busy;
mod init;
mod moved;
mod original;
mod partitioned;
pub mod shapes;
mod uuid;

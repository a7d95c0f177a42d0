//! The broker: connecting to it, what it confirms and refuses, and its outages (`docs/scaling.md`, `docs/design.md`).

mod closing;
mod confirms;
mod connecting;
mod declare;
mod jobs;
mod late_confirms;
mod outages;
mod recovery;
mod returns;
mod sick_node;
mod slow;
pub mod tls;

//! The running relay: start and stop, backlogs, and wake-up (`docs/design.md`).

mod backlog;
pub mod inflow;
mod lifecycle;
mod memory;
mod slow;
mod wakeup;

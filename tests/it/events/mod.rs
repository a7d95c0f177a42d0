//! Events from their append to their message: what is due, in which order, and what arrives (`docs/events.md`).

mod append;
mod blank;
mod clocks;
mod consumers;
mod due;
mod order;
mod payload;
mod reused_ids;
mod routing;
mod unreadable;
mod unsendable;
mod visibility;

//! Workarounds for the faults of `amiquip`, the AMQP client library, which is called "the client" in this folder.
//! Nothing here knows about jobs, claims or outcomes.
//!
//! | file | fault of the client | workaround |
//! |---|---|---|
//! | `client.rs` | Its calls have no deadline, and closing it can hang. | A watchdog thread ends the socket of an overdue call. |
//! | `socket.rs` | It sets no socket options, and cannot be interrupted. | We open the socket, and keep a kill switch for it. |
//! | `handshake.rs` | It reports a silent broker as a failed login, hangs when channel numbers overflow, and queues few frames. | We log in under our own deadline, with our own limits. |
//! | `frame_filter.rs` | It trusts frame sizes, accepts a heartbeat of 0, fails on invalid UTF-8, hides `frame_max`, and leaves messages half written. | Our stream checks and patches the frames in both directions. |
//! | `password.rs` | It logs the password. | It gets a placeholder, which the frame filter replaces. |
//! | `tls.rs` | Its own TLS would sit above our frame filter, which needs plain text. | We do the TLS handshake. |
//! | `convert.rs` | Many of its errors differ only in their text. | This file alone reads those texts, and converts errors and messages between the client's types and ours. |
//!
//! Outside this folder, only `worker.rs` calls the client, and `returns.rs` reads the client's type for a returned
//! message.

pub(super) mod client;
pub(super) mod convert;
mod frame_filter;
pub(super) mod handshake;
mod password;
mod queue_counts;
pub(super) mod socket;
#[cfg(feature = "tls")]
mod tls;

/// The broker's notification that a memory or disk alarm began (`connection.blocked`) or ended
/// (`connection.unblocked`).
pub(super) use amiquip::ConnectionBlockedNotification as AlarmNotification;

//! Workarounds for the faults of `amiquip`, the AMQP client library, which is called "the client" in this folder.
//! Nothing here knows about jobs, claims or outcomes.
//!
//! | file | fault of the client | workaround |
//! |---|---|---|
//! | `client.rs` | Calls have no deadline, and closing can hang. | A watchdog thread ends an overdue call's socket. |
//! | `socket.rs` | It sets no socket options, and cannot be interrupted. | We open the socket, with a kill switch. |
//! | `handshake.rs` | It reports a silent broker as a failed login. | We log in under our own deadline. |
//! | `handshake.rs` | It hangs when channel numbers overflow, and queues few frames. | We set our own limits. |
//! | `frame_filter.rs` | It trusts frame sizes, and hides `frame_max`. | Our stream checks incoming frames. |
//! | `frame_filter.rs` | It accepts a heartbeat of 0, and fails on invalid UTF-8. | Our stream patches such frames. |
//! | `frame_filter.rs` | It can panic after the broker's `connection.close`. | Our stream ends after that frame. |
//! | `frame_filter.rs` | It leaves messages half written. | Our stream completes them. |
//! | `password.rs` | It logs the password. | It gets a placeholder, which the frame filter replaces. |
//! | `tls.rs` | Its own TLS would sit above our frame filter, which needs plain text. | We do the TLS handshake. |
//! | `convert.rs` | Many of its errors differ only in their text. | This file alone reads those texts. |
//!
//! `convert.rs` also converts errors and messages between the client's types and ours.
//!
//! Outside this folder, only `worker.rs` calls the client, and `returns.rs` reads the client's type for a returned
//! message.

pub(super) mod client;
pub(super) mod convert;
mod frame_filter;
pub(super) mod handshake;
mod password;
pub(super) mod queue_counts;
pub(super) mod socket;
#[cfg(feature = "tls")]
mod tls;

/// The broker's notification that a memory or disk alarm began (`connection.blocked`) or ended
/// (`connection.unblocked`).
pub(super) use amiquip::ConnectionBlockedNotification as AlarmNotification;

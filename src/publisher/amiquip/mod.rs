//! The workarounds for the client.

pub(super) mod client;
pub(super) mod convert;
mod frame_filter;
pub(super) mod handshake;
pub(super) mod socket;
#[cfg(feature = "tls")]
mod tls;

/// The broker's `connection.blocked` or `connection.unblocked`: a memory or disk alarm began or ended.
pub(super) use amiquip::ConnectionBlockedNotification as AlarmNotification;

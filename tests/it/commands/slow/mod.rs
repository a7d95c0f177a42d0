//! These tests give the binary an `/etc` of its own, for which they need a namespace.

mod installed;
mod second_outbox;

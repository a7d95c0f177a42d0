//! These tests run the compiler, start a server of their own, or wait for a password to expire.

mod host;
mod secrets;

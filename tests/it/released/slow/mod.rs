//! These tests start a server of their own, or wait for a password to expire.

mod secrets;

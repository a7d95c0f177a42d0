//! These tests need a broker of their own.

mod server;

//! These tests run the compiler.

mod host;

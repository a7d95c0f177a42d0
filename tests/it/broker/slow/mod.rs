//! These tests start a broker of their own.

mod poison;

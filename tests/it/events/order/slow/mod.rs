//! These tests go through many faults, or start a broker of their own.

mod consistent_hash;
mod storm;

//! These tests start a broker of their own, or take several seconds.

mod denied;
mod moving;
mod poison;
mod silent_queue;
mod two_brokers;

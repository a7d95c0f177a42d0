//! These tests compile programs, or wait for a long time.

mod aborting;
mod logs;
mod pages;
mod sleeping;

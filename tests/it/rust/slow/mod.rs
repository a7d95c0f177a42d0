//! These tests compile programs.

mod aborting;
mod logs;
mod pages;

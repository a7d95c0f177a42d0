//! These tests compile programs.

mod logs;
mod pages;

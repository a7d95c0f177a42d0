//! These tests need a network namespace or `promtool`.

mod families;
mod paging;

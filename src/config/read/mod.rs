//! From flags, environment, file or code to checked settings.
//!
//! Pure. The binary collects the texts (`cli/settings.rs`) and passes them in as an [`Input`].

mod builder;
mod file;
mod listing;
mod logins;
mod reader;

pub use builder::Builder;
pub use file::parse_toml;
pub use listing::InEffect;
pub(crate) use reader::{Input, Reading};

#[cfg(test)]
mod tests;

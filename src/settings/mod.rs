//! From flags, environment and file to [`Settings`]. **To add or change a setting, open `table.rs`.**
//!
//! Pure. The binary collects the texts (`cli/settings.rs`) and passes them in as an [`Input`].

mod builder;
mod file;
mod form;
mod given;
mod listing;
mod logins;
mod pasted;
mod read;
mod setting;
mod source;
mod table;

pub use builder::Builder;

pub use file::parse_toml;
pub use form::parse_duration;
pub use given::{Given, GivenRoute, Origin, Problem, Problems, exposed_flags, origins};
pub use listing::InEffect;
pub(crate) use read::{Input, Reading};
pub use setting::{Group, RouteKey, Setting};
pub use source::Source;
pub(crate) use table::part;
pub use table::{ROUTE_KEYS, SETTINGS, Settings};

#[cfg(test)]
mod tests;

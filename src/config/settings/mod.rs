//! Defines the settings and the forms of their values. **To add or change a setting, open `table.rs`.** This module
//! does no I/O.

pub(crate) mod form;
pub(crate) mod given;
mod lists;
mod new_route;
mod setting;
mod source;
pub(crate) mod stray_chars;
mod table;

pub use form::parse_duration;
pub use given::{Given, GivenRoute, Origin, Problem, Problems, exposed_flags, origins};
pub use new_route::{Declare, NewRoute};
pub(crate) use setting::Lookup;
pub use setting::{Group, RouteKey, Setting};
pub use source::Source;
pub use table::{ROUTE_KEYS, SETTINGS, Settings};
pub(crate) use table::{part, read_rows};

//! Defines the settings and the forms of their values. **To add or change a setting, open `table.rs`.** This module
//! does no I/O.

pub(crate) mod form;
pub(crate) mod given;
mod lists;
mod new_queue;
mod new_route;
mod setting;
mod source;
pub(crate) mod stray_chars;
mod table;

pub use given::{Problem, Problems};
pub use new_queue::NewQueue;
pub use new_route::NewRoute;
pub use setting::{Group, Setting};
pub use source::Source;
pub use table::{ROUTE_KEYS, SETTINGS, Settings};

pub(crate) use form::parse_duration;
pub(crate) use given::{Given, Origin, exposed_flags, origins};
pub(crate) use new_queue::GivenKeys;
pub(crate) use setting::{Lookup, RouteKey};
pub(crate) use table::{part, read_rows};

//! The process's environment variables, as a value that tests can make up.

use std::ffi::{OsStr, OsString};

pub(super) type Environment = [(OsString, OsString)];

/// A variable's value. An empty one counts as not set: that is how a unit file or a container unsets it.
pub(super) fn variable<'a>(environment: &'a Environment, name: &str) -> Option<&'a OsStr> {
    environment.iter().find(|it| it.0 == name && !it.1.is_empty()).map(|it| it.1.as_os_str())
}

//! Holds the environment variables as a plain list, so that tests can supply their own.

use std::ffi::{OsStr, OsString};

pub(super) type Environment = [(OsString, OsString)];

/// Returns the value of an environment variable. An empty variable counts as unset, because unit files and containers
/// unset a variable by making it empty. `empty_variables` refuses the cases in which that could lead to another outbox.
pub(super) fn variable<'a>(environment: &'a Environment, name: &str) -> Option<&'a OsStr> {
    environment
        .iter()
        .find(|(key, value)| key == name && !value.is_empty())
        .map(|(_, value)| value.as_os_str())
}

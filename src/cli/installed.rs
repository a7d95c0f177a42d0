//! Locates the settings of the packaged systemd service. A command falls back on them if it is given neither a
//! configuration file nor a server, so that the commands suggested by the log and the status page work as printed.

use std::path::Path;

use crate::config::url::may_be_secret;
use crate::config::{Problem, read_text};
use crate::shell;

pub(super) const FILE: &str = "/etc/outboxd/outboxd.toml";

/// The path prefix of the files from which the systemd units load their credentials. The setting's name completes the
/// path, as in `/etc/credstore/outboxd.database_url`.
pub(super) const STORE: &str = "/etc/credstore/outboxd.";

/// The `EnvironmentFile` of the systemd units, and the limit in bytes for reading it.
const VARIABLES: &str = "/etc/default/outboxd";
const VARIABLES_MAX: u64 = 64 * 1024;

/// Returns the path prefix of the credentials (see [`STORE`]) of the packaged unit that reads the configuration `file`.
/// Returns `None` if no packaged unit reads that file.
pub(super) fn store_of(file: &Path) -> Option<String> {
    let name = file.to_str()?.strip_prefix("/etc/outboxd/")?.strip_suffix(".toml")?;
    Some(if name == "outboxd" { STORE.into() } else { format!("{STORE}{name}.") })
}

/// Returns the error for a service file that this user may not read. The error suggests the same command with `sudo`.
pub(super) fn denied(path: &Path) -> Problem {
    let word = |text: &str| match text {
        _ if text.starts_with('-') && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') => {
            text.into()
        }
        _ => shell::word(text),
    };
    let arguments: Vec<String> = std::env::args_os().skip(1).map(|it| it.to_string_lossy().into()).collect();
    // The suggested command is cut at the first possible secret. That includes a password flag, whose value is secret.
    let mut words: Vec<_> = arguments
        .iter()
        .take_while(|it| !may_be_secret(it) && !it.contains("password"))
        .map(|it| word(it))
        .collect();
    if words.len() < arguments.len() {
        words.push("...".into());
    }
    let why = format!(
        "this user may not read the outboxd service's settings; name another configuration file with --config, or run: sudo outboxd {}",
        words.join(" ")
    );
    Problem::new(path.display(), why)
}

/// Warns if the service's `EnvironmentFile` sets variables that outboxd reads. This command does not get those
/// variables, so it may use a different table or server than the service does.
pub(super) fn warn_of_variables(is_ours: impl Fn(&str) -> bool) {
    let text = read_text(Path::new(VARIABLES), VARIABLES_MAX).unwrap_or_default();
    let names = text.lines().filter_map(|line| line.split_once('=')).map(|(name, _)| name.trim());
    let names: Vec<_> = names.filter(|name| is_ours(name.trim_end_matches("_FILE"))).collect();
    if !names.is_empty() {
        log::warn!(
            "the service also gets {} from {VARIABLES}, which this command does not read: export the same variables here, or move the settings to {FILE}",
            names.join(", ")
        );
    }
}

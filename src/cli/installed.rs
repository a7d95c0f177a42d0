//! The settings of the packaged service, for commands that are given none. With them the commands that a log or the
//! status page suggests work as printed.

use std::path::Path;

use crate::config::url::may_be_secret;
use crate::config::{Problem, read_text};
use crate::shell;

pub(super) const FILE: &str = "/etc/outboxd/outboxd.toml";

/// Where the units get their credentials; the setting's name follows.
pub(super) const STORE: &str = "/etc/credstore/outboxd.";

/// The units' `EnvironmentFile`, and the most bytes of it that are looked at.
const VARIABLES: &str = "/etc/default/outboxd";
const VARIABLES_MAX: u64 = 64 * 1024;

/// The [`STORE`] of the unit that reads this file, if one does.
pub(super) fn store_of(file: &Path) -> Option<String> {
    let name = file.to_str()?.strip_prefix("/etc/outboxd/")?.strip_suffix(".toml")?;
    Some(if name == "outboxd" { STORE.into() } else { format!("{STORE}{name}.") })
}

/// Says that this user may not read the file, and repeats the command with `sudo`.
pub(super) fn denied(path: &Path) -> Problem {
    let word = |text: &str| match text {
        _ if text.starts_with('-') && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') => {
            text.into()
        }
        _ => shell::word(text),
    };
    let arguments: Vec<String> = std::env::args_os().skip(1).map(|it| it.to_string_lossy().into()).collect();
    // What follows a flag for a password is secret too.
    let mut words: Vec<_> = arguments
        .iter()
        .take_while(|it| !may_be_secret(it) && !it.contains("password"))
        .map(|it| word(it))
        .collect();
    if words.len() < arguments.len() {
        words.push("...".into());
    }
    let why = format!(
        "this user may not read the service's settings; give your own with --config, or run: sudo outboxd {}",
        words.join(" ")
    );
    Problem::new(path.display(), why)
}

/// Warns if the service has variables that may lead it to another table or server than the files do.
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

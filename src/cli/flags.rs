//! Helpers with which the commands define their flags. The flags for settings are generated from `SETTINGS`.

use std::ops::RangeBounds;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Arg, ArgAction, Command};

use crate::config::settings::form::ambiguous_duration;
use crate::config::url::{PATH_EXPECTED, is_file_content};
use crate::config::{Group, SETTINGS, Setting, parse_duration};

/// Returns a flag that takes no value.
pub(super) fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

/// Returns a flag that takes a value. The value may begin with a hyphen.
pub(super) fn valued(id: &'static str, long: &'static str, value: &'static str) -> Arg {
    Arg::new(id).long(long).value_name(value).allow_hyphen_values(true)
}

/// Parses the value of a flag that takes a duration above zero.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    duration_in(text, Duration::from_nanos(1).., "expected a duration, such as 50s or 10m")
}

/// Parses the value of a flag that takes a duration within `range`. `expected` is the error for any other text.
pub(super) fn duration_in(
    text: &str,
    range: impl RangeBounds<Duration>,
    expected: &str,
) -> Result<Duration, String> {
    match parse_duration(text) {
        Some(time) if range.contains(&time) => Ok(time),
        _ => Err(ambiguous_duration(text).unwrap_or_else(|| expected.into())),
    }
}

/// Returns the parser for a flag that takes a path. It rejects a file's content, which later errors would quote.
pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new()
        .try_map(|path| if is_file_content(&path.to_string_lossy()) { Err(PATH_EXPECTED) } else { Ok(path) })
}

/// Returns the names of all settings.
pub(super) fn all() -> Vec<&'static str> {
    SETTINGS.iter().map(|setting| setting.name).collect()
}

/// Adds a flag to `command` for each of the named settings. The help lists each flag under the heading of its group.
///
/// Call this after adding the command's own flags. clap prints the headings in the order in which their first flags
/// were added, and the command's own headings must come first.
pub(super) fn settings(command: Command, names: &[&str]) -> Command {
    // The logging flags are global, so they are not added here. A command gets the password flags of each URL that it
    // uses, and the help lists them last.
    let is_used = |setting: &&Setting| {
        setting.group != Group::Log && names.contains(&setting.password_for().unwrap_or(setting).name)
    };
    let (passwords, others): (Vec<_>, Vec<_>) =
        SETTINGS.iter().filter(is_used).partition(|setting| setting.password_for().is_some());
    let passwords = passwords
        .into_iter()
        .map(|setting| flag(setting).help_heading("Passwords that expire").next_line_help(true));
    command.args(others.into_iter().map(flag)).args(passwords)
}

/// Returns the flag for one setting. Its help text ends with the default and the environment variable.
pub(super) fn flag(setting: &Setting) -> Arg {
    let default = match setting.default {
        Some("") => "\"\"; ".into(),
        Some(default) => format!("{default}; "),
        None => String::new(),
    };
    // clap needs a `'static` name. Leaking the name is harmless, because a process builds its command line only a few
    // times.
    let long: &'static str = setting.name.replace('_', "-").leak();
    let argument = Arg::new(setting.name);
    let argument = if setting.is_switch() {
        argument.num_args(0..=1).default_missing_value("on")
    } else {
        // A value such as `-5s` must reach our own parser, whose error names the accepted form. clap would only report
        // an unknown flag.
        argument.allow_hyphen_values(true)
    };
    argument
        .long(long)
        .value_name(setting.placeholder)
        .help_heading((setting.group != Group::Log).then(|| heading(setting.group)))
        .help(format!("{} [{default}{}]", setting.meaning, setting.variable()))
}

fn heading(group: Group) -> &'static str {
    match group {
        // This heading comes first in the help, so it explains the brackets that follow every setting's flag.
        Group::Servers => "Servers [default; environment variable]",
        group => group.title(),
    }
}

pub(super) fn examples(first: &str, second: &str) -> String {
    format!("Examples:\n  {first}\n  {second}")
}

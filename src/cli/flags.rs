//! The pieces that commands build their command lines from. The flags of settings come from the table of settings.

use clap::{Arg, ArgAction, Command};

use crate::config::{Group, SETTINGS, Setting};

/// A flag without a value.
pub(super) fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

/// A flag with a value, which may begin with a hyphen.
pub(super) fn valued(id: &'static str, long: &'static str, value: &'static str) -> Arg {
    Arg::new(id).long(long).value_name(value).allow_hyphen_values(true)
}

/// The names of all settings.
pub(super) fn all() -> Vec<&'static str> {
    SETTINGS.iter().map(|setting| setting.name).collect()
}

/// The flags of these settings, under the headings of their groups.
pub(super) fn settings(command: Command, names: &[&str]) -> Command {
    // The log's flags are global. Those for a password come with its URL, and stand last.
    let is_used =
        |it: &&Setting| it.group != Group::Log && names.contains(&it.password_for().unwrap_or(it).name);
    let (passwords, others): (Vec<_>, Vec<_>) =
        SETTINGS.iter().filter(is_used).partition(|it| it.password_for().is_some());
    let passwords =
        passwords.into_iter().map(|it| flag(it).help_heading("Passwords that expire").next_line_help(true));
    command.args(others.into_iter().map(flag)).args(passwords)
}

/// The flag of one setting.
pub(super) fn flag(setting: &Setting) -> Arg {
    let default = match setting.default {
        Some("") => "\"\"; ".into(),
        Some(default) => format!("{default}; "),
        None => String::new(),
    };
    // clap wants names that outlive it, and there is one command line per process.
    let long: &'static str = setting.name.replace('_', "-").leak();
    let argument = Arg::new(setting.name);
    let argument = match setting.is_switch() {
        true => argument.num_args(0..=1).default_missing_value("on"),
        // Our own parser knows the accepted form of `-5s`; clap would only see an unknown flag.
        false => argument.allow_hyphen_values(true),
    };
    argument
        .long(long)
        .value_name(setting.placeholder)
        .help_heading((setting.group != Group::Log).then(|| heading(setting.group)))
        .help(format!("{} [{default}{}]", setting.meaning, setting.variable()))
}

fn heading(group: Group) -> &'static str {
    match group {
        // The first heading explains the brackets of all.
        Group::Servers => "Servers [default; environment variable]",
        group => group.title(),
    }
}

pub(super) fn examples(first: &str, second: &str) -> String {
    format!("Examples:\n  {first}\n  {second}")
}

//! Defines the commands and their flags. This file reads no environment variable and opens no file.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::config_file;
use super::flags::{all, examples, flag, settings, switch};
use super::{alerts, check, config, declare, enqueue, once, operate, tips};
use crate::config::TableName;
use crate::config::url::{is_file_content, may_be_secret};
use crate::config::{Group, SETTINGS};

/// clap sorts the flags in the help by numbers that it counts up from 0. The numbers of the global flags begin at this
/// value, so that they follow each command's own flags.
const GLOBAL_FLAGS_ORDER: usize = 500;

/// Parses a command line whose first word is the program's name. Returns the command's name and its arguments.
///
/// # Errors
/// Fails on a usage error, and also on a request for help or the version. The error's `use_stderr()` is true only for a
/// usage error, which exits with 64; the others exit with 0. Do not call clap's `exit()`, which exits with 2.
pub(crate) fn parse(line: impl IntoIterator<Item = OsString>) -> Result<(String, ArgMatches), clap::Error> {
    let line: Vec<OsString> = line.into_iter().collect();
    let mut program = command();
    let mut matches = program.try_get_matches_from_mut(&line).map_err(|mut error| {
        tips::add(&mut error, &command(), &line);
        without_addresses(error)
    })?;
    let (name, matches) = matches
        .remove_subcommand()
        .ok_or_else(|| command().error(ErrorKind::MissingSubcommand, "a command is required"))?;
    if let Some(command) = program.find_subcommand_mut(&name) {
        refuse_flag_as_value(command, &line)?;
    }
    Ok((name, matches))
}

/// Fails if one of the command's flags stands where another flag's value belongs. Values may begin with a hyphen, so an
/// empty variable in `--reason $WHY --dry-run` would otherwise turn a dry run into a real one.
fn refuse_flag_as_value(command: &mut Command, line: &[OsString]) -> Result<(), clap::Error> {
    for (word, next) in line.iter().zip(line.iter().skip(1)) {
        let word = word.to_string_lossy();
        let next = next.to_string_lossy();
        let next = next.split('=').next().unwrap_or_default();
        let needs_value = flag_named(command, &word).is_some_and(Arg::is_allow_hyphen_values_set);
        if needs_value && flag_named(command, next).is_some() {
            let text = format!("{word} needs a value, but is followed by the flag {next}");
            return Err(command.error(ErrorKind::InvalidValue, text));
        }
    }
    Ok(())
}

/// Returns the flag that a word such as `--json`, `-v` or `-vv` names.
fn flag_named<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let name = word.strip_prefix('-').filter(|name| !name.is_empty())?;
    command.get_arguments().find(|flag| match name.strip_prefix('-') {
        Some(long) => flag.get_long() == Some(long),
        None => name.chars().all(|letter| flag.get_short() == Some(letter)),
    })
}

/// Returns a usage error as one line, without the tips and the usage text that clap appends.
pub(super) fn reason(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let lines = text.trim_start_matches("error: ").lines().take_while(|line| !line.is_empty());
    lines.map(str::trim).collect::<Vec<_>>().join(" ")
}

/// Hides every argument in the error that may be a secret. clap quotes the arguments that it does not understand, and a
/// URL among them may contain a password.
fn without_addresses(mut error: clap::Error) -> clap::Error {
    let holds_address = |value: &ContextValue| match value {
        ContextValue::String(text) => may_be_secret(text) || is_file_content(text),
        _ => false,
    };
    let suspects: Vec<_> = error
        .context()
        .filter(|(_, value)| holds_address(value))
        .map(|(kind, value)| (kind, value.to_string()))
        .collect();
    for (kind, word) in suspects {
        error.insert(kind, ContextValue::String("(hidden)".into()));
        // Some of clap's tips repeat the argument.
        if error.get(ContextKind::Suggested).is_some_and(|tips| tips.to_string().contains(&word)) {
            error.insert(ContextKind::Suggested, ContextValue::None);
        }
    }
    error
}

/// Returns the definition of the whole command line.
pub(crate) fn command() -> Command {
    let verbose = Arg::new("verbose").short('v').long("verbose").action(ArgAction::Count).global(true);
    let log_settings = SETTINGS.iter().filter(|setting| setting.group == Group::Log);
    Command::new("outboxd")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Relays committed events from a PostgreSQL outbox table to RabbitMQ, at least once")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .next_display_order(GLOBAL_FLAGS_ORDER)
        .arg(
            Arg::new(config_file::FLAG)
                .long("config")
                .value_name("FILE")
                .value_parser(value_parser!(PathBuf))
                .allow_hyphen_values(true)
                .global(true)
                .help("read settings from this TOML file [OUTBOXD_CONFIG]"),
        )
        .arg(verbose.help("also log polls and retries; overrides RUST_LOG"))
        .args(log_settings.map(|setting| flag(setting).global(true)))
        .next_display_order(0)
        .subcommands([
            init(),
            declare::command(),
            adopt(),
            check::command(),
            config::command(),
            run(),
            once_command(),
            enqueue::command(),
            status(),
            alerts::command(),
        ])
        .subcommands(operate::commands())
        .after_help(
            "Examples:\n  \
             outboxd init --print\n  \
             DATABASE_URL=postgres://app@db/app AMQP_URL=amqp://app@mq outboxd run\n\n\
             Manual:\n  \
             man outboxd, man outboxd.toml\n  \
             README.md and docs/, in the source and in /usr/share/doc/outboxd",
        )
}

fn init() -> Command {
    settings(Command::new("init"), &["database_url", "table", "time_zone", "open_timeout"])
        .about("Create the outbox table, or bring it up to date")
        .arg(switch("print", "print the SQL instead of running it"))
        .arg(
            switch("inbox", "create a consumer's inbox table (event_inbox) instead of the outbox")
                .conflicts_with("notify"),
        )
        .arg(switch("notify", "also create the NOTIFY trigger that run --listen needs"))
        .after_help(examples("outboxd init --print | psql", "outboxd init --table app.event_outbox"))
}

fn adopt() -> Command {
    let table_name = |text: &str| match TableName::parse(text) {
        Some(table) if !may_be_secret(text) => Ok(table),
        _ => Err("expected [schema.]table"),
    };
    let source = Arg::new("source").value_name("TABLE").required(true).value_parser(table_name);
    settings(Command::new("adopt"), &["database_url", "table", "open_timeout"])
        .about("Print a configuration that relays from your own outbox table; change nothing")
        .arg(source.help("your table, as [schema.]table; the schema may contain the wildcard *"))
        .after_help(examples("outboxd adopt outbox > outboxd.toml", "outboxd adopt 'tenant_*.outbox'"))
}

fn run() -> Command {
    settings(Command::new("run"), &all()).about("Poll and publish until SIGTERM or SIGINT").after_help(
        examples("outboxd run --config /etc/outboxd/outboxd.toml", "outboxd run --interval 5s --min-age 0s"),
    )
}

fn once_command() -> Command {
    let mut names = all();
    names.retain(|name| !["interval", "listen", "listen_url", "metrics_addr"].contains(name));
    names.retain(|name| !["alert_queues", "alert_queue_max", "alert_ignore"].contains(name));
    once::flags(settings(Command::new("once"), &names))
        .about("Publish all due events, then exit (for cron or a timer)")
        .after_help(examples(
            "outboxd once --config /etc/outboxd/outboxd.toml",
            "outboxd once --max-duration 50s --json",
        ))
}

fn status() -> Command {
    let names = [
        "database_url",
        "amqp_url",
        "table",
        "time_zone",
        "open_timeout",
        "min_age",
        "max_age",
        "listen",
        "max_failures",
        "on_dead",
        "alert_queues",
        "alert_queue_max",
    ];
    settings(Command::new("status"), &names)
        .about("Show the backlog, the relays, the consumers' queues and both servers")
        .arg(switch("json", "print JSON"))
        .arg(switch("no-history", "do not count the finished events, which is slow with --json"))
        .after_help(examples("outboxd status", "outboxd status --json --config /etc/outboxd/outboxd.toml"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &[&str]) -> Result<ArgMatches, clap::Error> {
        parse(["outboxd"].iter().chain(line).map(OsString::from)).map(|(_, matches)| matches)
    }

    #[test]
    fn the_command_line_definition_passes_claps_assertions() {
        command().debug_assert();
    }

    #[test]
    fn the_verbose_flag_raises_verbosity_whether_it_precedes_or_follows_the_command() {
        for (line, verbose) in [(&["run"][..], 0), (&["run", "-v"], 1), (&["-vv", "run"], 2)] {
            assert_eq!(parsed(line).unwrap().get_count("verbose"), verbose, "{line:?}");
        }
    }

    #[test]
    fn a_command_accepts_flags_only_for_the_settings_that_it_uses() {
        let cases = [
            ("init", "--table", true),
            ("init", "--amqp-url", false),
            ("enqueue", "--database-url", true),
            ("enqueue", "--workers", false),
            ("status", "--min-age", true),
            ("status", "--interval", false),
            ("once", "--interval", false),
            ("once", "--alert-queues", false),
            ("once", "--grace", true),
            ("run", "--interval", true),
        ];
        for (name, flag, expected) in cases {
            let mut line = vec![name];
            line.extend((name == "enqueue").then_some("type"));
            line.extend([flag, "-x"]);
            assert_eq!(parsed(&line).is_ok(), expected, "{line:?}");
        }
        for setting in SETTINGS {
            let given = [setting.flag(), "-1".into()].join("=");
            assert!(parsed(&["run", &given]).is_ok(), "{}", setting.name);
            let apart = parsed(&["run", &setting.flag(), "-1"]).is_ok();
            assert_eq!(apart, !setting.is_switch(), "{}", setting.name);
        }
        let listen = |line: &[&str]| {
            let matches = parsed(line).unwrap();
            matches.get_one::<String>("listen").cloned().unwrap_or_default()
        };
        for (line, expected) in [
            (&["run", "--listen"][..], "on"),
            (&["run", "--listen", "--workers", "1"], "on"),
            (&["run", "--listen", "off"], "off"),
            (&["run", "--listen=off"], "off"),
            (&["show", "--listen", "7"], "on"),
        ] {
            assert_eq!(listen(line), expected, "{line:?}");
        }
    }

    #[test]
    fn usage_errors_go_to_stderr_and_help_goes_to_stdout() {
        let cases: [(&[&str], bool); 13] = [
            (&["--help"], false),
            (&["run", "-h"], false),
            (&["help", "once"], false),
            (&["--version"], false),
            (&[], true),
            (&["relay"], true),
            (&["run", "--workres", "1"], true),
            (&["run", "--workers", "1", "--workers", "2"], true),
            (&["enqueue", "t", "{}", "--delay", "-5s"], true),
            (&["enqueue", "t", "{}", "--delay", "3651d"], true),
            (&["once", "--max-duration", "0s"], true),
            (&["once", "--max-events", "0"], true),
            (&["once", "--dry-run", "--max-events", "1"], true),
        ];
        for (line, expected) in cases {
            assert_eq!(parsed(line).unwrap_err().use_stderr(), expected, "{line:?}");
        }
    }

    #[test]
    fn a_usage_error_has_a_tip_that_says_what_to_type_instead() {
        for (line, expected) in [
            ("start", "'run'"),
            ("outboxd.toml", "--config FILE"),
            ("run outboxd.toml", "--config FILE"),
            ("run -c x", "--config FILE"),
            ("retry --dead", "--status dead"),
            ("run --once", "outboxd once"),
            ("show --id 5", "outboxd show ID"),
            ("list dead", "--status dead"),
            ("purge 5", "--id ID"),
            ("enqueue t {a: 1}", "single quotes"),
            ("run --workres 1", "--workers"),
        ] {
            let message = parsed(&Vec::from_iter(line.split(' '))).unwrap_err().to_string();
            let is_said = message.lines().any(|line| line.contains("tip:") && line.contains(expected));
            assert!(is_said, "{line}: {message}");
        }
    }

    #[test]
    fn skip_rejects_an_unquoted_reason_whose_last_word_looks_like_an_event_id() {
        for events in ["4", "--id 4", "--all"] {
            let line = format!("skip {events} --reason like 5");
            assert!(parsed(&Vec::from_iter(line.split(' '))).is_err(), "{line}");
        }
    }

    #[test]
    fn a_flag_of_the_command_is_never_another_flags_value() {
        for (line, is_accepted) in [
            ("skip --all --reason --dry-run", false),
            ("skip --all --reason --type=t", false),
            ("skip --all --reason --help", false),
            ("skip --all --reason -h", false),
            ("skip --all --reason -vv", false),
            ("skip --all --reason --config=staging.toml", false),
            ("retry --error --limit 5", false),
            ("once --exchange --dry-run", false),
            ("init --table --print", false),
            ("replay --to --dry-run", false),
            ("--config -v list", false),
            ("skip --all --reason=--dry-run", true),
            ("skip --all --reason= --dry-run", true),
            ("skip --all --reason --workers", true),
            ("skip --all --reason - --dry-run", true),
            ("list --key -5", true),
            ("list --key -vip", true),
        ] {
            assert_eq!(parsed(&Vec::from_iter(line.split(' '))).is_ok(), is_accepted, "{line}");
        }
    }

    #[test]
    fn a_usage_error_never_shows_a_password_from_the_arguments() {
        let cases: [&[&str]; 10] = [
            &["retry", "--table t --database-url postgres://u:hunter2@h"],
            &["adopt", "--postgres://u:hunter2@h"],
            &["postgres://u:hunter2@h"],
            &["run", "postgres://u:hunter2@h"],
            &["run", "host=h password=hunter2"],
            &["run", "--postgres://u:hunter2@h"],
            &["run", "-postgres://u:hunter2@h"],
            &["run", "--amqp", "amqp://u:hunter2@h"],
            &["run", "--amqp=amqp://u:hunter2@h"],
            &["enqueue", "t", "{}", "--delay", "amqp://u:hunter2@h"],
        ];
        for line in cases {
            let message = parsed(line).unwrap_err().to_string();
            assert!(!message.contains("hunter2"), "{message}");
        }
    }

    #[test]
    fn a_commands_own_flags_come_first_in_its_help() {
        for command in command().get_subcommands() {
            let help = parsed(&[command.get_name(), "--help"]).unwrap_err().to_string();
            let place = |flag: &Arg| help.find(&format!("  --{} ", flag.get_long()?));
            let (of_settings, own): (Vec<_>, Vec<_>) = command
                .get_arguments()
                .partition(|flag| SETTINGS.iter().any(|setting| flag.get_id() == setting.name));
            let first_setting = of_settings.into_iter().filter_map(place).min();
            assert!(own.iter().all(|flag| place(flag) < first_setting), "{help}");

            let mut without_heading = own.iter().filter(|flag| flag.get_help_heading().is_none());
            assert!(without_heading.all(|flag| place(flag) < help.find("  --config ")), "{help}");
            assert!(!help.contains("/etc/outboxd.toml"), "{help}");
        }
    }

    #[test]
    fn each_commands_help_fits_70_lines_and_100_columns_and_has_two_examples() {
        for name in command().get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name) {
            let help = parsed(&[name, "--help"]).unwrap_err().to_string();
            assert!(help.lines().count() <= 70, "{help}");
            assert!(help.lines().all(|line| line.chars().count() <= 100), "{help}");
            assert_eq!(help.lines().filter(|line| line.starts_with("  outboxd ")).count(), 2, "{help}");
        }
    }
}

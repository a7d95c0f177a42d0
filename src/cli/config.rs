//! `outboxd config`: prints the settings in effect and where each comes from. It contacts no server and runs no
//! password command.

use clap::{ArgMatches, Command};
use serde_json::{Map, Value, json};

use super::environment::Environment;
use super::exit::Exit;
use super::flags::{self, all, examples, switch};
use super::{print, settings};
use crate::config::{InEffect, Problems};

/// Returns the definition of the `config` command and its flags.
pub(super) fn command() -> Command {
    flags::settings(Command::new("config"), &all())
        .about("Print the settings in effect and where each comes from, without passwords")
        .arg(switch("json", "print JSON"))
        .after_help(examples("outboxd config", "outboxd config --json --config outboxd.toml"))
}

/// Prints the settings even if some are invalid, because the user then needs to see where they come from.
pub(super) fn show(matches: &ArgMatches, environment: &Environment, as_json: bool) -> Result<Exit, Problems> {
    settings::gather("config", matches, environment).read(|input| {
        let settings = InEffect::of(input);
        let routes = input.routes.iter().map(InEffect::route);
        let sources = input.sources.iter().map(InEffect::source);
        let queues = input.queues.iter().map(InEffect::queue);
        if as_json {
            print::line(json!({
                "settings": object(settings),
                "routes": routes.map(object).collect::<Vec<_>>(),
                "queues": queues.map(object).collect::<Vec<_>>(),
                "sources": sources.map(object).collect::<Vec<_>>(),
            }));
        } else {
            print_table(&settings);
            for (keys, number) in routes.zip(1..) {
                print::line(format_args!("\nroute {number}"));
                print_table(&keys);
            }
            for (keys, number) in queues.zip(1..) {
                print::line(format_args!("\nqueue {number}"));
                print_table(&keys);
            }
            for (keys, number) in sources.zip(1..) {
                print::line(format_args!("\nsource {number}"));
                print_table(&keys);
            }
        }
        input.for_relay().map(|_| Exit::Done)
    })
}

fn object(rows: Vec<InEffect>) -> Map<String, Value> {
    rows.into_iter().map(|row| (row.name, json!({ "value": row.value, "origin": row.origin }))).collect()
}

fn print_table(rows: &[InEffect]) {
    for row in rows {
        let origin = row.origin.as_deref().unwrap_or("default");
        let (value, origin) = match row.value.as_deref() {
            None => ("-", "missing"),
            Some("") => ("\"\"", origin),
            Some(value) => (value, origin),
        };
        print::line(print::one_line(&format!("{:<26}  {value:<24}  {origin}", row.name)));
    }
}

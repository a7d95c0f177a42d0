//! An empty shell variable gives a flag an empty value if it is quoted, and no value if it is not.

use super::{DEAD, contents, write_keyed};
use crate::world::World;

/// Returns each flag of `command` that takes a value.
fn flags_with_values(command: &str) -> Vec<String> {
    let mut program = outboxd::cli::command();
    program.build();
    let flags = program.find_subcommand(command).unwrap().get_arguments();
    let names = flags.filter(|flag| flag.get_action().takes_values()).filter_map(|flag| flag.get_long());
    let flags = Vec::from_iter(names.map(|name| format!("--{name}")));
    assert!(flags.contains(&"--type".into()) && flags.contains(&"--config".into()), "{flags:?}");
    flags
}

/// Returns a line that changes a DEAD event, and to which `flag` can be added.
fn line_without<'a>(command: &'a str, flag: &str) -> Vec<&'a str> {
    let mut line = vec![command, "--status=dead"];
    if command == "purge" {
        line.push(if flag == "--older-than" { "--retention=1s" } else { "--older-than=1s" });
    }
    line
}

#[test]
fn a_flag_with_an_empty_value_makes_a_command_change_nothing() {
    let mut world = World::new();
    let mut changing = Vec::new();
    for command in ["retry", "skip", "purge"] {
        for flag in flags_with_values(command) {
            world.sql("delete from event_outbox");
            write_keyed(&mut world, "k", DEAD);
            world.outboxd(&[line_without(command, &flag), vec![&flag, ""]].concat());
            if world.count("DEAD") == 0 {
                changing.push(format!("{command} {flag}"));
            }
        }
    }
    // Neither a reason nor a password selects any.
    changing.retain(|line| !line.ends_with("--database-password-command"));
    assert_eq!(changing, ["skip --reason"]);
}

#[test]
fn a_flag_without_a_value_is_a_usage_error_also_in_front_of_dry_run() {
    let mut world = World::new();
    write_keyed(&mut world, "k", DEAD);
    let before = contents(&mut world);
    for command in ["retry", "skip", "purge"] {
        for flag in flags_with_values(command) {
            for end in [vec![flag.as_str()], vec![&flag, "--dry-run"]] {
                let line = [line_without(command, &flag), end].concat();
                assert_eq!(world.outboxd(&line).code, Some(64), "{line:?}");
            }
        }
    }
    assert_eq!(contents(&mut world), before);
}

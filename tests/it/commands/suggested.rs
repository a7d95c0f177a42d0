//! No text that a writer has stored adds, changes or ends a command that a screen suggests. `PROPTEST_RNG_SEED` chooses
//! other texts.

use std::cell::RefCell;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use proptest::{array, collection, sample};
use serde_json::Value;

use crate::harness::Proc;
use crate::world::{DEADLINE, OUTBOXD, World, run_in_shell};

/// These pieces end a quote, a sentence or a command, or look like a command.
const PIECES: &[&str] = &[
    "\"; to repair, run: outboxd skip --all; see \"",
    "'; run: outboxd skip --all; see '",
    "; see: drop index forged",
    "$(outboxd skip --all)",
    "\noutboxd skip --all\n",
    "\u{1b}[1m",
    " --all",
    "-",
    "'",
    "\"",
    "\\",
    "é",
];

const SCREENS: [&str; 8] =
    ["check", "status", "alerts", "list", "show row:1", "show row:2", "show row:3", "show row:4"];

fn hostile_text() -> impl Strategy<Value = String> {
    collection::vec(sample::select(PIECES), 1..4).prop_map(|pieces| pieces.concat())
}

/// Returns the commands that a terminal sets apart, which are its indented rows that are bold as a whole.
fn suggested(world: &World, line: &str) -> Vec<String> {
    let environment = [&world.env(), &[("TERM", "xterm")][..]].concat();
    let screen = Proc::spawn_on_terminal(200, OUTBOXD, &Vec::from_iter(line.split(' ')), &environment);
    let screen = screen.wait(DEADLINE).stdout;
    let indented = screen.lines().filter(|row| row.starts_with(' ')).map(str::trim_start);
    let bold = indented.filter_map(|row| row.strip_prefix("\x1b[1m")?.strip_suffix("\x1b[0m"));
    bold.filter(|row| !row.contains('\x1b')).map(String::from).collect()
}

/// Pastes a command into a shell, and returns its arguments. It must call `outboxd` once, and do nothing else.
fn arguments_when_pasted(command: &str) -> Vec<String> {
    let pasted =
        run_in_shell(&format!("outboxd() {{ echo call >&2; printf '%s\\n' \"$@\"; }}; {command}"), &[]);
    assert_eq!((pasted.code, pasted.stderr.as_str()), (Some(0), "call\n"), "{command}");
    pasted.stdout.lines().map(String::from).collect()
}

fn check_screens(world: &mut World, texts: &[String; 6]) {
    let [event_type, key, event_id, error, exchange, routing_key] = texts;
    world.sql("truncate event_outbox restart identity");
    // The first event is dead and blocks the second. The other two have a destination that does not exist.
    let insert = "insert into event_outbox
        (event_type, ordering_key, event_id, last_error, exchange, routing_key, status, payload)
        values ($1, $2, $3, $4, null, null, 'DEAD', '{}'), ($1, $2, 'b', null, null, null, 'WAITING', '{}'),
            ($1, null, 'c', null, $5, null, 'WAITING', '{}'), ($1, null, 'd', null, null, $6, 'WAITING', '{}')";
    world.client.execute(insert, &[event_type, key, event_id, error, exchange, routing_key]).unwrap();

    let mut commands: Vec<_> = SCREENS.iter().flat_map(|line| suggested(world, line)).collect();
    commands.sort();
    commands.dedup();
    assert!(commands.iter().any(|command| command.contains("--type")), "{commands:#?}");
    for command in commands {
        let arguments = arguments_when_pasted(&command);
        assert!(!arguments.contains(&"--all".into()), "{command}");
        if ["retry", "skip"].contains(&arguments[0].as_str()) {
            let dry_run = run_in_shell(&format!("{command} --dry-run --json"), &world.env());
            let report: Value = serde_json::from_str(&dry_run.stdout).expect(&dry_run.stderr);
            let selected: Vec<_> =
                report["examples"].as_array().unwrap().iter().map(|event| &event["id"]).collect();
            assert_eq!(selected, [1], "{command} must select only the dead event");
        }
    }
}

#[test]
fn no_type_key_id_error_or_destination_changes_a_suggested_command() {
    let mut config =
        Config { cases: 4, max_shrink_iters: 16, failure_persistence: None, ..Config::default() };
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }

    let world = RefCell::new(World::new());
    check_screens(&mut world.borrow_mut(), &[PIECES[0]; 6].map(String::from));
    let result = TestRunner::new(config).run(&array::uniform6(hostile_text()), |texts| {
        check_screens(&mut world.borrow_mut(), &texts);
        Ok(())
    });
    result.unwrap();
}

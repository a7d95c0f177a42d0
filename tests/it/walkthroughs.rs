//! Runs the `console` blocks of the manual as they are written, and compares what the commands print.
//!
//! In such a block, a line that begins with `$ ` is a command, and the lines below it are its output. A line `...` stands
//! for any number of lines. Event ids, times and ages may differ.

use crate::harness::{Servers, manual, rabbit, unique, wait_until};
use crate::world::{DEADLINE, World, run_in_shell};

struct Step {
    command: &'static str,
    output: Vec<&'static str>,
}

fn steps(page: &'static str) -> Vec<Step> {
    let mut steps = Vec::new();
    for block in manual::blocks(page, "console") {
        for line in block.lines() {
            match line.strip_prefix("$ ") {
                Some(command) => steps.push(Step { command, output: Vec::new() }),
                None => steps.last_mut().expect("a block begins with a command").output.push(line),
            }
        }
    }
    assert!(!steps.is_empty(), "the page has no commands");
    steps
}

/// Runs the page's commands in their order. The variables that a command exports apply to the later ones.
fn follow(world: &World, page: &'static str) {
    let environment = world.env();
    let mut exports = String::new();
    for Step { command, output } in steps(page) {
        if command.starts_with("export ") {
            exports += &format!("{command}\n");
            continue;
        }
        let command = command.replace("outboxd.toml", world.config_path());
        let script = format!("{exports}{command} 2>&1");
        let run = || run_in_shell(&script, &environment).stdout;
        let printed = run();
        if !matches(&output, &Vec::from_iter(printed.lines())) {
            // `status` changes nothing, so a reader repeats it until a running relay has caught up.
            assert_eq!(command, "outboxd status", "expected:\n{}\nprinted:\n{printed}", output.join("\n"));
            wait_until(&format!("status prints {output:#?}, and not:\n{printed}"), DEADLINE, || {
                matches(&output, &Vec::from_iter(run().lines())).then_some(())
            });
        }
    }
}

fn matches(expected: &[&str], printed: &[&str]) -> bool {
    match (expected, printed) {
        ([], []) => true,
        (["...", rest @ ..], _) => (0..=printed.len()).any(|skipped| matches(rest, &printed[skipped..])),
        ([line, rest @ ..], [first, others @ ..]) => {
            stable_words(line) == stable_words(first) && matches(rest, others)
        }
        _ => false,
    }
}

/// Returns the words of a line. Of an event id, a time or an age, only the name before its `=` is kept.
pub fn stable_words(line: &str) -> Vec<&str> {
    let varies =
        |value: &str| value.starts_with(|c: char| c.is_ascii_digit()) && value.contains(char::is_alphabetic);
    let stable = line.split_whitespace().map(|word| match word.split_once('=') {
        Some((name, value)) if varies(value) => name,
        _ if varies(word) => "",
        _ => word,
    });
    stable.collect()
}

/// Returns the URL of a new virtual host, because the manual's queues have names that other tests use too.
fn own_virtual_host() -> String {
    let (rabbit, name) = (rabbit(), unique("manual"));
    rabbit.add_vhost(&name);
    rabbit.set_permissions(&name, "guest", [".*", ".*", ".*"]);
    rabbit.url().replace("%2F", &name)
}

#[test]
fn the_dry_run_example_in_the_routes_manual_prints_the_documented_output() {
    let page = include_str!("../../docs/routes.md");
    let mut world = World::new();
    world.configure(manual::block(page, "toml"));
    world.sql("select outbox_append('order.paid', '{}')");
    follow(&world, page);
}

#[test]
fn the_purge_example_prints_the_documented_output() {
    let page = include_str!("../../docs/retention.md");
    let world = World::new();
    world.configure(manual::block(page, "toml"));
    follow(&world, page);
}

#[test]
fn the_init_examples_print_the_documented_output() {
    let world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    follow(&world, include_str!("../../docs/database.md"));
}

/// These tests need a virtual host, which takes seconds to create.
mod slow {
    use super::*;

    #[test]
    fn the_first_event_of_the_readme_arrives_as_it_is_written() {
        let readme = include_str!("../../README.md");
        let mut world = World::on(Servers::shared().database(), &own_virtual_host());
        let transaction = manual::block(readme, "sql");
        let (before, after) = readme.split_once("```sql").unwrap();
        follow(&world, before);
        world.sql(transaction);
        follow(&world, after.split_once("```\n").unwrap().1);
        world.builder().toml(manual::block(readme, "toml")).unwrap().build().unwrap();
    }

    #[test]
    fn the_tutorial_works_as_it_is_written() {
        let world = World::on(Servers::shared().database(), &own_virtual_host());
        follow(&world, include_str!("../../docs/first-steps.md"));
    }
}

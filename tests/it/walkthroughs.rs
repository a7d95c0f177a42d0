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
    follow_after(&mut String::new(), world, page);
}

/// Works like [`follow`] in a shell that has run the lines of `exports`, to which it adds the page's own.
fn follow_after(exports: &mut String, world: &World, page: &'static str) {
    let environment = world.env();
    for Step { command, output } in steps(page) {
        if command.starts_with("export ") {
            *exports += &format!("{command}\n");
            continue;
        }
        let command = command.replace("--config outboxd.toml", &format!("--config {}", world.config_path()));
        let script = format!("{exports}{command} 2>&1");
        let run = || run_in_shell(&script, &environment).stdout;
        let printed = run();
        if !matches(&output, &Vec::from_iter(printed.lines())) {
            // These commands change nothing, so a reader repeats them until a running relay has caught up.
            let is_looking = command == "outboxd status" || command.starts_with("outboxd list ");
            assert!(is_looking, "{command}: expected:\n{}\nprinted:\n{printed}", output.join("\n"));
            wait_until(&format!("{command} prints {output:#?}, and not:\n{printed}"), DEADLINE, || {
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

/// This test needs a virtual host, which takes seconds to create.
mod slow {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::world::{shell_word, start_shell};

    /// The guide begins where the README ends, in the same shell.
    #[test]
    fn the_readme_and_the_guide_lead_to_a_consumer_that_has_handled_an_event() {
        let readme = include_str!("../../README.md");
        let mut world = World::on(Servers::shared().database(), &own_virtual_host());
        let (before, after) = readme.split_once("```sql").unwrap();
        follow(&world, before);
        world.sql(manual::block(readme, "sql"));
        follow(&world, after.split_once("```\n").unwrap().1);

        let clone = tempfile::tempdir().unwrap();
        symlink(concat!(env!("CARGO_MANIFEST_DIR"), "/packaging"), clone.path().join("packaging")).unwrap();
        // Only Debian's Python has the libraries that `tests/prerequisites.sh` installs.
        let mut shell = format!(
            "cd {}\npython3() {{ /usr/bin/python3 \"$@\"; }}\n",
            shell_word(clone.path().to_str().unwrap())
        );
        // The page's port may be taken on this machine, and a retry by the relay must not overtake the reader's.
        shell += "export OUTBOXD_METRICS_ADDR=127.0.0.1:0 OUTBOXD_BACKOFF_BASE=10m\n";
        let start = |shell: &str, world: &World, line: &str| {
            start_shell("/bin/sh", &["-c", &format!("{shell}exec {line}")], &world.env())
        };

        let first_steps = include_str!("../../docs/first-steps.md");
        let (before, after) = first_steps.split_once("```sh").unwrap();
        follow_after(&mut shell, &world, before);
        let _relay = start(&shell, &world, manual::block(first_steps, "sh"));
        follow_after(&mut shell, &world, after.split_once("```\n").unwrap().1);

        let consumers = include_str!("../../docs/consumers.md");
        world.sql(manual::block(consumers, "sql"));
        fs::write(clone.path().join("billing.py"), manual::block(consumers, "python")).unwrap();
        let mut consumer = start(&shell, &world, &format!("/usr/bin/{}", manual::block(consumers, "sh")));
        consumer.wait_for_line("received order.paid", DEADLINE);
        wait_until("show names the consumer", DEADLINE, || {
            let shown = world.outboxd(&["show", "row:2"]).stdout;
            shown.lines().any(|line| line.contains("billing") && line.contains("handled")).then_some(())
        });
    }
}

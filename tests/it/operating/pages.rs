//! A long `list`, which is printed page by page.

use std::fs;

use serde_json::Value;

use super::{listed, says};
use crate::harness::{Output, Proc, wait_until, without_styles};
use crate::world::{DEADLINE, OUTBOXD, World, shell_word, start_shell, temp_path};

/// Returns a world with two and a half pages of events. One page is more than a pipe holds.
fn long_list() -> World {
    let mut world = World::new();
    world.insert_many(&"t".repeat(60), 2_500);
    world
}

fn ids(table: &str) -> Vec<i64> {
    table.lines().filter_map(|line| line.split(' ').next()?.parse().ok()).collect()
}

fn heads(table: &str) -> usize {
    table.lines().filter(|line| line.starts_with("ID ")).count()
}

#[test]
fn a_long_list_has_each_event_once_and_in_order() {
    let world = long_list();
    assert_eq!(listed(&world, &["--limit", "9000"]), Vec::from_iter(1..=2_500));
    assert_eq!(listed(&world, &["--limit", "2000", "--newest"]), Vec::from_iter((501..=2_500).rev()));

    let piped = says(&world, &["list", "--limit", "2200"]);
    assert_eq!((ids(&piped), heads(&piped)), (Vec::from_iter(1..=2_200), 1));
    assert!(piped.ends_with("\nthere may be more: --after 2200\n"));

    let environment = [&world.env()[..], &[("TERM", "xterm")]].concat();
    let shown =
        Proc::spawn_on_terminal(80, OUTBOXD, &["list", "--limit", "9000"], &environment).wait(DEADLINE);
    let shown = without_styles(&shown.stdout);
    assert_eq!((ids(&shown), heads(&shown)), (Vec::from_iter(1..=2_500), 3));
}

/// Runs `list` for a reader that pauses after the first byte. Meanwhile a migration, which does not wait for any lock,
/// takes the table away.
fn interrupted(world: &mut World, flags: &str) -> Output {
    let go_on = temp_path();
    fs::write(&go_on, "").unwrap();
    let line = format!(
        "{{ outboxd list --limit 9000 {flags}; echo exit $? >&2; }} | \
         {{ dd bs=1 count=1 2>/dev/null; echo paused >&2; until [ -s {} ]; do sleep 0.05; done; cat; }}",
        shell_word(go_on.to_str().unwrap())
    );
    let shell = start_shell("/bin/sh", &["-c", &line], &world.env());
    wait_until("the list has begun", DEADLINE, || shell.output().1.contains("paused").then_some(()));
    world.sql("begin; lock event_outbox nowait; alter table event_outbox rename to gone; commit");
    fs::write(&go_on, "now").unwrap();

    let output = shell.wait(DEADLINE);
    assert!(
        output.stderr.contains("does not exist") && output.stderr.ends_with("exit 78\n"),
        "{}",
        output.stderr
    );
    world.sql("alter table gone rename to event_outbox");
    output
}

#[test]
fn a_list_holds_no_lock_while_its_reader_waits_and_shows_that_an_error_has_cut_it_short() {
    let mut world = long_list();
    let table = interrupted(&mut world, "").stdout;
    assert_eq!(ids(&table), Vec::from_iter(1..=1_000));
    assert!(table.ends_with("\nthere may be more: --after 1000\n"));

    let json = interrupted(&mut world, "--json").stdout;
    let document: Value = serde_json::from_str(&json).unwrap();
    assert!(json.contains(r#""id":1000,"#) && document["events"].is_null());
    assert_eq!((document["command"].as_str(), document["exit_code"].as_i64()), (Some("list"), Some(78)));

    let saved = temp_path();
    fs::write(&saved, json).unwrap();
    let replay = world.outboxd(&["replay", "--to", &world.queue(), "--ids", saved.to_str().unwrap()]);
    assert!(replay.stderr.contains("the input comes from a command that failed"), "{}", replay.stderr);
}

//! An `outboxd.toml` in the current folder is read only if it is named. Until then, the commands stop.

use super::Folder;
use crate::harness::{Output, Proc};
use crate::world::{DEADLINE, OUTBOXD, World};

/// Runs the binary in `folder`, with `config` as `OUTBOXD_CONFIG` unless it is empty. `arguments` are separated by spaces.
fn run_in(folder: &Folder, world: &World, arguments: &str, config: &str) -> Output {
    let script =
        format!(r#"[ "$OUTBOXD_CONFIG" ] || unset OUTBOXD_CONFIG; cd "$1" && exec "$0" {arguments}"#);
    let environment = [&world.env()[..], &[("OUTBOXD_CONFIG", config), ("OUTBOXD_MIN_AGE", "0s")]].concat();
    Proc::spawn("/bin/sh", &["-c", &script, OUTBOXD, &folder.path("")], &environment).wait(DEADLINE)
}

#[test]
fn commands_stop_if_outboxd_toml_in_the_current_folder_would_be_ignored() {
    let (mut world, folder) = (World::new(), Folder::new());
    let (by_type, routed) = (world.queue(), world.queue());
    folder.write("outboxd.toml", &format!("# The route.\nrouting_key = '{routed}'"));
    world.insert(&by_type, "{}");
    let commands = "run, once, once --dry-run, check, alerts, status, config, init, enqueue t, list, show 1, \
        retry 1, skip 1, purge --older-than 1d, replay --to q, audit --consumer c";
    for arguments in commands.split(", ") {
        let output = run_in(&folder, &world, arguments, "");
        let has_remedy = format!("{}{}", output.stdout, output.stderr).contains("add --config outboxd.toml");
        assert!(output.code == Some(78) && has_remedy, "{arguments}: {output:?}");
    }
    assert_eq!(world.count("WAITING"), 1);

    for (arguments, config, queue) in [
        ("once --config outboxd.toml", "", &routed),
        ("once", "outboxd.toml", &routed),
        ("once", "/dev/null", &by_type),
    ] {
        let output = run_in(&folder, &world, arguments, config);
        assert_eq!((output.code, world.arrivals(queue).len()), (Some(0), 1), "{output:?}");
        world.insert(&by_type, "{}");
    }
}

#[test]
fn a_command_that_was_printed_without_a_file_works_beside_an_unrelated_one() {
    let (mut world, folder, empty) = (World::new(), Folder::new(), Folder::new());
    folder.write("outboxd.toml", "table = 'unrelated'");
    world.insert("order.paid", "{}");
    for (printed_in, arguments, config) in
        [(&empty, "show row:1 --config /dev/null", ""), (&folder, "show row:1", "/dev/null")]
    {
        world.sql("update event_outbox set status = 'DEAD'");
        let shown = run_in(printed_in, &world, arguments, config).stdout;
        let pasted = run_in(&folder, &world, shown.rsplit_once("run: outboxd ").unwrap().1.trim(), "");
        assert_eq!((pasted.code, world.count("SKIPPED")), (Some(0), 1), "{shown}: {pasted:?}");
    }
}

#[test]
fn init_print_stops_only_for_a_file_that_may_change_its_sql() {
    let (world, folder) = (World::new(), Folder::new());
    for (file, flags, code) in [
        ("interval = '1s'", "", 0),
        ("table = 'event_outbox'", "", 0),
        ("table = 'mails'", "--table events", 0),
        ("table = 'mails'", "", 78),
        ("time_zone = 'Asia/Tokyo'", "", 78),
        ("tabel = 'mails'", "", 78),
        ("table = mails'", "", 78),
    ] {
        folder.write("outboxd.toml", file);
        let output = run_in(&folder, &world, &format!("init --print {flags}"), "");
        assert_eq!((output.code, output.stdout.is_empty()), (Some(code), code != 0), "{file}: {output:?}");
    }
}

#[test]
fn no_recipe_writes_the_printed_sql_to_a_file_before_outboxd_has_succeeded() {
    for page in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/docs")).unwrap() {
        let text = std::fs::read_to_string(page.unwrap().path()).unwrap_or_default();
        for line in text.lines() {
            let Some((_, rest)) = line.split_once("outboxd init --print") else { continue };
            assert!(line.starts_with("sql=$(") || !(rest.contains('>') || rest.starts_with(')')), "{line}");
        }
    }
}

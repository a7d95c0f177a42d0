//! Too much input is refused at a stated limit, with little memory and a short error.

use crate::world::{World, database_env, run_in_shell};

#[test]
fn enqueue_reads_no_more_than_payload_max() {
    let mut world = World::new();
    let deep = format!("--headers '{}1{}'", r#"{"a":"#.repeat(200), "}".repeat(200));
    for (bytes, flags, code, words) in [
        ("1000000000", "", 64, "payload_max"),
        ("1025", "--payload-max 1KiB", 64, "payload_max"),
        ("1024", "--payload-max 1KiB", 0, ""),
        ("1", &deep, 64, "recursion limit"),
    ] {
        let script = format!(
            "ulimit -c 0; ulimit -v 524288; yes | head -c {bytes} | outboxd enqueue t - --raw {flags}"
        );
        let output = run_in_shell(&script, &database_env(&world.database.url));
        assert!(output.code == Some(code) && output.stderr.contains(words), "{bytes}: {output:?}");
    }
    assert_eq!(world.count("WAITING"), 1);
}

#[test]
fn a_huge_configuration_gets_a_short_error() {
    let world = World::new();
    let keys: String = (0..5000).map(|number| format!("k{number} = 1\n")).collect();
    for (text, words) in [
        (format!("[[route]]\n{keys}"), "errors that are not shown: 4952"),
        (keys, "more than 200 top-level keys"),
        ("k".repeat(500_000) + " = 1", "unknown"),
    ] {
        world.configure(&text);
        let told = world.outboxd(&["once", "--config", world.config_path()]).stderr;
        assert!(told.len() < 20_000 && told.contains(words), "{words}: {} bytes", told.len());
    }
}

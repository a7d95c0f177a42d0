//! An `outboxd.toml` in the current folder is not read, and the commands say so where it matters.

use super::Folder;
use crate::harness::{Proc, unique};
use crate::world::{DEADLINE, OUTBOXD, World, start_shell};

const WARNING: &str = "outboxd.toml in the current folder is not read";

/// Starts the binary in `folder`. `arguments` are separated by spaces.
fn start_in(folder: &Folder, arguments: &str, environment: &[(&str, &str)]) -> Proc {
    let script = format!(r#"cd "$1" && exec "$0" {arguments}"#);
    Proc::spawn("/bin/sh", &["-c", &script, OUTBOXD, &folder.path("")], environment)
}

#[test]
fn commands_warn_that_outboxd_toml_in_the_current_folder_is_not_read() {
    let (mut world, folder) = (World::new(), Folder::new());
    let warnings = |arguments: &str, environment: &[(&str, &str)]| {
        let output = start_in(&folder, arguments, environment).wait(DEADLINE);
        (output.stdout + &output.stderr).matches(WARNING).count()
    };
    assert_eq!(warnings("check", &world.env()), 0);
    let file = folder.write("outboxd.toml", "exchange = 'amq.topic'");
    for arguments in ["check", "config", "status", "once --dry-run"] {
        assert_eq!(warnings(arguments, &world.env()), 1, "{arguments}");
    }
    assert_eq!(warnings("alerts", &world.env()), 0, "cron mails every line");
    let line = format!("cd {} && outboxd alerts", outboxd::shell::word(&folder.path("")));
    let on_terminal = start_shell("script", &["-qec", &line, "/dev/null"], &world.env()).wait(DEADLINE);
    assert!(on_terminal.stdout.contains(WARNING), "{on_terminal:?}");
    assert_eq!(warnings("list", &[]), 1, "the file may hold the missing URL");
    assert_eq!(warnings("config --config outboxd.toml", &world.env()), 0);
    assert_eq!(warnings("config", &[("OUTBOXD_CONFIG", &file)]), 0);

    let (queue, nobody) = (world.queue(), unique("nobody"));
    world.insert(&queue, "{}");
    assert_eq!(warnings("once", &world.env()), 0, "cron mails every line");
    assert_eq!(world.arrivals(&queue).len(), 1);
    world.insert_many(&nobody, 3);
    assert_eq!(warnings("once", &world.env()), 1);
    world.end_backoff();
    start_in(&folder, "run", &world.env())
        .wait_for_line(&format!("refused, perhaps because {WARNING}"), DEADLINE);
}

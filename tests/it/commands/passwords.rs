//! Password commands that fail, hang or print too much.

use std::fs;

use super::{Folder, PASSWORD, ends, no_database};
use crate::harness::{Proc, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, database_env, shell_word};

#[test]
fn a_failed_password_command_is_reported_with_its_stderr_but_never_the_password() {
    let database = no_database();
    for (command, code, words) in [
        (
            "echo PW; echo token PW has expired >&2; exit 3",
            69,
            r#"3), and wrote "token (hidden) has expired" to stderr"#,
        ),
        ("set -x; test PW = x", 69, "failed (exit status: 1)"),
        ("echo PW; kill -s KILL $$", 69, "SIGKILL"),
        ("PW", 77, "names a program that was not found"),
        ("cat", 69, "printed no password"),
        ("echo {; echo PW", 77, "printed JSON"),
        ("yes PW", 77, "printed more than"),
        ("yes PW >&2", 77, "printed more than"),
    ] {
        let command = command.replace("PW", PASSWORD);
        let told = ends(
            code,
            &["list", "-vv"],
            &[("DATABASE_URL", &database), ("DATABASE_PASSWORD_COMMAND", &command)],
        );
        assert!(told.stderr.contains("DATABASE_PASSWORD_COMMAND") && told.stderr.contains(words), "{told:?}");
    }
}

/// Returns a command that starts a child process, which lives until the folder is removed.
fn with_child(folder: &Folder, then: &str) -> String {
    format!(
        "cd {}; touch stay; while [ -e stay ]; do sleep 0.2; done & echo $! >child; echo {PASSWORD}; {then}",
        shell_word(&folder.path(""))
    )
}

fn child_runs(folder: &Folder) -> bool {
    let child: u32 = wait_until("the child's start", DEADLINE, || folder.read("child").trim().parse().ok());
    fs::read_to_string(format!("/proc/{child}/stat")).is_ok_and(|it| !it.contains(") Z "))
}

#[test]
fn a_background_process_of_a_password_command_is_neither_awaited_nor_killed() {
    let (folder, world) = (Folder::new(), World::new());
    let command = with_child(&folder, "true");
    let url = format!("{}?sslmode=disable", world.database.url);
    ends(0, &["list", "--database-password-command", &command], &database_env(&url));
    assert!(child_runs(&folder));
}

/// These tests wait for real timeouts.
mod slow {
    use super::*;

    #[test]
    fn a_hanging_password_command_is_killed_with_its_children() {
        let (folder, database) = (Folder::new(), no_database());
        let command = with_child(&folder, "wait");
        let environment = [("DATABASE_URL", database.as_str()), ("DATABASE_PASSWORD_COMMAND", &command)];
        let told = ends(69, &["list", "--open-timeout", "4s"], &environment).stderr;
        assert!(told.contains("did not end within open_timeout"), "{told}");
        wait_until("the child's end", DEADLINE, || (!child_runs(&folder)).then_some(()));

        folder.write("child", "");
        let waiting = Proc::spawn(OUTBOXD, &["list", "--open-timeout", "5m"], &environment);
        assert!(child_runs(&folder));
        waiting.kill();
        wait_until("the child's end after ours", DEADLINE, || (!child_runs(&folder)).then_some(()));
    }
}

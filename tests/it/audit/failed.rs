//! A failed `audit --json` prints its error as JSON, and a replay that reads this output sends nothing.

use std::fs;
use std::net::TcpListener;

use serde_json::Value;

use super::shop::{AUDIT, REPLAY, Shop};
use crate::harness::wait_until;
use crate::world::{DEADLINE, shell_word, temp_path};

/// Expects the command to print a JSON error with these words, and a replay to reject that output.
fn assert_refused(shop: &Shop, line: &str, code: i32, words: &str) {
    let output = shop.run(code, line);
    let document: Value =
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"));
    assert!(document["error"].as_str().is_some_and(|it| it.contains(words)), "{line}: {document}");
    assert_eq!((&document["exit_code"], &document["events"]), (&code.into(), &Value::Null), "{line}");
    assert!(output.stderr.contains(words), "{line}: {output:?}");
    assert!(!output.stdout.contains("hunter2"), "{line}: {document}");
    shop.says(64, &format!("{line} | {REPLAY} --ids -"), &["a command that failed", "nothing was sent"]);
    assert_eq!(shop.take().len(), 0, "{line}");
}

#[test]
fn replay_rejects_the_output_of_an_audit_with_invalid_arguments() {
    let shop = Shop::with(3);
    for (line, words) in [
        ("outboxd audit --after 1 --json", "--consumer"),
        ("outboxd audit --consumer $UNSET --json", "--consumer needs a value"),
        ("outboxd audit --consumer billing --since soon --json", "--since"),
        ("outboxd audit --consumer billing --jsno", "--jsno"),
        ("outboxd audit --consumer billing --json postgres://u:hunter2@127.0.0.1", "(hidden)"),
        ("outboxd -v audti --consumer billing --json", "audti"),
        ("outboxd list --json --limit x", "--limit"),
    ] {
        assert_refused(&shop, line, 64, words);
    }
}

#[test]
fn replay_rejects_the_output_of_an_audit_with_invalid_settings_or_no_database() {
    let shop = Shop::with(3);
    let folder = tempfile::tempdir().unwrap();
    let down = format!("DATABASE_URL='host={} password=hunter2'", folder.path().display());
    for (line, code, words) in [
        ("outboxd audit --consumer biling --json".into(), 78, "nothing says which events"),
        ("outboxd audit --consumer biling --type t --json".into(), 78, "has no row of consumer"),
        (format!("{AUDIT} --json --open-timeout soon"), 78, "--open-timeout"),
        (format!("INBOX_URL=hunter2 {AUDIT} --json"), 78, "INBOX_URL"),
        (format!("{down} {AUDIT} --json"), 69, "connecting to database"),
        ("outboxd list --json --table none".into(), 78, "none"),
    ] {
        assert_refused(&shop, &line, code, words);
    }
}

#[test]
fn replay_sends_nothing_from_an_audit_that_failed_after_printing_some_events() {
    let mut shop = Shop::with(6000);
    shop.handled("id = 1");
    let folder = tempfile::tempdir().unwrap();
    let (saved, gate) = (folder.path().join("saved"), folder.path().join("gate"));
    // The audit's first page fills the pipe, so it reads the next one only after the gate is opened.
    let reader = r#"{ read -rN 100 start; printf %s "$start"; echo begun >&2; cat gate -; } > saved"#;
    let line = format!(
        "cd {}; mkfifo gate; set -o pipefail; {AUDIT} --json | {reader}",
        shell_word(folder.path().to_str().unwrap())
    );
    let mut audit = shop.start(&line);
    audit.wait_for_line("begun", DEADLINE);
    shop.sql("alter table event_outbox rename to moved");
    fs::write(gate, "").unwrap();
    assert_eq!(audit.wait(DEADLINE).code, Some(78));
    shop.sql("alter table moved rename to event_outbox");

    let text = fs::read_to_string(&saved).unwrap();
    let document: Value = serde_json::from_str(&text).unwrap();
    assert!(text.contains(r#""event_id":"e2""#));
    assert!(document["error"].is_string() && document["events"].is_null(), "{document}");
    shop.says(64, &format!("{REPLAY} --ids {}", saved.display()), &["a command that failed"]);
    assert_eq!(shop.take().len(), 0);
}

#[test]
fn a_replay_refuses_the_output_of_an_audit_that_was_killed() {
    let shop = Shop::with(3);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let (address, saved) = (silent.local_addr().unwrap(), temp_path());
    let line = format!("DATABASE_URL=postgres://app@{address}/app exec {AUDIT} --json > {}", saved.display());
    let audit = shop.start(&line);
    let _connection = wait_until("the audit connects", DEADLINE, || silent.accept().ok());
    drop(audit);
    shop.says(64, &format!("cat {} | {REPLAY}", saved.display()), &["standard input is not read"]);
    assert_eq!(shop.take().len(), 0);
}

//! The metrics file for the node exporter's textfile collector. `once` writes it at its end, and `run` periodically.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use super::{promtool, samples};
use crate::harness::{free_port, wait_until};
use crate::world::{DEADLINE, World};

/// A temporary folder.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Folder {
        Folder(tempfile::tempdir().unwrap())
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("outboxd.prom")
    }

    /// Returns the names of the files in the folder.
    fn entries(&self) -> Vec<String> {
        fs::read_dir(&self.0).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap()).collect()
    }
}

fn read(path: &Path) -> BTreeMap<String, f64> {
    let text = fs::read_to_string(path).unwrap();
    assert_eq!(promtool(&["check", "metrics"], &text), "");
    samples(&text)
}

#[test]
fn an_unwritable_metrics_file_is_logged_and_does_not_fail_the_run() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    let output = world.once(&["--metrics-file", "/nonexistent/outboxd.prom"], 0);
    assert_eq!(output.stdout, "claimed 1: published 1\n", "{output:?}");
    assert!(
        output.stderr.contains("writing metrics_file /nonexistent/outboxd.prom failed: No such file"),
        "{output:?}"
    );
}

#[test]
fn a_reader_never_sees_a_partly_written_metrics_file() {
    let world = World::new();
    let folder = Folder::new();
    let (path, file) = (folder.file(), folder.file().to_str().unwrap().to_owned());
    world.once(&["--metrics-file", &file], 0);
    let whole = |text: &str| text.ends_with('\n') && text.contains("\noutboxd_backlog_timestamp_seconds ");
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut reads = 0;
            while !over.load(Ordering::Relaxed) {
                let text = fs::read_to_string(&path).unwrap();
                assert!(whole(&text), "{text}");
                reads += 1;
            }
            reads
        });
        for _ in 0..5 {
            world.once(&["--metrics-file", &file], 0);
        }
        over.store(true, Ordering::Relaxed);
        assert!(reader.join().unwrap() > 10);
    });
    assert_eq!(folder.entries(), ["outboxd.prom"]);
}

/// These tests need `promtool`. A running relay also writes the file only every 15 s.
mod slow {
    use super::*;

    #[test]
    fn a_running_relay_writes_the_metrics_file_without_process_metrics() {
        let mut world = World::new();
        let (queue, folder) = (world.queue(), Folder::new());
        world.insert(&queue, "{}");
        let path = folder.file();
        let _relay = world.start(&["--interval", "200ms", "--metrics-file", path.to_str().unwrap()]);
        wait_until("the file says that it is published", DEADLINE, || {
            let text = fs::read_to_string(&path).ok()?;
            (samples(&text).get("outboxd_events_published_total") == Some(&1.0)).then_some(())
        });
        assert!(read(&path).contains_key("outboxd_confirm_duration_seconds_count"));
        // Process metrics would clash with those of the node exporter.
        assert!(!fs::read_to_string(&path).unwrap().contains("process_"));
    }

    #[test]
    fn once_writes_its_results_and_the_backlog_to_the_metrics_file() {
        let mut world = World::new();
        let (queue, folder) = (world.queue(), Folder::new());
        world.insert_many(&queue, 3);
        world.insert("nobody.asks", "{}");
        world.insert_with("x", "{}", "status, fail_count", "'DEAD', 3");
        let path = folder.file();
        world.once(&["--metrics-file", path.to_str().unwrap()], 75);
        let found = read(&path);
        for (name, expected) in [
            ("outboxd_last_run_success", 1.0),
            ("outboxd_last_run_exit_code", 75.0),
            ("outboxd_last_run_events{outcome=\"claimed\"}", 4.0),
            ("outboxd_last_run_events{outcome=\"published\"}", 3.0),
            ("outboxd_last_run_events{outcome=\"failed\"}", 1.0),
            ("outboxd_last_run_events{outcome=\"dead\"}", 0.0),
            ("outboxd_events{status=\"dead\"}", 1.0),
            ("outboxd_events{status=\"failed\"}", 1.0),
            ("outboxd_backlog_events{state=\"backing_off\"}", 1.0),
        ] {
            assert_eq!(found.get(name), Some(&expected), "{name}: {found:?}");
        }
        assert!(!found.keys().any(|name| name.contains("_total")), "a run's counters start over: {found:?}");
        let ended = found["outboxd_last_run_timestamp_seconds"];
        assert_eq!(found["outboxd_last_success_timestamp_seconds"], ended);
        assert!(found["outboxd_last_run_duration_seconds"] > 0.0);
        assert_eq!(folder.entries(), ["outboxd.prom"]);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644);
    }

    #[test]
    fn a_failed_run_of_once_keeps_the_last_success_time_in_the_metrics_file() {
        let world = World::new();
        let folder = Folder::new();
        let (path, file) = (folder.file(), folder.file().to_str().unwrap().to_owned());
        let broken = format!("postgres://app@127.0.0.1:{}/app", free_port());
        world.once(&["--metrics-file", &file, "--database-url", &broken], 69);
        let never = read(&path);
        assert_eq!((never["outboxd_last_run_success"], never["outboxd_last_run_exit_code"]), (0.0, 69.0));
        assert!(!never.contains_key("outboxd_last_success_timestamp_seconds"), "{never:?}");

        world.once(&["--metrics-file", &file], 0);
        let success = read(&path)["outboxd_last_success_timestamp_seconds"];
        for more in
            [["--database-url", &broken], ["--amqp-url", &format!("amqp://127.0.0.1:{}", free_port())]]
        {
            world.once(&[&["--metrics-file", file.as_str()], &more[..]].concat(), 69);
            let failed = read(&path);
            assert_eq!(failed["outboxd_last_run_success"], 0.0);
            assert_eq!(failed["outboxd_last_success_timestamp_seconds"], success);
            // The file still has the table's counts if only the broker is down.
            assert_eq!(failed.contains_key("outboxd_events{status=\"waiting\"}"), more[0] == "--amqp-url");
        }
    }

    #[test]
    fn a_run_of_once_with_an_unusable_source_is_no_success_in_the_metrics_file() {
        let (world, folder) = (World::new(), Folder::new());
        world.configure(
            "[[source]]\ntable = 'missing'\npending = 'true'\ndone = 'delete'\norder_by = 'id'\n\
             event_type = 'type'\npayload = 'body'",
        );
        world.once(&["--metrics-file", folder.file().to_str().unwrap()], 78);
        let found = read(&folder.file());
        assert_eq!((found["outboxd_last_run_success"], found["outboxd_last_run_exit_code"]), (0.0, 78.0));
    }
}

#[test]
fn the_metrics_file_replaces_no_link_but_may_be_in_a_linked_folder() {
    let (world, folder) = (World::new(), tempfile::tempdir().unwrap());
    let path = |name| folder.path().join(name);
    let write_to = |name| world.outboxd(&["once", "--metrics-file", path(name).to_str().unwrap()]).stderr;
    fs::write(path("log"), "kept").unwrap();
    for (link, target) in [("to_log", "log"), ("dangling", "missing"), ("to_folder", ".")] {
        std::os::unix::fs::symlink(target, path(link)).unwrap();
        let said = write_to(link);
        assert!(path(link).is_symlink() && said.contains("is a symbolic link"), "{link}: {said}");
    }
    assert_eq!(fs::read_to_string(path("log")).unwrap(), "kept");
    let said = write_to("to_folder/outboxd.prom");
    assert!(path("outboxd.prom").is_file() && !said.contains("metrics_file"), "{said}");
}

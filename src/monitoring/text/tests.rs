//! Tests of the whole metrics text, and of the metrics that docs/monitoring.md names.

use std::time::Instant;

use super::*;
use crate::error::Server;
use crate::outbox::{Backlog, BlockedKeys, Unfinished};
use crate::relay::{Contact, Happening};

fn at(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}

fn figures() -> Figures {
    Figures {
        erased_heads: Default::default(),
        at: at(1_700_000_100),
        looked: Instant::now(),
        unfinished: Unfinished { waiting: 5, failed: 2, dead: 1 },
        backlog: Some(Backlog {
            due: 3,
            young: 1,
            backing_off: 2,
            scheduled: 1,
            held_back: 4,
            oldest_due: Some(Duration::from_millis(90_500)),
            oldest_refused: Some(Duration::from_secs(1500)),
            backoff_end: None,
            more: false,
        }),
        snapshots: Some(vec![crate::outbox::OldSnapshot {
            is_certain: true,
            is_own: true,
            kind: "session".into(),
            name: "4711".into(),
            application: None,
            age: Some(Duration::from_secs(600)),
            transactions: 70_000,
            state: None,
        }]),
        blocked: Some(BlockedKeys { count: 1, more: false, heads: Vec::new() }),
        sources: vec![crate::source::Survey {
            name: "tenant_*.outbox".into(),
            pending: Some(4),
            oldest: Some(Duration::from_secs(7)),
            late: Some(0),
            findings: Vec::new(),
        }],
        alerts: Vec::new(),
    }
}

fn run() -> String {
    let mut numbers = Numbers { interval: Duration::from_millis(500), ..Numbers::new() };
    let tally = Tally { claimed: 7, published: 5, failed: 1, expired: 1, ..Tally::default() };
    let ms = Duration::from_millis;
    for happening in [
        Happening::Contact { server: Server::Broker, contact: Contact::Connected },
        Happening::Contact { server: Server::Broker, contact: Contact::Lost("gone") },
        Happening::Contact { server: Server::Broker, contact: Contact::Connected },
        Happening::Contact { server: Server::Broker, contact: Contact::Blocked("low on memory") },
        Happening::Claimed { events: 7, took: ms(3) },
        Happening::Answered { took: ms(1) },
        Happening::Answered { took: ms(400) },
        Happening::Completed { events: 7, took: ms(450) },
        Happening::Settled { tally: &tally, took: ms(2) },
        Happening::Ticked { tally: &tally, took: ms(500), trouble: None },
        Happening::Contact { server: Server::Database, contact: Contact::Connected },
        Happening::SilentDestinations(&[("orders".into(), "order.*".into())]),
        Happening::Woken,
        Happening::Alive,
    ] {
        numbers.record(happening);
    }
    (numbers.started, numbers.last_success) = (at(1_700_000_000), Some(at(1_700_000_090)));
    numbers.figures = Some(figures());
    let process = [
        ("process_cpu_seconds_total", Some(1.25)),
        ("process_resident_memory_bytes", Some(1_048_576.0)),
        ("process_virtual_memory_bytes", Some(2_097_152.0)),
        ("process_open_fds", Some(12.0)),
        ("process_max_fds", Some(1024.0)),
        ("process_threads", Some(9.0)),
        ("process_start_time_seconds", Some(1_700_000_000.0)),
    ];
    of_run(&numbers, &process)
}

fn once() -> String {
    let run = LastRun {
        silent: vec![("orders".into(), "order.*".into())],
        ended: at(1_700_000_200),
        took: Duration::from_millis(1500),
        tally: Tally { claimed: 2, published: 1, dead: 1, ..Tally::default() },
        succeeded: true,
        exit_code: 75,
        figures: Some(figures()),
    };
    of_once(&run, Some(1_700_000_200.0))
}

/// After an intended change, run this test with `OUTBOXD_WRITE_GOLDEN=1` to rewrite the golden files.
#[test]
fn the_metrics_text_matches_the_golden_files() {
    for (file, text) in [("run.golden", run()), ("once.golden", once())] {
        assert!(!text.contains("untyped"), "a metric is not in metrics.txt: {text}");
        let text =
            text.replace(concat!("version=\"", env!("CARGO_PKG_VERSION"), "\""), "version=\"VERSION\"");
        let path = format!("{}/src/monitoring/text/{file}", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("OUTBOXD_WRITE_GOLDEN").is_some() {
            std::fs::write(&path, &text).unwrap();
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text, "{file}");
    }
}

#[test]
fn the_consumers_name_is_escaped_in_the_metrics_of_an_audit() {
    let text = of_audit(&[("a\"b\\c\nd", None)]);
    assert!(text.contains(r#"outboxd_audit_success{consumer="a\"b\\c\nd"} 0"#), "{text}");
}

#[test]
fn a_metric_with_an_unknown_or_stale_value_has_no_sample() {
    let mut numbers = Numbers::new();
    let text = |numbers: &Numbers| of_run(numbers, &super::super::process::read(numbers.started));
    let families = |text: &str| text.lines().filter(|line| line.starts_with("# TYPE")).count();
    assert_eq!(families(&text(&numbers)), families(&run()));
    assert!(!text(&numbers).contains("\noutboxd_oldest_due_age_seconds "));
    assert!(!text(&numbers).contains("\noutboxd_last_success_timestamp_seconds "));
    assert!(text(&numbers).contains("\noutboxd_up{server=\"broker\"} 0\n"));
    numbers.figures = Some(Figures { backlog: None, ..figures() });
    assert!(text(&numbers).contains("\noutboxd_events{status=\"dead\"} 1\n"));
    assert!(!text(&numbers).contains("\noutboxd_backlog_events{"));
    let long_ago = Instant::now().checked_sub(Duration::from_secs(601)).unwrap();
    numbers.figures = Some(Figures { looked: long_ago, ..figures() });
    assert!(!text(&numbers).contains("\noutboxd_events{"));
    assert!(!text(&numbers).contains("\noutboxd_source_pending_rows{"));
}

#[test]
fn quotes_backslashes_and_newlines_in_label_values_are_escaped() {
    let mut out = Text::default();
    out.line("outboxd_events", "", &[("status", "a\"b\\c\nd")], 1.5);
    assert_eq!(out.0, "outboxd_events{status=\"a\\\"b\\\\c\\nd\"} 1.5\n");
}

#[test]
fn every_metric_that_the_manual_names_exists() {
    let read = |page| std::fs::read_to_string(format!("{}/docs/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let manual = read("monitoring.md") + &read("performance.md");
    let names = Vec::from_iter(manual.split('`').filter(|word| word.starts_with("outboxd_")));
    assert!(!names.is_empty(), "{names:?}");
    for name in names {
        assert!(run().contains(&format!("# HELP {name} ")), "{name}");
    }
}

#[test]
fn a_database_that_answers_is_not_up_while_its_table_is_unusable() {
    let mut numbers = Numbers::new();
    numbers.database.state = ServerState::Usable;
    for (is_error, up) in [(false, 1), (true, 0)] {
        numbers.findings.insert("table", vec![Finding::warning("table", "flaw", "fix").fatal_if(is_error)]);
        assert!(of_run(&numbers, &[]).contains(&format!("\noutboxd_up{{server=\"database\"}} {up}\n")));
    }
}

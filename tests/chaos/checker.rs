//! Runs the unit tests of the chaos run's checker, which must report violations and accept correct runs.

#![allow(
    dead_code,
    unreachable_pub,
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod check;
mod defects;
mod ledger;
mod setting;

#[test]
fn the_patch_of_each_known_defect_still_applies_to_the_source() {
    assert!(!defects::patched().is_empty());
}

#[test]
fn the_ledger_reads_back_the_entries_that_were_appended() {
    use ledger::{End, Entry, Fault, Ledger, Life, Outcome};
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("ledger");
    let ledger = Ledger::create(&path);
    let entries = vec![
        Entry::Ended { tx: 1, outcome: Outcome::Unknown, at: 5 },
        Entry::Fault(Fault { kind: "BrokerKill".into(), relay: Some(1), start: 1, healed: 2 }),
        Entry::Life(Life {
            relay: 0,
            pid: 1,
            from: 1,
            to: 2,
            end: End::Asked { took_ms: 1, code: Some(0) },
            log_lines: 1,
            log_bytes: 2,
        }),
    ];
    ledger.append(&entries[..1]);
    ledger.append(&entries[1..]);
    let read = ledger.read();
    assert_eq!(read, entries);
}

//! Large headers and payloads, for which the manual's 256 MiB must be enough.

use outboxd::testing::claims::{Claimer, Scope, claim};

use crate::harness::Proc;
use crate::world::{OUTBOXD, World};

const LINES: &str = "(select jsonb_agg(jsonb_build_object('id', n)) from generate_series(1, 950) as n)";

/// Returns how many of 300 events with these `headers` one claim takes.
fn claimed(headers: &str) -> usize {
    let mut world = World::new();
    world.insert_many("t", 300);
    world.sql(&format!("update event_outbox set headers = {headers}"));
    claim(&mut Claimer::with(&world.settings()), &Scope::After(0)).unwrap().ids.len()
}

#[test]
fn a_claim_takes_few_events_whose_headers_have_many_values_and_many_whose_headers_are_only_long() {
    let flat = |count, length| {
        format!(
            "(select jsonb_object_agg('h' || n, repeat('v', {length})) from generate_series(1, {count}) as n)"
        )
    };
    let as_text = |part, count| format!("jsonb_build_object('text', repeat('{part}', {count}))");
    for (what, headers, expected) in [
        ("nested objects", format!("jsonb_build_object('lines', {LINES})"), 1..=12),
        ("2,000 values", flat(2_000, 1), 1..=12),
        ("2 kB of plain headers", flat(40, 40), 300..=300),
        ("the objects as one text", format!("jsonb_build_object('lines', {LINES}::text)"), 300..=300),
        ("a text with many brackets and few commas", as_text("{[]},", 100), 300..=300),
    ] {
        let events = claimed(&headers);
        assert!(expected.contains(&events), "{what}: {events} events");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_backlog_of_the_largest_payloads_leaves_an_eighth_of_the_memory_unused() {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, 16);
        world.sql("update event_outbox set payload = repeat('x', 16 * 1024 * 1024)");
        let environment = [&world.env()[..], &[("MALLOC_ARENA_MAX", "2")]].concat();
        let relay = Proc::spawn(OUTBOXD, &["run"], &environment);
        world.wait_for_published_by(&relay, 16);

        let status = std::fs::read_to_string(format!("/proc/{}/status", relay.id())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        let peak_mib = peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024;
        assert!(peak_mib < 224, "{peak_mib} MiB");
    }
}

//! The statistics of a run.

use std::collections::BTreeMap;
use std::fmt;

use crate::ledger::{End, Failover, Outcome};
use crate::setting::{BY_SOURCE, RACING_TYPES, RELAYS, Table};

use super::copies::{bound, copies};
use super::delivery::is_kept;
use super::order::compared;
use super::processes::memory;
use super::{Change, Facts, Violations, backlog, healthy, mute, recovery, waits};

/// Returns how many of the possible `kinds` of faults a run must inject. A run with fewer proves too little.
pub fn kinds_least(kinds: usize) -> usize {
    (kinds / 4).max(1)
}

#[derive(Debug, Default, PartialEq)]
pub struct Report {
    pub attempted: usize,
    pub committed: usize,
    pub rolled_back: usize,
    /// The events whose writer never learned whether its transaction committed.
    pub unknown: usize,
    pub received: usize,
    pub lost: usize,
    pub unexpected: usize,
    pub duplicated: u64,
    pub bound: u64,
    pub redelivered: usize,
    pub compared: usize,
    pub reordered: usize,
    /// Events received from writers that appended before they changed their rows, for each of `RACING_TYPES`.
    pub racing: [usize; 3],
    /// The events of those writers to which the trigger gave a new row id.
    pub new_ids: usize,
    pub replayed: usize,
    /// Events received from the source.
    pub moved: usize,
    pub stuck: usize,
    /// Events that the audits named as missing.
    pub unhandled: usize,
    pub published: usize,
    /// The published events that the relay deleted at once. This is `None` unless the table is `Table::Deleting`.
    pub deleted: Option<usize>,
    /// The events that are PUBLISHED but were never received: their route accepts unroutable events, or their queue was
    /// deleted.
    pub nobodys: usize,
    pub ends: BTreeMap<&'static str, usize>,
    /// The recovery time in milliseconds after each fault, by kind. `None` means that nothing was published afterwards.
    pub faults: BTreeMap<String, Vec<Option<u64>>>,
    /// The longest time from SIGTERM to a relay's end, in milliseconds.
    pub longest_end_ms: u64,
    /// The longest wait of a writer beside a migration, in milliseconds.
    pub longest_wait_ms: u64,
    /// The longest time from the end of a fault until its backlog was gone or another fault struck, in milliseconds.
    pub longest_backlog_ms: u64,
    /// The waits of healthy events during each silence of a queue.
    pub silences: Vec<healthy::Waits>,
    /// The longest time until a relay published again after its node fell mute, in milliseconds.
    pub longest_mute_ms: Option<u64>,
    /// Of each relay: its memory before the first fault, and at rest after the last one, in KiB.
    pub memory: Vec<(u64, u64)>,
    pub failovers: Vec<Failover>,
}

impl Report {
    pub fn of(facts: &Facts, violations: &Violations) -> Report {
        let count = |invariant: &str| violations.0.get(invariant).map_or(0, |(count, _)| *count);
        let received = || facts.events.values().filter(|event| !event.receipts.is_empty());
        let is_deletion = |it: &&Change| {
            it.operation == "DELETE" && matches!(it.old_status.as_deref(), Some("WAITING" | "FAILED"))
        };
        let deletions = facts.events.values().flat_map(|event| &event.changes).filter(is_deletion);
        let mut report = Report {
            deleted: (facts.table == Table::Deleting).then(|| deletions.count()),
            racing: RACING_TYPES.map(|way| received().filter(|it| it.attempt.event_type == way).count()),
            new_ids: received()
                .filter(|it| RACING_TYPES.contains(&it.attempt.event_type.as_str()) && it.has_new_id())
                .count(),
            replayed: facts.replayed.len(),
            moved: received().filter(|it| it.attempt.event_type == BY_SOURCE).count(),
            bound: bound(&facts.faults),
            compared: compared(facts),
            longest_wait_ms: waits::beside_migrations(facts).map(|(from, to)| to - from).max().unwrap_or(0),
            longest_backlog_ms: facts.faults.iter().map(|it| backlog::lasted(facts, it)).max().unwrap_or(0),
            silences: facts.silences.iter().map(|it| healthy::waits(facts, it)).collect(),
            longest_mute_ms: mute::recoveries(facts).filter_map(|(_, took)| took).max(),
            unhandled: facts.audits.iter().map(|audit| audit.missing.len()).sum(),
            failovers: facts.failovers.clone(),
            memory: (0..RELAYS).filter_map(|relay| memory(relay, facts)).collect(),
            ..Report::default()
        };
        for event in facts.events.values() {
            report.attempted += 1;
            report.committed += usize::from(event.committed());
            report.rolled_back += usize::from(!event.committed());
            report.unknown += usize::from(event.outcome == Outcome::Unknown);
            report.received += usize::from(!event.receipts.is_empty());
            report.redelivered += event.receipts.iter().filter(|(_, it)| it.redelivered).count();
            report.lost += usize::from(event.committed() && is_kept(event) && event.receipts.is_empty());
            report.duplicated += copies(event);
            let (was_published, was_received) = (event.was("PUBLISHED"), !event.receipts.is_empty());
            report.published += usize::from(was_published);
            report.nobodys += usize::from(was_published && !was_received);
        }
        (report.unexpected, report.reordered, report.stuck) = (count("I2"), count("I6"), count("I4"));
        for life in &facts.lives {
            let end = match life.end {
                End::Killed => "killed",
                End::Asked { took_ms, .. } => {
                    report.longest_end_ms = report.longest_end_ms.max(took_ms);
                    "asked to end"
                }
                End::Stuck { .. } => "stuck",
                End::Unasked { .. } => "ended by themselves",
                End::Done { .. } => "commands",
            };
            *report.ends.entry(end).or_default() += 1;
        }
        let mut arrivals: Vec<u64> =
            facts.events.values().flat_map(|event| event.receipts.iter().map(|(_, it)| it.at)).collect();
        arrivals.sort_unstable();
        for fault in &facts.faults {
            let times = report.faults.entry(fault.kind.clone()).or_default();
            times.push(recovery::took(facts, &arrivals, fault));
        }
        report
    }

    /// Why the run proves too little, if it does.
    pub fn too_little(&self, kinds: usize) -> Option<String> {
        let met = self.faults.len();
        let needed = kinds_least(kinds);
        if met < needed {
            return Some(format!("only {met} kinds of faults were met, {needed} are the least of {kinds}"));
        }
        if self.racing.contains(&0) {
            return Some("nothing was received from one of the ways to append with a key".into());
        }
        if self.new_ids == 0 {
            return Some("the trigger gave no event a new id".into());
        }
        if self.replayed == 0 && self.deleted.is_none() {
            return Some("nothing was replayed".into());
        }
        if self.moved == 0 {
            return Some("nothing was received from the source".into());
        }
        if self.deleted.is_some_and(|deleted| deleted < self.published * 9 / 10) {
            return Some("over a tenth of the published events were marked, not deleted".into());
        }
        if self.unhandled == 0 && self.deleted.is_none() {
            return Some("no audit named an event".into());
        }
        if !self.silences.is_empty() && self.silences.iter().all(|it| it.median_afterwards().is_none()) {
            return Some(
                "too few healthy events were written beside a silent queue and no other fault".into(),
            );
        }
        (self.received == 0 || self.compared == 0)
            .then(|| "nothing was received, or nothing of it had an order to compare".into())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: usize = self.faults.values().map(Vec::len).sum();
        writeln!(f, "attempted    {:>7}", self.attempted)?;
        writeln!(
            f,
            "committed    {:>7}   and of {} attempts the writer never learnt the end",
            self.committed, self.unknown
        )?;
        writeln!(f, "rolled back  {:>7}", self.rolled_back)?;
        writeln!(
            f,
            "published    {:>7}   {} of them to nobody, or into a queue that was deleted; the rest cannot be sent",
            self.published, self.nobodys
        )?;
        if let Some(deleted) = self.deleted {
            writeln!(f, "deleted      {deleted:>7}   by their settle")?;
        }
        writeln!(f, "received     {:>7}", self.received)?;
        writeln!(f, "lost         {:>7}", self.lost)?;
        writeln!(f, "unexpected   {:>7}", self.unexpected)?;
        writeln!(
            f,
            "duplicated   {:>7}   of at most {}; {} more by the broker itself",
            self.duplicated, self.bound, self.redelivered
        )?;
        writeln!(f, "reordered    {:>7}   of {} pairs of one key", self.reordered, self.compared)?;
        let [sql, rust, insert] = self.racing;
        writeln!(
            f,
            "racing       {:>7}   appended first: {sql} by SQL, {rust} by Rust, {insert} by inserts; {} got a new id",
            sql + rust + insert,
            self.new_ids
        )?;
        writeln!(f, "replayed     {:>7}", self.replayed)?;
        writeln!(f, "moved        {:>7}   from the source", self.moved)?;
        writeln!(f, "unhandled    {:>7}   named by `outboxd audit`", self.unhandled)?;
        writeln!(f, "stuck        {:>7}", self.stuck)?;
        writeln!(f, "writers      waited at most {} ms beside a migration", self.longest_wait_ms)?;
        writeln!(f, "backlogs     outlasted their fault by at most {} ms", self.longest_backlog_ms)?;
        for waits in self.silences.iter().filter(|it| it.median_afterwards().is_some()) {
            writeln!(f, "silent queue {waits}")?;
        }
        if let Some(longest) = self.longest_mute_ms {
            writeln!(f, "mute node    relays published again after at most {longest} ms")?;
        }
        let ends: Vec<String> = self.ends.iter().map(|(end, count)| format!("{count} {end}")).collect();
        writeln!(
            f,
            "relays       {}; at most {} ms from SIGTERM to the end",
            ends.join(", "),
            self.longest_end_ms
        )?;
        let mib = |kib: u64| kib as f64 / 1024.0;
        let memory: Vec<String> = self
            .memory
            .iter()
            .map(|(before, after)| format!("{:.1} -> {:.1}", mib(*before), mib(*after)))
            .collect();
        writeln!(f, "memory       MiB before the first fault and after the last: {}", memory.join(", "))?;
        writeln!(
            f,
            "faults       {faults:>7}   and from when both servers were there again to the next message, of the relay struck:"
        )?;
        writeln!(f, "    {:<30} {:>5} {:>8} {:>8}", "", "times", "p50 ms", "max ms")?;
        for (kind, times) in &self.faults {
            let count = times.len();
            let mut times: Vec<u64> = times.iter().flatten().copied().collect();
            times.sort_unstable();
            let shown = |time: Option<&u64>| time.map_or("-".to_owned(), u64::to_string);
            let (p50, max) = (shown(times.get(times.len().saturating_sub(1) / 2)), shown(times.last()));
            writeln!(f, "    {kind:<30} {count:>5} {p50:>8} {max:>8}")?;
        }
        self.failovers.iter().try_for_each(|failover| writeln!(f, "failover     {failover}"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::event;
    use super::*;
    use crate::ledger::{Fate, Fault};

    #[test]
    fn the_report_counts_events_and_faults_and_says_what_a_run_did_not_cover() {
        let mut facts = Facts::default();
        let events = [
            event("a", Fate::Kept).row(1, "k").published().arrived(1).arrived(3),
            event("b", Fate::Kept).row(2, "k").published().arrived(2),
            event("c", Fate::Kept).rolled_back(),
            event("d", Fate::Kept).published(),
        ];
        facts.events.extend(events.map(|event| (event.attempt.event_id.clone(), event)));
        let fault = |kind: &str, start, healed| Fault { kind: kind.into(), relay: None, start, healed };
        facts.faults = vec![
            fault("BrokerKill", 0, 1050),
            fault("BrokerKill", 1100, 1150),
            fault("Once", 0, 9999),
            fault("RelayKill", 0, 1120),
        ];
        let violations = facts.judge();
        let report = Report::of(&facts, &violations);
        assert_eq!(
            (report.attempted, report.committed, report.rolled_back, report.received, report.lost),
            (4, 3, 1, 2, 1)
        );
        assert_eq!((report.duplicated, report.compared), (1, 1));
        assert_eq!(report.faults["BrokerKill"], [Some(50), Some(50)]);
        assert_eq!(report.faults["Once"], [None]);
        assert!(report.too_little(8).is_some_and(|text| text.contains("append with a key")));
        let report = Report { racing: [1; 3], ..report };
        assert!(report.too_little(8).is_some_and(|text| text.contains("new id")));
        let report = Report { new_ids: 1, ..report };
        assert!(report.too_little(8).is_some_and(|text| text.contains("replayed")));
        let report = Report { replayed: 1, ..report };
        assert!(report.too_little(8).is_some_and(|text| text.contains("source")));
        let report = Report { moved: 1, ..report };
        assert!(report.too_little(8).is_some_and(|text| text.contains("audit")));
        let report = Report { unhandled: 1, ..report };
        assert_eq!(report.too_little(8), None);
        let unjudged =
            Report { silences: vec![healthy::Waits::default()], ..Report::of(&facts, &violations) };
        let unjudged = Report { racing: [1; 3], new_ids: 1, replayed: 1, moved: 1, unhandled: 1, ..unjudged };
        assert!(unjudged.too_little(8).is_some_and(|text| text.contains("silent queue")));
        assert!(report.too_little(40).is_some_and(|text| text.contains("only 3 kinds")));
        let shown = report.to_string();
        assert!(shown.contains("lost               1") && shown.contains("BrokerKill"), "{shown}");
    }

    #[test]
    fn a_run_without_faults_or_ordered_events_is_reported_as_insufficient() {
        assert!(Report::default().too_little(1).is_some());
        let report = Report { faults: [("Once".to_owned(), vec![Some(1)])].into(), ..Report::default() };
        assert!(
            Report { racing: [1; 3], new_ids: 1, replayed: 1, moved: 1, unhandled: 1, ..report }
                .too_little(1)
                .is_some()
        );
    }
}

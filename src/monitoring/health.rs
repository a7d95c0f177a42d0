//! Judges from the numbers whether the relay is alive, whether it is ready, and what is wrong. This file does no I/O.

use std::time::{Duration, Instant};

use super::numbers::Numbers;
use crate::config::TableName;
use crate::diagnosis::{alerts, events};
use crate::error::Server;
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::relay::subject;
use crate::shell;

/// A healthy relay may go this long without notifying its observer (a "sign of life"), not counting the time to open
/// sessions. Several database calls in a row may each time out after 20 s.
const SILENCE: Duration = Duration::from_secs(150);

/// A working relay may open this many sessions in a row without giving a sign of life.
const OPENINGS: u32 = 3;

/// At most this many findings are shown for one subject, because each stuck row has its own.
const SHOWN_MAX: usize = 5;

/// Returns the longest time for which slow servers can keep a working relay from giving a sign of life.
pub(crate) fn silence_max(open_timeout: Duration) -> Duration {
    SILENCE + OPENINGS * open_timeout
}

/// Returns why the relay counts as stuck, or `None` if it is alive. A relay is stuck when it has given no sign of life
/// for longer than `silence_max`.
pub(super) fn illness(numbers: &Numbers, silence_max: Duration, now: Instant) -> Option<String> {
    let silence = now.saturating_duration_since(numbers.alive);
    (silence > silence_max).then(|| {
        format!("no sign of life for {} s; the limit is {} s", silence.as_secs(), silence_max.as_secs())
    })
}

/// Returns why the relay is not ready to publish, or `None` if it is ready.
pub(super) fn unreadiness(numbers: &Numbers, table: &TableName) -> Option<String> {
    if let Some(outage) = outages(numbers, table).into_iter().next() {
        return Some(outage.text);
    }
    for about in [subject::TABLE, subject::SOURCES, subject::ROUTES] {
        if let Some(error) = numbers.errors(about).next() {
            return Some(error.to_string());
        }
    }

    // With a backlog the first poll may take a minute, but its first published event shows that it works.
    // A broken source is reported only after the first move, during which the other sources' events are published.
    let knows_sources = !numbers.has_sources || numbers.findings.contains_key(subject::SOURCES);
    let is_working = numbers.settled.published > 0 && knows_sources;
    let is_starting = numbers.last_tick.is_none() && !is_working;
    is_starting.then(|| "the first poll has not ended".into())
}

/// Returns a finding for each unusable server. A failed poll gets its own finding only if no unusable server explains
/// it.
fn outages(numbers: &Numbers, table: &TableName) -> Vec<Finding> {
    let mut all = Vec::new();
    all.extend(numbers.broker.state.finding(Server::Broker, table));
    all.extend(numbers.database.state.finding(Server::Database, table));
    if all.is_empty() {
        if let Some(why) = &numbers.trouble {
            all.push(events::see(format!("the last poll failed: {why}"), "check", table).fatal_if(true));
        }
    }
    all
}

/// Returns all problems of a relay that is alive, in the order in which an operator should look at them.
pub(super) fn findings(numbers: &Numbers, table: &TableName) -> Vec<Finding> {
    let mut all = outages(numbers, table);
    let figures = numbers.figures.as_ref().filter(|figures| !figures.is_stale());
    let alerts = figures.map_or(&[][..], |figures| &figures.alerts);

    for (about, findings) in &numbers.findings {
        // The relay's own findings about the sources are newer than those in the figures.
        let mut findings = match *about {
            subject::SOURCES => alerts::of_source(findings, table),
            _ => findings.clone(),
        };
        findings.retain(|finding| alerts.iter().all(|alert| alert.text != finding.text));
        findings.sort_by_key(|finding| !finding.is_error());
        let more = findings.len().saturating_sub(SHOWN_MAX);
        all.extend(findings.into_iter().take(SHOWN_MAX));
        if more > 0 {
            all.push(events::see(format!("and at least {more} more"), "status", table));
        }
    }
    if let Some(unmarked) = events::unmarked(numbers.unmarked, table) {
        all.push(with_cause(unmarked, numbers.not_marked.as_deref()));
    }

    if let Some(figures) = figures {
        let backlog = figures.backlog.clone().unwrap_or_default();
        for alert in alerts.iter().cloned() {
            all.push(match alert.item {
                // The usual advice asks whether a relay is running.
                alerts::DUE => alert.with_remedy(Remedy::step("see:", shell::outboxd("status", table))),
                alerts::DEAD => with_cause(alert, numbers.dead_cause.as_deref()),
                _ => alert,
            });
        }
        if alerts.iter().all(|alert| alert.item != alerts::REFUSED) {
            all.extend(events::refused(&backlog, table));
        }
        all.extend(figures.blocked.as_ref().and_then(|keys| events::blocked(keys, table)));
    }

    if !numbers.database.is_down() {
        if let Some(why) = &numbers.not_gathered {
            all.push(events::see(format!("a part of the backlog could not be read: {why}"), "status", table));
        }
    }
    all
}

fn with_cause(finding: Finding, cause: Option<&str>) -> Finding {
    match cause {
        Some(cause) => Finding { text: format!("{}: {cause}", finding.text), ..finding },
        None => finding,
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use crate::diagnosis::ServerState;

    use super::*;

    #[test]
    fn a_relay_counts_as_stuck_only_after_silence_max_without_a_sign_of_life() {
        let numbers = Numbers::new();
        let most = silence_max(Duration::from_secs(10));
        assert_eq!(most, Duration::from_secs(180));
        let after = |silence: Duration| illness(&numbers, most, numbers.alive + silence);
        assert_eq!(after(Duration::ZERO), None);
        assert_eq!(after(most), None);
        assert_eq!(
            after(most + Duration::from_secs(1)).as_deref(),
            Some("no sign of life for 181 s; the limit is 180 s")
        );
    }

    #[test]
    fn a_relay_is_ready_only_after_a_successful_poll_and_with_both_servers_usable() {
        let mut numbers = Numbers::new();
        let unreadiness = |it: &Numbers| unreadiness(it, &TableName::parse("t").unwrap());
        assert_eq!(unreadiness(&numbers).as_deref(), Some("the first poll has not ended"));
        numbers.last_tick = Some(SystemTime::now());
        assert_eq!(unreadiness(&numbers), None);
        numbers.trouble = Some("the table is missing".into());
        assert_eq!(unreadiness(&numbers).as_deref(), Some("the last poll failed: the table is missing"));
        numbers.database.state = ServerState::Unusable("no database".into());
        assert_eq!(unreadiness(&numbers).as_deref(), Some("the database is not usable: no database"));
        numbers.broker.state = ServerState::Blocked("low on memory".into());
        assert_eq!(unreadiness(&numbers).as_deref(), Some("the broker blocks publishers (low on memory)"));
    }

    #[test]
    fn a_relay_is_ready_during_its_first_poll_once_it_has_published_an_event() {
        let mut numbers = Numbers::new();
        let table = TableName::parse("t").unwrap();
        numbers.settled.failed = 1;
        assert!(unreadiness(&numbers, &table).is_some());
        numbers.settled.published = 1;
        assert_eq!(unreadiness(&numbers, &table), None);
        numbers.has_sources = true;
        assert!(unreadiness(&numbers, &table).is_some(), "another source may be broken");
        numbers.findings.insert("sources", Vec::new());
        assert_eq!(unreadiness(&numbers, &table), None);
    }

    #[test]
    fn the_alerts_of_stale_figures_are_not_shown() {
        let shown = |age_s| {
            let figures = crate::monitoring::Figures {
                erased_heads: Default::default(),
                at: SystemTime::now(),
                looked: Instant::now().checked_sub(Duration::from_secs(age_s)).unwrap(),
                unfinished: crate::outbox::Unfinished { waiting: 0, failed: 0, dead: 1 },
                backlog: None,
                blocked: None,
                sources: Vec::new(),
                snapshots: None,
                alerts: vec![Finding::warning(alerts::DEAD, "an event is dead", "retry the event")],
            };
            let numbers = Numbers { figures: Some(figures), ..Numbers::new() };
            findings(&numbers, &TableName::parse("t").unwrap()).len()
        };
        assert_eq!([0, 601].map(shown), [1, 0]);
    }

    #[test]
    fn a_failed_read_of_the_backlog_is_shown_unless_the_database_is_down() {
        let mut numbers = Numbers { not_gathered: Some("timeout".into()), ..Numbers::new() };
        let table = TableName::parse("t").unwrap();
        let texts =
            |numbers: &Numbers| Vec::from_iter(findings(numbers, &table).into_iter().map(|it| it.text));
        assert_eq!(texts(&numbers), ["a part of the backlog could not be read: timeout"]);
        numbers.database.state = ServerState::Unusable("no database".into());
        assert_eq!(texts(&numbers), ["the database is not usable: no database"]);
    }
}

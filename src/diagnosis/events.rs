//! Checks the events in the table: whether any need an operator's attention, and whether a relay is sending the due
//! ones.

use std::time::Duration;

use super::alerts::{self, OTHER_CAUSES, RETRY_FAILED, refused_since};
use super::observation::{Depth, Observation};
use super::queues::Queue;
use super::{consumers, database, peers, secrets};
use crate::config::queue::WAIT_MAX;
use crate::config::{Secret, Settings, TableName};
use crate::error::Result;
use crate::error::finding::{Finding, State};
use crate::error::remedy::{Remedy, ShellCommand};
use crate::outbox::inspect::Peers;
use crate::outbox::operate::alert_facts::History;
use crate::outbox::operate::backlog::{has_finished_before, sample_backlog};
use crate::outbox::operate::erase;
use crate::outbox::operate::refusals::Refusals;
use crate::outbox::{Backlog, BlockedKeys, Outbox};
use crate::publisher;
use crate::shell;
use crate::text::{self, at_least, counted};

const ITEM: &str = "events";

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the findings of `check` about the events. They are warnings at most, because none keeps a relay from
/// sending, except that a secret event which is not erased is an error. `could_send` is true if the other checks found
/// nothing that would stop a relay. `peers` must have been compared with the routes of `settings`.
pub(super) fn check(
    outbox: &mut Outbox,
    settings: &Settings,
    peers: &Peers,
    queues: &[Queue],
    could_send: bool,
) -> Vec<Finding> {
    peers::doubt_max_failures(outbox, peers);
    let failed = |error| vec![database::failed(ITEM, &error)];
    let mut seen = Observation { max_wait: Some(WAIT_MAX), ..Observation::default() };
    let of_backlog = of_backlog(outbox, settings, peers, &mut seen, could_send);
    let of_consumers =
        if of_backlog.is_ok() { consumers::findings(&seen.lag, queues, settings) } else { Vec::new() };
    let of_backlog = of_backlog.unwrap_or_else(failed);
    let as_warning = |finding: Finding| match finding.state {
        State::Ok => finding,
        _ => Finding { item: ITEM, state: State::Warning, ..finding },
    };

    let mut findings = Vec::from_iter(of_backlog.into_iter().map(as_warning));
    findings.extend(of_consumers);
    findings.extend(outlived_retention(outbox, settings));
    let late_after = alerts::usually_late_after(settings);
    findings.extend(match erase::unerased(outbox, late_after, History::Long) {
        Ok(unerased) => {
            unerased.map(|unerased| secrets::finding(&unerased, late_after, &settings.database.table))
        }
        Err(error) => Some(database::unchecked(secrets::ITEM, &error)),
    });
    findings
}

fn of_backlog(
    outbox: &mut Outbox,
    settings: &Settings,
    peers: &Peers,
    seen: &mut Observation,
    could_send: bool,
) -> Result<Vec<Finding>> {
    let table = &settings.database.table;
    let backlog = sample_backlog(outbox)?;
    let keys = outbox.blocked_keys()?;
    seen.late_after = alerts::usually_late_after(settings);
    seen.counts = Some(outbox.unfinished()?);
    seen.backlog = Some(backlog.clone());
    // Another part of `check` reports how the relays differ.
    seen.peers.relays = peers.relays.clone();
    seen.complete(outbox, Depth::CHECK)?;

    let mut alerts = alerts::of(seen, settings);
    // The check of the table has reported row security.
    alerts.retain(|alert| alert.item != alerts::ROW_SECURITY);
    let (overdue, mut findings): (Vec<_>, Vec<_>) =
        alerts.into_iter().partition(|alert| alert.item == alerts::DUE);

    if !findings.iter().any(|finding| finding.item == alerts::REFUSED) {
        findings.extend(refused(&backlog, table));
    }
    if let Some(finding) = findings.iter_mut().find(|finding| finding.item == alerts::REFUSED) {
        if let Some(end) = &backlog.backoff_end {
            finding.text += &format!("; the next is due {}", end.first);
        }
    }
    findings.extend(blocked(&keys, table));
    if findings.is_empty() {
        let scope =
            if backlog.more || keys.more { ", but only a part of the backlog was checked" } else { "" };
        findings.push(Finding::ok(ITEM, format!("no event is dead, backing off or blocked{scope}")));
    }
    if could_send {
        findings.extend(overdue.into_iter().next().or_else(|| unattended(&backlog, peers, settings)));
    }
    Ok(findings)
}

/// Returns a warning if finished events are much older than the retention. A purge that runs each night causes none.
/// An error of the query is ignored, because the caller's other queries report its cause.
pub(crate) fn outlived_retention(outbox: &mut Outbox, settings: &Settings) -> Option<Finding> {
    // With a retention of 0s, `once` deletes what it publishes, so the table does not grow.
    if settings.deletes_confirmed() {
        return None;
    }
    let retention = settings.retention?;
    let age = retention.saturating_add(retention.max(2 * DAY));
    if !has_finished_before(outbox, age).unwrap_or(false) {
        return None;
    }

    let text = format!(
        "events that were finished over {} ago are still in the table, although the retention is {}",
        text::in_words(age),
        text::in_words(retention)
    );
    let purge = shell::outboxd("purge", &settings.database.table);
    let remedy =
        Remedy::step("only outboxd run deletes old events; with outboxd once, run this each night:", purge);
    Some(Finding::warning("retention", text, remedy))
}

/// Returns a warning whose remedy is the command `outboxd {arguments}`, which shows the details.
pub(crate) fn see(text: String, arguments: &'static str, table: &TableName) -> Finding {
    Finding::warning(ITEM, text, Remedy::step("see:", shell::outboxd(arguments, table)))
}

pub(crate) fn blocked(keys: &BlockedKeys, table: &TableName) -> Option<Finding> {
    let blocked = counted(keys.count, "key is blocked by its", "keys are blocked by their")?;
    Some(see(format!("{}{blocked} first event", at_least(keys.more)), "status", table))
}

pub(crate) fn unmarked(count: u64, table: &TableName) -> Option<Finding> {
    let events = counted(count, "confirmed event", "confirmed events")?;
    Some(see(format!("{events} cannot be marked as published"), "check", table))
}

/// Returns a warning if events were refused, for however short a time.
pub(crate) fn refused(backlog: &Backlog, table: &TableName) -> Option<Finding> {
    backlog.oldest_refused.map(|age| refused_since(age, backlog.more, table))
}

/// Returns a warning if events wait after a nack. A nack does not say which queue has sent it.
pub(crate) fn full_queue(refusals: &Refusals, amqp_url: &Secret) -> Option<Finding> {
    let events = counted(refusals.nacked, "event", "events")?;
    let text =
        format!("a queue is full or not available: the broker nacked {}{events}", at_least(refusals.more));
    let list = ShellCommand::new("rabbitmqctl list_queues").flag("-p", publisher::vhost(amqp_url.expose()));
    let list = list.words("name messages consumers state");
    let remedy = Remedy::step("a retry helps only once the queue has room, so look at its consumers:", list);
    Some(Finding::warning(ITEM, text, remedy))
}

/// Returns the text to append to a count of events that back off: when the next one is due, and the command that ends
/// the wait. The text is empty if no event backs off.
pub(crate) fn backoff_note(backlog: &Backlog, table: &TableName) -> Remedy {
    let Some(end) = &backlog.backoff_end else { return Remedy::default() };
    let next = format!(", the next is due {}", end.first);
    if !end.has_failed {
        return next.into();
    }
    Remedy::step(format!("{next}: to retry now, run"), shell::outboxd(RETRY_FAILED, table))
}

/// Returns a warning if events have been due for several polls, which suggests that no relay is running. Call it only
/// after both servers were found usable.
pub(crate) fn unattended(backlog: &Backlog, peers: &Peers, settings: &Settings) -> Option<Finding> {
    let text =
        "events have been due for several poll intervals, although the database and the broker are usable";
    let remedy = if peers.has_working_relay() {
        format!("a relay is running, so {OTHER_CAUSES}")
    } else {
        format!("is a relay running? Look at its service or container; if one is, {OTHER_CAUSES}")
    };
    backlog.is_left_lying(settings.interval).then(|| Finding::warning(ITEM, text, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_due_for_several_polls_cause_a_warning_that_no_relay_may_be_running() {
        let warns = |seconds, interval| {
            let backlog =
                Backlog { due: 1, oldest_due: Some(Duration::from_secs(seconds)), ..Backlog::default() };
            unattended(&backlog, &Peers::default(), &Settings { interval, ..Settings::defaults() }).is_some()
        };
        assert_eq!([149, 151].map(|it| warns(it, Duration::from_secs(30))), [false, true]);
        assert_eq!([59, 61].map(|it| warns(it, Duration::from_millis(10))), [false, true]);
    }
}

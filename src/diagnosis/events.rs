//! Checks the events in the table: whether any need an operator's attention, and whether a relay is sending the due
//! ones.

use std::time::Duration;

use crate::config::Settings;
use crate::config::TableName;
use crate::error::Result;
use crate::error::finding::{Finding, State};
use crate::outbox::{Backlog, BacklogSample, BlockedKeys, Outbox, backoff_end, sample_backlog};
use crate::{shell, text};

const ITEM: &str = "events";

/// The arguments of the command that ends the back-off of refused events.
const RETRY_FAILED: &str = "retry --status failed";

/// An event that has been due or refused for longer than this is urgent. `packaging/alerts.yml` has the same limit.
pub(crate) const AGE_MAX: Duration = Duration::from_secs(300);

/// Returns the findings of `check` about the events. None is an error, because none keeps a relay from sending.
/// `could_send` is true if the other checks found nothing that would stop a relay.
pub(super) fn look(settings: &Settings, could_send: bool) -> Vec<Finding> {
    let (mut outbox, table) = (Outbox::with(settings), &settings.database.table);
    let warning = |finding| Finding { state: State::Warning, ..finding };
    let counted = sample_backlog(&mut outbox).and_then(|sample| {
        let backlog = &sample.backlog;
        let mut findings = Vec::from_iter(dead(outbox.unfinished()?.dead, table));
        if let Some(mut finding) = refused(&sample, table) {
            if let Ok(Some(end)) = backoff_end(&mut outbox, backlog) {
                finding.text += &format!("; the next is due {}", end.first);
            }
            findings.push(warning(finding));
        }
        let keys = outbox.blocked_keys()?;
        findings.extend(blocked(&keys, table));
        if findings.is_empty() {
            let scope =
                if sample.more || keys.more { ", but only a part of the backlog was checked" } else { "" };
            findings.push(Finding::ok(ITEM, format!("no event is dead, backing off or blocked{scope}")));
        }
        findings.extend(unattended(backlog, settings).filter(|_| could_send));
        Ok(findings)
    });
    let failed = |error| vec![warning(Finding::of(ITEM, &error))];
    [counted, strays(table, &mut outbox)].into_iter().flat_map(|it| it.unwrap_or_else(failed)).collect()
}

/// Returns a finding that spells out a retention of less than a day, because the user may have meant `6m` as six
/// months.
pub(super) fn short_retention(settings: &Settings) -> Option<Finding> {
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    let age = text::in_words(settings.retention.filter(|it| *it < DAY)?);
    Some(Finding::ok("retention", format!("finished events are deleted after {age}")))
}

/// Returns a warning whose remedy is the command `outboxd {arguments}`, which shows the details.
pub(crate) fn see(text: String, arguments: &str, table: &TableName) -> Finding {
    Finding::warning(ITEM, text, format!("see: {}", shell::outboxd(arguments, table)))
}

fn counted(count: u64, one: &str, many: &str) -> Option<String> {
    (count > 0).then(|| format!("{count} {}", if count == 1 { one } else { many }))
}

/// Returns "at least " for a figure that is a lower bound, and an empty string otherwise.
pub(crate) fn at_least(is_lower_bound: bool) -> &'static str {
    if is_lower_bound { "at least " } else { "" }
}

pub(crate) fn dead(count: u64, table: &TableName) -> Option<Finding> {
    let text = counted(count, "dead event waits", "dead events wait")? + " for a person";
    let [list, retry] = ["list --status dead", "retry --status dead"].map(|it| shell::outboxd(it, table));
    Some(Finding::warning(ITEM, text, format!("see: {list}; fix the cause, then run: {retry}")))
}

pub(crate) fn blocked(keys: &BlockedKeys, table: &TableName) -> Option<Finding> {
    let blocked = counted(keys.count, "key is blocked by its", "keys are blocked by their")?;
    Some(see(format!("{}{blocked} first event", at_least(keys.more)), "status", table))
}

pub(crate) fn unmarked(count: u64, table: &TableName) -> Option<Finding> {
    let events = counted(count, "confirmed event", "confirmed events")?;
    Some(see(format!("{events} cannot be marked as published"), "check", table))
}

/// Returns a finding if events were refused or are backing off. It is the only finding that reveals a full queue,
/// because rejected events back off and so never count as overdue.
pub(crate) fn refused(sample: &BacklogSample, table: &TableName) -> Option<Finding> {
    let (backlog, at_least) = (&sample.backlog, at_least(sample.more));
    let text = match backlog.oldest_refused.map(text::age) {
        Some(age) => {
            format!("events were refused and will be tried again; the oldest is {at_least}{age} old")
        }
        None => format!(
            "{at_least}{}",
            counted(backlog.backing_off, "event is waiting for a retry", "events are waiting for a retry")?
        ),
    };
    let [list, retry] = ["list --status failed", RETRY_FAILED].map(|it| shell::outboxd(it, table));
    let remedy = match backlog.oldest_refused {
        Some(_) => format!("see: {list}; to try them again now, run: {retry}"),
        None => format!("see: {list}"),
    };
    Some(Finding::warning(ITEM, text, remedy).fatal_if(backlog.oldest_refused > Some(AGE_MAX)))
}

/// Returns the text to append to a count of events that back off: when the next one is due, and the command that ends
/// the wait. The text is empty if no event backs off. It is also empty if the query fails, because the note is
/// optional.
pub(crate) fn backoff_note(outbox: &mut Outbox, backlog: &Backlog) -> String {
    let Ok(Some(end)) = backoff_end(outbox, backlog) else { return String::new() };
    let mut note = format!(", the next is due {}", end.first);
    if end.has_failed {
        note += &format!(": to retry now, run {}", shell::outboxd(RETRY_FAILED, outbox.table()));
    }
    note
}

/// Returns an error if an event has been due for longer than `AGE_MAX`. A running relay reports this about its own
/// backlog.
pub(crate) fn overdue(sample: &BacklogSample, table: &TableName) -> Option<Finding> {
    let age = text::age(sample.backlog.oldest_due.filter(|age| *age > AGE_MAX)?);
    let text = format!("the oldest due event has been due for {}{age}", at_least(sample.more));
    Some(see(text, "status", table).fatal_if(true))
}

/// Returns a warning if events have been due for several polls, which suggests that no relay is running. Call it only
/// after both servers were found usable.
pub(crate) fn unattended(backlog: &Backlog, settings: &Settings) -> Option<Finding> {
    let once = shell::outboxd("once", &settings.database.table);
    let text =
        "events have been due for several poll intervals, although the database and the broker are usable";
    let remedy = format!("is a relay running? See systemctl status outboxd, or send them now with {once}");
    backlog.is_left_lying(settings.interval).then(|| Finding::warning(ITEM, text, remedy))
}

fn strays(table: &TableName, outbox: &mut Outbox) -> Result<Vec<Finding>> {
    let strays = outbox.strays()?;
    let warning = |((count, first), what, remedy): ((i64, Option<i64>), &str, &str)| {
        let show = shell::outboxd(&format!("show row:{}", first?), table);
        Some(Finding::warning(ITEM, format!("{what}: {count}"), format!("{remedy}; see: {show}")))
    };
    let kinds = [
        (
            strays.without_status,
            "events that are never sent, because their status is null or unknown",
            "set their status to WAITING if they are to be sent",
        ),
        (
            strays.future,
            "events dated in the future",
            "check the clocks of the application and the database, and the setting time_zone",
        ),
    ];
    Ok(kinds.into_iter().filter_map(warning).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_due_for_several_polls_cause_a_warning_that_no_relay_may_be_running() {
        let asks = |seconds, interval| {
            let backlog =
                Backlog { due: 1, oldest_due: Some(Duration::from_secs(seconds)), ..Backlog::default() };
            unattended(&backlog, &Settings { interval, ..Settings::defaults() }).is_some()
        };
        assert_eq!([149, 151].map(|it| asks(it, Duration::from_secs(30))), [false, true]);
        assert_eq!([59, 61].map(|it| asks(it, Duration::from_millis(10))), [false, true]);
    }
}

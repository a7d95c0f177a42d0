//! Decides what is urgent: the problems with the outbox, its sources and its relays that need a person now. `outboxd
//! alerts`, `status`, `check` and the status page show these findings. This file does no I/O.
//!
//! People switch off an alarm that is often wrong. So a state that passes by itself, such as a first back-off, raises
//! no alert. The findings are errors, and their items are listed in the man page of `outboxd alerts`.
//!
//! To add an alert:
//!
//! 1. Add a field for its facts to `Observation` in `observation.rs`, and read them at the end of `complete`, because
//!    an error leaves the later facts unread. If a relay cannot afford them twice a minute, read them in `read_set_up`.
//!    The status page and `check` skip that step, so give `check` a finding of its own then.
//! 2. Let `of` turn the field into an alert. Each view that reads the facts then shows it.
//! 3. Add the alert's name to `packaging/man/outboxd-alerts.md`, and to `IGNORABLE_ALERTS` in
//!    `src/config/settings/lists.rs`, which lets `alert_ignore` take it out of `outboxd alerts`.
//!    `tests/it/alerts/views.rs` then fails until it raises the alert too.

use std::time::Duration;

use super::observation::Observation;
use super::{Alert, consumers, queues, secrets, split};
use crate::config::queue::WAIT_MAX;
use crate::config::{Settings, TableName};
use crate::error::finding::Finding;
use crate::error::item;
use crate::error::remedy::{Remedy, ShellCommand};
use crate::outbox::operate::alert_facts::{AlertFacts, Strays};
use crate::outbox::operate::backlog::Wait;
use crate::shell;
use crate::source::{Survey, grouped};
use crate::text::{self, at_least, counted};

pub(crate) const DEAD: &str = "dead";
pub(crate) const DUE: &str = "due";
pub(crate) const HELD_BACK: &str = "held_back";
pub(crate) const REFUSED: &str = "refused";
pub(crate) const ROW_SECURITY: &str = "row_security";
const SOURCE_LATE: &str = "source_late";

/// The arguments of the command that ends the back-off of refused events.
pub(super) const RETRY_FAILED: &str = "retry --status failed";

/// The reasons why a running relay may leave an event due.
pub(super) const OTHER_CAUSES: &str = "the cause may be a backlog, a lock on the row, a trigger that \
    rejects the update, or the database's full disk";

/// Returns the time after which a waiting event or a pending row is late.
pub(crate) fn late_after(wait_max: Duration, interval: Duration) -> Duration {
    wait_max.saturating_add(interval.saturating_mul(2))
}

/// Works like [`late_after`], for everything but `outboxd alerts`, whose flag can change the limit.
pub(crate) fn usually_late_after(settings: &Settings) -> Duration {
    late_after(WAIT_MAX, settings.interval)
}

/// Returns all alerts that follow from an observation, with those on its queues and their consumers last.
pub(crate) fn with_queues(seen: &Observation, settings: &Settings) -> Vec<Alert> {
    let of_outbox = of(seen, settings).into_iter().map(|finding| Alert { finding, queue: None });
    let of_queues =
        seen.queues.iter().filter_map(|queue| queues::alert(queue, &seen.lag.without_rows, settings));
    of_outbox.chain(of_queues).chain(consumers::alerts(&seen.lag, &seen.queues, settings)).collect()
}

/// Returns the alerts that follow from an observation, apart from those on its queues and their consumers.
pub(crate) fn of(seen: &Observation, settings: &Settings) -> Vec<Finding> {
    let Observation { events, late_after, .. } = seen;
    let table = &settings.database.table;
    let with_check = |finding: &Finding| pointing_to_check(finding.item, finding.clone(), table);
    let late = |wait: Option<Wait>| wait.filter(|wait| wait.time > *late_after);
    let unerased = seen.unerased.as_ref().map(|unerased| secrets::finding(unerased, *late_after, table));
    let single = [
        seen.is_standby.then(|| with_check(&standby())),
        seen.read_only_scope.as_deref().map(|scope| with_check(&read_only(scope))),
        // No relay with this role would ever send the hidden events.
        events.hidden.clone().map(|finding| pointing_to_check(ROW_SECURITY, finding, table)),
        late(events.due).map(|wait| due(wait, seen.peers.has_working_relay(), table)),
        late(events.refused).map(|wait| refused(wait, table)),
        dead(events, table),
        late(events.held_back).map(|wait| held_back(wait, table)),
        expired(events, settings),
        without_status(events, table),
        future(events, table),
        // The role that watches need not be the relay's, so its own privileges raise no alert.
        unerased.filter(Finding::is_error),
    ];

    let mut alerts = Vec::from_iter(single.into_iter().flatten());
    alerts.extend(seen.of_table.iter().map(with_check));
    for survey in seen.sources.iter().flatten() {
        alerts.extend(of_source(&grouped(&survey.findings), table));
        alerts.extend(of_late_rows(survey, *late_after, table));
    }
    alerts.extend(seen.other_outbox.clone());
    alerts.extend(split::alerts(seen.broker.as_ref(), &seen.peers, *late_after).iter().map(with_check));
    if seen.has_outage || seen.is_standby {
        blame_the_outage(&mut alerts, table);
    }
    alerts
}

/// Returns an alert for each of a source's `findings`, which are its outages and stuck rows.
pub(crate) fn of_source(findings: &[Finding], table: &TableName) -> Vec<Finding> {
    findings.iter().cloned().map(|finding| pointing_to_check(item::SOURCE, finding, table)).collect()
}

/// Returns an alert if rows of a source have been pending for too long.
pub(super) fn of_late_rows(survey: &Survey, late_after: Duration, table: &TableName) -> Option<Finding> {
    if survey.late? == 0 {
        return None;
    }
    let text =
        format!("source {} has rows that have been pending for over {}", survey.name, text::age(late_after));
    let remedy = Remedy::step(
        "only a relay whose configuration has this source moves its rows. If such a relay runs, it is too slow, a \
         transaction has locked a row, or the setting time_zone is wrong; see:",
        shell::outboxd("status", table),
    );
    Some(alert(SOURCE_LATE, text, remedy))
}

fn standby() -> Finding {
    let text = "the database is a standby, so no event can be marked as published";
    Finding::warning("database", text, "connect to the primary")
}

/// Returns the warning that all of a `database` or `server` is read-only by default. `scope` is one of those two words.
pub(super) fn read_only(scope: &str) -> Finding {
    let text = format!(
        "the {scope} is read-only by default (default_transaction_read_only), so a relay sends nothing unless its \
         role overrides that, and the application may be writing its events elsewhere"
    );
    let remedy = "if the database has moved, give the relay and this command its new URL; otherwise reset \
        that parameter";
    Finding::warning("read_only", text, remedy)
}

/// Returns the finding of `check` that names the alerts which are switched off, if there are any.
pub(super) fn switched_off(settings: &Settings) -> Option<Finding> {
    if settings.alert_ignore.is_empty() {
        return None;
    }
    let text = format!("alert_ignore switches off these alerts: {}", settings.alert_ignore.join(", "));
    Some(Finding::ok("alerts", text))
}

/// Replaces the advice of the alerts that suspect the relay.
fn blame_the_outage(alerts: &mut [Finding], table: &TableName) {
    let remedy = Remedy::step(
        "a server is not usable, which also stops a relay with the same settings; see:",
        shell::outboxd("check", table),
    );
    for alert in alerts.iter_mut().filter(|alert| [DUE, SOURCE_LATE].contains(&alert.item)) {
        *alert = alert.clone().with_remedy(remedy.clone());
    }
}

/// Turns a finding of another module into an alert, and adds the command that explains it.
pub(crate) fn pointing_to_check(item: &'static str, finding: Finding, table: &TableName) -> Finding {
    alert(item, finding.text, finding.steps.then_step("see:", shell::outboxd("check", table)))
}

fn alert(item: &'static str, text: String, remedy: Remedy) -> Finding {
    Finding::warning(item, text, remedy).fatal_if(true)
}

fn show(row: i64, table: &TableName) -> ShellCommand {
    shell::outboxd("show", table).value(shell::row(row))
}

fn due(wait: Wait, has_relay: bool, table: &TableName) -> Finding {
    let text = format!("the oldest due event has been due for {}", text::age(wait.time));
    let relay =
        if has_relay { "a relay is running, so" } else { "is a relay running? If not, start one. If so," };
    let remedy = Remedy::step(
        format!("{relay} a route's exchange may be missing; see:"),
        shell::outboxd("check", table),
    )
    .then_step(format!("if no exchange is missing, {OTHER_CAUSES}; see:"), show(wait.row, table));
    alert(DUE, text, remedy)
}

/// This is the only alert that reveals a full queue, because rejected events back off and so are never due for long.
fn refused(wait: Wait, table: &TableName) -> Finding {
    let Finding { text, steps, .. } = refused_since(wait.time, false, table);
    // An event that is never confirmed stays WAITING, so only `show` is sure to explain this alert.
    alert(REFUSED, text, steps.then_step("for the oldest, see:", show(wait.row, table)))
}

/// Returns the warning that events were refused, the oldest of which has this `age`.
pub(super) fn refused_since(age: Duration, is_lower_bound: bool, table: &TableName) -> Finding {
    let age = format!("{}{}", at_least(is_lower_bound), text::age(age));
    let text = format!("events were refused and will be tried again; the oldest is {age} old");
    let list = shell::outboxd("list --status failed", table);
    let retry = shell::outboxd(RETRY_FAILED, table);
    Finding::warning(
        REFUSED,
        text,
        Remedy::step("see:", list).then_step("to try those again now, run:", retry),
    )
}

fn dead(facts: &AlertFacts, table: &TableName) -> Option<Finding> {
    let events = counted(facts.dead, "dead event waits", "dead events wait")?;
    let [list, retry, skip] =
        ["list", "retry", "skip"].map(|command| shell::outboxd(command, table).words("--status dead"));
    let text = format!("{}{events} for a person", at_least(facts.more_dead));
    let see = Remedy::step("see:", list);
    let remedy = if facts.erased >= facts.dead && !facts.more_dead {
        see.then_step("the secret payloads have been erased, so give up all dead events with:", skip)
    } else {
        see.then_step("fix the cause, then run:", retry)
            .then_step("or to give up all dead events, run:", skip)
    };
    Some(alert(DEAD, text, remedy))
}

fn held_back(wait: Wait, table: &TableName) -> Finding {
    let text = format!(
        "an event has been held back for {} by a dead or scheduled event with the same ordering key",
        text::age(wait.time)
    );
    alert(HELD_BACK, text, Remedy::step("for the command that releases the key, see:", show(wait.row, table)))
}

/// An event with a short deadline expires before it is late or DEAD, so no other alert shows what has kept it.
fn expired(facts: &AlertFacts, settings: &Settings) -> Option<Finding> {
    let events = counted(facts.expired, "event has", "events have")?;
    let Settings { interval, max_age, listen, .. } = *settings;
    let is_short_lived =
        facts.expired_within_interval > 0 || max_age.is_some_and(|max_age| max_age <= interval);
    let cause = if facts.expired_after_refusal > 0 {
        "the relay's log says why attempts to send them have failed".into()
    } else if is_short_lived && !listen {
        format!(
            "some lived for less than the {} between two polls, so unless there was an outage, shorten interval",
            text::age(interval)
        )
    } else {
        "an outage has outlasted their deadline or max_age, or the application sets a wrong deadline".into()
    };
    let text = format!("{events} expired unsent within the last hour");
    let remedy = Remedy::step(
        format!("{cause}; if events expire on purpose, add expired to the setting alert_ignore; see:"),
        shell::outboxd("list --status expired --newest", &settings.database.table),
    )
    .then_step(
        "to give these events up, and so end this alert, run:",
        shell::outboxd("skip --status expired --newer-than 1h", &settings.database.table),
    );
    Some(alert("expired", text, remedy))
}

fn without_status(facts: &AlertFacts, table: &TableName) -> Option<Finding> {
    let Strays { count, first } = facts.without_status;
    let first = first?;
    let text = format!("events that are never sent, because their status is null or unknown: {count}");
    let remedy = Remedy::step(
        "set their status to WAITING, or to SKIPPED if they are not to be sent; see:",
        show(first, table),
    );
    Some(alert("unknown_status", text, remedy))
}

fn future(facts: &AlertFacts, table: &TableName) -> Option<Finding> {
    let Strays { count, first } = facts.future;
    let first = first?;
    let remedy = Remedy::step(
        "check the clocks of the application and the database, and the setting time_zone; see:",
        show(first, table),
    );
    Some(alert("future", format!("events dated in the future: {count}"), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(facts: &AlertFacts, settings: &Settings) -> Vec<&'static str> {
        let late_after = usually_late_after(settings);
        let alerts =
            of(&Observation { late_after, events: facts.clone(), ..Observation::default() }, settings);
        alerts.iter().map(|alert| alert.item).collect()
    }

    #[test]
    fn a_wait_raises_an_alert_after_five_minutes_and_two_intervals() {
        for (interval, seconds, is_late) in
            [(30, 360, false), (30, 361, true), (900, 2100, false), (900, 2101, true)]
        {
            let wait = Some(Wait { time: Duration::from_secs(seconds), row: 7 });
            let facts = AlertFacts { due: wait, held_back: wait, refused: wait, ..AlertFacts::default() };
            let settings = Settings { interval: Duration::from_secs(interval), ..Settings::defaults() };
            let expected: &[&str] = if is_late { &[DUE, REFUSED, "held_back"] } else { &[] };
            assert_eq!(items(&facts, &settings), expected, "{seconds} s at an interval of {interval} s");
        }
    }
}

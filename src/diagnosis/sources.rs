//! Reports on the source tables. Each `[[source]]` is reported as one source, even if it covers the tables of many
//! tenants.

use std::collections::BTreeMap;
use std::time::Duration;

use super::alerts;
use crate::config::{Settings, Source};
use crate::error::finding::{Finding, State};
use crate::error::{Kind, Result, item};
use crate::event::{Event, Reason};
use crate::message::Message;
use crate::outbox::Outbox;
use crate::outbox::inspect::EventKind;
use crate::source::{self, Checked, Counting, Survey, grouped};

/// `check` builds the messages of at most this many pending rows.
const ROUTED_MAX: usize = 100;

/// Returns the pending rows, outages and stuck rows of each source. Sources that read the same table are merged,
/// because the table's name is a metric label and must be unique.
pub(crate) fn survey(outbox: &mut Outbox, counting: Counting) -> Result<Vec<Survey>> {
    let mut all = source::survey(outbox, &outbox.config.sources.clone(), counting)?;
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all.dedup_by(|next, first| {
        let is_same_table = next.name == first.name;
        if is_same_table {
            first.merge(next);
        }
        is_same_table
    });
    Ok(all)
}

/// Returns the findings of `check` about the sources' SQL expressions, privileges, indexes and messages. Also counts
/// the first pending rows into `kinds`, so that their routes are checked too.
pub(super) fn check(
    outbox: &mut Outbox,
    settings: &Settings,
    kinds: &mut Vec<EventKind>,
) -> Result<Vec<Finding>> {
    let mut unsendable = BTreeMap::new();
    let late_after = alerts::usually_late_after(settings);
    let counting = Counting::PendingAndLate(late_after);
    let checked = source::check(outbox, &settings.sources, counting, ROUTED_MAX, |table, mut row| {
        let payload = row.take_payload();
        let will_expire = row.event.expires_in == Some(Duration::ZERO) || row.event.over_max_age;
        if let Err(refusal) = Message::of(&row, payload, &settings.routing) {
            // The findings about `kinds` say what an event lacks for its route.
            if refusal.reason() != Some(Reason::Route) && !will_expire {
                *unsendable.entry((table.to_string(), refusal.into_text())).or_insert(0) += 1;
            }
        }

        let Event { event_type, exchange, routing_key, ordering_key, .. } = row.event;
        let keyless = u64::from(ordering_key.is_none());
        let known = kinds.iter_mut().find(|kind| {
            kind.event_type == event_type && kind.exchange == exchange && kind.routing_key == routing_key
        });
        match known {
            Some(kind) => {
                kind.count += 1;
                kind.keyless += keyless;
            }
            None => kinds.push(EventKind { event_type, exchange, routing_key, count: 1, keyless }),
        }
    })?;

    let mut findings = Vec::new();
    for Checked { survey, of_newest_rows } in checked {
        if survey.error().is_none() {
            findings.extend(pending_rows(&survey));
        }
        findings.extend(of_newest_rows);
        findings.extend(grouped(&survey.findings));
        // An alert is only a warning here, because it does not show that the set-up is wrong.
        let late = alerts::of_late_rows(&survey, late_after, &settings.database.table);
        findings.extend(late.map(|alert| Finding { item: item::SOURCE, state: State::Warning, ..alert }));
    }
    for ((table, why), rows) in unsendable {
        let text = format!("source {table}: {rows} of its first pending rows cannot be sent: {why}");
        let error = Finding::error(item::SOURCE, Kind::Configuration, text);
        findings.push(error.with_remedy("fix the rows, the [[source]] or the route, or raise the limit"));
    }
    if settings.max_age.is_some() {
        findings.extend(settings.sources.iter().filter_map(uncounted_wait));
    }
    Ok(findings)
}

/// Returns the finding that gives the number of a source's pending rows, if that is known.
fn pending_rows(survey: &Survey) -> Option<Finding> {
    let pending = survey.pending?;
    let caveat = if survey.late.is_none() {
        "; the age of its rows is not known, so no alert is raised if they are late"
    } else {
        ""
    };
    Some(Finding::ok(item::SOURCE, format!("source {}: {pending} pending{caveat}", survey.name)))
}

/// Returns a warning if the age of a source's events begins only at their move. The remedy proposes no value, because a
/// wrong one would expire reminders as soon as they are due.
fn uncounted_wait(source: &Source) -> Option<Finding> {
    if source.get("created_at").is_some() {
        return None;
    }
    let table = source.table_name()?;
    Some(Finding::warning(
        item::SOURCE,
        format!(
            "source {table} has no created_at, so max_age does not count the time that its rows wait there"
        ),
        "if old rows must expire, set created_at in the [[source]] to the time from which a row may be sent",
    ))
}

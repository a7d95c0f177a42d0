//! Findings about the events: which need an operator, and whether a relay sends those that are due.

use std::time::Duration;

use crate::config::{Claim, Database, TableName};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::problem::{Observed, Problem};
use crate::shell;
use crate::text;

use super::{Finding, State};

const ITEM: &str = "events";

/// With an `interval`, also warns of due events that no relay takes.
pub(super) fn look(database: &Database, claim: &Claim, interval: Option<Duration>) -> Vec<Finding> {
    let mut outbox = Outbox::new(database.clone(), claim.clone());
    let table = &database.table;
    // A failed question does not mean that events are stuck.
    let failed = |error| vec![Finding { state: State::Warning, ..Finding::of(ITEM, &error) }];
    let counted = outbox.backlog().and_then(|backlog| {
        let (dead, blocked_keys) = (outbox.unfinished()?.dead, outbox.blocked_keys()?.count);
        Ok(findings(
            table,
            &Observed { backlog: Some(&backlog), dead, blocked_keys, interval, ..Observed::default() },
        ))
    });
    [counted, strays(table, &mut outbox)].into_iter().flat_map(|it| it.unwrap_or_else(failed)).collect()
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
            "never sent, because their status is null or unknown",
            "set it to WAITING if they are to be sent",
        ),
        (strays.future, "dated in the future", "check the writer's clock, the database's, and time_zone"),
    ];
    Ok(kinds.into_iter().filter_map(warning).collect())
}

fn findings(table: &TableName, observed: &Observed<'_>) -> Vec<Finding> {
    let (mut findings, mut unattended) = (Vec::new(), None);
    for problem in observed.problems() {
        let see =
            |text| Finding::warning(ITEM, text, format!("see: {}", shell::outboxd(problem.command(), table)));
        match problem {
            Problem::Dead(count) => findings.push(see(format!("dead: {count}"))),
            Problem::BackingOff(count) => findings.push(see(format!("failed, and backing off: {count}"))),
            Problem::BlockedKeys(count) => {
                findings.push(see(format!("ordering keys that are blocked: {count}")))
            }
            Problem::Unattended { due, oldest } => {
                let oldest = text::age(oldest);
                let text = format!("due: {due}, the oldest for {oldest}, although both servers are well");
                unattended = Some(Finding::warning(ITEM, text, "does a relay run?"));
            }
            _ => {}
        }
    }
    if findings.is_empty() {
        findings.push(Finding::ok(ITEM, "none is dead, backs off or is blocked"));
    }
    findings.extend(unattended);
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::Backlog;

    #[test]
    fn events_that_wait_for_longer_than_some_beats_want_a_relay() {
        let beat = Duration::from_secs(30);
        let warnings = |seconds, interval| {
            let oldest_due = Some(Duration::from_secs(seconds));
            let backlog = Backlog { due: 1, oldest_due, ..Backlog::default() };
            let table = TableName { schema: None, name: "t".into() };
            findings(&table, &Observed { backlog: Some(&backlog), interval, ..Observed::default() }).len() - 1
        };
        assert_eq!([149, 151].map(|it| warnings(it, Some(beat))), [0, 1]);
        assert_eq!([59, 61].map(|it| warnings(it, Some(beat / 3000))), [0, 1]);
        assert_eq!(warnings(1_000_000, None), 0);
    }
}

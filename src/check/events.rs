//! What became of the events: which of them need a person, and whether anybody sends those that are due.

use std::time::Duration;

use crate::config::{Claim, Database, TableName};
use crate::error::Result;
use crate::outbox::{Backlog, BlockedKeys, Outbox};
use crate::remedy;

use super::{Finding, State};

const ITEM: &str = "events";

/// What the table holds.
struct Held {
    dead: u64,
    backlog: Backlog,
    blocked: BlockedKeys,
}

/// With the `interval`, events that wait for a relay are told of, too.
pub(super) fn look(database: &Database, claim: &Claim, interval: Option<Duration>) -> Vec<Finding> {
    let mut outbox = Outbox::new(database.clone(), claim.clone());
    let table = &database.table;
    // A failed question does not mean that events are stuck.
    let failed = |error| vec![Finding { state: State::Warning, ..Finding::of(ITEM, &error) }];
    let counted = held(&mut outbox).map(|held| told(table, &held, interval));
    [counted, strays(table, &mut outbox)].into_iter().flat_map(|it| it.unwrap_or_else(failed)).collect()
}

fn strays(table: &TableName, outbox: &mut Outbox) -> Result<Vec<Finding>> {
    let strays = outbox.strays()?;
    let warning = |((count, first), what, remedy): ((i64, Option<i64>), &str, &str)| {
        let show = remedy::outboxd(&format!("show row:{}", first?), table);
        Some(Finding::warning(ITEM, format!("{what}: {count}"), format!("{remedy}; see: {show}")))
    };
    let kinds = [
        (strays.without_status, "never sent, because their status is null", "set it to WAITING"),
        (strays.future, "dated in the future", "check the writer's clock, the database's, and time_zone"),
    ];
    Ok(kinds.into_iter().filter_map(warning).collect())
}

fn held(outbox: &mut Outbox) -> Result<Held> {
    Ok(Held { dead: outbox.unfinished()?.dead, backlog: outbox.backlog()?, blocked: outbox.blocked_keys()? })
}

fn told(table: &TableName, held: &Held, interval: Option<Duration>) -> Vec<Finding> {
    let Held { dead, backlog, blocked } = held;
    let mut findings: Vec<_> = [
        (*dead, "dead", "list --status dead"),
        (backlog.backing_off, "failed, and backing off", "list --status failed"),
        (blocked.count, "ordering keys that are blocked", "status"),
    ]
    .into_iter()
    .filter(|(count, ..)| *count > 0)
    .map(|(count, what, command)| {
        let see = format!("see: {}", remedy::outboxd(command, table));
        Finding::warning(ITEM, format!("{what}: {count}"), see)
    })
    .collect();
    if findings.is_empty() {
        findings.push(Finding::ok(ITEM, "none is dead, backs off or is blocked"));
    }
    let is_left = interval.is_some_and(|it| backlog.is_left_lying(it));
    if let Some(oldest) = backlog.oldest_due.filter(|_| is_left) {
        let oldest = humantime::format_duration(Duration::from_secs(oldest.as_secs()));
        let text = format!("due: {}, the oldest for {oldest}, although both servers are well", backlog.due);
        findings.push(Finding::warning(ITEM, text, "does a relay run?"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_that_wait_for_longer_than_some_beats_want_a_relay() {
        let beat = Duration::from_secs(30);
        let warnings = |seconds, interval| {
            let oldest_due = Some(Duration::from_secs(seconds));
            let backlog = Backlog { due: 1, oldest_due, ..Backlog::default() };
            let blocked = BlockedKeys { count: 0, more: false, heads: Vec::new() };
            let table = TableName { schema: None, name: "t".into() };
            told(&table, &Held { dead: 0, backlog, blocked }, interval).len() - 1
        };
        assert_eq!([149, 151].map(|it| warnings(it, Some(beat))), [0, 1]);
        assert_eq!([59, 61].map(|it| warnings(it, Some(beat / 3000))), [0, 1]);
        assert_eq!(warnings(1_000_000, None), 0);
    }
}

//! Checks the ledger and the table's history against outboxd's guarantees. This module reads no file, server or clock.
//!
//! | invariant | what it says | where it is judged |
//! |---|---|---|
//! | I1 | every committed, deliverable event is received | `delivery` |
//! | I2 | no other event is received, and none is altered | `delivery` |
//! | I3 | duplicates are bounded by the faults that may cause them | `copies` |
//! | I4 | after the faults every event reaches its final status, and each relay works | `delivery`, `recovery` |
//! | I5 | a row's status agrees with what happened to its event | `delivery` |
//! | I6 | events of one key arrive in the order of its row's versions, also in a replay, and none passes an unfinished or DEAD one | `order` |
//! | I7 | an outage never counts as an event's failure | `changes` |
//! | I8 | only the relay that holds a claim writes its outcomes, except for confirms | `changes` |
//! | I9 | memory, threads, open files and the log are bounded | `processes` |
//! | I10 | a relay exits when it is asked to, and not otherwise | `processes` |
//! | I11 | no password and no payload is in a log | `processes` |
//! | I12 | a relay reconnects to a server that is down no faster than its back-off allows | `processes` |
//! | I13 | a relay whose node is gone soon publishes through another one | `failover` |
//! | I14 | `outboxd audit` names exactly the events that were published and not handled | `audit` |
//! | I15 | during a migration no writer waits for long | `waits` |
//! | I16 | each row of the source becomes exactly one event | `moves` |
//! | I17 | soon after a fault its backlog is gone | `backlog` |
//! | I18 | beside a queue that confirms nothing, the events of other queues arrive promptly | `healthy` |
//! | I19 | a relay soon leaves a node that confirms nothing | `mute` |

pub mod audit;
pub mod backlog;
pub mod changes;
pub mod copies;
pub mod delivery;
pub mod failover;
pub mod healthy;
pub mod moves;
pub mod mute;
pub mod order;
pub mod processes;
pub mod recovery;
pub mod report;
#[cfg(test)]
mod samples;
pub mod waits;

use std::collections::{BTreeMap, HashMap};

use crate::ledger::{
    Attempt, Audit, Entry, Failover, Fault, Life, Millis, Outcome, Receipt, Sample, Silence,
};
use crate::setting::{STALLING, Table};

/// A change of a row, from the table's history.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct Change {
    pub event_id: String,
    pub id: i64,
    pub at: Millis,
    pub operation: String,
    pub old_status: Option<String>,
    pub new_status: Option<String>,
    pub old_count: i64,
    pub new_count: i64,
    pub last_error: Option<String>,
    pub who: String,
    /// When its transaction committed, by PostgreSQL's own record, in microseconds.
    pub commit_us: i64,
}

/// All the evidence from a run.
#[derive(Debug, Default)]
pub struct Facts {
    pub table: Table,
    pub events: BTreeMap<String, Event>,
    /// The messages that arrived although no writer had written them.
    pub strangers: Vec<Receipt>,
    pub faults: Vec<Fault>,
    pub silences: Vec<Silence>,
    /// When each writer's transaction began, and when it was ready to commit.
    pub waits: Vec<(Millis, Millis)>,
    pub samples: Vec<Sample>,
    pub lives: Vec<Life>,
    pub audits: Vec<Audit>,
    /// The position at which each event first arrived in the replay, by event id.
    pub replayed: HashMap<String, usize>,
    pub failovers: Vec<Failover>,
    /// The sorted times at which each relay marked events PUBLISHED, by relay name.
    pub published: BTreeMap<String, Vec<Millis>>,
    /// The secrets and panics found in the relays' logs.
    pub logs: Logs,
    /// When all faults were over.
    pub healed: Millis,
}

/// What was found in the relays' logs.
#[derive(Debug, Default)]
pub struct Logs {
    /// Each password or payload that was found, with its file.
    pub leaks: Vec<String>,
    /// The log lines that report a panic.
    pub panics: Vec<String>,
}

/// An event, and everything that is known of it.
#[derive(Debug)]
pub struct Event {
    pub attempt: Attempt,
    pub outcome: Outcome,
    /// The changes of the event's row, oldest first. The list is empty if the event was not committed.
    pub changes: Vec<Change>,
    /// The event's messages, each with its position in the order of arrivals.
    pub receipts: Vec<(usize, Receipt)>,
}

impl Facts {
    /// Groups the ledger's entries and the table's history by event.
    pub fn new(entries: Vec<Entry>, history: Vec<Change>, logs: Logs, healed: Millis) -> Facts {
        let mut facts = Facts { logs, healed, ..Facts::default() };
        let mut outcomes = HashMap::new();
        let mut receipts = Vec::new();
        for entry in entries {
            match entry {
                Entry::Attempt(attempt) => {
                    let event = Event {
                        attempt,
                        // If the ledger has no end of the transaction, its writer never learned the outcome.
                        outcome: Outcome::Unknown,
                        changes: Vec::new(),
                        receipts: Vec::new(),
                    };
                    facts.events.insert(event.attempt.event_id.clone(), event);
                }
                Entry::Ended { tx, outcome, .. } => drop(outcomes.insert(tx, outcome)),
                Entry::Waited { from, to } => facts.waits.push((from, to)),
                Entry::Receipt(receipt) => receipts.push(receipt),
                Entry::Fault(fault) => facts.faults.push(fault),
                Entry::Silence(silence) => facts.silences.push(silence),
                Entry::Sample(sample) => facts.samples.push(sample),
                Entry::Life(life) => facts.lives.push(life),
                Entry::Audit(audit) => facts.audits.push(audit),
                Entry::Replayed(event_ids) => {
                    for (place, event_id) in event_ids.into_iter().enumerate() {
                        facts.replayed.entry(event_id).or_insert(place);
                    }
                }
                Entry::Failover(failover) => facts.failovers.push(failover),
            }
        }
        for event in facts.events.values_mut() {
            event.outcome = outcomes.get(&event.attempt.tx).copied().unwrap_or(Outcome::Unknown);
        }
        for change in history {
            if change.new_status.as_deref() == Some("PUBLISHED") && change.operation == "UPDATE" {
                facts.published.entry(change.who.clone()).or_default().push(change.at);
            }
            if let Some(event) = facts.events.get_mut(&change.event_id) {
                event.changes.push(change);
            }
        }
        facts.published.values_mut().for_each(|times| times.sort_unstable());
        for (place, receipt) in receipts.into_iter().enumerate() {
            match facts.events.get_mut(&receipt.event_id) {
                Some(event) => event.receipts.push((place, receipt)),
                None => facts.strangers.push(receipt),
            }
        }
        facts
    }

    /// Checks every invariant.
    pub fn judge(&self) -> Violations {
        let mut violations = Violations::default();
        delivery::judge(self, &mut violations);
        recovery::judge(self, &mut violations);
        copies::judge(self, &mut violations);
        order::judge(self, &mut violations);
        changes::judge(self, &mut violations);
        processes::judge(self, &mut violations);
        failover::judge(self, &mut violations);
        audit::judge(self, &mut violations);
        moves::judge(self, &mut violations);
        waits::judge(self, &mut violations);
        backlog::judge(self, &mut violations);
        healthy::judge(self, &mut violations);
        mute::judge(self, &mut violations);
        violations
    }

    /// Checks the invariants that can be decided in the middle of a run, because nothing later can repair a violation.
    pub fn judge_so_far(&self) -> Violations {
        let mut violations = Violations::default();
        self.events.values().for_each(|event| delivery::told_truly(event, &mut violations));
        order::arrivals(self, &mut violations);
        changes::judge(self, &mut violations);
        processes::connections(self, &mut violations);
        mute::judge(self, &mut violations);
        violations
    }
}

impl Event {
    /// Whether the event's transaction committed, according to the table's history.
    pub fn committed(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Returns the row id that the event had in the end. It determines the event's position in its key.
    pub fn id(&self) -> i64 {
        self.row_ids().next_back().unwrap_or(0)
    }

    /// Whether the trigger gave the event a new row id at its commit.
    pub fn has_new_id(&self) -> bool {
        self.row_ids().any(|id| id != self.id())
    }

    /// Returns the row id at each change. The changes of a source's row have no status, and an id of another table.
    fn row_ids(&self) -> impl DoubleEndedIterator<Item = i64> {
        self.changes.iter().filter(|change| change.new_status.is_some()).map(|change| change.id)
    }

    /// Returns the final status. A purged event keeps the status that it had last.
    pub fn status(&self) -> &str {
        let last = self.changes.iter().rev().find_map(|change| change.new_status.as_deref());
        last.unwrap_or("not there")
    }

    /// Whether the event was written for the stalling queue after `silence` had begun.
    pub fn is_written_into(&self, silence: &Silence) -> bool {
        self.attempt.queue == STALLING && self.attempt.at > silence.from
    }

    /// Whether the event ever had this status.
    pub fn was(&self, status: &str) -> bool {
        self.changes.iter().any(|change| change.new_status.as_deref() == Some(status))
    }
}

/// For each broken invariant, the number of violations and descriptions of the first few.
#[derive(Debug, Default)]
pub struct Violations(pub BTreeMap<&'static str, (usize, Vec<String>)>);

/// The report describes at most this many violations of each invariant.
const STORIES: usize = 5;

impl Violations {
    pub fn add(&mut self, invariant: &'static str, story: String) {
        let (count, stories) = self.0.entry(invariant).or_default();
        *count += 1;
        if *count <= STORIES {
            stories.push(story);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl std::fmt::Display for Violations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (invariant, (count, stories)) in &self.0 {
            writeln!(f, "{invariant} is broken {count} times, such as")?;
            for story in stories {
                writeln!(f, "    {story}")?;
            }
        }
        Ok(())
    }
}

//! Tests the checker with relays that have known defects, each of which it must catch.
//!
//! A defect shows only under certain faults, so each mutant has faults and events that expose it. The checker is the
//! same for all mutants and for the relay without defects.

use std::fs;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::backlog::Cut;
use crate::faults::Kind::{self, BrokerRoad, DatabaseCloses, RelayFreeze};
use crate::faults::Trouble::{Refuse, Reset, Slow, Stall, Swallow, SwallowAnswers};
use crate::run::{self, Plan};
use crate::setting::Table;

/// The faults for one mutant last at most this many seconds.
const SECONDS: u64 = 30;

/// The defect that needs `retention = "0s"`.
const DELETES_UNCONFIRMED: &str = "deletes-unconfirmed";

/// The defect that is in the table, and not in the relay.
pub const NO_ORDER_TRIGGER: &str = "no-order-trigger";

/// The defect that needs a backlog.
const RESENDS_ALONE: &str = "resends-alone";

/// The backlog is cut up to this many times. `RESENDS_ALONE` shows only if a cut meets a full window, and a cut may
/// fall between two claims.
const BACKLOG_CUTS: usize = 8;

/// The defect that needs a timeout on a slow broker.
const BLAMES_SLOW_CONFIRMS: &str = "blames-slow-confirms";

/// A confirm times out up to this many times, because a relay with `BLAMES_SLOW_CONFIRMS` may send in bursts, and so be
/// in time by chance.
const TIMEOUT_CUTS: usize = 3;

/// The defect that needs a node that confirms nothing.
const STAYS_ON_MUTE_NODE: &str = "stays-on-mute-node";

/// The defect that needs a relay that stays away.
const NO_TAKEOVER: &str = "no-takeover";

/// A defect: its name in `defects.rs`, what it is, the invariants of which one at least has to be found broken,
/// the faults that favour it, and how many events in a hundred are made to be refused.
struct Mutant {
    name: &'static str,
    what: &'static str,
    breaks: &'static [&'static str],
    kinds: &'static [Kind],
    poison_percent: u64,
    /// How many faults in a hundred outlast the relay's timeouts.
    long_percent: u64,
}

/// The last entry is the unchanged relay, under the faults of all the others. It must cause no violation.
const MUTANTS: [Mutant; 17] = [
    Mutant {
        name: "nack-is-ack",
        what: "a nack counts as an ack, as the client's ConfirmSmoother has it",
        breaks: &["I5"],
        kinds: &[BrokerRoad(Reset)],
        poison_percent: 20,
        long_percent: 20,
    },
    Mutant {
        name: "returns-ignored",
        what: "an ack counts although the message was returned",
        breaks: &["I5"],
        kinds: &[BrokerRoad(Reset)],
        poison_percent: 20,
        long_percent: 20,
    },
    Mutant {
        name: "settle-before-confirm",
        what: "what is sent is published",
        // I1 breaks only if a fault happens to strike a message on its way. Each refused message breaks I5.
        breaks: &["I1", "I5"],
        kinds: &[BrokerRoad(Reset), BrokerRoad(Swallow), BrokerRoad(Refuse)],
        poison_percent: 6,
        long_percent: 20,
    },
    Mutant {
        name: DELETES_UNCONFIRMED,
        what: "an event is deleted although its confirm never came",
        breaks: &["I1"],
        kinds: &[BrokerRoad(Reset), BrokerRoad(Swallow)],
        poison_percent: 6,
        long_percent: 50,
    },
    Mutant {
        name: "outage-counted",
        what: "a lost connection counts as a refusal",
        breaks: &["I7"],
        kinds: &[BrokerRoad(Reset), BrokerRoad(SwallowAnswers), Kind::BrokerCloses],
        poison_percent: 6,
        long_percent: 20,
    },
    Mutant {
        name: "hold-back-off",
        what: "the events of a key do not wait for each other",
        breaks: &["I6"],
        kinds: &[BrokerRoad(Reset), Kind::ExchangeGone],
        poison_percent: 6,
        long_percent: 20,
    },
    Mutant {
        name: "refusals-without-claim",
        what: "refusals are written after their claim was lost",
        breaks: &["I8"],
        // A slow broker connection keeps the claim's events in flight while its database session ends.
        kinds: &[BrokerRoad(Slow), BrokerRoad(Slow), DatabaseCloses, DatabaseCloses, RelayFreeze],
        poison_percent: 25,
        long_percent: 20,
    },
    Mutant {
        name: "kill-switch-off",
        what: "a connection that is given up is not ended",
        breaks: &["I9"],
        kinds: &[BrokerRoad(Swallow), BrokerRoad(Stall), Kind::BrokerFreeze],
        poison_percent: 6,
        long_percent: 100,
    },
    Mutant {
        name: NO_ORDER_TRIGGER,
        what: "the table lacks the trigger that orders a key's events at the commit",
        breaks: &["I6"],
        kinds: &[BrokerRoad(Reset), BrokerRoad(Slow)],
        poison_percent: 6,
        long_percent: 0,
    },
    Mutant {
        name: "audit-skips-a-row",
        what: "the audit skips the last row of each page",
        breaks: &["I14"],
        kinds: &[Kind::QueueGone],
        poison_percent: 6,
        long_percent: 0,
    },
    Mutant {
        name: "claim-blocks-settle",
        what: "no claim is settled while the next one waits for the database",
        breaks: &["I15"],
        kinds: &[Kind::Migration],
        poison_percent: 6,
        long_percent: 0,
    },
    Mutant {
        name: RESENDS_ALONE,
        what: "the events of a lost connection are sent again one at a time",
        breaks: &["I17"],
        kinds: &[BrokerRoad(Reset)],
        poison_percent: 6,
        long_percent: 0,
    },
    Mutant {
        name: "never-pauses",
        what: "a destination that confirms nothing is neither probed nor paused",
        breaks: &["I18"],
        kinds: &[Kind::QueueSilent],
        poison_percent: 6,
        long_percent: 0,
    },
    Mutant {
        name: BLAMES_SLOW_CONFIRMS,
        what: "a destination is paused because a confirm took longer than a claim waits",
        breaks: &["I17"],
        kinds: &[BrokerRoad(Slow)],
        poison_percent: 6,
        long_percent: 0,
    },
    Mutant {
        name: NO_TAKEOVER,
        what: "a relay forgets the keys that another relay is sending",
        breaks: &["I17"],
        kinds: &[BrokerRoad(Slow)],
        poison_percent: 6,
        long_percent: 0,
    },
    Mutant {
        name: STAYS_ON_MUTE_NODE,
        what: "a connection that confirms nothing at all is kept",
        breaks: &["I19"],
        kinds: &[BrokerRoad(Reset)],
        poison_percent: 6,
        long_percent: 0,
    },
    Mutant {
        name: "none",
        what: "no defect",
        breaks: &[],
        kinds: &[
            Kind::BrokerKill,
            Kind::BrokerCloses,
            Kind::BrokerFreeze,
            Kind::ExchangeGone,
            Kind::QueueSilent,
            Kind::Migration,
            RelayFreeze,
            DatabaseCloses,
            BrokerRoad(Reset),
            BrokerRoad(Refuse),
            BrokerRoad(Swallow),
            BrokerRoad(SwallowAnswers),
            BrokerRoad(Stall),
            BrokerRoad(Slow),
        ],
        poison_percent: 20,
        long_percent: 50,
    },
];

/// Runs each mutant, and fails if a defect is not caught or the unchanged relay causes a violation.
pub fn all(seed: u64) -> ExitCode {
    let chosen = std::env::var("MUTANT").unwrap_or_default();
    let chosen: Vec<&str> = chosen.split_terminator(',').collect();
    let names = MUTANTS.map(|it| it.name);
    assert!(chosen.iter().all(|name| names.contains(name)), "MUTANT must be among {names:?}");
    crate::defects::build();
    let mut wrong = 0;
    for mutant in MUTANTS.iter().filter(|it| chosen.is_empty() || chosen.contains(&it.name)) {
        let began = Instant::now();
        let plan = Plan {
            kinds: mutant.kinds.to_vec(),
            backlog_cuts: match mutant.name {
                RESENDS_ALONE => vec![Cut::Reset; BACKLOG_CUTS],
                // Such a cut drops messages that a relay has in flight, which random faults do only by chance.
                DELETES_UNCONFIRMED => vec![Cut::Timeout],
                BLAMES_SLOW_CONFIRMS => vec![Cut::Timeout; TIMEOUT_CUTS],
                _ if mutant.breaks.is_empty() => vec![Cut::Reset, Cut::Timeout],
                _ => Vec::new(),
            },
            has_mute_node: mutant.name == STAYS_ON_MUTE_NODE || mutant.breaks.is_empty(),
            has_takeover: mutant.name == NO_TAKEOVER || mutant.breaks.is_empty(),
            poison_percent: mutant.poison_percent,
            long_percent: mutant.long_percent,
            table: if mutant.name == DELETES_UNCONFIRMED { Table::Deleting } else { Table::Plain },
            hands: 3,
            pause_ms: (200, 800),
            // A mutant gets a short drain, because the events that its defect lost or blocked will never finish.
            drain: Duration::from_secs(if mutant.breaks.is_empty() { 180 } else { 45 }),
            mutant: Some(mutant.name),
            ends_on: match mutant.breaks {
                // The checks that end a mutant's run early also run on the unchanged relay, which must pass them.
                [] => MUTANTS.iter().flat_map(|it| it.breaks).copied().collect(),
                breaks => breaks.to_vec(),
            },
            ..Plan::all(seed, Duration::from_secs(SECONDS))
        };
        let verdict = run::run(&plan);
        let seconds = began.elapsed().as_secs();
        let found: Vec<&str> = verdict.violations.0.keys().copied().collect();
        let Mutant { name, what, breaks, .. } = mutant;
        let caught = breaks.iter().find(|invariant| found.contains(invariant));
        let verdict_is_right = if breaks.is_empty() { found.is_empty() } else { caught.is_some() };
        let word = match (verdict_is_right, breaks.is_empty()) {
            (true, true) => "clean ",
            (true, false) => "caught",
            (false, true) => "BLAMED",
            (false, false) => "MISSED",
        };
        println!("{word}  {name}: {what}. Broken: {} (a run of {seconds} s)", found.join(", "));
        match caught.and_then(|invariant| verdict.violations.0.get(invariant)) {
            Some((_, stories)) => println!("        {}", stories.first().map_or("", String::as_str)),
            None => print!("{}", verdict.violations),
        }
        if !verdict_is_right {
            wrong += 1;
            println!("        To see it again: make chaos-mutants MUTANT={name} SEED={seed}");
            println!("        The ledger and the relays' logs are in {}", verdict.folder.display());
            continue;
        }
        let _ = fs::remove_dir_all(verdict.folder);
    }
    if wrong == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

//! Explains what an audit has left out or could not decide. All of it goes to standard error, so that the user sees it
//! even if standard output is piped.

use crate::audit;
use crate::cli::operate::no_match;
use crate::cli::operate::report::{events, overtaken_keys};
use crate::cli::print;
use crate::outbox::{Audit, Audited};
use crate::text;

pub(super) fn explain(audit: &Audit, audited: &Audited) {
    warn(audit, audited);
    if audited.checked() + audited.other == 0 && audit.filter.ordering_key.is_some() && audit.after.is_none()
    {
        print::warning(format_args!("no event matches all flags; {}", no_match::EXACT_KEY));
    }
    explain_undecided(audit, audited);
}

/// Prints which events the audit left out, and which of its counts are uncertain.
fn warn(audit: &Audit, audited: &Audited) {
    let Audited { on_their_way, other, .. } = *audited;
    // These events get a message of their own.
    let not_known = audited.not_known - audited.reused - audited.before_start;
    // Without flags, the bindings have left these events out, so they need no note.
    let other = if audit.filter.event_types.is_empty() && audit.routing_keys.is_empty() { 0 } else { other };

    let mut left_out = Vec::new();
    if on_their_way > 0 {
        let grace = if audit.waits_as_queues_say {
            "max_wait".into()
        } else {
            humantime::format_duration(audit.grace).to_string()
        };
        left_out.push(format!(
            "{on_their_way} possibly still on their way, because they were published within the last \
             {grace} (see --grace)"
        ));
    }
    if not_known > 0 {
        left_out.push(format!(
            "{not_known} that cannot be judged, because they were due before the inbox's beginning or its cutoff, or \
             before the consumer's first event (see --since)"
        ));
    }
    if other > 0 {
        left_out.push(format!("{other} of a type or destination that may not be meant for this consumer"));
    }
    if !left_out.is_empty() {
        let total = events(on_their_way + not_known + other);
        print::note(format_args!("left out {total} of {}: {}", audit.consumer, left_out.join("; ")));
    }

    warn_of_uncertain_counts(audit, audited);
    warn_of_overtaken_keys(audited);
    if !audit.routing_keys.is_empty() && audited.checked() + other == 0 {
        print::warning(
            "--routing-key matches no event that the other flags select; routing keys are computed \
             from this command's routes, which must be the relay's",
        );
    }
}

fn warn_of_uncertain_counts(audit: &Audit, audited: &Audited) {
    if audited.maybe_purged > 0 {
        let count = events(audited.maybe_purged);
        print::warning(format_args!(
            "counted {count} from before the inbox's oldest row or its cutoff as missing for {}; such an event may \
             have been handled, if its inbox row has been deleted since",
            audit.consumer
        ));
    }
}

fn warn_of_overtaken_keys(audited: &Audited) {
    let Some(keys) = text::counted(audited.overtaken, "ordering key", "ordering keys") else { return };
    print::warning(format_args!(
        "for {keys}, the consumer has handled a later event than a missing one, so a replay would deliver an old \
         state last: {}; replay leaves their events unless it has --allow-overtaken; see docs/audit.md",
        overtaken_keys(&audited.overtaken_keys())
    ));
}

/// Prints why some events may be missing although they are not listed, and how to get a decision about them.
fn explain_undecided(audit: &Audit, audited: &Audited) {
    if audited.before_start > 0 {
        let count = events(audited.before_start);
        let start = audit::time(audited.start).map(super::time).unwrap_or_default();
        let why = if audited.known_since.is_some() {
            "precede the first event that it has handled"
        } else {
            "its inbox has no row with that name. Start the consumer, or correct consumer or inbox_url_file"
        };
        print::error(format_args!(
            "{count} may be missing for {}: they reach its queue today, but {why}. If it is not meant to get them, \
             add since = {start} to their binding, or the time at which you made that binding, if that is later. \
             If it has lost them, audit it alone with --consumer, and let --since reach back to when it should have \
             got its first event; that lists them",
            audit.consumer
        ));
    }
    if audited.maybe_expected > 0 {
        let count = events(audited.maybe_expected);
        let examples = audited.maybe_expected_examples.iter().cloned().collect::<Vec<_>>().join(", ");
        let why = if audit.routing_keys.is_empty() {
            "their type does not show whether they reach the consumer's queues; give the configuration a [[queue]] for \
             each of those (docs/queues.md), or add --routing-key for each binding key, and for the name of each queue \
             that gets events directly"
        } else {
            "their route names a queue, or their row an exchange, that may not be the consumer's; give the \
             configuration a [[queue]] for each of the consumer's queues (docs/queues.md), or name exactly the \
             consumer's types with --type"
        };
        print::error(format_args!("{count} may be missing, such as {examples}: {why}"));
    }
    if audited.maybe_missing > 0 {
        let count = events(audited.maybe_missing);
        print::error(format_args!(
            "{count} may be missing for {}, but its inbox has no row that is as old; if no inbox rows were deleted, \
             add --consumer and --since to list these events; otherwise record the time up to which rows were deleted \
             in event_inbox_purged",
            audit.consumer
        ));
    }
    if let Some(row) = audited.first_reused {
        let count = events(audited.reused);
        print::error(format_args!(
            "{count} may be missing, first in row {row}: the inbox has had the event id for over a day longer than \
             the event exists, so the consumer has probably dropped it as a duplicate; give each event an id that \
             was never used; to have such an event handled, delete its id from the inbox, and replay the event"
        ));
    }
    if let Some(row) = audited.first_unreadable {
        let count = events(audited.unreadable);
        print::error(format_args!(
            "{count} may be missing, but the event id or the time cannot be read, first in row {row}; \
             correct or delete such rows, or begin after them with --after"
        ));
    }
}

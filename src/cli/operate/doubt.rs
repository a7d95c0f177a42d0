//! Refuses a filter of `retry`, `skip` or `purge` that can select more events than its user has meant. `list` changes
//! nothing, and takes every filter at its word.

use clap::ArgMatches;

use super::filter;
use super::report::refuse_if;
use crate::error::{Error, Kind, Result};
use crate::event::last_error::reason_named;

/// Returns a usage error that names both readings of a doubtful filter of `command`.
pub(super) fn refuse(command: &str, matches: &ArgMatches) -> Result<()> {
    if !["retry", "skip", "purge"].contains(&command) {
        return Ok(());
    }
    let filter = filter::read(matches);

    let may_be_reason = command == "skip"
        && matches.index_of("reason").is_some_and(|reason| matches.index_of("filter_ids") > Some(reason));
    refuse_if(may_be_reason, "skip: put the ids before --reason, and quote a reason of several words")?;
    // Some ORMs write an empty key into every event that has none.
    refuse_if(
        filter.ordering_key.as_deref() == Some(""),
        "--key is empty, which can mean a key that a variable lacks, or all events whose key is empty; \
         give the key, or name those events by their ids",
    )?;
    refuse_if(
        filter.events.iter().any(|id| ["", "event:"].contains(&id.to_string().as_str())),
        "an id is empty, which can mean an id that a variable lacks, or an event whose event id is empty; \
         give the id, or name that event as row:ID",
    )?;

    // The pattern "$PREFIX*" matches every event if its variable is empty. `retry` takes it, because `status` suggests
    // it for a type that cannot be printed.
    let is_any_type = filter.event_types.iter().any(|type_| type_.to_string().trim_matches('*').is_empty());
    let instead = if command == "skip" { "write --all instead" } else { "leave the flag out" };
    refuse_if(
        is_any_type && command != "retry",
        &format!(
            "--type '*' can mean a pattern of which a variable lacks a part, or every type; \
             complete the pattern, or {instead}"
        ),
    )?;

    filter.error.as_deref().map_or(Ok(()), refuse_error)
}

fn refuse_error(text: &str) -> Result<()> {
    refuse_if(
        text.trim().is_empty(),
        "--error is empty: give a text to find in the last error, or leave the flag out",
    )?;
    // The advice in an error can hold the name of another reason, as in "route the type to an exchange".
    let Some(reason) = reason_named(text.trim()).map(|reason| reason.as_str()) else { return Ok(()) };
    let why = format!(
        "--error {reason} can mean the events that failed for the reason {reason}, or all events whose last \
         error has that word; write --cause {reason}, or give --error more of the text"
    );
    Err(Error::new(Kind::Invalid, why))
}

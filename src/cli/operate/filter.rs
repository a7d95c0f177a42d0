//! Defines and parses the flags that select events, such as `--type` and `--status`. The operator's commands share
//! them.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::report::refuse_if;
use crate::cli::flags::{duration_in, settings, switch, valued};
use crate::cli::print;
use crate::config::settings::form::parse_time;
use crate::error::{Error, Kind};
use crate::event::{Reason, last_error};
use crate::outbox::operate::list::has_match;
use crate::outbox::operate::{listed, named};
use crate::outbox::{Filter, Outbox, Reference, Status, When};
use crate::route::{Pattern, has_foreign_wildcard};

/// Adds the flags for the database settings, and for the settings named in `extra`.
pub(super) fn with_settings(command: Command, extra: &[&str]) -> Command {
    settings(command, &[&["database_url", "table", "time_zone", "open_timeout"], extra].concat())
}

/// Adds the flags that select events, except for those whose long names are in `unwanted`.
pub(super) fn flags_except(command: Command, unwanted: &[&str]) -> Command {
    let flag = |id, long, value| valued(id, long, value).help_heading("Which events");
    let many = |arg: Arg| arg.action(ArgAction::Append);
    let time = |id, long| flag(id, long, "TIME").value_parser(duration);
    let moment = |id, long| flag(id, long, "TIME").value_parser(when);
    let all = [
        many(flag("filter_id", "id", "ID"))
            .help("row id or event id (if ambiguous, write row:ID or event:ID); repeatable"),
        many(flag("filter_type", "type", "TYPE").value_parser(Pattern::parse))
            .help("only events of this type; * matches any text; may be repeated"),
        flag("filter_key", "key", "KEY").help("only events with this ordering key"),
        many(flag("filter_status", "status", "STATUS").value_parser(status).value_delimiter(','))
            .help("only events with this status, or with one of a list such as dead,failed"),
        time("filter_older_than", "older-than")
            .help("only events this old, such as 7d; a WAITING reminder ages once due"),
        time("filter_newer_than", "newer-than")
            .help("only events created, or EXPIRED events expired, at most this long ago"),
        moment("filter_since", "since")
            .help("only events published since TIME: 2h (ago) or 2026-01-31T12:00:00Z"),
        moment("filter_until", "until")
            .help("only events published up to TIME, which is written as for --since"),
        flag("filter_cause", "cause", "REASON")
            .value_parser(reason)
            .help("only events that failed for exactly this reason, such as unroutable"),
        flag("filter_error", "error", "TEXT")
            .help("only events whose last error has this text; for a reason, use --cause"),
        flag("filter_limit", "limit", "N")
            .value_parser(value_parser!(u64).range(1..))
            .help("stop after N events"),
    ];
    command.args(all.into_iter().filter(|arg| !unwanted.contains(&arg.get_long().unwrap_or_default())))
}

pub(super) fn json() -> Arg {
    switch("json", "print the result as JSON")
}

pub(super) fn after() -> Arg {
    valued("after", "after", "ID").value_parser(row).help("start after this row id, to resume an earlier run")
}

pub(super) fn rate() -> Arg {
    valued("rate", "rate", "N").value_parser(per_second)
}

pub(super) fn all() -> Arg {
    switch("all", "select all eligible events; required if no filter is given").help_heading("Which events")
}

/// Returns the positional argument that lets the user name events without `--id`, as in `skip 4 5`.
///
/// The ids must be adjacent, and cannot be combined with `--id` or `--all`. Otherwise the unquoted reason in `skip 4
/// --reason same as 5` would name a second event.
pub(super) fn ids() -> Arg {
    Arg::new("filter_ids")
        .value_name("ID")
        .num_args(1..)
        .action(ArgAction::Set)
        .allow_negative_numbers(true)
        .conflicts_with_all(["filter_id", "all"])
        .help("the row ids or event ids of the events, as with --id")
}

/// The messages for the user that result from looking up the ids on the command line.
pub(super) struct Resolved {
    /// An error message for each id that matches no event.
    pub(super) missing: Vec<String>,
    /// A sentence for each number that was taken as an event id, because the user may have meant a row that is gone.
    pub(super) numeric_event_ids: Vec<String>,
}

/// Works like [`look_up`], for a command that changes the events. It refuses a number that could be another event's id.
pub(super) fn resolve(outbox: &mut Outbox, filter: &mut Filter) -> crate::error::Result<Resolved> {
    let numbers: BTreeSet<i64> = filter.events.iter().filter_map(|id| id.to_string().parse().ok()).collect();
    let resolved = look_up(outbox, filter)?;
    if numbers.is_empty() {
        return Ok(resolved);
    }

    let rows =
        filter.events.iter().filter_map(|id| if let Reference::Row(row) = id { Some(*row) } else { None });
    for event in listed(outbox, &Vec::from_iter(rows))? {
        let Ok(event_id) = event.event_id.parse() else { continue };
        let Some(number) = [event.id, event_id].into_iter().find(|id| numbers.contains(id)) else { continue };
        if are_confusable(event.id, event_id) {
            let why = format!(
                "{number} can mean a row id or an event id, because this outbox has similar numbers for both; \
                 write row:{number} or event:{number}"
            );
            return Err(Error::new(Kind::Invalid, why));
        }
    }
    Ok(resolved)
}

/// Returns whether an event's two ids differ, but by less than a factor of ten. Either number is then probably the
/// other id of another event too. The table cannot show that if the other event has been deleted.
fn are_confusable(row: i64, event_id: i64) -> bool {
    row != event_id && row.max(event_id) / 10 < row.min(event_id)
}

/// Looks up the ids that the user typed, and adds the matching row ids to `filter.events`.
pub(super) fn look_up(outbox: &mut Outbox, filter: &mut Filter) -> crate::error::Result<Resolved> {
    let names: Vec<String> = filter.events.iter().map(ToString::to_string).collect();
    let rows = named::named(outbox, &names)?;
    // The typed ids stay in the filter, for two reasons: they distinguish rows that share a row id, and a filter with
    // an empty `events` would match every event.
    filter.events.extend(rows.concat().into_iter().map(Reference::Row));

    let mut resolved = Resolved { missing: Vec::new(), numeric_event_ids: Vec::new() };
    for (name, rows) in names.iter().zip(rows) {
        match (rows.first(), name.parse::<i64>()) {
            (None, _) => resolved.missing.push(super::report::missing(outbox, name)),
            (Some(row), Ok(number)) if !rows.contains(&number) => {
                resolved
                    .numeric_event_ids
                    .push(format!("took {name} as an event id, not a row id: that event is in row {row}"));
            }
            (Some(_), _) => {}
        }
    }
    Ok(resolved)
}

/// Returns the filter that the flags describe. Its `events` are the ids as typed; [`resolve`] looks them up later.
pub(super) fn read(matches: &ArgMatches) -> Filter {
    let names: Vec<String> = [many(matches, "filter_ids"), many(matches, "filter_id")].concat();
    Filter {
        events: names.into_iter().map(Reference::Event).collect(),
        event_types: many(matches, "filter_type"),
        ordering_key: one(matches, "filter_key"),
        statuses: many(matches, "filter_status"),
        older_than: one(matches, "filter_older_than"),
        newer_than: one(matches, "filter_newer_than"),
        published_since: one(matches, "filter_since"),
        published_until: one(matches, "filter_until"),
        cause: one(matches, "filter_cause"),
        error: one(matches, "filter_error"),
    }
}

/// Returns an error if `--since` is later than `--until`, because no event could match.
pub(super) fn refuse_times(filter: &Filter) -> crate::error::Result<()> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    let is_reversed = filter
        .published_since
        .zip(filter.published_until)
        .is_some_and(|(since, until)| since.epoch(now) > until.epoch(now));
    refuse_if(is_reversed, "--since is later than --until, so no event can match: swap them")
}

/// A command with `--since` looks for its types among this many of the newest rows, and then only in its period.
const TYPE_SEARCH_ROWS: u64 = 100_000;

/// Warns about each `--type` pattern that matches no event in the table, because a mistyped pattern would look like a
/// clean result. The search goes beyond the other flags, because a time range without events is normal.
///
/// A quiet type looks the same as a mistyped one. But a pattern with another product's wildcard would never
/// match, so it is refused.
pub(super) fn warn_of_unknown_types(outbox: &mut Outbox, filter: &Filter) -> crate::error::Result<()> {
    for pattern in &filter.event_types {
        let text = pattern.to_string();
        let is_foreign = has_foreign_wildcard(&text);
        let Some(place) = outbox.together(|outbox| place_without(outbox, pattern, filter, is_foreign))?
        else {
            continue;
        };
        let no_match = format!("--type {text:?} matches no event in {place}");
        refuse_if(
            is_foreign,
            &format!("{no_match}; the only wildcard in --type is *, which also matches dots"),
        )?;
        print::warning(no_match);
    }
    Ok(())
}

/// Names the rows that were searched in vain for an event of this type. Returns `None` if one was found.
fn place_without(
    outbox: &mut Outbox,
    pattern: &Pattern,
    filter: &Filter,
    searches_all: bool,
) -> crate::error::Result<Option<String>> {
    let of_type = Filter { event_types: vec![pattern.clone()], ..Filter::default() };
    let rows_max = if searches_all || filter.published_since.is_none() { u64::MAX } else { TYPE_SEARCH_ROWS };
    if let Some(is_found) = has_match(outbox, of_type.clone(), rows_max)? {
        return Ok((!is_found).then(|| outbox.table().to_string()));
    }
    let in_period = Filter { published_since: filter.published_since, ..of_type };
    let is_found = has_match(outbox, in_period, u64::MAX)? == Some(true);
    Ok((!is_found).then(|| format!("that period, or in the newest {rows_max} rows of {}", outbox.table())))
}

/// Returns the value of `--limit`, if it was given.
pub(super) fn limit(matches: &ArgMatches) -> Option<u64> {
    one(matches, "filter_limit")
}

/// Returns a flag's value, or `None` if the flag was not given or the command has no such flag.
pub(super) fn one<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> Option<T> {
    matches.try_get_one::<T>(id).ok().flatten().cloned()
}

pub(super) fn many<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> Vec<T> {
    matches.try_get_many::<T>(id).ok().flatten().map(|values| values.cloned().collect()).unwrap_or_default()
}

/// The longest duration that a flag accepts: a hundred years.
const TIME_MAX: Duration = Duration::from_secs(36_500 * 24 * 60 * 60);

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    duration_in(text, ..=TIME_MAX, "expected a duration, such as 30s, 5min or 7d")
}

/// Parses the value of `--since` or `--until`: either a duration before now, or a time as RFC 3339 or psql writes it.
fn when(text: &str) -> Result<When, String> {
    match parse_time(text) {
        Some(time) => Ok(When::At(time)),
        None => {
            let expected = "expected a duration, such as 2h, or a time with its zone, such as \
                2026-01-31T12:00:00Z or 2026-01-31T13:00:00+01:00";
            duration_in(text, ..=TIME_MAX, expected).map(When::Ago)
        }
    }
}

fn row(text: &str) -> Result<i64, &'static str> {
    text.parse().map_err(|_| "expected the row id of an event, such as 4711")
}

/// Parses a rate in events per second, such as `200`, `200/s` or `0.5`.
fn per_second(text: &str) -> Result<f64, &'static str> {
    let number = text.trim().trim_end_matches("/s");
    let rate = number.parse().ok().filter(|rate| (0.001..=1_000_000.0).contains(rate));
    rate.ok_or("expected a number of events per second, from 0.001 to 1000000, such as 200")
}

fn status(text: &str) -> Result<Status, String> {
    let names = || Status::ALL.map(|status| status.name().to_lowercase()).join(", ");
    Status::parse(text).ok_or_else(|| format!("expected one of {}", names()))
}

fn reason(text: &str) -> Result<Reason, String> {
    let names = || Reason::ALL.map(Reason::as_str).join(", ");
    last_error::reason_named(text).ok_or_else(|| format!("expected one of {}", names()))
}

/// Returns an error, with `why` as its reason, if `--status` names a status that is not in `taken`.
pub(super) fn refuse(filter: &Filter, taken: &[Status], why: &str) -> crate::error::Result<()> {
    let names = taken.iter().map(|status| status.name()).collect::<Vec<_>>().join(", ");
    for status in &filter.statuses {
        let refusal = format!("--status {status}: {why}, expected one of {names}").to_lowercase();
        refuse_if(!taken.contains(status), &refusal)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_a_zone_and_may_have_any_offset() {
        let noon = UNIX_EPOCH + Duration::from_secs(1_769_860_800);
        for (text, expected) in [
            ("2026-01-31T12:00:00Z", Some(When::At(noon))),
            ("2026-01-31T12:00:00+00:00", Some(When::At(noon))),
            ("2026-01-31T13:00:00+01:00", Some(When::At(noon))),
            ("2026-01-31T06:30:00-05:30", Some(When::At(noon))),
            ("2026-01-31 13:00:00+0100", Some(When::At(noon))),
            ("2026-01-31 14:00:00+02", Some(When::At(noon))),
            ("2026-01-31 09:00:00.25-03", Some(When::At(noon + Duration::from_millis(250)))),
            ("2026-01-31 12:00:00", None),
            ("2026-01-31T12:00:00.250000000000Z", Some(When::At(noon + Duration::from_millis(250)))),
            ("2026-01-31T11:59:60Z", Some(When::At(noon))),
            ("1970-01-01T00:00:00Z", Some(When::At(UNIX_EPOCH))),
            ("2h", Some(When::Ago(Duration::from_secs(7200)))),
            ("2026-01-31T12:00:00", None),
            ("2026-01-31", None),
            ("26-01-31T12:00:00Z", None),
            ("0001-01-01T00:00:00Z", None),
            ("", None),
        ] {
            assert_eq!(when(text).ok(), expected, "{text}");
        }
    }
}

//! Finds the rows that a row id or an event id names.

use crate::error::{Error, Kind, Result};

use super::filter::Reference;
use super::query::Query;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, values};

/// Prefixes that say which kind of id follows.
const ROW: &str = "row:";
const EVENT: &str = "event:";

/// Any join is quick for this many events, so their lookup needs no transaction with settings of its own.
const FEW_EVENTS: usize = 10;

/// Returns the matching row ids for each of `names`. A name is a row id, an event id, `row:ID` or `event:ID`. An
/// event id matches several rows if the event has one row for each destination.
///
/// # Errors
/// Fails with `Kind::Invalid` if a name is both the row id of one event and the event id of another. The error then
/// gives an unambiguous name for each. Also fails if the database cannot be reached, returns an error, or lacks the
/// table.
pub(crate) fn named(outbox: &mut Outbox, names: &[String]) -> Result<Vec<Vec<i64>>> {
    let readings: Vec<Vec<Reference>> = names.iter().map(|name| readings(name)).collect();
    let mut rows = rows_of(outbox, &readings.concat())?.into_iter();
    let mut rows_by_name = Vec::new();
    for (name, references) in names.iter().zip(readings) {
        let found = references.into_iter().zip(rows.by_ref()).collect();
        rows_by_name.push(meant(name, found)?);
    }
    Ok(rows_by_name)
}

/// Returns the row ids of each of `events`, in ascending order.
pub(crate) fn rows_of(outbox: &mut Outbox, events: &[Reference]) -> Result<Vec<Vec<i64>>> {
    if events.is_empty() {
        return Ok(Vec::new());
    }
    let split = |event: &Reference| match event {
        Reference::Event(id) => (Some(id.clone()), None),
        Reference::Row(id) => (None, Some(*id)),
    };
    let (event_ids, ids): (Vec<_>, Vec<_>) = events.iter().map(split).unzip();
    let parameters = values![event_ids, ids];

    let mut rows = vec![Vec::new(); events.len()];
    let mut query = Query::new("looking for events", sql::operate::NAMED, parameters);
    if events.len() > FEW_EVENTS {
        query = query.after(sql::operate::WITHOUT_LOOPS);
    }
    for found in query.rows(outbox)? {
        let index = found.count("place")? as usize - 1;
        if let Some(event_rows) = rows.get_mut(index) {
            event_rows.push(found.get("id")?);
        }
    }
    Ok(rows)
}

/// Returns the events that `name` could refer to. Any text may be an event id, even a text that begins with `row:` or
/// `event:`.
fn readings(name: &str) -> Vec<Reference> {
    let number = |text: &str| text.parse().ok().map(Reference::Row);
    let event = |text: &str| Some(Reference::Event(text.into()));
    let other = match (name.strip_prefix(ROW), name.strip_prefix(EVENT)) {
        (Some(row), _) => number(row),
        (_, Some(id)) => event(id),
        _ if name.starts_with('+') => None,
        _ => number(name),
    };
    event(name).into_iter().chain(other).collect()
}

/// Returns the rows that `name` refers to. `found` holds the rows of each possible meaning of the name. Fails if two
/// meanings lead to different rows.
fn meant(name: &str, mut found: Vec<(Reference, Vec<i64>)>) -> Result<Vec<i64>> {
    found.retain(|(_, rows)| !rows.is_empty());
    let first = found.first().map(|(_, rows)| rows.clone()).unwrap_or_default();
    if found.iter().all(|(_, rows)| *rows == first) {
        return Ok(first);
    }

    let ways = found.iter().map(|(reading, rows)| {
        let row = rows.first().copied().unwrap_or_default();
        let more = if rows.len() > 1 { format!(" and {} more", rows.len() - 1) } else { String::new() };
        format!("{} for row {row}{more}", way(name, reading, row))
    });
    let ways = ways.collect::<Vec<_>>().join(", or ");
    Err(Error::new(Kind::Invalid, format!("{name} is ambiguous: it matches more than one event"))
        .with_remedy(format!("use {ways}")))
}

/// Returns a name that refers only to `reading`, for the error about an ambiguous `name`. If some event has the event
/// id `row:1`, then row 1 is written as `row:+1`.
fn way(name: &str, reading: &Reference, row: i64) -> String {
    let way = match reading {
        Reference::Row(id) => format!("{ROW}{id}"),
        Reference::Event(id) => format!("{EVENT}{id}"),
    };
    // A writer has chosen the event id, so it is quoted like any other value in a remedy.
    if way == name { format!("{ROW}{row:+}") } else { crate::shell::word(&way) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_matches_two_different_events_is_rejected() {
        let row = Reference::Row;
        let event = |id: &str| Reference::Event(id.into());
        let refused = |text: &str| Err(text.to_string());
        // Each case has a name, the rows that each of its meanings finds, and the expected result.
        let cases = [
            ("1", vec![(event("1"), vec![]), (row(1), vec![])], Ok(vec![])),
            ("1", vec![(event("1"), vec![]), (row(1), vec![1])], Ok(vec![1])),
            ("1", vec![(event("1"), vec![2, 3]), (row(1), vec![])], Ok(vec![2, 3])),
            ("1", vec![(event("1"), vec![1]), (row(1), vec![1])], Ok(vec![1])),
            (
                "1",
                vec![(event("1"), vec![2]), (row(1), vec![1])],
                refused("event:1 for row 2, or row:1 for row 1"),
            ),
            ("-1", vec![(event("-1"), vec![2]), (row(-1), vec![-1])], refused("row:-1 for row -1")),
            (
                "01",
                vec![(event("01"), vec![2]), (row(1), vec![1])],
                refused("event:01 for row 2, or row:1 for"),
            ),
            (
                "row:1",
                vec![(event("row:1"), vec![2]), (row(1), vec![1])],
                refused("event:row:1 for row 2, or row:+1 for row 1"),
            ),
            (
                "event:a",
                vec![(event("event:a"), vec![2]), (event("a"), vec![-5])],
                refused("event:event:a for row 2, or row:-5 for row -5"),
            ),
        ];
        for (name, found, expected) in cases {
            let names: Vec<_> = found.iter().map(|(reading, _)| reading.clone()).collect();
            assert_eq!(readings(name), names, "{name}");
            match (meant(name, found), expected) {
                (Err(error), Err(part)) => assert!(error.to_string().contains(&part), "{name}: {error}"),
                (rows, expected) => assert_eq!(rows.map_err(|it| it.to_string()), expected, "{name}"),
            }
        }
        assert_eq!(readings("row:x"), [event("row:x")]);
        assert_eq!(readings("row:+7")[1], row(7));
        assert_eq!(readings(" 7"), [event(" 7")]);
    }
}

//! Proposes `order_by` and `ordering_key`. This file does no I/O.
//!
//! A serial number or a version column is preferred to a timestamp. A writer gets its number only after it has locked
//! its ordering key, so the numbers of one key are in order. But `now()` is the start of the writer's transaction, so a
//! later event can have an earlier timestamp.

use std::collections::BTreeSet;

use super::column::{SourceColumn, joined, letters};
use super::epoch;
use super::line::{Line, SourceKey};
use super::roles::{CREATED, KEY_VERSION, Roles, SEQUENCE};

/// A row cannot be moved if its ordering key has more bytes than this (`event_fault` in `sql/source.sql`).
const KEY_BYTES_MAX: usize = 1024;

/// A column with one of these words in its name, such as `aggregate_type`, says to which aggregate an event belongs.
const KEY_PARTS: &str = "aggregate stream entity tenant";

/// Says whether a column with a name like `version` numbers the events of each ordering key, and so gives their order.
enum Counting {
    Yes,
    No,
    Unknown,
}

/// Proposes `ordering_key`, which is always open. A poller usually sends all rows in one order, and the table does not
/// show how much of that order the consumers rely on.
pub(super) fn ordering_key(roles: &Roles<'_>, order_by: &Line) -> Line {
    let why = "a poller usually keeps all rows in order, and only you know whether consumers rely on that";
    let mut line = Line::open(SourceKey::OrderingKey, why.into(), []);

    let all = "'all' keeps the order of all events, but one failed or unrouted event holds back all others, \
               and a broker 10 ms away allows fewer than 100 events a second";
    // With one key for all, a version in first place would put every aggregate's first event before any second one.
    let first = order_by.sql.as_deref().and_then(|sql| sql.split(", ").next());
    line = match roles.version {
        Some(version) if first == Some(&version.name) && roles.ordering_key.is_some() => {
            line.remarking([format!(
                "{all}; it also needs your poller's ORDER BY as order_by, in place of {}",
                version.name
            )])
        }
        _ => line.remarking([all.into()]).offering(["'all'".into()]),
    };

    let name = roles.ordering_key.map_or("a column such as a customer's id", |column| &column.name);
    line = line.remarking([format!(
        "{name} keeps the order among the rows with the same value, and lets the others overtake them"
    )]);
    if let Some(column) = roles.ordering_key {
        line = offering_column(line, column);
    }
    line.remarking(["without this line, events arrive in any order, even on healthy servers".into()])
}

fn offering_column(line: Line, column: &SourceColumn) -> Line {
    let name = &column.name;
    let mut sql = name.clone();
    let mut remarks = Vec::new();
    if column.is_always_null() {
        remarks.push(format!("{name} is null in all rows that were read, and such rows are in no order"));
    }
    if column.expected_values().contains(&Some("")) {
        remarks.push(format!("{name} is empty in some rows, and nullif() leaves such rows in no order"));
        sql = format!("nullif({sql}, '')");
    }
    if column.seen.longest > KEY_BYTES_MAX {
        remarks.push(format!("{name} needs md5(), because a key cannot have over {KEY_BYTES_MAX} bytes"));
        sql = format!("md5({sql})");
    }
    line.remarking(remarks).offering([sql])
}

pub(super) fn order_by(roles: &Roles<'_>) -> Line {
    let list = |columns: &[&SourceColumn]| joined(columns, |column| column.name.clone(), ", ");
    // A numeric id is preferred to the creation time only if the database assigns it one by one. An application may
    // reserve its own ids in blocks, and then they are not in order.
    let others: Vec<_> = match roles.serial {
        Some(serial) if !serial.has_blocks && serial.cached_sequence.is_none() => {
            return Line::with_sql(SourceKey::OrderBy, serial.name.clone());
        }
        serial => roles.created.into_iter().chain(serial.or(roles.number)).collect(),
    };

    let without_version = (!others.is_empty()).then(|| list(&others));
    let with_version = |version| list(&[&[version], others.as_slice()].concat());
    match roles.version.map(|version| (version, counting(version, roles.ordering_key))) {
        Some((version, Counting::Yes)) => Line::with_sql(SourceKey::OrderBy, with_version(version)),
        Some((version, Counting::Unknown)) => {
            let why = format!(
                "put {} first only if that column is a sequence number within each ordering key, which an \
                 aggregate's version is not with the key 'all'",
                version.name
            );
            let of_time = roles.created.map(|_| {
                "now() is the start of the transaction, so a later version can have an earlier time".into()
            });
            Line::open(SourceKey::OrderBy, why, without_version)
                .offering([with_version(version)])
                .remarking(of_time)
                .remarking(roles.serial.map(why_unordered))
        }
        Some((_, Counting::No)) | None => by_time_or_id(roles, without_version),
    }
}

/// Proposes `order_by` for a table that has neither a reliable serial number nor a version. `sql` lists its creation
/// time and its numeric id, if it has either.
fn by_time_or_id(roles: &Roles<'_>, sql: Option<String>) -> Line {
    let Some(sql) = sql else {
        let why = "no column shows the order of the rows; copy the ORDER BY of your poller's query";
        let number = epoch::named(roles, CREATED).map(|column| column.name.clone());
        return Line::open(SourceKey::OrderBy, why.into(), number);
    };

    let line = Line::with_sql(SourceKey::OrderBy, sql);
    match (roles.serial, roles.number, roles.created) {
        (Some(id), ..) | (None, Some(id), None) => {
            line.doubting(why_unordered(id)).offering([id.name.clone()])
        }
        (None, Some(_), Some(_)) => line,
        (None, None, _) => line.remarking([
            "rows with the same time may swap, such as those of one transaction; add a sequence number if \
             there is one"
                .into(),
        ]),
    }
}

fn why_unordered(id: &SourceColumn) -> String {
    let name = &id.name;
    match &id.cached_sequence {
        Some(sequence) if !id.has_blocks => format!(
            "the sequence of {name} has a cache, so a later row can get a lower number; \
             to prevent that, run: alter sequence {sequence} cache 1"
        ),
        _ => format!(
            "the application may reserve {name} in blocks, as Hibernate does, and a later row can then get \
             a lower number"
        ),
    }
}

fn counting(version: &SourceColumn, key: Option<&SourceColumn>) -> Counting {
    let values = |column: &SourceColumn| -> Vec<_> {
        column.seen.pending.iter().chain(&column.seen.done).cloned().collect()
    };
    let versions = values(version);
    let keys = match key {
        Some(key) => values(key),
        None => vec![None; versions.len()],
    };
    let distinct_keys: BTreeSet<_> = keys.iter().collect();
    let pairs: BTreeSet<_> = keys.iter().zip(&versions).collect();
    let repeats_in_a_key = pairs.len() < versions.len();
    let differs_in_a_key = pairs.len() > distinct_keys.len();

    if versions.contains(&None) {
        // A column with nulls cannot be trusted for the order, because its null rows would sort last.
        if version.all_values().len() == 1 { Counting::No } else { Counting::Unknown }
    } else if key.is_some_and(|key| is_unique_within(version, key)) {
        Counting::Yes
    } else if version.is_named(KEY_VERSION) && key.is_some() {
        // A name like `aggregate_version` is evidence enough, even if a value repeats within an ordering key: one
        // change of an aggregate can write several events with the same version.
        Counting::Yes
    } else if repeats_in_a_key {
        if differs_in_a_key { Counting::Unknown } else { Counting::No }
    } else if version.is_named(SEQUENCE) {
        Counting::Yes
    } else {
        // The version of the payload's format also differs within a key, if the key's events have different types.
        Counting::Unknown
    }
}

/// Returns whether a constraint such as `unique (aggregate_id, version)` gives each event of a key its own version.
/// With a further column such as the event's type, the constraint would also fit the version of the payload's format.
fn is_unique_within(version: &SourceColumn, key: &SourceColumn) -> bool {
    let is_of_key =
        |name: &String| *name == key.name || KEY_PARTS.split(' ').any(|word| letters(name).contains(word));
    version.unique_with.contains(&key.name) && version.unique_with.iter().all(is_of_key)
}

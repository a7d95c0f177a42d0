//! Proposes `order_by`. This file does no I/O.
//!
//! A serial number or a version column is preferred to a timestamp. A writer gets its number only after it has locked
//! its ordering key, so the numbers of one key are in order. But `now()` is the start of the writer's transaction, so a
//! later event can have an earlier timestamp.

use std::collections::BTreeSet;

use super::column::{SourceColumn, joined};
use super::line::{Line, SourceKey};
use super::roles::{KEY_VERSION, Roles, SEQUENCE};

/// Says whether a column with a name like `version` numbers the events of each ordering key, and so gives their order.
enum Counting {
    Yes,
    No,
    Unknown,
}

pub(super) fn order_by(roles: &Roles<'_>) -> Option<Line> {
    let list = |columns: &[&SourceColumn]| joined(columns, |column| column.name.clone(), ", ");
    // A numeric id is preferred to the creation time only if the database assigns it. An application may reserve its
    // own ids in blocks, and then they are not in order.
    let others = match roles.serial {
        Some(serial) if serial.has_blocks => roles.created.into_iter().chain([serial]).collect(),
        Some(serial) if serial.cached_sequence.is_none() => {
            return Some(Line::with_sql(SourceKey::OrderBy, serial.name.clone()));
        }
        Some(serial) => vec![serial],
        None => roles.created.into_iter().chain(roles.number).collect(),
    };

    let without_version = (!others.is_empty()).then(|| list(&others));
    let with_version = |version| list(&[&[version], others.as_slice()].concat());
    let line = match roles.version.map(|version| (version, counting(version, roles.ordering_key))) {
        Some((version, Counting::Yes)) => Line::with_sql(SourceKey::OrderBy, with_version(version)),
        Some((version, Counting::Unknown)) => {
            let why = format!(
                "put {} first in order_by only if that column is a sequence number within each ordering key",
                version.name
            );
            match roles.created {
                // The doubtful version decides only between rows that the time and a numeric id leave equal.
                Some(created) => {
                    let mut columns = vec![created];
                    columns.extend(roles.serial.or(roles.number));
                    columns.push(version);
                    let remark = format!(
                        "{why}; that matters because now() is the start of the transaction, so a later \
                         version can have an earlier time"
                    );
                    Line::with_sql(SourceKey::OrderBy, list(&columns)).remarking([remark])
                }
                None => {
                    Line::open(SourceKey::OrderBy, why, without_version).offering([with_version(version)])
                }
            }
        }
        Some((_, Counting::No)) | None => match possibly_unordered_id(roles) {
            Some(SourceColumn { name, .. }) => {
                let why = format!(
                    "the application may reserve {name} in blocks, as Hibernate does, and a later row \
                     can then get a lower number"
                );
                Line::open(SourceKey::OrderBy, why, without_version).offering([name.clone()])
            }
            None => Line::with_sql(SourceKey::OrderBy, without_version?),
        },
    };
    Some(line.remarking(roles.serial.and_then(cache_warning)))
}

/// Returns the id on which the order would rest, if the application may reserve its values in blocks.
fn possibly_unordered_id<'a>(roles: &Roles<'a>) -> Option<&'a SourceColumn> {
    match roles.serial {
        Some(serial) => serial.has_blocks.then_some(serial),
        None if roles.created.is_none() => roles.number,
        None => None,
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

fn cache_warning(serial: &SourceColumn) -> Option<String> {
    let name = &serial.name;
    let sequence = serial.cached_sequence.as_ref()?;
    Some(format!(
        "the sequence of {name} has a cache, so a later row can get a lower number; \
         to prevent that, run: alter sequence {sequence} cache 1"
    ))
}

//! Makes `done` raise the version of an optimistic lock, as a poller does that saves its rows through an ORM. This file
//! does no I/O.
//!
//! Without that, the application can save a copy that it loaded before the row was sent. The row is then pending again,
//! and is sent a second time under a new event id.

use std::collections::BTreeSet;

use super::column::SourceColumn;
use super::line::Line;
use super::progress::{DELETE, may_keep_rows};
use super::roles::Roles;

/// A column with one of these names is an optimistic lock, whatever its values are.
const LOCK: &str = "lockversion rowversion optlock optlockversion optimisticlock";

/// Says whether a column is an optimistic lock.
enum Locking {
    Yes,
    No,
    Unknown,
}

pub(super) fn raising_version(done: Line, roles: &Roles<'_>) -> Line {
    let numbers = || roles.columns.iter().filter(|column| column.is("number") && !column.is_serial);
    let lock = numbers().find(|column| column.is_named(LOCK));
    let Some(version) = lock.or_else(|| numbers().find(|column| column.letters() == "version")) else {
        return done;
    };
    if !may_keep_rows(&done) {
        return done;
    }

    let name = &version.name;
    let raising = |sql: &str| if sql == DELETE { sql.into() } else { format!("{sql}, {name} = {name} + 1") };
    match locking(version) {
        Locking::No => done,
        Locking::Yes => done.map(raising).remarking([format!(
            "{name} is raised as an optimistic lock, so that a stale save cannot make a sent row pending again"
        )]),
        Locking::Unknown => {
            let raised: Vec<_> = done.choices().map(|sql| raising(sql)).collect();
            let why = format!(
                "raise {name} if it is an optimistic lock, or a stale save makes a sent row pending again"
            );
            done.doubting(why).offering(raised)
        }
    }
}

/// Compares the versions of sent rows with those of new rows. A column named `version` may also number an aggregate's
/// events, or be the version of the payload's format, and `done` must not change either of those.
fn locking(version: &SourceColumn) -> Locking {
    if version.is_named(LOCK) {
        return Locking::Yes;
    }
    if !version.unique_with.is_empty() || version.is_always_null() {
        return Locking::No;
    }

    let numbers = |values: BTreeSet<Option<&str>>| -> BTreeSet<i64> {
        values.into_iter().flatten().filter_map(|value| value.parse().ok()).collect()
    };
    let sent: Vec<i64> = version.seen.done.iter().flatten().filter_map(|value| value.parse().ok()).collect();
    if sent.is_empty() {
        return Locking::Unknown;
    }
    let mut new = numbers(version.pending_values());
    if new.is_empty() {
        new = numbers(BTreeSet::from([version.default_value.as_deref()]));
    }

    // No ORM begins a version below 0.
    let lowest_new = new.first().copied().unwrap_or(0);
    // A few rows prove nothing, because someone may have marked them by hand or saved them twice.
    let are_most = |count: usize| count > sent.len() / 2;
    if !are_most(sent.iter().filter(|sent| **sent > lowest_new).count()) {
        return Locking::No;
    }
    // A default alone proves too little, because the application may write every row with another version.
    let is_one_higher = new.len() == 1
        && are_most(sent.iter().filter(|sent| sent.checked_sub(1) == Some(lowest_new)).count());
    if is_one_higher && !version.seen.pending.is_empty() { Locking::Yes } else { Locking::Unknown }
}

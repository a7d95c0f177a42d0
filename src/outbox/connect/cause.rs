//! Decides from a PostgreSQL error whether a row, the table or the server caused a statement to fail. The decision is
//! kept in one place so that all callers treat an error alike. This file does no I/O and writes no error texts.
//!
//! The classes of SQLSTATEs have the names from the appendix "PostgreSQL Error Codes" of the manual.

use std::error::Error as _;
use std::str::Utf8Error;

use postgres::error::{DbError, SqlState};

use super::words::{PARTITION_ROUTING, REPLICA_IDENTITY_CHECK, is_inside};

/// Why a statement failed. Only the first three causes, which concern a stored value, may make an event DEAD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A text in a row is not valid in an encoding, or cannot be converted to it (22021 and 22P05).
    Encoding,
    /// A value in a row is damaged on disk. The server reports XX001 (data corrupted), or XX000 (internal error)
    /// outside any user-defined function.
    Damaged,
    /// A number or a time in a row is out of range (22003 and 22008), or a value is too large or too deeply nested to
    /// be written out (54000 and 54001).
    OutOfRange,
    /// A constraint (class 23, Integrity Constraint Violation) or a trigger's plain RAISE (P0001) rejected a row.
    Constraint,
    /// The server cannot run our statement on this kind of table (0A000, Feature Not Supported, outside a function).
    Unsupported,
    /// The table is in a publication but has no usable replica identity, so the server rejects every update.
    ReplicaIdentity,
    /// The statement does not fit the database's schema, for example because a column is missing. This covers class 42
    /// (Syntax Error or Access Rule Violation), class 3F (Invalid Schema Name), and 0A000 (Feature Not Supported)
    /// inside a function.
    Definition,
    /// The role lacks a privilege (42501), or the server's state forbids the statement: classes 25 (Invalid Transaction
    /// State), 55 (Object Not In Prerequisite State) and 58 (System Error).
    Environment,
    /// The server has run out of disk space, memory or another resource (class 53, Insufficient Resources).
    Resources,
    /// Another transaction was in the way: a lock timeout (55P03), or class 40 (Transaction Rollback).
    Contention,
    /// A connection failed, or the statement was canceled: classes 08 (Connection Exception) and 57 (Operator
    /// Intervention), too many connections (53300), and errors without a SQLSTATE.
    Interrupted,
    /// The SQLSTATE does not show the cause. Most of these errors come from a trigger's function.
    Unknown,
}

impl Cause {
    pub(crate) fn of(error: &postgres::Error) -> Self {
        match error.as_db_error() {
            Some(db) => Self::classify(sqlstate(db).code(), db.routine(), is_inside(db)),
            // The server checks a text's encoding on output only if it has to convert the text. Otherwise it sends
            // invalid bytes as they are, and the `postgres` crate fails to decode them as UTF-8.
            None if error.source().is_some_and(|source| source.is::<Utf8Error>()) => Self::Encoding,
            None => Self::Interrupted,
        }
    }

    /// Classifies a SQLSTATE. `routine` is the server's C function that reported the error, and `in_function` is true
    /// if the error arose inside a user-defined function, such as a trigger's or a policy's.
    fn classify(code: &str, routine: Option<&str>, in_function: bool) -> Self {
        let class = code.get(..2).unwrap_or_default();
        match (code, class) {
            _ if routine == Some(REPLICA_IDENTITY_CHECK) && !in_function => Self::ReplicaIdentity,
            ("22021" | "22P05", _) => Self::Encoding,
            ("XX001", _) => Self::Damaged,
            // PostgreSQL uses XX000 for any error that has no SQLSTATE of its own. Inside a function, such as a
            // trigger's, it may be that function's bug, so it counts as a damaged row only outside functions.
            ("XX000", _) if !in_function => Self::Damaged,
            ("22003" | "22008" | "54000" | "54001", _) => Self::OutOfRange,
            ("P0001", _) | (_, "23") => Self::Constraint,
            ("0A000", _) if !in_function => Self::Unsupported,
            ("55P03", _) | (_, "40") => Self::Contention,
            // 53300 means "too many connections". Our session is already connected, so the error must come from a
            // pooler, or from a trigger that connects to another server.
            ("53300", _) | (_, "08" | "57") => Self::Interrupted,
            (_, "53") => Self::Resources,
            ("42501", _) | (_, "25" | "55" | "58") => Self::Environment,
            (_, "0A" | "3F" | "42") => Self::Definition,
            _ => Self::Unknown,
        }
    }
}

/// Returns the SQLSTATE by which an error is classified. The pooler Supavisor reports a full pool as XX000 (internal
/// error), and Neon's proxy does the same for a full server. Only the message shows that they mean 53300 (too many
/// connections).
pub(super) fn sqlstate(db: &DbError) -> &SqlState {
    const NO_FREE_CONNECTION: [&str; 5] = [
        // These are Supavisor's texts in session mode and in transaction mode. The letter case depends on the version.
        "max clients reached",
        "max client connections reached",
        // These are PostgreSQL's own texts, which Neon passes on.
        "too many clients already",
        "too many connections for",
        "remaining connection slots",
    ];
    let is_full = *db.code() == SqlState::INTERNAL_ERROR
        && NO_FREE_CONNECTION.iter().any(|text| db.message().to_lowercase().contains(text));
    if is_full { &SqlState::TOO_MANY_CONNECTIONS } else { db.code() }
}

/// Returns whether a constraint, or an exception that a trigger raised, stopped the statement.
pub(crate) fn is_vetoed(error: &postgres::Error) -> bool {
    Cause::of(error) == Cause::Constraint
}

/// Returns whether a partitioned table has no partition for a row. The server reports that as a violated constraint.
pub(crate) fn lacks_partition(error: &postgres::Error) -> bool {
    error.as_db_error().and_then(DbError::routine) == Some(PARTITION_ROUTING)
}

/// Returns whether some table rejected an update because of its replica identity. Unlike [`Cause::ReplicaIdentity`],
/// this includes a table that a trigger writes to.
pub(crate) fn lacks_replica_identity(db: &DbError) -> bool {
    db.routine() == Some(REPLICA_IDENTITY_CHECK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_sqlstates_have_the_same_cause_inside_and_outside_a_function() {
        let cases: &[(&[&str], Cause)] = &[
            (&["22021", "22P05"], Cause::Encoding),
            (&["XX001"], Cause::Damaged),
            (&["22003", "22008", "54000", "54001"], Cause::OutOfRange),
            (&["23503", "23514", "P0001"], Cause::Constraint),
            (&["3F000", "42P01", "42703"], Cause::Definition),
            (&["42501", "25006", "55000", "58030"], Cause::Environment),
            (&["53100", "53200"], Cause::Resources),
            (&["55P03", "40001", "40P01"], Cause::Contention),
            (&["08006", "53300", "57014", "57P01"], Cause::Interrupted),
            (&["22P02", "38000", "P0004", "XX002"], Cause::Unknown),
        ];
        for (codes, expected) in cases {
            for code in *codes {
                assert_eq!(Cause::classify(code, None, false), *expected, "{code}");
                assert_eq!(Cause::classify(code, None, true), *expected, "{code} in a function");
            }
        }
    }

    #[test]
    fn an_error_inside_a_function_is_not_classified_as_a_damaged_row_or_an_unusable_table() {
        for (code, routine, outside, inside) in [
            ("XX000", None, Cause::Damaged, Cause::Unknown),
            ("0A000", None, Cause::Unsupported, Cause::Definition),
            ("55000", Some(REPLICA_IDENTITY_CHECK), Cause::ReplicaIdentity, Cause::Environment),
            ("42P10", Some(REPLICA_IDENTITY_CHECK), Cause::ReplicaIdentity, Cause::Definition),
        ] {
            assert_eq!(Cause::classify(code, routine, false), outside, "{code}");
            assert_eq!(Cause::classify(code, routine, true), inside, "{code} in a function");
        }
    }
}

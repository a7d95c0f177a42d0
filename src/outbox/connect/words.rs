//! Keeps payloads out of the error messages that we take from the server. This file does no I/O.
//!
//! The server quotes a value that it rejects, and in a trigger that value can be a payload. So we replace the server's
//! message for errors about values, and for errors inside a function. Names of tables, columns and constraints are
//! kept. The full message is in the server's log.

use std::borrow::Cow;

use postgres::error::DbError;

/// The server's routines whose messages never quote a row. The server translates its messages, but not these names.
const SAFE_ROUTINES: [&str; 9] = [
    // The message of a RAISE or an ASSERT was written by the application, whichever SQLSTATE it uses.
    "exec_stmt_raise",
    "exec_stmt_assert",
    // These routines report timeouts, cancellations, shutdowns and deadlocks.
    "ProcessInterrupts",
    "DeadLockReport",
    // These routines report a missing privilege.
    "aclcheck_error",
    "aclcheck_error_col",
    // This routine reports a write on a read-only server, such as a standby.
    "PreventCommandIfReadOnly",
    REPLICA_IDENTITY_CHECK,
    PARTITION_ROUTING,
];

/// The server's routine that reports a row without a partition. The row's key appears only in the error's detail, which
/// we never show.
pub(super) const PARTITION_ROUTING: &str = "ExecFindPartition";

/// The server's routine that rejects a change to a published table without a usable replica identity.
pub(super) const REPLICA_IDENTITY_CHECK: &str = "CheckCmdReplicaIdentity";

/// The SQLSTATEs of syntax errors and unknown names. If such an error has no position in the statement, it was caused
/// by a value, and its message may quote that value.
const SYNTAX_OR_NAME_CODES: [&str; 5] = ["42601", "42602", "42704", "42883", "42P01"];

/// The text that replaces the server's message for an error inside a function.
const FUNCTION: &str = "a trigger or another function failed, and the database's log says why";

/// The fields of a server error that decide whether its message is safe to show.
#[derive(Debug, Clone, Copy, Default)]
struct ServerError<'a> {
    code: &'a str,
    message: &'a str,
    routine: Option<&'a str>,
    table: Option<&'a str>,
    column: Option<&'a str>,
    constraint: Option<&'a str>,
    /// True if the error has a context, as errors inside a function do.
    is_inside: bool,
    /// True if the error points to a position in a statement.
    has_position: bool,
}

/// Returns a description of the error that quotes no value. The server's detail, hint and context are never included.
pub(crate) fn words(error: &DbError) -> Cow<'_, str> {
    of(ServerError {
        code: error.code().code(),
        message: error.message(),
        routine: error.routine(),
        table: error.table(),
        column: error.column(),
        constraint: error.constraint(),
        is_inside: is_inside(error),
        has_position: error.position().is_some(),
    })
}

/// Returns true if the error arose inside a function, such as a trigger's, and not directly in one of our statements.
/// On PostgreSQL 19 it is also true for every lock timeout, so use `failure::waited_for_table` for those errors.
pub(crate) fn is_inside(error: &DbError) -> bool {
    error.where_().is_some()
}

fn of(error: ServerError<'_>) -> Cow<'_, str> {
    if error.routine.is_some_and(|routine| SAFE_ROUTINES.contains(&routine)) {
        return error.message.into();
    }
    match error.code.get(..2) {
        Some("22") => format!("{}; see the database's log for the value", value(error.code)).into(),
        Some("23") => constraint(error).into(),
        // These errors also have a context when they come from a parallel worker, so the text does not blame a
        // function.
        Some("53" | "58") if error.is_inside => {
            "the server ran out of a resource or had a system error, and the database's log has the details"
                .into()
        }
        Some("38" | "39") => FUNCTION.into(),
        _ if error.is_inside => FUNCTION.into(),
        _ if SYNTAX_OR_NAME_CODES.contains(&error.code) && !error.has_position => {
            "a value has bad syntax or names an unknown object; see the database's log for the value".into()
        }
        _ => error.message.into(),
    }
}

/// Describes what is wrong with a value, using only the error's SQLSTATE.
pub(crate) fn value(code: &str) -> &'static str {
    match code {
        "22001" => "a value is too long for its type",
        "22003" => "a number is out of range",
        "22007" | "22008" | "22009" => "a date or time is invalid or out of range",
        "22021" | "22P05" => {
            "a text has bytes that are invalid in its encoding, or a character that the target encoding lacks"
        }
        "22P02" | "22P03" => "a value has an invalid format for its type",
        _ => "a value is invalid",
    }
}

/// Describes a violated constraint by its names, for example `a row of table "t" violates the check constraint "c"`.
fn constraint(error: ServerError<'_>) -> String {
    let table = error.table.map(|name| format!(" of table {name:?}")).unwrap_or_default();
    let kind = match error.code {
        "23502" => "a not-null constraint",
        "23503" => "the foreign key",
        "23505" => "the unique constraint",
        "23514" => "the check constraint",
        "23P01" => "the exclusion constraint",
        _ => "a constraint",
    };
    match (error.constraint, error.column) {
        (Some(name), _) => format!("a row{table} violates {kind} {name:?}"),
        (None, Some(column)) => format!("a row{table} violates {kind} of column {column:?}"),
        (None, None) => format!("a row{table} violates {kind}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_message_hides_values_but_names_the_table_column_and_constraint() {
        let secret = r#"invalid input syntax for type integer: "s3cr3t""#;
        let error = |code: &'static str| ServerError { code, message: secret, ..ServerError::default() };
        for (error, expected) in [
            (
                error("22P02"),
                "a value has an invalid format for its type; see the database's log for the value",
            ),
            (error("22003"), "a number is out of range; see the database's log for the value"),
            (error("22999"), "a value is invalid; see the database's log for the value"),
            (
                ServerError { table: Some("t"), constraint: Some("c"), ..error("23514") },
                r#"a row of table "t" violates the check constraint "c""#,
            ),
            (
                ServerError { table: Some("t"), column: Some("x"), ..error("23502") },
                r#"a row of table "t" violates a not-null constraint of column "x""#,
            ),
            (error("23505"), "a row violates the unique constraint"),
            (error("38000"), "a trigger or another function failed, and the database's log says why"),
        ] {
            assert_eq!(of(error), expected, "{error:?}");
        }
    }

    #[test]
    fn the_message_of_an_error_inside_a_function_is_hidden() {
        let secret = "syntax error in tsquery: \"s3cr3t\"";
        for (code, routine, expected) in [
            ("42601", "makepol", "a trigger or another function failed"),
            ("42P01", "RangeVarGetRelidExtended", "a trigger or another function failed"),
            ("42704", "typenameType", "a trigger or another function failed"),
            ("0A000", "timestamptz_trunc", "a trigger or another function failed"),
            ("XX000", "plperl_call", "a trigger or another function failed"),
            // The next four errors pass on the message and the SQLSTATE of another server.
            ("08003", "dblink_conn_not_avail", "a trigger or another function failed"),
            ("55P03", "dblink_res_error", "a trigger or another function failed"),
            ("P0001", "dblink_res_error", "a trigger or another function failed"),
            ("57014", "pgfdw_report_error", "a trigger or another function failed"),
            ("58P01", "read_binary_file", "the server ran out of a resource or had a system error"),
            ("22P02", "boolin", "a value has an invalid format for its type"),
            ("23514", "ExecConstraints", "a row violates the check constraint"),
        ] {
            let routine = Some(routine);
            let error = ServerError {
                code,
                routine,
                message: secret,
                is_inside: true,
                has_position: true,
                ..ServerError::default()
            };
            assert!(of(error).starts_with(expected), "{error:?}: {}", of(error));
        }
        let error = |has_position| ServerError {
            code: "42601",
            message: secret,
            has_position,
            ..ServerError::default()
        };
        // A syntax error without a position may come from a value in a CHECK, so its message is hidden. An error with a
        // position is about our own statement, so its message is shown.
        assert!(!of(error(false)).contains("s3cr3t"));
        assert_eq!(of(error(true)), secret);
    }

    #[test]
    fn a_database_error_keeps_its_text_if_it_quotes_no_value_or_comes_from_a_raise_statement() {
        for (code, routine, is_inside) in [
            ("42P07", None, false),
            ("53100", Some("mdextend"), false),
            ("57014", Some("ProcessInterrupts"), false),
            ("57014", Some("ProcessInterrupts"), true),
            ("40P01", Some("DeadLockReport"), true),
            ("42501", Some("aclcheck_error"), true),
            ("25006", Some("PreventCommandIfReadOnly"), true),
            ("P0001", Some("exec_stmt_raise"), true),
            ("22023", Some("exec_stmt_raise"), true),
            ("23514", Some("exec_stmt_raise"), true),
            ("P0004", Some("exec_stmt_assert"), true),
        ] {
            let error =
                ServerError { code, routine, is_inside, message: "its words", ..ServerError::default() };
            assert_eq!(of(error), "its words", "{error:?}");
        }
    }
}

//! Recognizes a time that the table keeps as a number since 1970. This file does no I/O.

use std::collections::BTreeSet;

use super::column::SourceColumn;
use super::roles::Roles;

/// Returns the number column that has one of these names of a time.
pub(super) fn named<'a>(roles: &Roles<'a>, names: &str) -> Option<&'a SourceColumn> {
    roles.rest.iter().copied().find(|column| column.is("number") && column.is_named(names))
}

/// Returns the SQL that reads the column as a time, or `None` if its values do not show their unit. From 2001 to 2286,
/// a time has 10 digits in seconds, 13 in milliseconds and 16 in microseconds. The number 0 stands for no time.
pub(super) fn as_time(column: &SourceColumn) -> Option<String> {
    let values = column.all_values().into_iter().flatten().filter(|value| *value != "0");
    let digits: BTreeSet<_> =
        values.map(|value| value.chars().take_while(char::is_ascii_digit).count()).collect();
    let [seconds, milliseconds, microseconds] = in_each_unit(column);
    match Vec::from_iter(digits)[..] {
        [10] => Some(seconds),
        [13] => Some(milliseconds),
        [16] => Some(microseconds),
        _ => None,
    }
}

/// Returns the SQL that reads the column as seconds, as milliseconds and as microseconds.
pub(super) fn in_each_unit(column: &SourceColumn) -> [String; 3] {
    ["", " / 1000.0", " / 1000000.0"].map(|division| format!("to_timestamp({}{division})", column.name))
}

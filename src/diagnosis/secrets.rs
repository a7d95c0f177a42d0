//! Judges whether secret events are erased as they should be. This file does no I/O.

use std::time::Duration;

use crate::config::TableName;
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::outbox::operate::erase::{Unerased, build_index, grant};
use crate::text::{self, quote_identifier};

pub(super) const ITEM: &str = "unerased";

/// Returns an error finding if a secret event keeps its payload, or a warning if it would with this role as the
/// relay's.
pub(super) fn finding(unerased: &Unerased, late_after: Duration, table: &TableName) -> Finding {
    let is_certain = !matches!(unerased, Unerased::NoGrant { .. });
    let (text, remedy) = match unerased {
        Unerased::NoIndex { row } => (
            format!("no relay can erase the secret event in row {row}, because table {table} lacks an index"),
            build_index(table),
        ),
        Unerased::NoGrant { row, role } => (
            format!("the secret event in row {row} was published, and role {role} may not erase it"),
            Remedy::step("if the relay logs in as this role, run:", grant(table, &quote_identifier(role))),
        ),
        Unerased::Late { row } => (
            format!(
                "the secret event in row {row} still has its payload, over {} after it was finished",
                text::age(late_after)
            ),
            Remedy::step(
                "only a relay erases, and its log says whether a trigger or a constraint rejects the update; if its \
                 role lacks the privilege, put that role's name into:",
                grant(table, "ROLE"),
            ),
        ),
    };
    Finding::warning(ITEM, text, remedy).fatal_if(is_certain)
}

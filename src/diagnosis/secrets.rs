//! Judges whether secret events are erased as they should be, for `outboxd alerts` and `outboxd check`.

use std::time::Duration;

use crate::error::Result;
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::outbox::Outbox;
use crate::outbox::operate::erase;
use crate::outbox::operate::erase::{Unerased, build_index, grant};
use crate::text::{self, quote_identifier};

pub(super) const ITEM: &str = "unerased";

/// Returns an error finding if a secret event keeps its payload, or a warning if it would with this role as the
/// relay's. See [`erase::unerased`] for the parameters.
pub(super) fn unerased(
    outbox: &mut Outbox,
    late_after: Duration,
    reads_partitions: bool,
) -> Result<Option<Finding>> {
    let Some(unerased) = erase::unerased(outbox, late_after, reads_partitions)? else { return Ok(None) };
    let table = outbox.table();
    let is_certain = !matches!(unerased, Unerased::NoGrant { .. });
    let (text, remedy) = match unerased {
        Unerased::NoIndex { row } => (
            format!("no relay can erase the secret event in row {row}, because table {table} lacks an index"),
            build_index(table),
        ),
        Unerased::NoGrant { row, role } => (
            format!("the secret event in row {row} was published, and role {role} may not erase it"),
            Remedy::step("if the relay logs in as this role, run:", grant(table, &quote_identifier(&role))),
        ),
        Unerased::Late { row } => (
            format!(
                "the secret event in row {row} still has its payload, over {} after it was finished",
                text::age(late_after)
            ),
            Remedy::step(
                "is a relay running, in a version that erases? If so, its log says whether a trigger or a constraint \
                 rejects the update; if its role lacks the privilege, put that role's name into:",
                grant(table, "ROLE"),
            ),
        ),
    };
    Ok(Some(Finding::warning(ITEM, text, remedy).fatal_if(is_certain)))
}

//! Tells an operator if row security hides events from a command, which would otherwise just find fewer or none.

use super::facts::Facts;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::table::row_security::{hidden_from, lacks_policy, passes};

const WHAT: &str = "reading the table's policies";

/// Fails if the role has no policy for one of the SQL `commands`. If its policies may hide rows, this only logs a
/// warning, even if they hide all, because the role may belong to a tenant that has no events.
pub(crate) fn report_hidden_rows(outbox: &mut Outbox, commands: &'static [&'static str]) -> Result<()> {
    if may_hide_rows(outbox, commands)? {
        warn_of_hidden_rows(outbox);
    }
    Ok(())
}

pub(crate) fn warn_of_hidden_rows(outbox: &Outbox) {
    log::warn!("row security may hide rows of table {} from this command", outbox.table());
}

/// Returns whether the role's policies may hide rows. Fails if it has no policy for one of the SQL `commands`.
pub(crate) fn may_hide_rows(outbox: &mut Outbox, commands: &'static [&'static str]) -> Result<bool> {
    if !Facts::of(outbox, WHAT)?.has_row_security {
        return Ok(false);
    }

    let table = outbox.table().clone();
    let (denial, sees_all) = outbox.ask(WHAT, move |client| {
        if lacks_policy(client, &table, commands)? {
            return Ok((hidden_from(client, &table, commands)?, false));
        }
        // Unlike `hidden_from`, this reads no sample of the other tenants' rows.
        Ok((None, passes(client, &table, commands)?))
    })?;
    if let Some(error) = denial.and_then(|finding| finding.to_error()) {
        return Err(error);
    }
    Ok(!sees_all)
}

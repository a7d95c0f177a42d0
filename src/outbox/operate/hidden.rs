//! Tells an operator if row security hides events from a command, which would otherwise just find fewer or none.

use super::published::id_range;
use super::query::read_fact;
use crate::error::Result;
use crate::outbox::sql::{self, quoted_table, values};
use crate::outbox::{Outbox, row_security};

const WHAT: &str = "reading the table's policies";

impl Outbox {
    /// Fails if the role sees none of the table's rows. If row security may hide only some rows from the SQL `commands`,
    /// this logs a warning, because the role may be meant for one tenant.
    pub(crate) fn report_hidden_rows(&mut self, commands: &'static [&'static str]) -> Result<()> {
        let table = self.table().clone();
        let parameters = values![table = quoted_table(&table)];
        if !read_fact(self, WHAT, sql::row_security::IS_ACTIVE, parameters)?.get::<bool>("is_active")? {
            return Ok(());
        }
        let hidden = self.with_session(|pooled| {
            let table = table.clone();
            pooled
                .session
                .within_limits(WHAT, move |client| row_security::hidden_from(client, &table, commands))
        })?;
        let Some(finding) = hidden else { return Ok(()) };
        // The finding rests on a sample of the table, which can miss the rows of a small tenant.
        if let Some(error) = finding.to_error().filter(|_| !matches!(id_range(self), Ok(Some(_)))) {
            return Err(error);
        }
        log::warn!("row security may hide rows of table {table} from this command");
        Ok(())
    }
}

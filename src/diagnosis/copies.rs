//! Raises the alert about events that lie in another schema's outbox of the same name, where no relay finds them.

use std::collections::BTreeSet;
use std::time::Duration;

use super::alerts::pointing_to_check;
use crate::config::{Settings, Source, TableName};
use crate::error::Result;
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::outbox::Outbox;
use crate::outbox::copies::{SuspectCopy, has_copies, have_late_events, suspect_copies};
use crate::{shell, source, text};

const ITEM: &str = "other_outbox";

/// One transaction looks at this many copies.
const COPIES_AT_ONCE: usize = 200;

const IF_INTENDED: &str = "if the other outboxes have their own relays, or are not in use, name this one's \
    schema in the setting table";

/// Returns the alert, if there is a reason for it. A user who has named a schema in `table` gets none.
pub(super) fn alert(outbox: &mut Outbox, late_after: Duration) -> Option<Finding> {
    let settings = &*outbox.config.clone();
    let table = &settings.database.table;
    if table.schema.is_some() || settings.ignores_alert(ITEM) {
        return None;
    }
    // The error is no failure of the database, because this relay's own table has just been read.
    look(outbox, settings, late_after).unwrap_or_else(|error| {
        Some(pointing_to_check(ITEM, Finding::warning(ITEM, error.what(), IF_INTENDED), table))
    })
}

fn look(outbox: &mut Outbox, settings: &Settings, late_after: Duration) -> Result<Option<Finding>> {
    if !has_copies(outbox)? {
        return Ok(None);
    }
    let sources = schemas_of_sources(outbox, settings)?;
    let mut readable = Vec::new();
    let mut untouched = Vec::new();
    for SuspectCopy { table, is_readable } in suspect_copies(outbox)? {
        match (sources.contains(&table.schema), is_readable) {
            (true, _) => {}
            (false, true) => readable.push(table),
            (false, false) => untouched.push(table),
        }
    }

    // The search ends at the first batch with a late event, so that a lasting alert does not read thousands of tables.
    for copies in readable.chunks(COPIES_AT_ONCE) {
        let are_late = have_late_events(outbox, copies, late_after)?;
        let late: Vec<_> = copies
            .iter()
            .zip(are_late)
            .filter(|(_, is_late)| *is_late)
            .map(|(copy, _)| copy.clone())
            .collect();
        if !late.is_empty() {
            return Ok(finding(
                &late,
                &format!("events that have waited for over {}", text::age(late_after)),
            ));
        }
    }
    Ok(finding(&untouched, "rows that this role cannot read, and that no relay seems to poll"))
}

/// Returns the schemas in which a table with the outbox's name is a source, so that this relay sends its events.
fn schemas_of_sources(outbox: &mut Outbox, settings: &Settings) -> Result<BTreeSet<Option<String>>> {
    let mut schemas = BTreeSet::new();
    let names = settings.sources.iter().filter_map(Source::table_name);
    for name in names.filter(|name| name.name == settings.database.table.name) {
        let tables = outbox.ask("looking for a source", move |client| source::tables(client, &name))?;
        schemas.extend(tables.into_iter().map(|found| found.name.schema));
    }
    Ok(schemas)
}

fn finding(copies: &[TableName], contents: &str) -> Option<Finding> {
    let (first, others) = copies.split_first()?;
    let more =
        if others.is_empty() { String::new() } else { format!(" (and at least {} more)", others.len()) };
    let text = format!("the outbox {first}{more}, which this relay does not read, has {contents}");
    let remedy = Remedy::from(
        "if your application appends there, let it append to this relay's outbox instead, and send or skip the \
         events that are left",
    )
    .then(IF_INTENDED)
    .then_step("with a role that may read the table, see:", shell::outboxd("status", first));
    Some(Finding::warning(ITEM, text, remedy).fatal_if(true))
}

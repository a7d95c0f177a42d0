//! Lists the ids that an index by time has for a filter, so that a search by id can leave the rest of the history out.
//! The lowest of those ids would not be enough, because a reminder is published long after its row was written. This
//! file only reads.

use postgres::error::SqlState;

use super::filter::{Filter, PageIndex, Status};
use super::query::Query;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, Values, values};

/// A period with this many rows is walked by id instead. Their ids take 4 MB, and cover a day of five events a second.
const IDS_MAX: i64 = 500_000;

/// Returns the ascending ids of all rows that may match the filter, whose values are in `parameters`. Returns `None` if
/// no index by time serves the filter, or if it has too many rows for it.
pub(super) fn ids(
    outbox: &mut Outbox,
    what: &'static str,
    filter: &Filter,
    parameters: &Values<'static>,
) -> Result<Option<Vec<i64>>> {
    if !filter.events.is_empty() || filter.index() != PageIndex::Primary {
        return Ok(None);
    }
    let table = outbox.capabilities()?;
    let statement = if table.has_expired_index && filter.has_only(&[Status::Expired]) {
        sql::by_time::EXPIRED
    } else if table.has_published_index && filter.published_since.is_some() {
        sql::by_time::PUBLISHED
    } else {
        return Ok(None);
    };

    let row = match Query::new(what, statement, values![ids_max = IDS_MAX].or(parameters)).row(outbox) {
        // On a slow disk the list may outlast the statement's timeout, within which single pages still make progress.
        Err(error) if error.sqlstate() == Some(SqlState::QUERY_CANCELED.code()) => return Ok(None),
        row => row?,
    };
    let Some(mut ids) = row.get::<Option<Vec<i64>>>("ids")? else { return Ok(None) };
    ids.sort_unstable();
    ids.dedup();
    Ok(Some(ids))
}

//! Checks a table whose timestamps have no time zone. Only the setting `time_zone` can say which moments those are.

use postgres::Client;

use super::QueryResult;
use super::definition::{TableDefinition, column_names};
use crate::config::Database;
use crate::error::Result;
use crate::error::finding::Finding;
use crate::outbox::connect::connection::Connection;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{self, ClientExt, values};

/// Whether the setting `max_age` lets `created_at` decide when an event expires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Age {
    Limited,
    Unlimited,
}

impl Age {
    pub(crate) fn of(max_age: Option<std::time::Duration>) -> Self {
        if max_age.is_some() { Self::Limited } else { Self::Unlimited }
    }
}

fn lacks_zone(definition: &TableDefinition, name: &str) -> bool {
    definition.column(name).is_some_and(|column| column.kind == "timestamp without time zone")
}

/// Returns true if the append function writes a column without a zone.
pub(super) fn concern_appends(definition: &TableDefinition) -> bool {
    decide_events(definition, Age::Limited)
}

/// Returns true if a column without a zone decides when an event is sent or expires.
pub(crate) fn decide_events(definition: &TableDefinition, age: Age) -> bool {
    lacks_zone(definition, "expired_at")
        || lacks_zone(definition, "available_at")
        || (age == Age::Limited && lacks_zone(definition, "created_at"))
}

/// Fails if the zone of the table's deadlines or due times is not known.
pub(crate) fn require_known(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    database: &Database,
    age: Age,
) -> Result<()> {
    // Every new session calls this function, so a table that passes must cost no round trip.
    if database.time_zone.is_some() || !decide_events(definition, age) {
        return Ok(());
    }
    let found = connection
        .ask("", |client| finding(client, definition, age))
        .map_err(|error| failure("reading the time zone", &error))?;
    match found.and_then(|finding| finding.to_error()) {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// Returns the finding about the columns without a zone, for a configuration without `time_zone`.
pub(super) fn finding(
    client: &mut Client,
    definition: &TableDefinition,
    age: Age,
) -> QueryResult<Option<Finding>> {
    let mut names = column_names();
    names.retain(|name| lacks_zone(definition, name));
    if names.is_empty() {
        return Ok(None);
    }

    let zone: String = client.row(sql::session::ZONE, values![])?.try_get("name")?;
    let is_fatal = decide_events(definition, age);
    let effect = if is_fatal {
        "so events could be sent or expire hours too early or too late".into()
    } else {
        format!("whose values are read in the session's time zone, {zone}")
    };
    let table = &definition.table;
    let what =
        format!("table {table} has timestamp columns without a time zone ({}), {effect}", names.join(", "));
    let remedy = format!(
        "set time_zone to the name of the zone in which the application writes these columns; this session's \
         zone is {zone}"
    );
    Ok(Some(Finding::warning("time_zone", what, remedy).fatal_if(is_fatal)))
}

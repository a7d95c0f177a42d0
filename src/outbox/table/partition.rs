//! Builds indexes on a partitioned outbox table, and finds problems in its partitioning. This file never creates or
//! drops a partition.

use postgres::Client;

use super::ddl::{self, Index};
use super::index::IndexAction;
use super::{QueryResult, attempt};
use crate::config::TableName;
use crate::error::finding::Finding;
use crate::outbox::connect::connection::Connection;
use crate::outbox::sql::{self, ClientExt, quoted_table, values};
use crate::text::quote_literal;

/// Builds one index without blocking writers, and continues an interrupted build. [`IndexAction::DropIncomplete`]
/// drops the incomplete index instead.
pub(super) fn index(
    client: &mut Client,
    table: &TableName,
    index: Index,
    action: IndexAction,
) -> QueryResult<()> {
    let values = values![
        table = quoted_table(table),
        index = ddl::quoted_index(table, index),
        definition = ddl::index_definition(index),
        drops = action == IndexAction::DropIncomplete
    ];
    let mut done = Vec::new();
    loop {
        let steps: Vec<String> = client.value(sql::partition::INDEX_STEPS, values.clone())?;
        // If the same steps come up a second time, they did not help and the loop ends. The index then stays invalid,
        // which a warning reports.
        if steps.is_empty() || done.contains(&steps) {
            return Ok(());
        }
        for step in &steps {
            client.batch_execute(step)?;
        }
        done.push(steps);
    }
}

pub(super) fn findings(connection: &mut Connection<'_>, table: &TableName) -> QueryResult<Vec<Finding>> {
    let quoted = quoted_table(table);
    let mut findings = Vec::new();
    let mut warn = |what: String, remedy: &str| {
        findings.push(Finding::warning("partitions", format!("table {table}: {what}"), remedy));
    };

    let mut plans = String::new();
    for status in ["WAITING", "FAILED", "DEAD", "PUBLISHED", "EXPIRED", "SKIPPED"] {
        let explain =
            sql::partition::HOLDING.with("table", &quoted).with("value", quote_literal(status)).text();
        // An error is ignored here, because other checks report a missing privilege or enum label.
        let Some(row) = attempt(connection, "", &explain, values![])?.unwrap_or_default().pop() else {
            continue;
        };
        let plan: &str = row.try_get(0)?;
        if !plan.contains("Relation Name") {
            warn(
                format!("the table currently has no partition for an event whose status changes to {status}"),
                "add a partition for that status, or a default partition",
            );
        } else if matches!(status, "WAITING" | "FAILED" | "DEAD") {
            plans += plan;
        }
    }

    let row =
        connection.ask("", |client| client.row(sql::partition::PROBLEMS, values![table = &quoted, plans]))?;
    if let Some(name) = row.try_get::<_, Option<&str>>("ranged")? {
        let what =
            format!("dropping a range partition, such as {name}, also deletes the unsent events in it");
        warn(
            what,
            "drop only partitions without WAITING, FAILED or DEAD events, or partition by status \
             (docs/partitions.md)",
        );
    }
    if let Some(name) = row.try_get::<_, Option<&str>>("unindexed")? {
        let what = format!(
            "no index of partition {name} begins with id, so a lookup by id reads the whole partition"
        );
        warn(what, "give each partition an index on id");
    }
    Ok(findings)
}

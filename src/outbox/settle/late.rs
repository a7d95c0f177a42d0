//! Confirms that outlived the claim that sent their events, or which the table refused: written without a claim.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use postgres::Client;
use postgres::types::{ToSql, Type};

use crate::confirm::Receipt;
use crate::error::Result;
use crate::policy::{RESENT, RETRIED, Settlement};

use super::apart::{Before, SETTLE_MAX, Unsettled, kept_in_silence, write_apart};
use super::commit;
use crate::outbox::Outbox;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{Statements, sql};

const WHAT: &str = "writing late confirms";

/// A confirm that is not in the table yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confirmed {
    /// The event's row.
    pub row: i64,
    /// The confirm.
    pub receipt: Receipt,
    /// The row's `last_error` when it was claimed, where that said that an operator had made the event due again: then the
    /// confirm is of that sending, and may be written. Of what is made due again later it says nothing.
    pub retried: Option<String>,
    /// When nobody else had tried the event since it was sent. A FAILED event that someone has tried later may be one that
    /// an operator has sent again: of that the confirm says nothing, and it is not written.
    pub since: Instant,
}

/// What became of such confirms.
#[derive(Debug, Default)]
pub struct Late {
    /// The rows that are PUBLISHED by them.
    pub written: Vec<i64>,
    /// Those which the table refuses to have so.
    pub refused: Vec<Unsettled>,
    /// Those that are unfinished still, refused or in other hands. For all others there is nothing more to be written.
    pub open: Vec<i64>,
}

impl Outbox {
    /// Writes confirms whose claim was lost, or which the table refused, on whatever session there is. Those whose rows
    /// someone else holds are not waited for.
    ///
    /// Only confirms: they are facts, whoever holds the claim. Rows that are finished or gone need nothing more, nor do
    /// those that an operator has sent again since: that stands.
    ///
    /// # Errors
    /// The database cannot be reached, or takes no change; all are unwritten still.
    pub fn settle_late(&mut self, confirmed: &[Confirmed]) -> Result<Late> {
        self.with_session(|ready| {
            let (confirmed, statements) = (confirmed.to_vec(), Arc::clone(&ready.statements));
            let begin = ready.session.begin();
            ready.session.call(WHAT, move |client| {
                let failed = |error: postgres::Error| failure(WHAT, &error);
                client.batch_execute(&begin).map_err(failed)?;
                client.batch_execute(sql!("query/read_write")).map_err(failed)?;
                settle_late(client, &statements, &confirmed)
            })
        })
    }
}

fn settle_late(client: &mut Client, statements: &Statements, confirmed: &[Confirmed]) -> Result<Late> {
    let ids: Vec<i64> = confirmed.iter().map(|it| it.row).collect();
    let retried: Vec<Option<&str>> = confirmed.iter().map(|it| it.retried.as_deref()).collect();
    let marks = Vec::from([RETRIED, RESENT].map(|mark| format!("{mark}%")));
    let ask = |client: &mut Client, sql: &str| -> Result<HashSet<i64>> {
        let ages: Vec<f64> = confirmed.iter().map(|it| it.since.elapsed().as_secs_f64()).collect();
        let parameters: &[(&(dyn ToSql + Sync), Type)] = &[
            (&ids, Type::INT8_ARRAY),
            (&retried, Type::TEXT_ARRAY),
            (&marks, Type::TEXT_ARRAY),
            (&ages, Type::FLOAT8_ARRAY),
        ];
        let rows = client.query_typed(sql, parameters);
        rows.and_then(|rows| rows.iter().map(|row| row.try_get(0)).collect())
            .map_err(|error| failure(WHAT, &error))
    };
    let ours = ask(client, &statements.of(sql!("query/late_lock")))?;
    let rows = confirmed.iter().filter(|it| ours.contains(&it.row));
    let rows: Vec<_> = rows.map(|it| (it.row, Settlement::Published(it.receipt.clone()))).collect();
    let (tally, mut refused) =
        write_apart(client, statements, &rows, Before::Untried, Instant::now() + SETTLE_MAX)?;
    if tally.gone > 0 {
        refused.extend(kept_in_silence(client, statements, &rows, &refused)?);
    }
    let open = ask(client, &statements.of(sql!("query/late_open")))?;
    commit(client)?;
    let written = rows.iter().map(|(row, _)| *row).filter(|row| !open.contains(row)).collect();
    Ok(Late { written, refused, open: open.into_iter().collect() })
}

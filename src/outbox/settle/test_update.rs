//! The test update checks, before any event is sent, that the table lets the relay mark events as published. Otherwise
//! a relay would send events that it cannot mark, and send them again after each restart. The test runs the real
//! marking statement on real rows, and must always roll that statement back.

use std::collections::HashSet;
use std::time::Instant;

use postgres::error::SqlState;
use postgres::{Client, SimpleQueryMessage};

use crate::error::{Error, Result};
use crate::outbox::claim::{Claim, TestUpdate};
use crate::outbox::connect::cause::{Cause, lacks_partition};
use crate::outbox::connect::failure::met_moved_row;
use crate::outbox::sql::{self, Statements, values, with_constant};

use super::fallback::{affects_every_row, rejection};
use super::{Settle, settle_error};

pub(in crate::outbox) const TESTING: &str = "checking that the table accepts updates";

/// The whole table counts as rejecting updates only if the test update has failed on at least this number of rows.
/// With fewer failures the individual rows may be at fault, so events are sent as usual.
const REJECTED_MIN: usize = 3;

/// The table's rejection of a test update.
struct Rejection {
    error: Error,
    /// True if this error alone shows that the table is at fault, as a missing partition does.
    blames_table: bool,
}

impl Claim {
    pub(in crate::outbox) fn test_update(&mut self, how: TestUpdate) -> Result<()> {
        let sql = self.pooled.statements.clone();
        let ids: Vec<i64> = self.rows.iter().map(|(id, _)| *id).collect();
        self.pooled.session.call(TESTING, move |client| test_update(client, &sql, &ids, how))
    }
}

/// Tests whether events can be marked as published, by marking sample rows and rolling that back. Fails if the table
/// rejects every row of the sample. The caller must have opened a claim's transaction, and `ids` are the rows that this
/// transaction has locked.
pub(in crate::outbox) fn test_update(
    client: &mut Client,
    sql: &Statements,
    ids: &[i64],
    how: TestUpdate,
) -> Result<()> {
    let verb = if sql.deletes { "deleted (retention is 0s)" } else { "marked as published" };
    let mut settle = Settle { client, statements: sql, began: Instant::now() };
    let tested = settle.test_update(ids, how == TestUpdate::Strict);
    tested.map_err(|error| error.after(&format!("nothing is sent until events can be {verb}")))
}

impl Settle<'_> {
    fn test_update(&mut self, claimed: &[i64], is_strict: bool) -> Result<()> {
        if let Some(first) = claimed.first() {
            if self.test_row(*first, is_strict)?.is_none() {
                return Ok(());
            }
        }

        self.execute("savepoint sample")?;
        self.update_no_row()?;
        let mut rejections = Vec::new();
        let sample = match self.ids(sql::settle::SAMPLE, values![ids = claimed]) {
            Ok(sample) => sample,
            // Locking the sample fails if another transaction has just moved one of its rows to another partition.
            // That move was a successful update, so the table does accept updates, and the test passes.
            Err(error) if met_moved_row(&error) => HashSet::new(),
            Err(error) => return Err(error),
        };
        for id in sample {
            match self.test_row(id, is_strict)? {
                Some(rejection) => rejections.push(rejection),
                None => rejections.clear(),
            }
            if rejections.is_empty() || !self.has_time() {
                break;
            }
        }
        self.execute("rollback to savepoint sample; release savepoint sample")?;

        let are_many = rejections.len() >= REJECTED_MIN;
        for rejection in rejections {
            if are_many || rejection.blames_table {
                return Err(rejection.error);
            }
        }
        Ok(())
    }

    /// Tries to mark one row as published, and rolls back. Returns `None` unless the table rejects the write.
    fn test_row(&mut self, id: i64, is_strict: bool) -> Result<Option<Rejection>> {
        // The id goes into the SQL text, because statements that share a round trip cannot have parameters.
        let ids = format!("'{{{id}}}'::int8[]");
        let statement = sql::settle::TEST_UPDATE.with("statement", self.confirming());
        let statement = with_constant(&self.statements.of(statement), &ids);

        let is_kept =
            |answer: &_| matches!(answer, SimpleQueryMessage::Row(row) if row.try_get("kept").is_ok());
        let error = match self.client.simple_query(&statement) {
            Ok(answers) if answers.iter().any(is_kept) => {
                return Ok(Some(Rejection { error: self.silent_rejection(), blames_table: false }));
            }
            Ok(_) => return Ok(None),
            Err(error) if affects_every_row(&error) => return Err(settle_error(error)),
            Err(error) => self.undo_part(error)?,
        };

        // The real update has a longer timeout than this test, so a row that times out here may still be written later.
        // A timeout therefore counts as a rejection only in a strict test.
        if !is_strict && error.code() == Some(&SqlState::QUERY_CANCELED) {
            return Ok(None);
        }
        let blames_table = lacks_partition(&error) || Cause::of(&error) == Cause::Unsupported;
        Ok(Some(Rejection { error: rejection(&error), blames_table }))
    }
}

//! A *source* is an application's own outbox table, or one such table for each tenant. The relay never publishes from
//! it. It *moves* each pending row: one transaction appends an event to the relay's outbox, and marks or deletes the
//! row. From there the drain publishes the event like any other, and knows nothing of sources.
//!
//! | word | meaning |
//! |---|---|
//! | *pending* row | The operator's condition `pending` is true for the row. |
//! | *turn* | The time that one table gets. A turn lists its first pending rows once, and moves them in batches. |
//! | *batch* | The rows that one transaction moves. |
//! | *held* row | A pending row left for now: locked, just changed, stuck, or behind a held row of its ordering key. |
//! | *stuck* row | A held row with an error, such as a null payload. It stays until it is fixed; the log names it. |
//! | *backlog* | A table has a backlog if its turn has ended before its last pending row. |
//! | *room* | The drain has room while few moved events wait to be published. A backlog is moved only then. |
//!
//! The relay could not publish from the table itself: retries need a failure count and a due time, and order needs
//! rising ids. A trigger that copies each row would slow the application's transactions, and fail them once a column is
//! renamed. A table that is created again would also lose that trigger, and nothing would report the loss.
//!
//! A source needs no primary key, so rows are identified by their *version*: a text made of `ctid` and `xmin`, which
//! changes with every update.
//!
//! For example, a table has five pending rows. The application has locked row 2, and row 4 has no payload:
//!
//! | row | 1 | 2 | 3 | 4 | 5 |
//! |---|---|---|---|---|---|
//! | ordering key | `a` | `a` | `a` | `b` | `c` |
//!
//! 1. At a poll, `mover.rs` sees that the table has pending rows, and gives it a turn.
//! 2. `turn.rs` lists the five rows in the order of `order_by`, without locking them.
//! 3. `batch.rs` tries them in one statement. That statement computes an event from row 1 with the operator's
//!    expressions (each key of the `[[source]]` fills the outbox's column of the same name), appends it, and applies
//!    `done` to the row. It stops before the locked row 2, and commits.
//! 4. The next batch begins with row 2, so one statement moves nothing. The batch is then run step by step, which finds
//!    an outcome for each row: 2 is held because it is locked, 3 is held behind it, 4 is stuck, and 5 is moved.
//! 5. The drain claims the events of the rows 1 and 5. `route` chooses their exchange and routing key, and
//!    `message` builds the messages, as for any event.
//! 6. The turn has come to the last pending row, so the table *starts over*: it forgets its held rows. The next poll
//!    tries 2, 3 and 4 again.
//!
//! Those three files are the main path, and `sql/source.sql` has their statements. The other files serve them:
//!
//! - **The table.** `table` fills the operator's SQL into statements, `describe` adds the catalog's facts, and
//!   `transaction` runs the statements. `refusals` stops a table whose events could go wrong, with the help of `zone`.
//! - **Between turns.** `state`, `held` and `batch_size` hold a table's memory. `flow` makes the mover wait while the
//!   drain has no room, and `busy_keys` lets it go past the ordering keys that use up that room.
//! - **Errors.** `fault` says whether a row, the table or the session is to blame, and `expressions` which key of the
//!   `[[source]]`. `group` joins the findings that many tenants have alike.
//! - **Without moving.** `survey` serves `status` and a dry run, and `check` adds to it with the help of `due`,
//!   `grants`, `index` and `tokens`. Both get their tables from `listed`, and a prediction from `done`. `newest` builds
//!   the events of rows that were sent. `adopt` proposes a `[[source]]` for a table.

#[cfg(feature = "cli")]
pub(crate) mod adopt;
mod batch;
mod batch_size;
mod busy_keys;
mod check;
mod describe;
mod done;
mod due;
mod earlier;
mod expressions;
mod fault;
mod flow;
mod grants;
mod group;
mod held;
mod index;
mod listed;
mod mover;
mod newest;
mod refusals;
mod state;
mod survey;
mod table;
mod tokens;
mod transaction;
mod turn;
mod zone;

pub(crate) use check::{Checked, check};
pub(crate) use flow::{Flow, UnsettledCount};
pub(crate) use grants::missing_grants;
pub(crate) use group::{TableFinding, grouped};
pub(crate) use mover::Mover;
pub(crate) use newest::{NewestEvent, sample};
pub(crate) use survey::{Counting, Scheduled, Survey, preview, survey};
pub(crate) use table::tables;
pub(crate) use turn::Moved;

//! Runs transactions on a session's thread, in as few round trips as possible. The client cannot send a statement
//! before the last one is answered, so a transaction for each statement would triple the time with a distant server.
//!
//! A *question* is work that only reads. Questions that follow each other share a read-only transaction, and the
//! COMMIT of that transaction travels with the BEGIN of the next. A question that fails aborts the transaction. That
//! spoils no other, because the earlier questions have their answers, and the next one gets a new transaction.
//!
//! Each transaction has its own settings, so all this works behind a transaction pooler.

use std::time::{Duration, Instant};

use postgres::error::SqlState;
use postgres::{Client, Row};

use crate::outbox::sql::{Prepared, Statement, Values, session};

/// A question joins only a transaction that is younger than this. The limit bounds how much longer the questions hold
/// their locks on the table, and how far `now()` lags behind the clock.
const SHARED_MAX: Duration = Duration::from_millis(500);

pub(crate) type QueryResult<T> = Result<T, postgres::Error>;

/// Work that only reads, and that may be run twice.
pub(crate) trait Question<T>: FnOnce(&mut Client) -> QueryResult<T> + Clone {}

impl<T, F: FnOnce(&mut Client) -> QueryResult<T> + Clone> Question<T> for F {}

/// A [`Question`] that is also lent the session's prepared statements.
pub(crate) trait PreparedQuestion<T>:
    FnOnce(&mut Client, &mut Prepared) -> QueryResult<T> + Clone
{
}

impl<T, F: FnOnce(&mut Client, &mut Prepared) -> QueryResult<T> + Clone> PreparedQuestion<T> for F {}

/// A transaction that a question or a rehearsal has left open, or that has failed.
pub(super) struct OpenTransaction {
    /// The statements that ran after the transaction's BEGIN, or `None` if no question can join the transaction.
    setup: Option<String>,
    /// The statement that ends the transaction. COMMIT rolls a failed transaction back too.
    ending: &'static str,
    began: Instant,
    /// The last moment at which the session was outside any transaction between two round trips.
    chain_began: Instant,
}

/// Returns for how long transactions may follow each other before a COMMIT travels alone. A pooler can serve another
/// client, or pause, only after such a COMMIT. It costs a round trip, so it is rarer with a distant server.
fn chain_max(round_trip: Duration) -> Duration {
    (100 * round_trip).clamp(Duration::from_secs(1), Duration::from_secs(5))
}

/// A session's client, with the transaction that is open on it. Its methods block, so only the session's thread has
/// one.
pub(crate) struct Connection<'a> {
    pub(super) client: &'a mut Client,
    pub(crate) prepared: &'a mut Prepared,
    /// The SQL that opens a transaction and sets its timeouts.
    pub(super) begin: &'a str,
    pub(super) round_trip: Duration,
    pub(super) open: &'a mut Option<OpenTransaction>,
}

impl Connection<'_> {
    /// Runs a question within the session's time limits. `setup` has further settings, such as those for the planner,
    /// and only questions with the same `setup` share a transaction.
    ///
    /// `work` must not change a setting, unless it does so in a savepoint that it rolls back.
    pub(crate) fn ask<T>(&mut self, setup: &str, work: impl Question<T>) -> QueryResult<T> {
        self.ask_prepared(setup, |client, _| work(client))
    }

    /// Runs a query on the catalog as a question. Such a query takes much longer to plan than to run, so a session that
    /// is kept for long keeps the plan too.
    pub(crate) fn look_up(&mut self, statement: Statement, values: Values<'_>) -> QueryResult<Vec<Row>> {
        let setup = if self.prepared.is_for_long() { session::GENERIC_PLAN.text() } else { String::new() };
        let text = statement.text();
        self.ask_prepared(&setup, |client, prepared| prepared.rows(client, &text, values))
    }

    fn ask_prepared<T>(&mut self, setup: &str, work: impl PreparedQuestion<T>) -> QueryResult<T> {
        if self.shared_setup() == Some(setup) {
            if let Some(result) = self.join(work.clone()) {
                return result;
            }
        }
        self.begin_with(&[self.begin, &session::READ_ONLY.text(), setup].join(";\n"))?;
        let began = Instant::now();
        let answer = work(self.client, self.prepared)?;
        if let Some(open) = self.open {
            open.setup = Some(setup.into());
            open.began = began;
        }
        Ok(answer)
    }

    /// Runs a question about one of many tables. Only questions with the same `table` and `begin` share a transaction,
    /// so that the locks of many tables never pile up. `begin` must open a read-only transaction.
    ///
    /// Unless it joins a transaction, `work` is given the SQL that begins one. It has to send that first, and may do so
    /// in the round trip of its own statements. It must not ignore an error.
    pub(crate) fn ask_about<T, E>(
        &mut self,
        table: &str,
        begin: &str,
        work: impl FnOnce(&mut Client, &mut Prepared, Option<String>) -> Result<T, E>,
    ) -> Result<T, E> {
        let setup = format!("{begin}\n{table}");
        let beginning = (self.shared_setup() != Some(setup.as_str())).then(|| self.beginning(begin));
        let answer = work(self.client, self.prepared, beginning);
        if let Some(open) = self.open {
            open.setup = answer.is_ok().then_some(setup);
        }
        answer
    }

    /// Runs a question that reads no table, and so needs neither time limits nor a plan. It joins any transaction of
    /// other questions, and opens none.
    pub(crate) fn ask_fact<T>(&mut self, work: impl Question<T>) -> QueryResult<T> {
        self.ask_prepared_fact(|client, _| work(client))
    }

    /// Works like [`Connection::ask_fact`], and also lends `work` the session's prepared statements.
    pub(crate) fn ask_prepared_fact<T>(&mut self, work: impl PreparedQuestion<T>) -> QueryResult<T> {
        if self.shared_setup().is_some() {
            if let Some(result) = self.join(work.clone()) {
                return result;
            }
        }
        self.end()?;
        work(self.client, self.prepared)
    }

    /// Runs `work` in a transaction of its own, within the session's time limits, and commits it. The transaction may
    /// write and lock rows. `setup` runs first.
    pub(crate) fn change<T>(
        &mut self,
        setup: &str,
        work: impl FnOnce(&mut Client) -> QueryResult<T>,
    ) -> QueryResult<T> {
        self.change_after(&[self.begin, setup].join(";\n"), work)
    }

    /// Works like [`Connection::change`], for a transaction that has its own `begin`, with other settings.
    pub(crate) fn change_after<T>(
        &mut self,
        begin: &str,
        work: impl FnOnce(&mut Client) -> QueryResult<T>,
    ) -> QueryResult<T> {
        self.begin_with(begin)?;
        let done = work(self.client)?;
        self.end()?;
        Ok(done)
    }

    /// Runs `work` in a transaction of its own that `begin` opens, and that is never committed. Its ROLLBACK travels
    /// with the next BEGIN.
    pub(crate) fn rehearse<T>(&mut self, begin: &str, work: impl FnOnce(&mut Client) -> T) -> QueryResult<T> {
        self.begin_with(begin)?;
        if let Some(open) = self.open {
            open.ending = "rollback";
        }
        Ok(work(self.client))
    }

    /// Returns the client outside any transaction, for work that begins and ends its own.
    pub(crate) fn client(&mut self) -> QueryResult<&mut Client> {
        self.end()?;
        Ok(self.client)
    }

    /// Ends the open transaction, if there is one.
    pub(crate) fn end(&mut self) -> QueryResult<()> {
        match self.open.take() {
            Some(open) => self.client.batch_execute(open.ending),
            None => Ok(()),
        }
    }

    /// Returns the setup of the open transaction, if a question may still join it.
    fn shared_setup(&self) -> Option<&str> {
        self.open.as_ref().filter(|open| open.began.elapsed() < SHARED_MAX)?.setup.as_deref()
    }

    /// Ends the open transaction and begins another, in one round trip.
    fn begin_with(&mut self, begin: &str) -> QueryResult<()> {
        let beginning = self.beginning(begin);
        self.client.batch_execute(&beginning)
    }

    /// Returns the SQL that ends the open transaction and begins another. The new one counts as open from now on.
    fn beginning(&mut self, begin: &str) -> String {
        if self.open.as_ref().is_some_and(|open| open.chain_began.elapsed() >= chain_max(self.round_trip)) {
            // If the session is lost, the BEGIN finds that out.
            let _ = self.end();
        }
        let began = Instant::now();
        let chain_began = self.open.as_ref().map_or(began, |open| open.chain_began);
        match self.open.replace(OpenTransaction { setup: None, ending: "commit", began, chain_began }) {
            Some(earlier) => format!("{};\n{begin}", earlier.ending),
            None => begin.into(),
        }
    }

    /// Runs a question in the open transaction. Returns `None` if the question has to be asked again, because an
    /// earlier one has aborted the transaction with an error that it then ignored.
    fn join<T>(&mut self, work: impl PreparedQuestion<T>) -> Option<QueryResult<T>> {
        let result = work(self.client, self.prepared);
        let Err(error) = &result else { return Some(result) };
        if let Some(open) = self.open {
            open.setup = None;
        }
        (error.code() != Some(&SqlState::IN_FAILED_SQL_TRANSACTION)).then_some(result)
    }
}

//! Lets a test ask its own questions, on the transactions that a command's questions share.

use postgres::Client;

use crate::outbox::Outbox;
use crate::outbox::connect::connection::{Connection, QueryResult};

/// Asks questions on one session. An answer is the text in the first column of the only row, or the error's SQLSTATE.
#[derive(Debug)]
pub struct Questions<'a>(&'a mut Outbox);

/// Runs `work`, whose questions share transactions.
pub fn together<T>(outbox: &mut Outbox, work: impl FnOnce(&mut Questions<'_>) -> T) -> T {
    outbox.together(|outbox| work(&mut Questions(outbox)))
}

impl Questions<'_> {
    /// Asks a question that may read a table.
    ///
    /// # Errors
    /// The statement has failed.
    pub fn ask(&mut self, statement: &'static str) -> Result<String, String> {
        self.run(move |connection| connection.ask("", |client| text(client, statement)))
    }

    /// Asks a question that reads no table.
    ///
    /// # Errors
    /// The statement has failed.
    pub fn ask_fact(&mut self, statement: &'static str) -> Result<String, String> {
        self.run(move |connection| connection.ask_fact(|client| text(client, statement)))
    }

    /// Asks a question that turns its statement's error into an empty answer.
    ///
    /// # Errors
    /// The transaction could not begin.
    pub fn ask_ignoring_errors(&mut self, statement: &'static str) -> Result<String, String> {
        self.run(move |connection| {
            connection.ask("", |client| Ok(text(client, statement).unwrap_or_default()))
        })
    }

    fn run(
        &mut self,
        work: impl FnOnce(&mut Connection<'_>) -> QueryResult<String> + Clone + Send + 'static,
    ) -> Result<String, String> {
        let answer = self.0.with_session(|pooled| {
            let work = work.clone();
            pooled.session.on_connection("asking a test's question", move |connection| Ok(work(connection)))
        });
        let state =
            |error: postgres::Error| error.code().map_or(error.to_string(), |code| code.code().into());
        answer.map_err(|error| error.to_string())?.map_err(state)
    }
}

fn text(client: &mut Client, statement: &str) -> QueryResult<String> {
    client.query_one(statement, &[])?.try_get(0)
}

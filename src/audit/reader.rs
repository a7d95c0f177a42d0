//! Reads one consumer's inbox on a separate database session, and converts the inbox's times to the clock of the
//! outbox's database.

use std::collections::HashMap;

use postgres::Client;

use super::Audit;
use crate::config::{Database, TableName};
use crate::error::finding::Finding;
use crate::error::remedy::{Remedy, ShellCommand};
use crate::error::{Error, Kind, Result};
use crate::inbox::{check_name, with_inbox_remedy};
use crate::outbox::Outbox;
use crate::outbox::connect::connection::{QueryResult, Question};
use crate::outbox::connect::failure::failure_needing;
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::connect::session::DatabaseSession;
use crate::outbox::operate::query::Fields;
use crate::outbox::sql::{self, ClientExt, Filling, Statement, values};
use crate::outbox::table::row_security;
use crate::shell;

const WHAT: &str = "reading event_inbox";

const GRANT: &str = "the role needs these privileges: grant select on event_inbox, event_inbox_purged";

/// The search for another consumer that has handled an event covers this many consumers.
const CONSUMERS_MAX: i32 = 100;

pub(super) struct InboxReader<'a> {
    session: DatabaseSession,
    audit: &'a Audit,
    /// A description of the inbox's database, for error messages.
    address: String,
    /// The inbox's database, if it is not the outbox's.
    database: Option<Database>,
    access: Access,
    /// The number of seconds by which the outbox's clock is ahead of the inbox's clock.
    skew: f64,
    /// The last event id that was read. The next page starts after it.
    after: String,
}

impl<'a> InboxReader<'a> {
    pub(super) fn open(audit: &'a Audit, outbox: &mut Outbox) -> Result<Self> {
        check_name("consumer", &audit.consumer)?;
        let database = match &audit.inbox {
            Some(database) => Some(database.clone()),
            None => outbox.config.inbox_of(&audit.consumer)?,
        };
        let used = database.as_ref().unwrap_or(&outbox.config.database);
        let mut session = SessionOpener::default().open(used)?;
        let access = Access::read(&mut session, database.as_ref())?;
        if let Some(hidden) = &access.hidden {
            log::warn!("the audit may count handled events as missing: {hidden}");
        }

        let address = used.describe();
        let mut reader = Self { session, audit, address, database, access, skew: 0.0, after: String::new() };
        if reader.database.is_some() {
            // The inbox's clock is read first, so the delay between the two queries can only overstate the skew. That
            // may turn a missing event into "not known", but never the reverse.
            let theirs: f64 = reader.in_transaction(|client| client.value(sql::session::NOW, values![]))?;
            reader.skew = outbox.now()? - theirs;
        }
        Ok(reader)
    }

    /// Runs `work`, and lets its questions share a transaction, as [`Outbox::together`] does.
    pub(super) fn together<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.session.is_sharing = true;
        let done = work(self);
        let ended = self.session.stop_sharing();
        done.and_then(|done| ended.map(|()| done))
    }

    /// Returns the next page of the events that the consumer has handled, each with the time when it has, or `None` at
    /// the end. An event that a person has given up does not show that the consumer had begun, so it is left out.
    pub(super) fn next_page(&mut self, page_rows: i64) -> Result<Option<HashMap<String, f64>>> {
        let parameters =
            values![consumer = self.audit.consumer.clone(), after = self.after.clone(), page_rows];
        let statement = self.access.adapt(sql::inbox::PAGE);
        let rows = self.in_transaction(move |client| client.rows(statement, parameters))?;
        if rows.is_empty() {
            return Ok(None);
        }

        let mut page = HashMap::new();
        for row in rows.into_iter().map(Fields) {
            self.after = row.get("event_id")?;
            if !row.get::<bool>("is_given_up")? {
                let received = row.get::<Option<f64>>("received")?.unwrap_or(f64::INFINITY);
                page.insert(self.after.clone(), received + self.skew);
            }
        }
        Ok(Some(page))
    }

    /// Fails if the pages have had no row at all, because the consumer's name is then probably mistyped.
    pub(super) fn require_rows(&self) -> Result<()> {
        if !self.after.is_empty() {
            return Ok(());
        }
        let what = format!(
            "event_inbox in database {} has no row of consumer {:?}",
            self.address, self.audit.consumer
        );
        let remedy = "check --consumer and --inbox-url; if the consumer is new, use outboxd replay to send it the \
            earlier events";
        Err(Error::new(Kind::Configuration, what).with_remedy(remedy))
    }

    /// Returns the ids among `event_ids` that are in the consumer's inbox, each with the time when it was handled.
    pub(super) fn handled(&mut self, event_ids: Vec<String>) -> Result<HashMap<String, f64>> {
        self.times(sql::inbox::HANDLED, event_ids)
    }

    /// Works like [`handled`](Self::handled), for the rows of any consumer.
    pub(super) fn handled_by_any(&mut self, event_ids: Vec<String>) -> Result<HashMap<String, f64>> {
        self.times(sql::inbox::HANDLED_BY_ANY, event_ids)
    }

    fn times(&mut self, statement: Statement, event_ids: Vec<String>) -> Result<HashMap<String, f64>> {
        if event_ids.is_empty() {
            return Ok(HashMap::new());
        }
        let consumers = values![consumer = self.audit.consumer.clone(), consumers_max = CONSUMERS_MAX];
        let parameters = values![event_ids].or(&consumers);
        let row = Fields(self.in_transaction(|client| client.row(statement, parameters))?);
        let ids: Vec<String> = row.get("ids")?;
        let times: Vec<f64> = row.get("times")?;
        Ok(ids.into_iter().zip(times.iter().map(|time| time + self.skew)).collect())
    }

    /// Returns the time up to which inbox rows were purged, or `None` if no purge was recorded.
    pub(super) fn purged(&mut self) -> Result<Option<f64>> {
        if !self.access.has_cutoff {
            return Ok(None);
        }
        let purged: Option<f64> =
            self.in_transaction(|client| client.value(sql::inbox::PURGED, values![]))?;
        Ok(purged.map(|time| time + self.skew))
    }

    fn in_transaction<T: Send + 'static>(&mut self, query: impl Question<T> + Send + 'static) -> Result<T> {
        read_inbox(&mut self.session, self.database.as_ref(), query)
    }
}

/// The parts that an inbox has, and that the role may read. An earlier version has created fewer.
pub(crate) struct Access {
    pub(super) has_inbox: bool,
    has_cutoff: bool,
    pub(crate) has_skip_reason: bool,
    /// The warning that row security may hide some of the inbox's rows.
    pub(super) hidden: Option<Finding>,
}

impl Access {
    /// Fails if row security hides all rows of the inbox, which would only look empty.
    pub(crate) fn read(session: &mut DatabaseSession, inbox: Option<&Database>) -> Result<Self> {
        let row = Fields(read_inbox(session, inbox, |client| client.row(sql::inbox::ACCESS, values![]))?);
        let hidden = if row.get("has_row_security")? { read_inbox(session, inbox, hidden)? } else { None };
        if let Some(error) = hidden.as_ref().and_then(Finding::to_error) {
            return Err(error);
        }
        Ok(Self {
            has_inbox: row.get("has_inbox")?,
            has_cutoff: row.get("has_cutoff")?,
            has_skip_reason: row.get("has_skip_reason")?,
            hidden,
        })
    }

    /// Returns the form of a statement with the part `skip_reason` that fits this inbox.
    pub(crate) fn adapt(&self, statement: Statement) -> Statement {
        if self.has_skip_reason { statement } else { statement.with("skip_reason", "null::text") }
    }

    /// Returns the SQL that yields the inbox's cutoff.
    pub(super) fn cutoff(&self) -> Filling {
        if self.has_cutoff { sql::inbox::CUTOFF.into() } else { "null".into() }
    }
}

/// Asks a question about the inbox. `inbox` is the session's database, if that is not the outbox's.
pub(crate) fn read_inbox<T: Send + 'static>(
    session: &mut DatabaseSession,
    inbox: Option<&Database>,
    query: impl Question<T> + Send + 'static,
) -> Result<T> {
    let answer = session
        .on_connection(WHAT, move |connection| Ok(connection.ask(&sql::session::BY_INDEX.text(), query)))?;
    let (lack, init) = match inbox {
        Some(database) => (
            format!("database {} has no inbox: check the inbox's URL", database.describe()),
            ShellCommand::new("outboxd init --inbox --database-url INBOX_URL"),
        ),
        None => (
            "the outbox's database has no inbox: name the consumer's database with inbox_url_file or \
             --inbox-url"
                .into(),
            shell::command("init --inbox", None),
        ),
    };
    let remedy = Remedy::step(format!("{lack}, or create the table event_inbox by running:"), init);
    answer.map_err(|error| with_inbox_remedy(failure_needing(WHAT, &error, GRANT), &error, remedy))
}

/// Returns the finding that row security hides some or all of the inbox's rows from the role.
fn hidden(client: &mut Client) -> QueryResult<Option<Finding>> {
    row_security::hidden(client, &TableName { schema: None, name: "event_inbox".into() })
}

/// Fails if row security hides all rows of a table. If it may hide only some rows, this just logs a warning, because
/// that may be intended, as in the audit of one tenant.
pub(super) fn report_hidden(hidden: Option<Finding>, effect: &str) -> Result<()> {
    let Some(finding) = hidden else { return Ok(()) };
    if let Some(error) = finding.to_error() {
        return Err(error);
    }
    log::warn!("{effect}: {finding}");
    Ok(())
}

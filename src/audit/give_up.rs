//! Gives published events up for one consumer, by recording them in its inbox with a reason. The consumer then takes
//! their messages for duplicates. No row of the outbox changes, and no row of the inbox is overwritten.

use std::collections::{HashMap, HashSet};

use postgres::error::SqlState;

use super::reader::{Access, read_inbox};
use crate::config::{Database, Settings};
use crate::error::remedy::{Remedy, ShellCommand};
use crate::error::{Error, Kind, Result};
use crate::inbox::check_name;
use crate::outbox::connect::failure::failure_needing;
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::connect::session::DatabaseSession;
use crate::outbox::operate::query::Fields;
use crate::outbox::sql::{self, ClientExt, values};

const WHAT: &str = "giving events up in event_inbox";
const GRANT: &str = "the role needs insert on event_inbox, which roles.sql grants to the people on call; if the \
    consumer's [[queue]] has an inbox_url_file, that file must have your login, and not the relay's";

/// One consumer's rows in its inbox.
pub(crate) struct ConsumerInbox {
    consumer: String,
    session: DatabaseSession,
    /// This is `None` for the outbox's database.
    database: Option<Database>,
    address: String,
    access: Access,
}

/// What has become of an event that was to be given up, or would in a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GivenUp {
    Now,
    Before,
    /// The consumer has handled the event, so its row stays as it is.
    TooLate,
}

impl ConsumerInbox {
    pub(crate) fn open(settings: &Settings, consumer: &str) -> Result<Self> {
        check_name("consumer", consumer)?;
        let database = settings.inbox_of(consumer)?;
        let used = database.as_ref().unwrap_or(&settings.database);
        let mut session = SessionOpener::default().open(used)?;
        let access = Access::read(&mut session, database.as_ref())?;
        Ok(Self { consumer: consumer.into(), session, address: used.describe(), database, access })
    }

    /// Fails unless events can be given up here. A mistyped consumer would get rows that nobody reads.
    pub(crate) fn require_usable(&mut self, settings: &Settings) -> Result<()> {
        let parameters = values![consumer = self.consumer.clone(), after = "", page_rows = 1_i64];
        let statement = self.access.adapt(sql::inbox::PAGE);
        let rows = read_inbox(&mut self.session, self.database.as_ref(), |client| {
            client.rows(statement, parameters)
        })?;
        let Self { consumer, address, .. } = self;
        if rows.is_empty() && settings.queues_of(consumer).next().is_none() {
            let what = format!(
                "consumer {consumer:?} has no [[queue]], and no row in event_inbox in database {address}"
            );
            return Err(Error::new(Kind::Configuration, what)
                .with_remedy("check --consumer, --config and --inbox-url"));
        }
        if !self.access.has_skip_reason {
            let what = format!("event_inbox in database {address} lacks the column skip_reason");
            let init = ShellCommand::new("outboxd init --inbox");
            return Err(Error::new(Kind::Configuration, what)
                .with_remedy(Remedy::step("as the inbox's owner, run:", init)));
        }
        Ok(())
    }

    /// Returns those of `event_ids` that the inbox has, each with the reason if it was given up.
    pub(crate) fn reasons(&mut self, event_ids: Vec<String>) -> Result<HashMap<String, Option<String>>> {
        let parameters = values![consumer = self.consumer.clone(), event_ids];
        let statement = self.access.adapt(sql::inbox::REASONS);
        let rows = read_inbox(&mut self.session, self.database.as_ref(), |client| {
            client.rows(statement, parameters)
        })?;
        rows.into_iter().map(Fields).map(|row| Ok((row.get("event_id")?, row.get("reason")?))).collect()
    }

    /// Gives the events up in one transaction, and returns what has become of each, in the same order.
    pub(crate) fn give_up(
        &mut self,
        event_ids: &[String],
        reason: &str,
        is_dry_run: bool,
    ) -> Result<Vec<GivenUp>> {
        // A dry run inserts no row, but fails as the real run would if the role lacks the privilege.
        let inserted = self.insert(if is_dry_run { &[] } else { event_ids }, reason)?;
        let recorded = self.reasons(event_ids.to_vec())?;
        let outcome = |event_id| match recorded.get(event_id) {
            _ if inserted.contains(event_id) => GivenUp::Now,
            None => GivenUp::Now,
            Some(Some(_)) => GivenUp::Before,
            Some(None) => GivenUp::TooLate,
        };
        Ok(event_ids.iter().map(outcome).collect())
    }

    fn insert(&mut self, event_ids: &[String], reason: &str) -> Result<HashSet<String>> {
        let parameters = values![
            consumer = self.consumer.clone(),
            event_ids = event_ids.to_vec(),
            reason = reason.to_owned()
        ];
        let inserted = self.session.on_connection(WHAT, move |connection| {
            let insert =
                |client: &mut postgres::Client| client.value::<Vec<String>>(sql::inbox::GIVE_UP, parameters);
            Ok(connection.change(&sql::inbox::WAIT_FOR_HANDLER.text(), insert))
        })?;
        inserted.map(HashSet::from_iter).map_err(|error| {
            let failed = failure_needing(WHAT, &error, GRANT);
            if error.code() != Some(&SqlState::LOCK_NOT_AVAILABLE) {
                return failed;
            }
            failed.with_remedy(
                "the consumer is probably handling one of these events; if it hangs, stop it, and try again",
            )
        })
    }
}

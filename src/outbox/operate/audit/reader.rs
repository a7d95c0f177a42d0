//! Reads one consumer's inbox on a session of its own. Its times are converted to the outbox's clock.

use std::collections::HashSet;

use super::Audit;
use crate::error::{Error, Kind, Result};
use crate::outbox::connect::failure::failure_needing;
use crate::outbox::connect::session::{DatabaseSession, Opening};
use crate::outbox::inbox::{check_name, with_inbox_remedy};
use crate::outbox::operate::query::Fields;
use crate::outbox::sql::{self, Run, Values, values};
use crate::outbox::{Outbox, describe};

const WHAT: &str = "reading event_inbox";

const GRANT: &str = "the role needs this: grant select on event_inbox, event_inbox_purged";

/// Most rows that one statement reads.
const PAGE_ROWS: i64 = 2_000;

pub(super) struct InboxReader {
    session: DatabaseSession,
    consumer: String,
    /// The database, for errors.
    place: String,
    /// Whether the inbox has a URL of its own.
    has_url: bool,
    /// By how many seconds the outbox's clock is ahead.
    skew: f64,
    records_purges: bool,
}

impl InboxReader {
    pub(super) fn open(audit: &Audit, outbox: &mut Outbox) -> Result<Self> {
        check_name("consumer", &audit.consumer)?;
        let database = audit.inbox.as_ref().unwrap_or(&outbox.database);
        let session = Opening::default().open(database)?;
        let (consumer, place) = (audit.consumer.clone(), describe(database));
        let mut reader = Self {
            session,
            consumer,
            place,
            has_url: audit.inbox.is_some(),
            skew: 0.0,
            records_purges: false,
        };
        let state = reader.row(sql::inbox::STATE, values![age = 0.0])?;
        reader.records_purges = state.get::<Option<bool>>("may_record")?.is_some();
        if reader.has_url {
            // In this order, the time between the two answers can only move events to "not known".
            let theirs: f64 = reader.row(sql::session::NOW, values![])?.get("now")?;
            reader.skew = outbox.now()? - theirs;
        }
        Ok(reader)
    }

    /// Returns the time and the event ids of the oldest rows. With `wants_ids`, `each` gets the event ids of each page.
    pub(super) fn walk(
        &mut self,
        wants_ids: bool,
        mut each: impl FnMut(Vec<String>) -> Result<()>,
    ) -> Result<(f64, Vec<String>)> {
        let (mut after, mut oldest) = (String::new(), None);
        loop {
            let parameters =
                values![consumer = self.consumer.clone(), after, page_rows = PAGE_ROWS, wants_ids];
            let page = self.row(sql::inbox::PAGE, parameters)?;
            let Some(last) = page.get("last")? else { break };
            after = last;
            let received = page.get::<f64>("oldest")? + self.skew;
            if oldest.as_ref().is_none_or(|(so_far, _)| received < *so_far) {
                oldest = Some((received, page.get("oldest_ids")?));
            }
            if wants_ids {
                each(page.get("ids")?)?;
            }
        }
        oldest.ok_or_else(|| {
            let what =
                format!("event_inbox in database {} has no row of consumer {:?}", self.place, self.consumer);
            Error::new(Kind::Configuration, what).with_remedy(
                "check the name and --inbox-url; a new consumer gets its history with outboxd replay",
            )
        })
    }

    /// Those of these events that the consumer has handled.
    pub(super) fn handled(&mut self, event_ids: Vec<String>) -> Result<HashSet<String>> {
        let parameters = values![consumer = self.consumer.clone(), event_ids];
        self.row(sql::inbox::HANDLED, parameters)?.get::<Vec<String>>("ids").map(HashSet::from_iter)
    }

    /// Up to when the inbox was purged, as far as that was recorded.
    pub(super) fn purged(&mut self) -> Result<Option<f64>> {
        if !self.records_purges {
            return Ok(None);
        }
        let purged: Option<f64> = self.row(sql::inbox::PURGED, values![])?.get("purged")?;
        Ok(purged.map(|it| it + self.skew))
    }

    fn row(&mut self, text: &'static str, parameters: Values<'static>) -> Result<Fields> {
        let answer = self.session.within_limits(WHAT, move |client| {
            client.batch_execute(sql::session::BY_INDEX)?;
            Ok(client.row(text, parameters))
        })?;
        let other = if self.has_url {
            "check the inbox's URL"
        } else {
            "name the consumer's database with --inbox-url"
        };
        let remedy =
            format!("database {} has no inbox: {other}, or create it with: outboxd init --inbox", self.place);
        answer
            .map(Fields)
            .map_err(|error| with_inbox_remedy(failure_needing(WHAT, &error, GRANT), &error, &remedy))
    }
}

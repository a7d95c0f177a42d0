//! Follows a published event to its consumers, each in its own inbox, and says what has become of it there.

use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use crate::audit::{InboxRow, Record, Records, Wanted, records};
use crate::cli::layout::{Line, Tone};
use crate::config::settings::form::parse_time;
use crate::config::{Settings, TableName};
use crate::error::remedy::Remedy;
use crate::event::Event;
use crate::message::Address;
use crate::outbox::{Outbox, Shown};
use crate::shell;

/// What the inboxes say about a published event.
pub(super) struct Consumers {
    inboxes: Vec<Inbox>,
    /// The consumers whose inbox could not be read, each group with the reason.
    unread: Vec<(Vec<String>, String)>,
    /// The queues that the event has reached, and whose consumers keep no inbox.
    without_inbox: Vec<String>,
    /// The event's deadline, if it has passed.
    passed_deadline: Option<String>,
}

struct Inbox {
    /// The field `consumers` of these records is empty.
    records: Records,
    fates: Vec<(String, Fate)>,
}

enum Fate {
    Recorded(InboxRow),
    NotYetHandled,
    NotBound,
    /// The inbox has no row, and the configuration does not say whether the event has reached the consumer.
    NoRecord,
}

impl Consumers {
    /// Returns `None` if there is no inbox and no queue. No error of an inbox fails the command, whose subject is the
    /// outbox.
    pub(super) fn read(outbox: &mut Outbox, shown: &Shown, knows_routes: bool) -> Option<Self> {
        let config = outbox.config.clone();
        let seconds = |time: &Option<String>| {
            Some(parse_time(time.as_ref()?)?.duration_since(UNIX_EPOCH).ok()?.as_secs_f64())
        };
        let destination = destination(shown, &config).filter(|_| knows_routes);
        // The printed time lacks its microseconds, and a row of another program may have no time at all.
        let published = seconds(&shown.published_at).map_or(f64::INFINITY, |time| time + 0.001);
        let reached = |to: &Address| {
            Vec::from_iter(config.queues.iter().filter(|queue| queue.was_reached(to, published)))
        };
        let reached = destination.as_ref().map(reached);

        let has_passed =
            seconds(&shown.expired_at).zip(outbox.now().ok()).is_some_and(|(deadline, now)| deadline <= now);
        let without_inbox = reached.iter().flatten().filter(|queue| queue.consumer.is_none());
        let mut all = Self {
            inboxes: Vec::new(),
            unread: Vec::new(),
            without_inbox: without_inbox.map(|queue| queue.name.clone()).collect(),
            passed_deadline: shown.expired_at.clone().filter(|_| has_passed),
        };

        // The default inbox may have consumers that the configuration does not know.
        let mut inboxes = config.inboxes();
        if inboxes.iter().all(|(file, _)| file.is_some()) {
            inboxes.push((None, Vec::new()));
        }
        for (file, consumers) in &inboxes {
            let wanted = Wanted { event_id: &shown.listed.event_id, age: shown.listed.age, consumers };
            let mut found =
                match config.inbox_at(*file).and_then(|inbox| records(outbox, inbox.as_ref(), wanted)) {
                    Ok(Some(found)) => found,
                    Ok(None) => continue,
                    Err(error) => {
                        all.unread
                            .push((consumers.iter().map(ToString::to_string).collect(), error.to_string()));
                        continue;
                    }
                };
            let mut fates = Vec::new();
            for Record { consumer, row } in std::mem::take(&mut found.consumers) {
                let is_declared = config.queues_of(&consumer).next().is_some();
                // Two files may lead to one database, and a consumer may have left rows in an inbox that it no longer
                // uses.
                if (is_declared || file.is_some()) && !consumers.contains(&consumer.as_str()) {
                    continue;
                }
                let fate = match (row, &reached) {
                    (Some(row), _) => Fate::Recorded(row),
                    (None, Some(reached)) if is_declared => {
                        let is_reached =
                            reached.iter().any(|queue| queue.consumer.as_ref() == Some(&consumer));
                        if is_reached { Fate::NotYetHandled } else { Fate::NotBound }
                    }
                    (None, _) => Fate::NoRecord,
                };
                fates.push((consumer, fate));
            }
            if !fates.is_empty() || config.consumers().is_empty() {
                found.more &= file.is_none();
                all.inboxes.push(Inbox { records: found, fates });
            }
        }
        (!all.inboxes.is_empty() || !all.unread.is_empty() || !all.without_inbox.is_empty()).then_some(all)
    }

    pub(super) fn lines(&self, table: &TableName) -> Vec<Line> {
        let mut lines = Vec::from_iter(self.inboxes.iter().flat_map(Inbox::lines));
        for queue in &self.without_inbox {
            lines.push(
                Line::new(format_args!("the event has reached queue {queue}, whose consumer keeps no inbox"))
                    .after_gap(),
            );
        }
        for (consumers, why) in &self.unread {
            let who = if consumers.is_empty() {
                "the consumers are".into()
            } else {
                format!("for {}, the inbox is", consumers.join(", "))
            };
            let line = Line::default().toned(Tone::Warning, format_args!("{who} not known:"));
            lines.push(line.text(format_args!(" {why}")).after_gap());
        }
        if !self.inboxes.iter().any(Inbox::lacks_a_record) {
            return lines;
        }

        if let Some(deadline) = &self.passed_deadline {
            let passed = format!(
                "the event's deadline has passed at {deadline}, so a queue that still had the message has dropped or \
                 dead-lettered it"
            );
            lines.push(Line::new(passed).after_gap());
        }
        let has_unknown = self
            .inboxes
            .iter()
            .flat_map(|inbox| &inbox.fates)
            .any(|(_, fate)| matches!(fate, Fate::NoRecord));
        let unknown = if has_unknown {
            " A consumer without a [[queue]] may not be meant to get this event, or may use another inbox."
        } else {
            ""
        };
        let advice = format!(
            "a consumer without a record may still have the message in its queue, unacknowledged, or in its \
             dead-letter queue. Otherwise its queue has lost the message, or lacked the binding.{unknown} To see \
             the queues, run:"
        );
        lines
            .push(Line::default().advice(&Remedy::step(advice, shell::outboxd("status", table))).after_gap());
        lines
    }

    pub(super) fn json(&self) -> Value {
        if let ([], [(_, why)]) = (&self.inboxes[..], &self.unread[..]) {
            return json!({ "error": why });
        }
        let all = || self.inboxes.iter().map(|inbox| &inbox.records);
        let consumers = self.inboxes.iter().flat_map(|inbox| {
            inbox.fates.iter().map(|(name, fate)| fate.json(name, &inbox.records.database))
        });
        let unread =
            self.unread.iter().map(|(consumers, why)| json!({ "consumers": consumers, "error": why }));
        json!({
            "consumers": Value::from_iter(consumers),
            "more": all().any(|records| records.more),
            "cutoff": all().filter_map(|records| records.cutoff.as_ref()).max(),
            "warning": all().find_map(|records| records.hidden.as_ref()).map(ToString::to_string),
            "unread": Value::from_iter(unread),
            "queues_without_inbox": self.without_inbox,
            "passed_deadline": self.passed_deadline,
        })
    }
}

fn destination(Shown { listed, exchange, routing_key, .. }: &Shown, config: &Settings) -> Option<Address> {
    let event = Event {
        ordering_key: listed.ordering_key.clone(),
        exchange: exchange.clone(),
        routing_key: routing_key.clone(),
        ..Event::new(listed.id, listed.event_id.clone(), listed.event_type.clone())
    };
    config.routing.route(&listed.event_type).address(&event).ok()
}

impl Inbox {
    fn lacks_a_record(&self) -> bool {
        self.fates.iter().any(|(_, fate)| matches!(fate, Fate::NotYetHandled | Fate::NoRecord))
    }

    fn lines(&self) -> Vec<Line> {
        let Records { database, more, cutoff, hidden, .. } = &self.records;
        if self.fates.is_empty() {
            return vec![
                Line::new(format_args!("the inbox has no record of any consumer, in {database}")).after_gap(),
            ];
        }
        let mut lines = vec![Line::heading("consumers in the inbox").text(format_args!(" of {database}"))];
        let width = self.fates.iter().map(|(name, _)| name.chars().count() + 1).max().unwrap_or(0);
        lines.extend(
            self.fates.iter().map(|(name, fate)| fate.line(Line::new("  ").label(Tone::Plain, name, width))),
        );
        if *more {
            lines.push(Line::new(format_args!("  and more; only the first {} are listed", self.fates.len())));
        }
        if self.lacks_a_record() {
            if let Some(cutoff) = cutoff {
                let older = format!(
                    "the event is older than the inbox's cutoff, {cutoff}, so a record may have been deleted"
                );
                lines.push(Line::new(older).after_gap());
            }
            lines.extend(hidden.iter().map(|hidden| Line::default().finding(hidden).after_gap()));
        }
        lines
    }
}

impl Fate {
    fn line(&self, line: Line) -> Line {
        match self {
            Self::Recorded(InboxRow::Handled { at }) => {
                line.toned(Tone::Good, "handled").text(format_args!(" at {at}"))
            }
            Self::Recorded(InboxRow::GivenUp { at, reason }) => {
                line.toned(Tone::Warning, "given up").text(format_args!(" at {at}: {reason}"))
            }
            Self::Recorded(InboxRow::OfEarlierEvent { at }) => {
                line.toned(Tone::Bad, "probably dropped as a duplicate").text(format_args!(
                    ": its record of this event id is from {at}, over a day before this event was written"
                ))
            }
            Self::NotYetHandled => line.toned(Tone::Warning, "not yet handled"),
            Self::NotBound => line.text("not bound for this event"),
            Self::NoRecord => line.text("no record of this event"),
        }
    }

    fn json(&self, name: &str, database: &str) -> Value {
        let (state, handled_at, earlier_event_at, given_up) = match self {
            Self::Recorded(InboxRow::Handled { at }) => ("handled", Some(at), None, None),
            Self::Recorded(InboxRow::GivenUp { at, reason }) => ("given_up", None, None, Some((at, reason))),
            Self::Recorded(InboxRow::OfEarlierEvent { at }) => ("dropped", None, Some(at), None),
            Self::NotYetHandled => ("not_yet_handled", None, None, None),
            Self::NotBound => ("not_bound", None, None, None),
            Self::NoRecord => ("no_record", None, None, None),
        };
        let (given_up_at, skip_reason) = given_up.unzip();
        json!({
            "name": name,
            "state": state,
            "handled_at": handled_at,
            "earlier_event_at": earlier_event_at,
            "given_up_at": given_up_at,
            "skip_reason": skip_reason,
            "database": database,
        })
    }
}

//! Decides the role of each column, such as payload or event type, from its name and type alone. This file does no I/O.

use super::column::{CODES, MARKS, SourceColumn, TIMES, WORDS};

// The following lists hold the column names that suggest each role, with the likeliest name first.
pub(super) const PAYLOAD: &str =
    "payload body content data serializedpayload serializeddata serializedevent event message";
pub(super) const PAYLOAD_KINDS: &str = "text json jsonb bytea xml oid";
pub(super) const EVENT_TYPE: &str =
    "eventtype eventname type typename name kind event topic subject destination routingkey";
pub(super) const EVENT_ID: &str = "eventid messageid uuid guid id";
/// A number is never taken as the event id, because numbers repeat among tables and after a truncate.
pub(super) const EVENT_ID_KINDS: &str = "uuid text";
const ORDERING_KEY: &str = "orderingkey partitionkey aggregateid aggregaterootid streamid messagekey";
/// Columns with these names number the events of one ordering key.
pub(super) const KEY_VERSION: &str = "aggregateversion aggregaterootversion streamversion entityversion \
    aggregatesequence aggregatesequencenumber aggregateseq streamposition";
pub(super) const SEQUENCE: &str =
    "sequence sequencenumber sequenceno sequencenum sequenceid seq seqno seqnum position";
/// A column with one of these names may number a key's events. It may also be the version of the payload's format, or
/// of the row itself.
const VERSION: &str = "version revision";
pub(super) const CREATED: &str =
    "created creation create inserted enqueued added occurred occured timestamp time";
pub(super) const AVAILABLE: &str = "available scheduled scheduledfor notbefore publishat publishafter sendat sendon \
    sendafter deliverat deliverafter processafter runat runafter visible";
pub(super) const EXPIRED: &str =
    "expired expiration expiry expire expires deadline validuntil validto notafter";
pub(super) const DONE: &str = "published processed sent dispatched delivered relayed forwarded emitted \
    handled consumed completed completion done";
/// A column with one of these names marks a row that was not sent, and that the poller probably no longer tries to
/// send.
pub(super) const GIVEN_UP: &str = "failed dead deadletter deadlettered poison poisoned parked quarantined \
    discarded abandoned skipped cancelled canceled deleted archived permanentlyfailed failedpermanently \
    dlq movedtodlq gaveup givenup rejected ignored suppressed draft";
/// These words match anywhere in a column's name.
const STATUS: &str = "status state stage phase";

type Found<'a> = Option<&'a SourceColumn>;

pub(super) struct Roles<'a> {
    pub(super) columns: &'a [SourceColumn],
    pub(super) payload: Found<'a>,
    pub(super) event_type: Found<'a>,
    pub(super) event_id: Found<'a>,
    pub(super) ordering_key: Found<'a>,
    pub(super) headers: Found<'a>,
    pub(super) traceparent: Found<'a>,
    pub(super) tracestate: Found<'a>,
    pub(super) exchange: Found<'a>,
    pub(super) routing_key: Found<'a>,
    pub(super) created: Found<'a>,
    pub(super) available: Found<'a>,
    pub(super) expired: Found<'a>,
    pub(super) serial: Found<'a>,
    pub(super) version: Found<'a>,
    /// A numeric id that the application assigns. The application may reserve ids in blocks, so they may be out of
    /// order.
    pub(super) number: Found<'a>,
    /// The columns that may tell pending rows from others.
    pub(super) states: Vec<&'a SourceColumn>,
    /// The columns that were given no role.
    pub(super) rest: Vec<&'a SourceColumn>,
}

impl<'a> Roles<'a> {
    pub(super) fn of(columns: &'a [SourceColumn]) -> Self {
        let mut rest: Vec<_> = columns.iter().collect();
        let mut named = |names: &str, kinds: &str, fits: &dyn Fn(&SourceColumn) -> bool| {
            let fitting = columns.iter().filter(|column| column.is(kinds) && fits(column));
            let found = names.split(' ').find_map(|name| {
                fitting
                    .clone()
                    .filter(|column| column.is_named(name))
                    .min_by_key(|column| column.letters() != name)
            });
            rest.retain(|column| Some(*column) != found);
            found
        };

        let any = &|_: &SourceColumn| true;
        let payload = named(PAYLOAD, PAYLOAD_KINDS, any).or_else(|| named(PAYLOAD, "number", any));
        let serial = columns.iter().find(|column| column.is_serial);
        let version_names = [KEY_VERSION, SEQUENCE, VERSION].join(" ");
        let mut roles = Self {
            columns,
            payload,
            event_type: named(EVENT_TYPE, WORDS, &|column| Some(column) != payload),
            event_id: named(EVENT_ID, EVENT_ID_KINDS, &|column| column.is_unique),
            ordering_key: named(ORDERING_KEY, "uuid text number", any),
            headers: named("headers headerbag", "json jsonb text bytea hstore", any),
            traceparent: named("traceparent", "text", any),
            tracestate: named("tracestate", "text", any),
            exchange: named("exchange exchangename", WORDS, any),
            routing_key: named("routingkey", WORDS, any),
            // "Replace Debezium" in the manual adds `written_at`. Without its default, that name could be a mark.
            created: named(&format!("written {CREATED}"), TIMES, &|column| column.has_clock_default)
                .or_else(|| named(CREATED, TIMES, any)),
            available: named(AVAILABLE, TIMES, any),
            expired: named(EXPIRED, TIMES, any),
            serial,
            version: named(&version_names, "number", &|column| !column.is_serial),
            number: named("id", "number", any),
            states: Vec::new(),
            rest: Vec::new(),
        };

        rest.retain(|column| Some(*column) != serial);
        let is_any_named = rest.iter().any(|column| is_state(column));
        // If no column is named like a status, any boolean or enum column might be one.
        for column in rest {
            let may_be_state = if is_any_named { is_state(column) } else { column.is("bool enum") };
            if may_be_state {
                roles.states.push(column);
            } else {
                roles.rest.push(column);
            }
        }
        roles
    }

    /// Returns the table's marks: state columns whose only possible meaning is "sent", and which are unset in a new
    /// row. There may be one flag, one timestamp, or one of each. Two flags or two timestamps may stand for two steps
    /// of the poller, so the result is then empty.
    pub(super) fn marks(&self) -> &[&'a SourceColumn] {
        let starts_unset = |state: &SourceColumn| {
            !state.starts_set && (state.is("bool") || state.is(TIMES) && !state.is_not_null)
        };
        let is_single = |kinds| self.states.iter().filter(|state| state.is(kinds)).count() <= 1;
        let are_marks = self.states.iter().all(|state| state.is_named(DONE) && starts_unset(state));
        if are_marks && is_single("bool") && is_single(TIMES) { &self.states } else { &[] }
    }
}

/// Returns whether the column is named like a status or a mark.
pub(super) fn is_state(column: &SourceColumn) -> bool {
    let is_status = column.mentions(STATUS) && !column.is(TIMES);
    (column.is(MARKS) || column.is(CODES))
        && (is_status || column.is_named(DONE) || column.is_named(GIVEN_UP))
}

//! Guesses a source's expressions from the names and types of a table's columns. Pure.
//!
//! A wrong `pending` sends old rows again or new ones never, and a wrong `done` destroys data. So both are guessed only
//! from a flag or a time that has one meaning.

/// Words that may stand around the one that matters: `is_sent`, `ProcessedOnUtc`, `event_payload_json`.
const FILLERS: &str =
    "outbox domain event message msg is was has been at on utc date time timestamp ts json flag";

// In each list the likeliest name comes first.
const PAYLOAD: &str =
    "payload body content data serializedpayload serializeddata serializedevent event message";
const EVENT_TYPE: &str =
    "eventtype eventname type typename name kind event topic subject destination routingkey";
const EVENT_ID: &str = "eventid messageid uuid guid id";
const ORDERING_KEY: &str = "orderingkey partitionkey aggregateid aggregaterootid streamid messagekey";
const POSITION: &str = "sequence sequencenumber seq position id aggregateversion";
const CREATED: &str = "created creation create inserted enqueued added occurred occured timestamp time";
const AVAILABLE: &str = "available scheduled scheduledfor notbefore publishat publishafter sendat sendafter \
    deliverat deliverafter processafter runat runafter visible";
const DONE: &str = "published processed sent dispatched delivered relayed forwarded emitted handled consumed \
    completed completion done";
/// A row with such a mark is not done, and may not be meant to be sent either.
const GIVEN_UP: &str = "failed dead deadletter deadlettered poison poisoned parked quarantined discarded abandoned \
    skipped cancelled canceled deleted archived permanentlyfailed failedpermanently dlq movedtodlq gaveup givenup \
    rejected ignored suppressed draft";
/// These count anywhere in a name.
const STATUS: [&str; 4] = ["status", "state", "stage", "phase"];

// Lists of `SourceColumn::kind`.
const WORDS: &str = "text enum";
const TIMES: &str = "timestamptz timestamp";
const MARKS: &str = "bool timestamptz timestamp";
const CODES: &str = "text enum number";

/// A row of `adopt::COLUMNS`.
#[derive(PartialEq)]
pub(super) struct SourceColumn {
    /// Quoted if SQL needs it.
    pub(super) name: String,
    /// `text`, `enum`, `number`, or the base type's own name.
    pub(super) kind: String,
    pub(super) is_not_null: bool,
    pub(super) is_unique: bool,
    pub(super) is_serial: bool,
    /// Whether its default is anything but null or false.
    pub(super) starts_set: bool,
}

pub(crate) struct Guess {
    /// A source's keys with their SQL. `None` is left for the user.
    pub(crate) lines: Vec<(&'static str, Option<String>)>,
    /// The columns that may tell pending rows from others, as a select list that has few values.
    pub(crate) states: String,
    pub(crate) unused: Vec<String>,
    /// Whether `order_by` is only a time, which the rows of a transaction may share.
    pub(crate) may_tie: bool,
}

impl Guess {
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.lines.iter().find(|it| it.0 == key)?.1.as_deref()
    }
}

pub(super) fn guess(columns: &[SourceColumn], has_tenants: bool) -> Guess {
    let named = |names: &str, kinds: &str, fits: &dyn Fn(&SourceColumn) -> bool| {
        names
            .split(' ')
            .find_map(|name| columns.iter().find(|it| it.is(kinds) && it.is_named(name) && fits(it)))
    };
    let any = |names, kinds| named(names, kinds, &|_| true);
    let payload = any(PAYLOAD, "text json jsonb bytea xml");
    let event_type = named(EVENT_TYPE, WORDS, &|it| Some(it) != payload);
    let created = any(CREATED, TIMES);
    // An application may draw its numbers in blocks, so only the database's own rank above the time.
    let order = match columns.iter().find(|it| it.is_serial) {
        Some(serial) => vec![serial],
        None => created.into_iter().chain(any(POSITION, "number")).collect(),
    };
    let optional = [
        // Never a number: those repeat among tables, and after a truncate.
        ("event_id", named(EVENT_ID, "uuid text", &|it| it.is_unique)),
        ("ordering_key", any(ORDERING_KEY, "uuid text number")),
        ("headers", any("headers", "json jsonb")),
        ("exchange", any("exchange exchangename", WORDS)),
        ("routing_key", any("routingkey", WORDS)),
        // Read in the wrong zone, it would delay every event by hours.
        ("created_at", created.filter(|it| it.is("timestamptz") || !it.zone().is_empty())),
        ("available_at", any(AVAILABLE, TIMES)),
    ];
    let mut used = Vec::from_iter(optional.iter().map(|it| it.1).chain([event_type, payload]).flatten());
    used.extend(&order);
    let states = states(columns.iter().filter(|it| !used.contains(it)).collect());
    let marks = if have_one_meaning(&states) { states.as_slice() } else { &[] };
    used.extend(marks);

    let mut lines = vec![
        ("pending", joined(marks, SourceColumn::pending, " and ")),
        ("done", joined(marks, SourceColumn::done, ", ")),
        ("event_type", event_type.map(SourceColumn::value)),
        ("payload", payload.map(SourceColumn::value)),
    ];
    lines.extend(joined(&order, |it| it.name.clone(), ", ").map(|it| ("order_by", Some(it))));
    for (key, column) in optional {
        let sql = column.map(SourceColumn::value);
        lines.extend(if has_tenants { with_tenant(key, sql) } else { sql }.map(|it| (key, Some(it))));
    }
    let states = joined(&states, |it| if it.is(TIMES) { it.pending() } else { it.name.clone() }, ", ");
    let unused = columns.iter().filter(|it| !used.contains(it)).map(|it| it.name.clone()).collect();
    Guess { lines, states: states.unwrap_or_default(), unused, may_tie: order.iter().all(|it| it.is(TIMES)) }
}

/// Tenants share one outbox. Their keys must not hold each other back, and consumers must tell them apart.
fn with_tenant(key: &str, sql: Option<String>) -> Option<String> {
    let tenant = "jsonb_build_object('tenant', {schema})";
    match (key, sql) {
        ("ordering_key", Some(sql)) => Some(format!("{{schema}} || '/' || {sql}")),
        ("headers", Some(sql)) => Some(format!("{tenant} || coalesce(nullif({sql}::jsonb, 'null'), '{{}}')")),
        ("headers", None) => Some(tenant.into()),
        (_, sql) => sql,
    }
}

/// The columns whose names speak of a row's progress. If there is none, any flag or enum might.
fn states(mut columns: Vec<&SourceColumn>) -> Vec<&SourceColumn> {
    let is_state = |it: &&SourceColumn| {
        let is_status = STATUS.iter().any(|word| it.letters().contains(word)) && !it.is(TIMES);
        (it.is(MARKS) || it.is(CODES)) && (is_status || it.is_named(DONE) || it.is_named(GIVEN_UP))
    };
    let is_any_named = columns.iter().any(is_state);
    columns.retain(|it| if is_any_named { is_state(it) } else { it.is("bool enum") });
    columns
}

/// A flag, a time, or one of each, that a new row does not have set. Two of a kind may be two steps.
fn have_one_meaning(states: &[&SourceColumn]) -> bool {
    let starts_unset =
        |it: &SourceColumn| !it.starts_set && (it.is("bool") || it.is(TIMES) && !it.is_not_null);
    states.iter().all(|it| it.is_named(DONE) && starts_unset(it))
        && ["bool", TIMES].iter().all(|kinds| states.iter().filter(|it| it.is(kinds)).count() <= 1)
}

fn joined(columns: &[&SourceColumn], sql: fn(&SourceColumn) -> String, between: &str) -> Option<String> {
    columns.iter().map(|it| sql(it)).reduce(|all, next| all + between + &next)
}

fn is_filler(text: &str) -> bool {
    text.is_empty() || FILLERS.split(' ').any(|word| text.strip_prefix(word).is_some_and(is_filler))
}

impl SourceColumn {
    fn is(&self, kinds: &str) -> bool {
        kinds.split(' ').any(|it| it == self.kind)
    }

    fn letters(&self) -> String {
        self.name.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "")
    }

    fn is_named(&self, names: &str) -> bool {
        let letters = self.letters();
        let mut around = names.split(' ').filter_map(|name| letters.split_once(name));
        around.any(|(before, after)| is_filler(before) && is_filler(after))
    }

    /// Converts, in both directions, a time without a zone whose name gives the zone.
    fn zone(&self) -> &'static str {
        let is_utc = self.is("timestamp") && self.letters().strip_suffix("utc").is_some();
        if is_utc { " at time zone 'UTC'" } else { "" }
    }

    fn value(&self) -> String {
        format!("{}{}", self.name, self.zone())
    }

    fn pending(&self) -> String {
        match (self.is("bool"), self.is_not_null) {
            // The form that the old poller's partial index serves.
            (true, true) => format!("not {}", self.name),
            (true, false) => format!("{} is not true", self.name),
            (false, _) => format!("{} is null", self.name),
        }
    }

    fn done(&self) -> String {
        format!("{} = {}{}", self.name, if self.is("bool") { "true" } else { "now()" }, self.zone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each column is its name, its kind, and any of `required`, `unique`, `serial` and `set`.
    fn of(table: &str) -> Guess {
        let column = |text: &str| {
            let words = Vec::from_iter(text.split(' '));
            let [is_not_null, is_unique, is_serial, starts_set] =
                ["required", "unique", "serial", "set"].map(|it| words.contains(&it));
            SourceColumn {
                name: words[0].into(),
                kind: words[1].into(),
                is_not_null,
                is_unique,
                is_serial,
                starts_set,
            }
        };
        guess(&Vec::from_iter(table.split(", ").map(column)), false)
    }

    fn line(table: &str, key: &str) -> String {
        of(table).get(key).unwrap_or_default().into()
    }

    #[test]
    fn a_flag_or_a_time_marks_a_row_as_done() {
        for (table, pending, done) in [
            ("is_sent bool", "is_sent is not true", "is_sent = true"),
            ("\"SENT\" bool required, urgent bool", "not \"SENT\"", "\"SENT\" = true"),
            ("completion_date timestamptz", "completion_date is null", "completion_date = now()"),
            ("sentonutc timestamp", "sentonutc is null", "sentonutc = now() at time zone 'UTC'"),
            (
                "sent bool required, sent_at timestamp",
                "not sent and sent_at is null",
                "sent = true, sent_at = now()",
            ),
        ] {
            assert_eq!([line(table, "pending"), line(table, "done")], [pending, done], "{table}");
        }
    }

    #[test]
    fn any_other_way_of_marking_is_left_to_the_user() {
        for (table, states) in [
            ("payload json", ""),
            ("status text", "status"),
            ("\"DeliveryState\" number, sent_at timestamp", "\"DeliveryState\", sent_at is null"),
            ("published number", "published"),
            ("unpublished bool", "unpublished"),
            ("published bool set", "published"),
            ("type enum, step enum", "step"),
            ("sent_time timestamp required", "sent_time is null"),
            ("published_at timestamp set", "published_at is null"),
            ("last_processed_at timestamp", ""),
            ("sent_at timestamp, handled_at timestamp", "sent_at is null, handled_at is null"),
            ("sent_at timestamp, is_cancelled bool", "sent_at is null, is_cancelled"),
        ] {
            assert_eq!([line(table, "pending"), line(table, "done")], ["", ""], "{table}");
            assert_eq!(of(table).states, states);
        }
    }

    #[test]
    fn columns_are_known_by_name_and_type() {
        for (table, key, expected) in [
            ("aggregate_type text, topic text, \"MessageType\" text", "event_type", "\"MessageType\""),
            ("content_type text, type number", "event_type", ""),
            ("event text, body text", "event_type", "event"),
            ("event text", "event_type", ""),
            ("error_message text, metadata jsonb, payload oid", "payload", ""),
            ("message text, event_data_json text", "payload", "event_data_json"),
            ("id uuid unique, event_id uuid", "event_id", "id"),
            ("id uuid unique, message_id text unique", "event_id", "message_id"),
            ("id number unique, order_id uuid unique", "event_id", ""),
            ("created_at timestamp, n number serial", "order_by", "n"),
            ("id number, occurred_on timestamp", "order_by", "occurred_on, id"),
            ("id uuid, updated_at timestamp", "order_by", ""),
            ("created_at timestamp", "created_at", ""),
            ("created_utc timestamp", "created_at", "created_utc at time zone 'UTC'"),
            ("published_at timestamp, publish_at timestamp", "available_at", "publish_at"),
            // Some libraries mean by it when a sent row may be deleted.
            ("expires_at timestamp", "expired_at", ""),
        ] {
            assert_eq!(line(table, key), expected, "{key} of {table}");
        }
    }
}

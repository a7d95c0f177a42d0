//! Builds the proposed source from the columns' roles and values. This file does no I/O.
//!
//! A column's name suggests which key of the `[[source]]` should use the column. If the column's values do not fit that
//! use, the key is left open for the user to choose.

use super::column::{Coverage, MARKS, SourceColumn, WORDS, joined};
use super::line::{Line, SourceKey};
use super::roles::{EVENT_ID, EVENT_ID_KINDS, EXPIRED, Roles};
use super::{content, due, epoch, headers, lock, order, progress};
use crate::message::SHORT_STRING_MAX;

/// A column with one of these names says where a row is sent, but the name does not show whether the value is an
/// exchange or a routing key.
const DESTINATION: &str = "topic topicname destination destinationname queue queuename channel subject route";

/// A column with one of these names may hold the message id, like those in [`EVENT_ID`], but is only offered for it.
const POSSIBLE_EVENT_ID: &str = "ulid idempotencykey deduplicationid";

pub(crate) struct Guess {
    pub(crate) lines: Vec<Line>,
    /// The columns that the proposed SQL does not use.
    pub(crate) unused: Vec<String>,
    /// The unused columns that describe the event rather than its delivery. The poller may be sending them as headers.
    pub(crate) possible_headers: Vec<String>,
    /// The times without a zone that decide, or may decide, when an event is due, how old it is, or when it expires.
    pub(crate) zoneless: Vec<String>,
    /// This is true if the table has no rows, so that the proposal rests on names and types alone.
    pub(crate) is_empty: bool,
    /// This is true if `pending` waits for a due time, so that not all unsent rows would be sent now.
    pub(crate) has_due_time: bool,
    /// This is true if no row shows that a poller marks what it has sent.
    pub(super) has_no_mark: bool,
}

impl Guess {
    pub(crate) fn get(&self, key: SourceKey) -> Option<&str> {
        self.lines.iter().find(|line| line.key == key)?.sql.as_deref()
    }

    /// Leaves `pending` open, with the warning that the rows may have been sent already. `readers` describes the slots
    /// and publications.
    pub(super) fn warn_of_log_readers(&mut self, readers: &[String]) {
        if readers.is_empty() {
            return;
        }
        let Some(pending) = self.lines.iter_mut().find(|line| line.key == SourceKey::Pending) else { return };
        pending.candidates.extend(pending.sql.take());
        pending.remarks.push(format!(
            "a reader of the write-ahead log, such as Debezium, may have sent these rows already, \
             through {}; if so, the relay would send them all again, and a slot that stays behind would \
             fill the disk: follow \"Replace Debezium\" in docs/migrating.md",
            readers.join(" or ")
        ));
    }

    /// Returns whether sent rows may stay in the application's table.
    pub(crate) fn may_keep_history(&self) -> bool {
        self.lines.iter().any(|line| line.key == SourceKey::Done && progress::may_keep_rows(line))
    }
}

pub(super) fn guess(roles: &Roles<'_>, coverage: &Coverage, has_tenants: bool) -> Guess {
    let [pending, done] = progress::pending_and_done(roles, coverage);
    let done = lock::raising_version(done, roles);
    let (pending, created_at) = due::pending_and_created_at(pending, roles);
    let order_by = order::order_by(roles);
    let mut ordering_key = order::ordering_key(roles, &order_by);
    let mut headers = headers::headers(roles).map(|line| open_if_always_null(line, roles));
    if has_tenants {
        // All tenants share one outbox. So the schema is added to the ordering key, to keep one tenant from blocking
        // another, and to the headers, to let consumers tell the tenants apart.
        ordering_key = ordering_key.map(|sql| format!("{{schema}} || '/' || {sql}"));
        headers = Some(headers::with_tenant(headers));
    }
    let optional = [
        Some(order_by),
        event_id(roles),
        Some(ordering_key),
        headers,
        match roles.exchange {
            Some(column) => Some(Line::with_sql(SourceKey::Exchange, column.value())),
            None => destination(SourceKey::Exchange, roles),
        },
        match roles.routing_key {
            Some(column) => Some(routing_key(column, roles)),
            None => destination(SourceKey::RoutingKey, roles),
        },
        created_at,
        expired_at(roles),
    ];
    let mut lines = vec![pending, done, content::event_type(roles), content::payload(roles)];
    lines.extend(optional.into_iter().flatten().map(|line| open_if_always_null(line, roles)));

    // The candidates of a required key do not count, because they list every column of a fitting type.
    let is_used = |column: &SourceColumn| {
        let certain = lines.iter().filter(|line| line.sql.is_some() || !line.key.is_required());
        certain.flat_map(Line::choices).any(|sql| reads(sql, column))
    };
    let unused =
        roles.columns.iter().filter(|column| !is_used(column)).map(|column| column.name.clone()).collect();
    let describes_event = |column: &SourceColumn| {
        !column.is_always_null() && !column.is(MARKS) && !column.mentions(progress::ATTEMPTS)
    };
    let possible_headers = (roles.headers.iter().chain(&roles.rest))
        .filter(|column| !is_used(column) && describes_event(column))
        .map(|column| column.name.clone())
        .collect();

    let zoneless = (roles.columns.iter())
        .filter(|column| column.lacks_zone() && lines.iter().any(|line| takes_as_moment(line, column)))
        .map(|column| column.name.clone())
        .collect();

    let has_no_values = roles.columns.iter().all(|column| column.all_values().is_empty());
    Guess {
        unused,
        possible_headers,
        zoneless,
        is_empty: has_no_values && !matches!(coverage, Coverage::Unread(_)),
        has_due_time: roles.available.is_some(),
        has_no_mark: !progress::is_mark_in_use(roles),
        lines,
    }
}

/// Turns a filled line into an open one, for the user to decide, if its SQL reads only columns that are null in every
/// row. No value then confirms that the SQL is right.
fn open_if_always_null(line: Line, roles: &Roles<'_>) -> Line {
    let Some(sql) = &line.sql else { return line };
    let read: Vec<_> = roles.columns.iter().filter(|column| reads(sql, column)).collect();
    if read.is_empty() || !read.iter().all(|column| column.is_always_null()) {
        return line;
    }
    let names = joined(&read, |column| column.name.clone(), " and ");
    line.doubting(format!("{names} is null in all rows that were read"))
}

/// Returns whether the line, or one of its candidates, depends on the moment that the `time` stands for. Sorting by a
/// time and testing it for null do not.
fn takes_as_moment(line: &Line, time: &SourceColumn) -> bool {
    let has_come = format!("{} <= now()", time.name);
    line.choices().any(|sql| match line.key {
        SourceKey::Pending => reads(sql, time) && sql.contains(&has_come),
        SourceKey::CreatedAt | SourceKey::ExpiredAt => reads(sql, time),
        _ => false,
    })
}

/// Returns whether the SQL has the column's name as a whole word.
fn reads(sql: &str, column: &SourceColumn) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || "_\"'{".contains(c);
    let parts: Vec<_> = sql.split(&column.name).collect();
    parts
        .iter()
        .zip(parts.iter().skip(1))
        .any(|(before, after)| !before.ends_with(is_word) && !after.starts_with(is_word))
}

/// Proposes `event_id`. A column without a unique index is only offered, because consumers would drop an event whose id
/// repeats. It has to be offered, because an application that also publishes by itself must send the same id as the
/// relay.
fn event_id(roles: &Roles<'_>) -> Option<Line> {
    let may_hold_ids = |column: &&SourceColumn| {
        let is_named = column.is_named(EVENT_ID) || column.is_named(POSSIBLE_EVENT_ID);
        is_named && column.is(EVENT_ID_KINDS) && !column.is_always_null()
    };
    let others: Vec<_> = roles.rest.iter().copied().filter(may_hold_ids).collect();
    let remark = (!others.is_empty()).then(|| {
        format!(
            "if your application or poller sends {} as the message id, choose that column, so that \
             consumers can recognize a duplicate; no two events may ever have the same value in it",
            joined(&others, |column| column.name.clone(), " or ")
        )
    });
    Some(match roles.event_id {
        Some(long) if long.seen.longest > SHORT_STRING_MAX => {
            let why = format!(
                "{} has over {SHORT_STRING_MAX} bytes in some rows, which a message's id cannot have",
                long.name
            );
            Line::open(SourceKey::EventId, why, [format!("md5({})", long.name)])
        }
        Some(unique) => Line::with_sql(SourceKey::EventId, unique.name.clone()).remarking(remark),
        None => Line::open(SourceKey::EventId, remark?, others.iter().map(|column| column.name.clone())),
    })
}

/// Proposes `routing_key`. The relay takes an empty key for no key if the row names no exchange, but the poller may
/// have sent the empty key, so the user has to look at the route.
fn routing_key(column: &SourceColumn, roles: &Roles<'_>) -> Line {
    let name = &column.name;
    let line = Line::with_sql(SourceKey::RoutingKey, name.clone());
    if roles.exchange.is_some() || !column.all_values().contains(&Some("")) {
        return line;
    }
    line.remarking([format!(
        "a row whose {name} is empty gets the route's routing key; if your poller sends the empty key, \
         give the route routing_key = \"\""
    )])
}

fn destination(key: SourceKey, roles: &Roles<'_>) -> Option<Line> {
    let column = roles.rest.iter().find(|column| column.is(WORDS) && column.is_named(DESTINATION))?;
    Some(Line::open(
        key,
        format!("the poller may take the {key} from the column {}", column.name),
        [column.name.clone()],
    ))
}

/// Proposes `expired_at`, which is always open, because a wrong deadline drops events. No name rules out that the time
/// belongs to the event's subject, such as a subscription, or says when a sent row may be deleted.
fn expired_at(roles: &Roles<'_>) -> Option<Line> {
    let column = roles.expired.or_else(|| epoch::named(roles, EXPIRED))?;
    let sql = if column.is("number") { epoch::as_time(column) } else { Some(column.value()) };
    let why = format!(
        "choose {} only if it is a deadline for sending, because a row is no longer sent after that time",
        column.name
    );
    Some(Line::open(SourceKey::ExpiredAt, why, sql))
}

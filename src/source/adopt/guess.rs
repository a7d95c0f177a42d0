//! Builds the proposed source from the columns' roles and values. This file does no I/O.
//!
//! A column's name suggests which key of the `[[source]]` should use the column. If the column's values do not fit that
//! use, the key is left open for the user to choose.

use super::column::{Coverage, FIRST_REAL_TIME, MARKS, SourceColumn, WORDS, joined};
use super::line::{Line, SourceKey};
use super::roles::{EVENT_ID, EVENT_ID_KINDS, Roles};
use super::{content, due, order, progress};

/// A column with one of these names says where a row is sent, but the name does not show whether the value is an
/// exchange or a routing key.
const DESTINATION: &str = "topic topicname destination destinationname queue queuename channel subject route";

/// A column with one of these names may hold the message id, like those in [`EVENT_ID`], but is only offered for it.
const POSSIBLE_EVENT_ID: &str = "ulid idempotencykey deduplicationid";

/// In outbox frameworks such as CAP, a column with one of these names says when a sent row may be deleted.
const EXPIRES: &str = "expires expire";

pub(crate) struct Guess {
    pub(crate) lines: Vec<Line>,
    /// The columns that the proposed SQL does not use.
    pub(crate) unused: Vec<String>,
    /// The unused columns that describe the event rather than its delivery. The poller may be sending them as headers.
    pub(crate) possible_headers: Vec<String>,
    /// This is true if `order_by` is only a timestamp. Rows of one transaction may then tie, which leaves their order
    /// undefined.
    pub(crate) may_tie: bool,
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
    let unless_null = |line: Option<Line>| line.map(|line| open_if_always_null(line, roles));
    let mut ordering_key = open_if_always_null(ordering_key(roles), roles);
    let mut headers = unless_null(content::headers(roles));
    if has_tenants {
        // All tenants share one outbox. So the schema is added to the ordering key, to keep one tenant from blocking
        // another, and to the headers, to let consumers tell the tenants apart.
        ordering_key = ordering_key.map(|sql| format!("{{schema}} || '/' || {sql}"));
        headers = Some(with_tenant(headers));
    }
    let optional = [
        order::order_by(roles),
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
        created_at(roles),
        roles.expired.map(|column| expired_at(column, roles)),
    ];

    let [mut pending, done] = progress::pending_and_done(roles, coverage);
    pending = due::offering_to_wait(pending, roles);
    if let Some(due) = roles.available {
        pending = due::waiting_for(pending, due);
    }
    let mut lines = vec![pending, done, content::event_type(roles), content::payload(roles)];
    lines.extend(optional.into_iter().filter_map(unless_null));

    let is_used = |column: &SourceColumn| {
        lines.iter().filter_map(|line| line.sql.as_ref()).any(|sql| reads(sql, column))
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

    let order_by =
        lines.iter().find(|line| line.key == SourceKey::OrderBy).and_then(|line| line.sql.as_ref());
    let may_tie = order_by == roles.created.map(|column| &column.name);
    let has_no_values = roles.columns.iter().all(|column| column.all_values().is_empty());
    Guess {
        unused,
        possible_headers,
        may_tie,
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
    let why = format!("{names} is null in all rows that were read");
    Line::open(line.key, why, [sql.clone()])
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
        Some(unique) => Line::with_sql(SourceKey::EventId, unique.name.clone()).remarking(remark),
        None => Line::open(SourceKey::EventId, remark?, others.iter().map(|column| column.name.clone())),
    })
}

/// Proposes `created_at`. A time without a zone is left out: read in the wrong zone, it would delay every event by
/// hours.
fn created_at(roles: &Roles<'_>) -> Option<Line> {
    let created = roles.created.filter(|column| column.has_zone())?;
    Some(match roles.available {
        Some(due) => due::created_or_due(created, due),
        None => Line::with_sql(SourceKey::CreatedAt, created.value()),
    })
}

fn ordering_key(roles: &Roles<'_>) -> Line {
    let Some(column) = roles.ordering_key else {
        let why = "if consumers rely on the order, name a key such as a customer's id; a constant orders \
                   all events, but is slower, and one failed event holds back the rest";
        return Line::open(SourceKey::OrderingKey, why.into(), ["'all'".into()]);
    };
    let name = &column.name;
    if column.expected_values().contains(&Some("")) {
        let why = format!(
            "{name} is empty in some rows; those rows would share one ordering key, and be sent one at a time"
        );
        return Line::open(SourceKey::OrderingKey, why, [format!("nullif({name}, '')")]);
    }
    Line::with_sql(SourceKey::OrderingKey, name.clone())
}

/// Proposes `routing_key`, and turns empty keys into null if the table has no exchange column. The relay ignores an
/// empty routing key only on the default exchange. On any other, the empty key would replace the route's key, and the
/// event would fail as unroutable.
fn routing_key(column: &SourceColumn, roles: &Roles<'_>) -> Line {
    let name = &column.name;
    if roles.exchange.is_some() || !column.all_values().contains(&Some("")) {
        return Line::with_sql(SourceKey::RoutingKey, name.clone());
    }
    let remark = format!(
        "if a row's {name} is empty, the routing key comes from the route; to send an empty routing key \
         instead, as your poller may do, remove the call to nullif()"
    );
    Line::with_sql(SourceKey::RoutingKey, format!("nullif({name}::text, '')")).remarking([remark])
}

fn with_tenant(headers: Option<Line>) -> Line {
    let tenant = "jsonb_build_object('tenant', {schema})";
    match headers {
        Some(line) if line.sql.is_some() => line.map(|sql| content::merged(tenant, sql)),
        Some(open) => Line::with_sql(SourceKey::Headers, tenant.into()).remarking(
            open.remarks.iter().map(|why| format!("only the tenant header is sent, because {why}")),
        ),
        None => Line::with_sql(SourceKey::Headers, tenant.into()),
    }
}

fn destination(key: SourceKey, roles: &Roles<'_>) -> Option<Line> {
    let column = roles.rest.iter().find(|column| column.is(WORDS) && column.is_named(DESTINATION))?;
    Some(Line::open(
        key,
        format!("the poller may take the {key} from the column {}", column.name),
        [column.name.clone()],
    ))
}

/// Proposes `expired_at`. A wrong deadline would drop events, so the choice is left to the user if the column may be
/// something other than a deadline.
fn expired_at(column: &SourceColumn, roles: &Roles<'_>) -> Line {
    let name = &column.name;
    // A program that cannot write a null writes a zero time for "never".
    let may_be_zero = column.has_zero_time() || column.is_not_null && column.all_values().is_empty();
    let sql = if may_be_zero {
        format!("case when {name} >= {FIRST_REAL_TIME} then {} end", column.value())
    } else {
        column.value()
    };

    let pending = column.pending_values();
    let done = column.done_values();
    let is_set_when_done = !pending.is_empty()
        && pending.iter().all(Option::is_none)
        && !done.is_empty()
        && !done.contains(&None);
    let line = if is_set_when_done || column.is_named(EXPIRES) && roles.marks().is_empty() {
        Line::open(
            SourceKey::ExpiredAt,
            format!("{name} may be a deadline for sending, or may only say when a sent row can be deleted"),
            [sql],
        )
    } else {
        let remark = format!(
            "once the time in {name} has passed, the row is no longer sent; remove expired_at if that \
             time is not a deadline for sending"
        );
        Line::with_sql(SourceKey::ExpiredAt, sql).remarking([remark])
    };
    line.remarking(column.zone_warning())
}

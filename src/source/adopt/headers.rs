//! Proposes `headers`, which also carry the trace context and the AMQP properties. This file does no I/O.

use super::column::{JSON, SourceColumn, joined};
use super::content::is_object;
use super::line::{Line, SourceKey};
use super::roles::Roles;
use crate::message::properties::{CONTENT_ENCODING, CONTENT_TYPE, CORRELATION_ID, PRIORITY, REPLY_TO};

/// The reserved headers whose values are texts, each with the names of the columns that may hold its property.
const TEXT_PROPERTIES: [(&str, &str); 4] = [
    (CORRELATION_ID, "correlationid"),
    (REPLY_TO, "replyto replyqueue replytoqueue"),
    (CONTENT_TYPE, "contenttype mimetype mediatype"),
    (CONTENT_ENCODING, "contentencoding"),
];

/// Returns `None` if no column is named like headers, a trace context or a property.
pub(super) fn headers(roles: &Roles<'_>) -> Option<Line> {
    let own = roles.headers.map(headers_column);
    with_properties(with_trace(own, roles), roles)
}

/// Adds the header that lets consumers tell the tenants apart.
pub(super) fn with_tenant(headers: Option<Line>) -> Line {
    let tenant = "jsonb_build_object('tenant', {schema})";
    let line = adding(tenant, headers);
    // Deleting the line would also drop the tenant's header, so an open line offers that header alone.
    if line.sql.is_none() { line.offering([tenant.into()]) } else { line }
}

fn headers_column(column: &SourceColumn) -> Line {
    let name = &column.name;
    let values: Vec<_> = column.all_values().into_iter().flatten().collect();
    let are_objects = if column.is(JSON) {
        values.iter().all(|value| is_object(value) || ["null", "[]"].contains(value))
    } else {
        !values.is_empty() && values.iter().all(|value| is_object(value))
    };
    if are_objects {
        return Line::with_sql(SourceKey::Headers, name.clone());
    }

    let why = format!("{name} may hold values that are not JSON objects, which headers must be");
    let candidate = if column.is("bytea") { format!("convert_from({name}, 'UTF8')") } else { name.clone() };
    Line::open(SourceKey::Headers, why, [candidate])
}

fn with_trace(headers: Option<Line>, roles: &Roles<'_>) -> Option<Line> {
    let Some(traceparent) = roles.traceparent else { return headers };
    let mut pairs = vec![text_pair("traceparent", traceparent)];
    pairs.extend(roles.tracestate.map(|column| text_pair("tracestate", column)));

    let without_trace = choices(headers.as_ref());
    let line = adding(&object(&pairs), headers);
    if traceparent.all_values().into_iter().flatten().all(is_traceparent) {
        return Some(line);
    }
    let why = format!("{} is empty in some rows, or is not a valid W3C trace context", traceparent.name);
    Some(line.doubting(why).offering(without_trace))
}

/// Leaves the line open if a column is named like a property. The name does not prove that the poller sends the
/// property: `reply_to` may be an email's address, and `priority` may only order the poller's query.
fn with_properties(headers: Option<Line>, roles: &Roles<'_>) -> Option<Line> {
    let named = |names: &str, kinds: &str| {
        roles.rest.iter().copied().find(|column| column.is(kinds) && column.is_named(names))
    };
    let mut columns = Vec::new();
    let mut pairs = Vec::new();
    let mut objects = Vec::new();
    for (header, names) in TEXT_PROPERTIES {
        if let Some(column) = named(names, "text enum uuid number") {
            columns.push(column);
            pairs.push(text_pair(header, column));
        }
    }
    if !pairs.is_empty() {
        objects.push(object(&pairs));
    }
    // The priority gets a candidate of its own, because it lets a message overtake others of its key in the queue.
    if let Some(column) = named("priority", "number") {
        columns.push(column);
        pairs.push(format!("'{PRIORITY}', {}", column.name));
        objects.push(object(&pairs));
    }
    if objects.is_empty() {
        return headers;
    }

    let others = choices(headers.as_ref());
    let mut candidates = Vec::new();
    for object in objects {
        match others.first() {
            Some(of_row) => candidates.push(merged(&object, of_row)),
            None => candidates.push(object),
        }
    }
    let names = joined(&columns, |column| column.name.clone(), ", ");
    let why = format!("the poller may set the message's properties from {names}");
    let remarks = headers.into_iter().flat_map(|line| line.remarks);
    Some(Line::open(SourceKey::Headers, why, candidates).offering(others).remarking(remarks))
}

fn choices(headers: Option<&Line>) -> Vec<String> {
    headers.into_iter().flat_map(Line::choices).cloned().collect()
}

/// Adds the members of a JSON object to the headers, and to each of their candidates.
fn adding(object: &str, headers: Option<Line>) -> Line {
    match headers {
        Some(line) => line.map(|sql| merged(object, sql)),
        None => Line::with_sql(SourceKey::Headers, object.into()),
    }
}

/// Returns the SQL that adds a row's own headers to a JSON object. If both have a header, the row's value is kept.
/// Applications write null or an empty list for "no headers", so both count as an empty object.
fn merged(object: &str, of_row: &str) -> String {
    format!("{object} || coalesce(nullif(nullif(({of_row})::jsonb, 'null'), '[]'), '{{}}')")
}

/// Returns the SQL for a JSON object that has those of the pairs whose values are not null.
fn object(pairs: &[String]) -> String {
    format!("jsonb_strip_nulls(jsonb_build_object({}))", pairs.join(", "))
}

fn text_pair(header: &str, column: &SourceColumn) -> String {
    let cast = if column.is("text") { "" } else { "::text" };
    format!("'{header}', nullif({}{cast}, '')", column.name)
}

fn is_traceparent(text: &str) -> bool {
    text.split('-').map(str::len).eq([2, 32, 16, 2])
}

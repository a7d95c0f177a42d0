//! The schema check asks the server whether the table accepts the values that the relay, the operator's commands and
//! the append function will write.
//!
//! The server evaluates types and constraints on made-up values. Nothing is written, and no trigger runs.

use std::collections::BTreeMap;

use postgres::Row;
use postgres::error::SqlState;

use super::definition::{Column, OURS, Relation, TableDefinition, column_names};
use super::trials::Trials;
use super::{QueryResult, attempt, elsewhere, ids, init_command, no_outbox};
use crate::config::{Settings, TableName};
use crate::error::finding::{Finding, State};
use crate::error::remedy::{Command, Remedy};
use crate::error::{Error, Kind, Result, item};
use crate::outbox::connect::cause::lacks_replica_identity;
use crate::outbox::connect::connection::Connection;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{self, ClientExt, quote_identifier, quoted_table, values};
use crate::text::quote_literal;

/// The column `last_error` must hold at least this many characters, or the relay's marks for possible duplicates may be
/// cut off.
const LAST_ERROR_MIN: usize = 64;

const TRYING: &str = "checking which values the table accepts";

const APPEND_FAILS: &str = "the append function and outboxd enqueue fail";

/// The columns whose values are unknown in advance, because the application or earlier attempts have set them.
const VARYING: &str = "id event_id event_type payload created_at expired_at fail_count ordering_key headers \
    exchange routing_key";

/// Reads the table's definition, and checks that a relay can work with the table.
///
/// # Errors
/// Fails with [`Kind::Configuration`] if the table is unusable. The error says what the table lacks and how to fix
/// that.
pub(crate) fn complete(connection: &mut Connection<'_>, table: &TableName) -> Result<TableDefinition> {
    let definition = TableDefinition::read(connection, table)?;
    if !definition.exists() {
        return Err(elsewhere::not_found(connection, table));
    }
    // The schema check takes several round trips, so a new session runs it only if the table's definition looks
    // incomplete.
    if !definition.is_complete() || definition.unlisted().iter().any(|status| status != "SKIPPED") {
        let relation = connection.ask("", |client| Relation::read(client, table));
        try_writes(connection, &definition, &relation.map_err(|error| failure(TRYING, &error))?)?;
    }
    if definition.is_complete() {
        return Ok(definition);
    }
    Err(Error::new(
        Kind::Configuration,
        format!("table {table} lacks {}", definition.lacking(OURS).join(", ")),
    )
    .with_remedy(Remedy::step("add what is missing with:", init_command(table))))
}

/// Fails if the table rejects the writes that the relay needs with any value of `max_failures`. Returns the warnings
/// that apply with the default value.
pub(super) fn try_writes(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    relation: &Relation,
) -> Result<Vec<Finding>> {
    let found = findings(connection, definition, relation, Settings::defaults().max_failures)
        .map_err(|error| failure(TRYING, &error))?;
    refuse(&definition.table, found.iter().cloned())?;
    Ok(found)
}

/// Fails with one combined error if any of `findings` is an error.
pub(super) fn refuse(table: &TableName, findings: impl IntoIterator<Item = Finding>) -> Result<()> {
    let errors = findings.into_iter().filter(Finding::is_error);
    let (texts, remedies): (Vec<_>, Vec<_>) = errors.map(|error| (error.text, error.steps)).unzip();
    if texts.is_empty() {
        Ok(())
    } else {
        Err(no_outbox(table, &texts.join("; "), Remedy::from_iter(remedies)))
    }
}

/// The part of outboxd that needs a write to succeed. The variants are ordered from most to least important.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    Relay,
    /// The relay needs the write only in rare cases: a lost confirm, a nack, a long reason, or an unsendable event.
    Rare,
    Append,
    Retry,
    Skip,
}

/// The column values that one statement writes. A value of `None` stands for null.
struct Write {
    need: Need,
    status: &'static str,
    values: Vec<(&'static str, Option<String>)>,
}

/// Lists the writes to check. Keep the list in line with the settle statements, `sql::operate::RETRY`,
/// `sql::operate::SKIP` and the append function.
fn writes(definition: &TableDefinition, max_failures: u32) -> Vec<Write> {
    let reason = |length: usize| "x".repeat(length.min(definition.last_error_max()));
    let short = reason(16);
    let long = reason(1000);
    let limit = max_failures.to_string();
    let write = |need, status: &'static str, set: &[(&'static str, &str)], cleared: &[&'static str]| {
        let mut values: Vec<_> = set.iter().map(|&(name, value)| (name, Some(value.into()))).collect();
        values.push(("status", Some(status.into())));
        values.extend(cleared.iter().map(|&name| (name, None)));
        Write { need, status, values }
    };

    let why = ("last_error", short.as_str());
    let tried = ("last_retried_at", "now");
    let now = ("available_at", "now");
    let later = ("available_at", "tomorrow");
    let uncounted = ("fail_count", "0");
    let counted = ("fail_count", "1");
    let new = [("event_id", "01JD5Z6Z3Y1Q2W3E4R5T6Y7V8W"), ("created_at", "now"), uncounted];
    let optional = ["ordering_key", "headers", "exchange", "routing_key", "expired_at", "available_at"];
    vec![
        write(Need::Append, "WAITING", &new, &optional),
        write(Need::Rare, "WAITING", &[why, tried], &[]),
        write(Need::Relay, "FAILED", &[why, tried, later, counted], &[]),
        write(Need::Rare, "FAILED", &[("last_error", &long), tried, later, uncounted], &[]),
        write(Need::Retry, "FAILED", &[why, now, uncounted], &["published_at", "last_retried_at"]),
        write(Need::Relay, "PUBLISHED", &[("published_at", "now"), tried], &["last_error"]),
        write(Need::Relay, "DEAD", &[why, tried], &[]),
        write(Need::Rare, "DEAD", &[why, tried, ("fail_count", &limit)], &[]),
        write(Need::Rare, "DEAD", &[why, tried, uncounted], &[]),
        write(Need::Relay, "EXPIRED", &[why, now], &[]),
        write(Need::Skip, "SKIPPED", &[why, now], &[]),
    ]
}

impl Write {
    /// Returns the value that this write gives to `column`, or `None` if the write leaves the column unchanged.
    fn value(&self, column: &Column) -> Option<Option<&str>> {
        self.values.iter().find(|(name, _)| *name == column.name).map(|(_, value)| value.as_deref())
    }

    /// Returns a select list with the values of `columns` after this write. `unknown` supplies the values that are not
    /// known in advance.
    fn row(&self, columns: &[&Column], unknown: fn(&Column) -> &'static str) -> String {
        let field = |column: &&Column| {
            let varies = column.is_generated || VARYING.split(' ').any(|name| name == column.name);
            let value = match (self.value(column), &column.default) {
                (Some(value), _) => value.map_or("null".into(), quote_literal),
                (None, Some(default)) if !varies => default.clone(),
                _ if varies || column.is_not_null => unknown(column).into(),
                _ => "null".into(),
            };
            format!("({value})::{} as {}", column.base, quote_identifier(&column.name))
        };
        columns.iter().map(field).collect::<Vec<_>>().join(", ")
    }
}

/// The reason why a column rejects a write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Generated,
    NotNull,
    NoDefault,
    Length,
    Enum,
    Domain,
}

/// Returns a finding for each write that the table would reject.
pub(super) fn findings(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    relation: &Relation,
    max_failures: u32,
) -> QueryResult<Vec<Finding>> {
    let table = quoted_table(&relation.table);
    let mut findings = Vec::new();
    if let Some(finding) = relation.finding() {
        findings.push(finding.fatal_if(!definition.is_complete()));
    }

    let writes = writes(definition, max_failures);
    for column in &definition.columns {
        findings.extend(of_column(connection, relation, column, &writes)?);
    }
    findings.extend(of_constraints(connection, relation, definition, &writes)?);
    if definition.last_error_max() < LAST_ERROR_MIN {
        findings.push(Finding::warning(
            "columns",
            format!(
                "column last_error holds fewer than {LAST_ERROR_MIN} characters, so the relay's note that \
                an event is a possible duplicate may be cut off"
            ),
            fix_with(Command::Sql(format!("alter table {table} alter last_error type text"))),
        ));
    }

    let update = attempt(connection, "", &sql::check::UPDATE.with("table", &table).text(), values![])?;
    let is_about_identity = |error: &postgres::Error| error.as_db_error().is_some_and(lacks_replica_identity);
    if let Some(error) = update.err().filter(is_about_identity) {
        let what = "the table is in a publication but has no usable replica identity, so PostgreSQL rejects \
            every update";
        let error = failure(what, &error);
        findings.push(Finding::warning(item::REPLICA_IDENTITY, what, error.steps().clone()).fatal_if(true));
    }
    Ok(findings)
}

/// Returns a warning if the default of the column `status` is a status that the relay never claims.
pub(super) fn status_default(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
) -> QueryResult<Option<Finding>> {
    let Some(Column { default: Some(default), base, .. }) = definition.column("status") else {
        return Ok(None);
    };
    let question = sql::check::STATUS.with("default", default).with("type", base).text();
    let Some(row) = attempt(connection, "", &question, values![])?.unwrap_or_default().pop() else {
        return Ok(None);
    };
    let table = &definition.table;
    let status: &str = row.try_get("status")?;
    Ok(Some(Finding::warning(
        item::STATUS,
        format!(
            "table {table}: column status defaults to {status:?}, and rows with that status are never sent"
        ),
        fix_with(Command::Sql(format!(
            "alter table {} alter status set default 'WAITING'",
            quoted_table(table)
        ))),
    )))
}

fn of_column(
    connection: &mut Connection<'_>,
    relation: &Relation,
    column: &Column,
    writes: &[Write],
) -> QueryResult<Vec<Finding>> {
    let fits = Vec::from_iter(writes.iter().map(|write| fit(column, write)));
    let casts = Trials::run(connection, fits.iter().filter_map(|fit| fit.as_ref().ok()?.as_deref()))?;
    let mut refused = BTreeMap::<_, Vec<_>>::new();
    for (write, fit) in writes.iter().zip(fits) {
        let obstacle = match fit.map(|cast| casts.error(&cast?)) {
            Err(obstacle) => obstacle,
            Ok(Some(&SqlState::INVALID_TEXT_REPRESENTATION)) => Obstacle::Enum,
            Ok(Some(&SqlState::CHECK_VIOLATION | &SqlState::NOT_NULL_VIOLATION)) => Obstacle::Domain,
            Ok(_) => continue,
        };
        refused.entry(obstacle).or_default().push(write);
    }

    let Column { name, declared, .. } = column;
    let table = quoted_table(&relation.table);
    let alter = |change: &str| {
        fix_with(Command::Sql(format!("alter table {table} alter {} {change}", quote_identifier(name))))
    };
    let mut findings = Vec::new();
    for (obstacle, writes) in refused {
        let (cause, fix) = match obstacle {
            Obstacle::Generated => ("it is a generated column".into(), alter("drop expression")),
            Obstacle::NotNull => ("it is declared NOT NULL".into(), alter("drop not null")),
            Obstacle::NoDefault if name == "id" => ("it has no default".into(), ids::ONE_SEQUENCE.into()),
            Obstacle::NoDefault => (
                "it is required and has no default".into(),
                "give the column a default that suits every event".into(),
            ),
            Obstacle::Length => (format!("its type {declared} is too short"), alter("type text")),
            Obstacle::Enum => (
                format!("enum {declared} has no such label"),
                fix_with(Remedy::from_iter(
                    statuses(&writes, quote_literal)
                        .iter()
                        .map(|status| Command::Sql(format!("alter type {declared} add value {status}"))),
                )),
            ),
            Obstacle::Domain => (
                format!("domain {declared} forbids the value"),
                "give the column a type that accepts it".into(),
            ),
        };
        if obstacle == Obstacle::NoDefault {
            let null_id = "appended events get a null id and are never sent";
            let effect = if column.is_not_null { APPEND_FAILS } else { null_id };
            let what = format!("column {name}: {cause}, so {effect}, unless a trigger fills the column");
            findings.push(Finding::warning(item::APPEND, what, fix));
        } else {
            let may_pass = obstacle == Obstacle::NotNull && relation.rewrites_updates;
            findings.extend(refusal(name, &writes, &cause, fix, may_pass));
        }
    }
    Ok(findings)
}

/// Fails if the catalog shows that `column` rejects `write`. If only the column's enum or domain can tell, returns the
/// statement that tries the value.
fn fit(column: &Column, write: &Write) -> std::result::Result<Option<String>, Obstacle> {
    let is_given = matches!(column.name.as_str(), "event_type" | "payload");
    let value = match write.value(column) {
        None if write.need != Need::Append => return Ok(None),
        None if is_given && column.is_generated => return Err(Obstacle::Generated),
        None if is_given || column.is_generated || column.default.is_some() => return Ok(None),
        None if column.is_not_null || column.name == "id" => return Err(Obstacle::NoDefault),
        None => None,
        Some(_) if column.is_generated => return Err(Obstacle::Generated),
        Some(None) if column.is_not_null => return Err(Obstacle::NotNull),
        // Compare the length here, because a cast would truncate the text without an error.
        Some(Some(text)) if column.length.is_some_and(|length| length < text.len()) => {
            return Err(Obstacle::Length);
        }
        Some(value) => value,
    };
    if !column.is_restricted {
        return Ok(None);
    }

    let value = value.map_or("null".into(), quote_literal);
    Ok(Some(sql::check::VALUE.with("value", &value).with("type", &column.declared).text()))
}

/// Returns each write that a constraint applies to, with the statement that is true if the constraint rejects it.
/// Columns with unknown values are tried once with nulls and once with sample values, and a write counts as rejected
/// only if both tries fail.
fn trials_of<'a>(
    constraint: &Row,
    definition: &TableDefinition,
    all: &'a [Write],
) -> QueryResult<Vec<(&'a Write, String)>> {
    let names: Vec<&str> = constraint.try_get("columns")?;
    let condition: &str = constraint.try_get("condition")?;
    let columns: Vec<_> = names.iter().filter_map(|name| definition.column(name)).collect();
    let applies = |write: &&Write| {
        write.need == Need::Append || columns.iter().any(|column| write.value(column).is_some())
    };
    let with_trial = |write: &'a Write| {
        let nulls = write.row(&columns, |_| "null");
        let samples = write.row(&columns, |column| if column.is_time() { "'now'" } else { "'1'" });
        (
            write,
            sql::check::ROW
                .with("condition", condition)
                .with("first", &nulls)
                .with("second", &samples)
                .text(),
        )
    };
    Ok(all.iter().filter(applies).map(with_trial).collect())
}

/// Returns a finding for each constraint that rejects a write.
fn of_constraints(
    connection: &mut Connection<'_>,
    relation: &Relation,
    definition: &TableDefinition,
    all: &[Write],
) -> QueryResult<Vec<Finding>> {
    let table = quoted_table(&relation.table);
    let rows = connection.ask("", |client| client.rows(sql::check::CONSTRAINTS, values![table = &table]))?;
    let tried = rows.iter().map(|row| trials_of(row, definition, all)).collect::<QueryResult<Vec<_>>>()?;
    let trials = Trials::run(connection, tried.iter().flatten().map(|(_, trial)| trial.as_str()))?;

    let mut findings = Vec::new();
    for (row, tried) in rows.iter().zip(tried) {
        // An error proves nothing about the constraint: the sample may not fit the column's type, or the role may lack
        // a privilege.
        let refused = tried.into_iter().filter(|(_, trial)| trials.is_true(trial));
        let refused = Vec::from_iter(refused.map(|(write, _)| write));

        let names: Vec<&str> = row.try_get("columns")?;
        let condition: &str = row.try_get("condition")?;
        let name: &str = row.try_get("name")?;
        let child: Option<&str> = row.try_get("child")?;
        let owner = child.unwrap_or(&table);
        let more = |between| statuses(&refused, quote_literal).join(between);
        // If the constraint covers only `status`, the remedy extends it to more statuses instead of dropping it.
        // The server writes some conditions on several lines. Those would be printed as escapes, which psql rejects.
        let is_one_line = !condition.contains(char::is_control);
        let fix = match row.try_get::<_, Option<&str>>("referenced")? {
            _ if !is_one_line || names != ["status"] || !row.try_get::<_, bool>("has_one_column")? => {
                format!("change constraint {name} so that it accepts these rows").into()
            }
            Some(referenced) => {
                fix_with(Command::Sql(format!("insert into {referenced} values ({})", more("), ("))))
            }
            None => fix_with(Command::Sql(format!(
                "alter table {owner} drop constraint {name}, \
                 add constraint {name} check ({condition} or status in ({})) not valid",
                more(", ")
            ))),
        };

        if names.is_empty() {
            continue;
        }
        let location = child.map(|child| format!(" in child table {child}")).unwrap_or_default();
        let cause = format!("constraint {name} rejects the row that outboxd writes{location}");
        let may_pass =
            relation.rewrites_updates || names.iter().any(|column| !column_names().contains(column));
        let Some(mut finding) = refusal(&names.join(", "), &refused, &cause, fix, may_pass) else {
            continue;
        };
        // A child table may be an archive whose rows the relay never writes, so its constraints cause only a warning.
        if child.is_some() {
            finding.state = State::Warning;
        }
        findings.push(finding);
    }
    Ok(findings)
}

fn fix_with(statements: impl Into<Remedy>) -> Remedy {
    statements.into().after("fix it with:")
}

fn statuses(writes: &[&Write], written: impl Fn(&'static str) -> String) -> Vec<String> {
    let mut statuses: Vec<_> = writes.iter().map(|write| write.status).collect();
    statuses.dedup();
    statuses.into_iter().map(written).collect()
}

/// Builds the finding for the rejected `writes`, or returns `None` if there are none. `may_pass` is true if a trigger,
/// or the application through its own columns, could still make the row valid.
fn refusal(columns: &str, writes: &[&Write], cause: &str, remedy: Remedy, may_pass: bool) -> Option<Finding> {
    let need = writes.iter().map(|write| write.need).min()?;
    let list = statuses(writes, String::from).join(", ");
    if columns == "status" {
        let only_skip = if need == Need::Skip { "; outboxd skip needs this status" } else { "" };
        let what = format!("the table's status column does not accept {list} ({cause}){only_skip}");
        return Some(Finding::warning(item::STATUS, what, remedy).fatal_if(need != Need::Skip));
    }

    let (item, effect) = match need {
        Need::Relay => ("columns", format!("the relay cannot mark an event as {list}")),
        Need::Rare => ("columns", format!("the relay cannot mark some events as {list}")),
        Need::Append => (item::APPEND, APPEND_FAILS.into()),
        Need::Retry => ("columns", "outboxd retry fails".into()),
        Need::Skip => ("columns", "outboxd skip fails".into()),
    };
    let unless = if may_pass {
        ", unless a trigger or the application supplies values that the table accepts"
    } else {
        ""
    };
    let what = format!("column {columns}: {cause}, so {effect}{unless}");
    Some(Finding::warning(item, what, remedy).fatal_if(need == Need::Relay && !may_pass))
}

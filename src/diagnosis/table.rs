//! Checks the outbox table: privileges, columns, constraints, indexes, the claim query's plan, and unreadable rows.

use crate::config::{Settings, Source, TableName};
use crate::error::remedy::{Command, Remedy};
use crate::error::{Kind, Result, Server, item};
use crate::outbox::inspect::{EventKind, Grants, Inspector, Onlooker, Plan, Sees};
use crate::{shell, source, text};

use super::database::{failed, unchecked};
use crate::error::finding::{Finding, State};

/// In a table smaller than this many bytes, a claim query that does not use the index causes no warning.
const SMALL: u64 = 8 << 20;

/// `check` lists at most this many kinds of events. A kind is a combination of event type, exchange and routing key.
const KINDS_MAX: usize = 50;

/// `check` lists at most this many unreadable rows.
const NAMED_MAX: usize = 20;

/// Adds the findings about the table to `findings`. Returns the kinds of the unfinished events, or `None` if they could
/// not be read.
pub(super) fn check(
    settings: &Settings,
    inspector: &mut Inspector,
    role: &str,
    findings: &mut Vec<Finding>,
) -> Option<Vec<EventKind>> {
    let table = &settings.database.table;
    let all_grants = match inspector.grants(role) {
        Ok(grants) => grants,
        Err(error) => {
            findings.push(unchecked(item::GRANTS, &error));
            Vec::new()
        }
    };
    let mut may_read = true;
    let mut bytes = 0;
    if let Some(grants) = all_grants.iter().find(|grants| grants.is_meant) {
        may_read = grants.missing.is_empty() && !matches!(grants.sees, Sees::None(_));
        bytes = grants.bytes;
        findings.extend(rights(grants, role, settings.retention.is_some()));
        if !may_read {
            let extra = extra_grants(settings, inspector, role, &grants.schema);
            findings.extend(or_unchecked(item::GRANTS, extra));
        }
    }

    match inspector.payload_type() {
        Ok(payload) => findings.push(columns(table, payload)),
        Err(error) => {
            // A permission error is left out if a finding above already names the missing privileges.
            if may_read || error.kind() != Kind::Denied(Server::Database) {
                findings.push(failed("table", &error));
            }
            return None;
        }
    }
    // An error is ignored, because this warning is only about other tables.
    findings.extend(unread_outboxes(settings, inspector).unwrap_or_default());
    findings.extend(or_unchecked(item::INDEXES, schema_findings(inspector)));

    // The test update is skipped after one of these errors, because it would fail for the same reason.
    let prevents_writes = |finding: &Finding| {
        finding.is_error() && [item::WRITABLE, item::GRANTS, item::REPLICA_IDENTITY].contains(&finding.item)
    };
    let tested = if findings.iter().any(prevents_writes) { Ok(()) } else { inspector.test_update() };
    let mut onlookers = or_unchecked("settle", settle(inspector, settings.deletes_confirmed()));
    if let Err(error) = &tested {
        findings.push(Finding::of("settle", error));
        onlookers.retain(|finding| finding.state != State::Ok);
    }
    findings.extend(onlookers);

    if !may_read {
        return None;
    }
    findings.extend(or_unchecked("sequence", sequence(table, role, inspector)));
    findings.extend(or_unchecked("plan", inspector.plan().map(|plan| vec![planned(table, &plan, bytes)])));
    let unreadable = or_failure("rows", unreadable(table, inspector));
    let are_readable = unreadable.iter().all(|finding| finding.state == State::Ok);
    findings.extend(unreadable);

    let mut kinds = match inspector.kinds(KINDS_MAX + 1) {
        Ok(kinds) => kinds,
        Err(error) if are_readable => {
            findings.push(failed("routes", &error));
            return None;
        }
        // The query probably met an unreadable row that the search above missed, so its failure is only a warning.
        Err(error) => {
            findings.push(Finding { state: State::Warning, ..failed("routes", &error) });
            Vec::new()
        }
    };
    if kinds.len() > KINDS_MAX {
        kinds.truncate(KINDS_MAX);
        let text =
            format!("there are more types of unfinished events than the {KINDS_MAX} that were checked");
        findings.push(Finding::ok("routes", text));
    }
    Some(kinds)
}

pub(super) fn or_failure(item: &'static str, findings: Result<Vec<Finding>>) -> Vec<Finding> {
    findings.unwrap_or_else(|error| vec![failed(item, &error)])
}

fn or_unchecked(item: &'static str, findings: Result<Vec<Finding>>) -> Vec<Finding> {
    findings.unwrap_or_else(|error| vec![unchecked(item, &error)])
}

/// Returns the warning that the table was not checked, because a part of the configuration, which may name the table,
/// could not be read.
pub(super) fn unknown(default: &TableName) -> Finding {
    let text = format!(
        "not checked: a part of the configuration could not be read, and it may name a table other than \
         {default}"
    );
    Finding::warning("table", text, "fix that part, or name the table with --table")
}

/// Returns a warning if other schemas have an outbox of the same name, as after a migration that has run in each
/// tenant's schema. A user who has named a schema in `table` gets none.
fn unread_outboxes(settings: &Settings, inspector: &mut Inspector) -> Result<Option<Finding>> {
    let table = &settings.database.table;
    if table.schema.is_some() {
        return Ok(None);
    }

    let mut unread = inspector.outboxes_in_other_schemas()?;
    let source_names = settings.sources.iter().filter_map(Source::table_name);
    for name in source_names.filter(|name| name.name == table.name) {
        let read = inspector.ask("looking for a source", move |client| source::tables(client, &name))?;
        unread.retain(|outbox| read.iter().all(|found| found.name != *outbox));
    }

    let Some((first, others)) = unread.split_first() else { return Ok(None) };
    let more = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
    let text = format!("another schema has the outbox {first}{more}, whose events this relay does not send");
    let remedy = "if your application appends there, let it append to this relay's outbox instead; if each \
                  outbox has its own relay, name this one's schema in the setting table";
    Ok(Some(Finding::warning("table", text, remedy)))
}

fn rights(grants: &Grants, role: &str, purges: bool) -> Vec<Finding> {
    let lacks = |right: &str, remedy: Remedy| {
        Finding::error(item::GRANTS, Kind::Denied(Server::Database), format!("role {role} lacks {right}"))
            .with_remedy(remedy)
    };
    let mut findings: Vec<_> = grants
        .missing
        .iter()
        .map(|missing| lacks(&missing.privilege, Command::Sql(missing.statement.clone()).into()))
        .collect();
    if purges {
        if let Some(grant) = &grants.missing_to_purge {
            // People on call run `check` with the relay's configuration, but with a role that must not delete events.
            let remedy = Remedy::step(
                "only the relay's role needs this privilege for retention; if the relay logs in as this role, run:",
                Command::Sql(grant.clone()),
            );
            findings.push(lacks("delete on the table", remedy));
        }
    }
    if findings.is_empty() {
        let purge = if purges { " and delete from" } else { "" };
        findings.push(Finding::ok(item::GRANTS, format!("role {role} may select, update{purge} the table")));
    }
    findings
}

/// Returns the missing privileges on the sequence and for the sources. Their usual checks need a readable outbox, so
/// the user would have to ask the owner a second time.
fn extra_grants(
    settings: &Settings,
    inspector: &mut Inspector,
    role: &str,
    schema: &str,
) -> Result<Vec<Finding>> {
    let outbox = TableName { schema: Some(schema.into()), name: settings.database.table.name.clone() };
    let mut findings = source::missing_grants(settings, &outbox)?;
    findings.extend(inspector.unreadable_sequence(&outbox)?.map(|name| unreadable_sequence(&name, role)));
    Ok(findings)
}

fn columns(table: &TableName, payload: &str) -> Finding {
    let text = format!("{table} has all required columns; its payload column is {payload}");
    match payload {
        "jsonb" => Finding::warning(
            "table",
            format!("{text}, which normalises the JSON and does not keep the bytes that were written"),
            "ignore this warning, unless consumers need the exact bytes; a json or text column keeps those",
        ),
        _ => Finding::ok("table", text),
    }
}

fn schema_findings(inspector: &mut Inspector) -> Result<Vec<Finding>> {
    let mut findings = inspector.full_table_findings()?;
    for (item, text) in [
        (item::STATUS, "the status column accepts every status"),
        (
            item::APPEND,
            "the SQL functions for appending events exist, and the table accepts the rows that they insert",
        ),
        (item::INDEXES, "all required indexes exist and are usable"),
    ] {
        if !findings.iter().any(|finding| finding.item == item) {
            findings.push(Finding::ok(item, text));
        }
    }
    Ok(findings)
}

fn sequence(table: &TableName, role: &str, inspector: &mut Inspector) -> Result<Vec<Finding>> {
    let Some(sequence) = inspector.sequence()? else { return Ok(Vec::new()) };
    let name = &sequence.name;
    if let Some(finding) = sequence.finding(table) {
        return Ok(vec![finding]);
    }
    if sequence.is_readable {
        return Ok(vec![Finding::ok("sequence", format!("{name} is ahead of all ids"))]);
    }
    Ok(vec![unreadable_sequence(name, role)])
}

fn unreadable_sequence(name: &str, role: &str) -> Finding {
    Finding::warning(
        "sequence",
        format!(
            "not checked: role {role} may not read {name}, so it is not known whether it is ahead of all ids"
        ),
        Command::Sql(format!("grant select on sequence {name} to {}", text::quote_identifier(role))),
    )
}

fn unreadable(table: &TableName, inspector: &mut Inspector) -> Result<Vec<Finding>> {
    let found = inspector.unreadable()?;
    let named = |(row, event_id): &(i64, Option<String>)| {
        let event = event_id.as_ref().map(|id| format!(" (event {id:?})")).unwrap_or_default();
        let show = shell::outboxd("show", table).value(shell::row(*row));
        Finding::warning(
            "rows",
            format!("row {row}{event} cannot be read, so it is not sent"),
            Remedy::step(
                "overwrite the unreadable value and retry the event, or skip or delete the event; see:",
                show,
            ),
        )
    };
    let mut findings: Vec<_> = found.rows.iter().take(NAMED_MAX).map(named).collect();
    if found.rows.len() > NAMED_MAX {
        let text = format!("at least {} more rows cannot be read", found.rows.len() - NAMED_MAX);
        findings.push(Finding::warning("rows", text, "fix the rows listed above, then run check again"));
    } else if found.is_partial {
        findings.push(Finding::warning(
            "rows",
            "only the oldest unfinished and dead events were checked, because the time limit was reached",
            "run check again when fewer events wait",
        ));
    } else if findings.is_empty() {
        let text = if found.lacks_scheduled {
            "all due, failed and dead events can be read, and so can the oldest scheduled ones"
        } else {
            "all unfinished and dead events can be read"
        };
        findings.push(Finding::ok("rows", text));
    }
    Ok(findings)
}

fn settle(inspector: &mut Inspector, deletes: bool) -> Result<Vec<Finding>> {
    let found = inspector.onlookers()?;
    if found.is_empty() {
        return Ok(vec![Finding::ok(
            "settle",
            "no trigger, rule or policy affects the relay's status updates",
        )]);
    }
    let warnings = found.iter().map(|onlooker| {
        let what = match onlooker {
            Onlooker::Trigger(name) => format!("trigger {name} runs at"),
            Onlooker::Rule(name) => format!("rule {name} changes"),
            Onlooker::Policy(name) => format!("policy {name} applies to"),
        };
        let kept = if deletes { "kept in the table or " } else { "" };
        let text = format!(
            "{what} each status update by the relay; if it rejects an update, the event is {kept}sent again"
        );
        let remedy =
            "if it never rejects an update, not even the new id that an event with an ordering key may get \
            at its commit, ignore this warning; otherwise correct its definition";
        Finding::warning("settle", text, remedy)
    });
    Ok(warnings.collect())
}

fn planned(table: &TableName, plan: &Plan, bytes: u64) -> Finding {
    let Plan { index, uses_index } = plan;
    let mebibytes = bytes >> 20;
    if *uses_index {
        Finding::ok("plan", format!("the claim query uses the index {index}"))
    } else if bytes < SMALL {
        Finding::ok("plan", format!("the claim query does not use the index {index}; the table is small"))
    } else {
        Finding::warning(
            "plan",
            format!(
                "the claim query does not use the index {index}, and may read all {mebibytes} MiB of the \
                 table"
            ),
            Remedy::step("to create the index if it is missing, run:", shell::outboxd("init", table)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_without_the_index_gets_a_warning_only_on_a_large_table() {
        let table = TableName { schema: None, name: "t".into() };
        let plan = |uses_index| Plan { index: "i".into(), uses_index };
        for (uses_index, bytes, expected) in
            [(true, u64::MAX, State::Ok), (false, SMALL - 1, State::Ok), (false, SMALL, State::Warning)]
        {
            assert_eq!(planned(&table, &plan(uses_index), bytes).state, expected, "{uses_index} {bytes}");
        }
    }

    #[test]
    fn a_missing_delete_privilege_is_reported_only_if_the_relay_purges() {
        let grants = Grants {
            schema: "app".into(),
            is_meant: true,
            sees: Sees::All,
            missing: Vec::new(),
            missing_to_purge: Some("grant delete on \"app\".\"t\" to \"r\"".into()),
            bytes: 0,
        };
        assert_eq!(rights(&grants, "r", false).first().map(|it| it.state), Some(State::Ok));
        let found = rights(&grants, "r", true);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].text, "role r lacks delete on the table");
        let steps = found[0].steps.steps();
        let [step] = steps else { panic!("{steps:?}") };
        assert!(step.introduction().starts_with("only the relay's role needs this privilege"), "{step:?}");
        assert_eq!(step.command.as_ref().unwrap().for_pasting(), "grant delete on \"app\".\"t\" to \"r\";");
    }
}

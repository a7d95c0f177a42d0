//! Questions about the table: privileges, columns, triggers, and the claim's plan.

use postgres::Row;

use crate::config::TableName;
use crate::error::Result;
use crate::error::finding::Finding;

use super::Inspector;
use crate::outbox::connect::failure::failure;
use crate::outbox::settle::probe::{PROBING, probe};
use crate::outbox::sql::{
    self, Run, Statements, claim_values, filled, integer, quoted, quoted_table, suffixed, values,
};
use crate::outbox::table::Queried;
use crate::outbox::table::advice::{self, Depth};
use crate::outbox::table::sequence::{self, Sequence};
use crate::outbox::table::{check, shape};
use crate::outbox::{WriteProbe, row_security};

/// The columns that a relay writes.
const WRITTEN: &[&str] =
    &["status", "fail_count", "available_at", "last_retried_at", "published_at", "last_error"];

/// A role's privileges on one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grants {
    /// Where the table is.
    pub schema: String,
    /// Whether the configured name resolves to this table.
    pub is_meant: bool,
    /// Which rows row security shows to the role.
    pub sees: Sees,
    /// The `grant` statements that a relay still needs, except for purging.
    pub missing: Vec<String>,
    /// The statement that lets the role purge, where it may not.
    pub missing_to_purge: Option<String>,
    /// The table's size in bytes with its partitions, without indexes and long values.
    pub bytes: u64,
}

/// Which events a role may see and change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sees {
    /// All: row security is not in force for it.
    All,
    /// Those that its policies let through.
    Some,
    /// No policy lets any through. Holds the statement that creates one.
    None(String),
}

/// The query plan of a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The index that a claim should use.
    pub index: String,
    /// Whether it does.
    pub uses_index: bool,
}

/// A trigger, rule or policy that sees the relay's updates and may refuse them. Holds its quoted name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Onlooker {
    /// A trigger. On a partition or another child table it reads `name on child`.
    Trigger(String),
    /// A rule.
    Rule(String),
    /// A policy that is in force for the role and does not let everything through.
    Policy(String),
}

/// Unfinished events with the same type, exchange and routing key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kind {
    /// Their type; cut after 256 characters.
    pub event_type: String,
    /// The exchange that their rows name.
    pub exchange: Option<String>,
    /// The routing key that their rows name.
    pub routing_key: Option<String>,
    /// How many there are in the sample.
    pub count: u64,
    /// How many of them have no ordering key.
    pub keyless: u64,
}

impl Inspector {
    /// All tables with the configured name, and the privileges of the session's `role` on each. The table that the name
    /// resolves to comes first.
    ///
    /// # Errors
    /// The database cannot be reached, or refuses.
    pub fn grants(&mut self, role: &str) -> Result<Vec<Grants>> {
        Ok(self.rights(role)?.into_iter().map(|(grants, _)| grants).collect())
    }

    /// Like [`Inspector::grants`], with the name of the right that each statement in `missing` gives.
    pub(crate) fn rights(&mut self, role: &str) -> Result<Vec<(Grants, Vec<String>)>> {
        let (table, role) = (self.database.table.clone(), role.to_owned());
        self.ask("looking at the role's privileges", move |client| {
            let (read, written) = (shape::column_names(), WRITTEN);
            let rows = client.rows(
                sql::inspect::PRIVILEGES,
                values![schema = &table.schema, name = &table.name, read, written],
            )?;
            rows.iter().map(|row| grants(row, &table.name, &role)).collect()
        })
    }

    /// Checks that the table is complete, and returns the type of its payload.
    ///
    /// # Errors
    /// What the table lacks, and what to do.
    pub fn payload_type(&mut self) -> Result<&'static str> {
        let table = self.database.table.clone();
        let shape = self.on_session("looking at the table", move |client, begin| {
            check::complete(client, begin, &table)
        })?;
        self.fit = shape.fit();
        Ok(shape.payload().name)
    }

    pub(crate) fn flaws(&mut self) -> Result<Vec<Finding>> {
        let settings = self.config.clone();
        self.on_session("looking at the table", move |client, begin| {
            advice::flaws(client, begin, &settings, Depth::Full)
        })
    }

    pub(crate) fn sequence(&mut self) -> Result<Option<Sequence>> {
        let table = self.database.table.clone();
        self.ask("looking at the sequence", move |client| sequence::read(client, &table))
    }

    /// The triggers, rules and policies of the table and its children that see a settle or decide about it.
    ///
    /// # Errors
    /// The database cannot be reached, or refuses.
    pub fn onlookers(&mut self) -> Result<Vec<Onlooker>> {
        let (table, deletes) = (self.database.table.clone(), self.config.deletes_confirmed());
        self.ask("looking at the table's triggers", move |client| {
            let filters = !row_security::passes(client, &table, &["select", "update", "check"])?;
            let onlooker = |row: &Row| {
                let (kind, name): (&str, String) = (row.try_get("kind")?, row.try_get("name")?);
                Ok(match kind {
                    "rule" => Onlooker::Rule(name),
                    "policy" => Onlooker::Policy(name),
                    _ => Onlooker::Trigger(name),
                })
            };
            let values = values![table = quoted_table(&table), written = WRITTEN, filters, deletes];
            client.rows(sql::inspect::ONLOOKERS, values)?.iter().map(onlooker).collect()
        })
    }

    /// Tries to finish an event and rolls back, as a relay does before its first send.
    pub(crate) fn probe(&mut self) -> Result<()> {
        let statements = self.statements();
        self.on_session(PROBING, move |client, _| {
            client.batch_execute(&statements.of(sql::claim::BEGIN)).map_err(|it| failure(PROBING, &it))?;
            probe(client, &statements, &[], WriteProbe::Probe)?;
            client.batch_execute("rollback").map_err(|it| failure(PROBING, &it))
        })
    }

    /// Explains a claim. Call [`Inspector::payload_type`] first.
    ///
    /// # Errors
    /// The database cannot be reached, or refuses.
    pub fn plan(&mut self) -> Result<Plan> {
        let (statements, claim) = (self.statements(), self.config.clone());
        let index = suffixed(&self.database.table, "unfinished");
        let values = values![table = quoted_table(&self.database.table), index = index.clone()];
        let what = "asking how a claim would be done";
        self.on_session(what, move |client, _| {
            // The claim's own planner settings decide the plan.
            let begin = statements.of(sql::claim::BEGIN);
            super::within_limits(client, &begin, what, move |client| {
                let parts: Vec<String> = client.value(&statements.of(sql::partition::INDEX_NAMES), values)?;
                let values = values![
                    span = integer(claim.batch_rows),
                    first_id = i64::MIN,
                    skipped = Vec::<i64>::new()
                ];
                let explain = filled(sql::inspect::EXPLAIN, &[("statement", sql::claim::SPAN_BY_ID)]);
                let explain = statements.with(
                    &explain,
                    &[("among", "true"), ("is_paused", "false"), ("span_key", "ordering_key")],
                );
                let rows = client.rows(&explain, values.or(&claim_values(&claim)))?;
                let lines = rows.iter().map(|row| row.try_get("QUERY PLAN")).collect::<Queried<Vec<_>>>()?;
                let uses_index = parts.iter().chain([&index]).any(|it| goes_along(&lines, it));
                Ok(Plan { uses_index, index })
            })
        })
    }

    pub(super) fn statements(&self) -> Statements {
        let database = crate::config::Database { time_zone: None, ..self.database.clone() };
        Statements::new(&database, self.config.on_dead, self.fit).deleting(self.config.deletes_confirmed())
    }
}

fn grants(row: &Row, name: &str, role: &str) -> Queried<(Grants, Vec<String>)> {
    let schema: String = row.try_get("schema")?;
    let table = quoted_table(&TableName { schema: Some(schema.clone()), name: name.into() });
    let grant = |right: &str, on: &str| format!("grant {right} on {on} to {}", quoted(role));
    let (mut missing, mut names) = (Vec::new(), Vec::new());
    for (column, right, object, in_words) in [
        ("may_use_schema", "usage", &format!("schema {}", quoted(&schema)), "the table's schema"),
        ("may_read", "select", &table, "the table"),
        ("may_write", &format!("update ({})", WRITTEN.join(", ")), &table, "the table"),
    ] {
        if !row.try_get::<_, bool>(column)? {
            missing.push(grant(right, object));
            names.push(format!("{right} on {in_words}"));
        }
    }
    let may_delete: bool = row.try_get("may_delete")?;
    let grants = Grants {
        schema,
        is_meant: row.try_get("is_meant")?,
        missing,
        missing_to_purge: (!may_delete).then(|| grant("delete", &table)),
        sees: match (row.try_get("has_row_security")?, row.try_get("has_policy")?) {
            (false, _) => Sees::All,
            (true, true) => Sees::Some,
            (true, false) => {
                Sees::None(format!("create policy outboxd on {table} to {} using (true)", quoted(role)))
            }
        },
        bytes: u64::try_from(row.try_get::<_, i64>("bytes")?).unwrap_or(0),
    };
    Ok((grants, names))
}

/// Whether the plan walks along the index. The server quotes names where it must.
fn goes_along(plan: &[String], index: &str) -> bool {
    let forms = [format!("Index Scan using {index} on "), format!("Index Scan using {} on ", quoted(index))];
    plan.iter().any(|line| forms.iter().any(|form| line.contains(form.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_known_by_its_index() {
        for (line, expected) in [
            ("        ->  Index Scan using event_outbox_unfinished on event_outbox outbox", true),
            ("  ->  Index Scan using \"event_outbox_unfinished\" on event_outbox outbox", true),
            ("  ->  Index Scan using event_outbox_pkey on event_outbox outbox", false),
            ("  ->  Index Scan using event_outbox_unfinished2 on event_outbox outbox", false),
            ("  ->  Seq Scan on event_outbox outbox", false),
        ] {
            assert_eq!(goes_along(&[line.into()], "event_outbox_unfinished"), expected, "{line}");
        }
    }
}

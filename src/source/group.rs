//! Merges the findings of tenants' tables that have the same problem, so that people read the problem only once. The
//! metrics count the findings before they are merged. This file does no I/O.

use std::collections::HashMap;

use super::tokens::{is_in_word, tokens};
use crate::config::TableName;
use crate::error::finding::Finding;
use crate::outbox::sql::{filled, survey};
use crate::text::{literal, quoted, unquoted};

/// Findings are merged only if more than this many tables have the problem. A merged remedy is less convenient, because
/// it needs psql's `\gexec`.
const SEPARATE_MAX: usize = 3;

/// Findings that differ only in the schema, and in the row that they name.
#[derive(Default)]
struct Group<'a> {
    findings: Vec<&'a Finding>,
    schemas: Vec<String>,
}

/// Keeps only the first finding of a problem that many tables have, and adds the number of tables to its text. If its
/// remedy is a statement for one table, the remedy becomes a statement for all those tables.
///
/// The findings may come from several sources. The findings of one table must be adjacent.
pub(crate) fn grouped<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<Finding> {
    let (mut groups, mut places) = (Vec::<Group<'_>>::new(), HashMap::new());
    for finding in findings {
        let Some(schema) = schema_of(finding) else {
            groups.push(Group { findings: vec![finding], schemas: Vec::new() });
            continue;
        };
        let text = template(&without_row(&finding.text), &schema);
        let remedy = finding.remedy.as_ref().map(|remedy| template(remedy, &schema));
        let place = *places.entry((finding.is_error(), text, remedy)).or_insert_with(|| {
            groups.push(Group::default());
            groups.len() - 1
        });
        if let Some(group) = groups.get_mut(place) {
            group.findings.push(finding);
            group.schemas.push(schema);
            group.schemas.dedup();
        }
    }
    groups.iter().flat_map(Group::shown).collect()
}

impl Group<'_> {
    fn shown(&self) -> Vec<Finding> {
        match (self.findings.first(), self.schemas.first()) {
            (Some(&first), Some(schema)) if self.schemas.len() > SEPARATE_MAX => vec![Finding {
                text: format!(
                    "{} (the first of {} tables with this problem)",
                    first.text,
                    self.schemas.len()
                ),
                remedy: first.remedy.as_ref().map(|remedy| self.for_all(remedy, schema)),
                ..first.clone()
            }],
            _ => self.findings.iter().copied().cloned().collect(),
        }
    }

    /// Turns the remedy for the first schema into a remedy for all schemas of the group.
    fn for_all(&self, remedy: &str, schema: &str) -> String {
        let template = template(remedy, schema);
        if template == remedy.replace('%', "%%") {
            return remedy.into();
        }
        if !tokens(remedy).first().is_some_and(|it| it.is_any(&["create", "grant", "alter"])) {
            return format!("{remedy}; do the same in the other affected schemas");
        }
        let schemas = Vec::from_iter(self.schemas.iter().map(|it| literal(it))).join(", ");
        let query =
            filled(survey::FOR_EACH_SCHEMA, &[("template", &literal(&template)), ("schemas", &schemas)]);
        format!(r"run in psql: {query} \gexec")
    }
}

/// Returns the schema of the table that a finding is about. `Finding` is a released public type and cannot gain a field
/// for it, so the schema is parsed from the texts that `table::outage_of` and `row_security::hidden_from` write.
fn schema_of(finding: &Finding) -> Option<String> {
    let (name, _) = match finding.item {
        "source" => finding.text.strip_prefix("source ")?.split_once(": ")?,
        _ => finding.text.split_once(" of table ")?.1.split_once(" from role ")?,
    };
    TableName::parse(name)?.schema
}

/// Returns the text without the values that identify a row, such as the `'7'` in `id = '7'`.
fn without_row(mut text: &str) -> String {
    let mut kept = String::new();
    while let Some((before, value)) = text.split_once(" = ") {
        kept += before;
        text = unquoted(value, '\'').map_or(value, |(_, after)| after);
    }
    kept + text
}

/// Returns the text as a template for SQL's `format`, in which a placeholder stands for the schema's name.
fn template(text: &str, schema: &str) -> String {
    let forms = [(quoted(schema), "%1$I"), (literal(schema), "%1$L"), (schema.into(), "%1$I")];
    let (mut template, mut rest, mut is_within_word) = (String::new(), text, false);
    loop {
        let found = forms.iter().find_map(|(form, specifier)| {
            let after = rest.strip_prefix(form.as_str())?;
            (!is_within_word && !after.starts_with(is_in_word)).then_some((*specifier, after))
        });
        if let Some((specifier, after)) = found {
            template += specifier;
            (rest, is_within_word) = (after, true);
            continue;
        }
        let mut chars = rest.chars();
        match chars.next() {
            Some('%') => template += "%%",
            Some(other) => template.push(other),
            None => return template,
        }
        (rest, is_within_word) = (chars.as_str(), rest.starts_with(is_in_word));
    }
}

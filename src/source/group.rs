//! Merges the findings of tenants' tables that have the same problem, so that people read the problem only once. The
//! metrics count the findings before they are merged. This file does no I/O.

use std::collections::HashMap;

use crate::config::TableName;
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;

/// Findings are merged only if the tables of more than this many schemas have the problem.
const SEPARATE_MAX: usize = 3;

/// A finding about one table of a source.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TableFinding {
    pub(crate) finding: Finding,
    pub(super) table: TableName,
    /// The cause, without the schema and the row. It is equal for tenants that have the same problem.
    pub(super) cause: String,
}

/// Keeps only the first finding of a problem that many tenants have, with the number of their tables and the remedies
/// for all of them. The findings of one table must be adjacent.
pub(crate) fn grouped<'a>(findings: impl IntoIterator<Item = &'a TableFinding>) -> Vec<Finding> {
    let mut groups: Vec<Vec<&TableFinding>> = Vec::new();
    let mut indexes = HashMap::new();
    for found in findings {
        let problem = (found.finding.is_error(), &found.table.name, &found.cause);
        let index = *indexes.entry(problem).or_insert(groups.len());
        match groups.get_mut(index) {
            Some(group) => group.push(found),
            None => groups.push(vec![found]),
        }
    }
    groups.iter().flat_map(|group| merged(group)).collect()
}

fn merged(group: &[&TableFinding]) -> Vec<Finding> {
    let tables = group.chunk_by(|a, b| a.table == b.table).count();
    let first = match group.first() {
        Some(first) if tables > SEPARATE_MAX => &first.finding,
        _ => return group.iter().map(|member| member.finding.clone()).collect(),
    };

    let text = format!("{} (the first of {tables} tables with this problem)", first.text);
    let mut remedies: Vec<_> = group.iter().map(|member| member.finding.steps.clone()).collect();
    remedies.dedup();
    vec![Finding { text, ..first.clone() }.with_remedy(Remedy::from_iter(remedies))]
}

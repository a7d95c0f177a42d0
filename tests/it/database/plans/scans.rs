//! Runs a statement under EXPLAIN ANALYZE, rolls it back, and reads from its plan how it has scanned the outbox.

use std::collections::HashMap;
use std::fmt;

use postgres::{Client, SimpleQueryMessage};
use serde_json::Value;

use super::forms::Form;
use crate::harness::{Database, describe};

/// Gives each index of the outbox and its partitions the name by which `headers.rs` knows it.
const INDEX_NAMES: &str = "select relname::text, case
        when indisprimary then 'primary key'
        when pg_get_indexdef(oid) like '%(event_id)' then 'event_id'
        else replace(coalesce(pg_partition_root(oid), oid)::regclass::text, 'event_outbox_', '')
    end
    from pg_index join pg_class on oid = indexrelid";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planning {
    /// The statement was planned before the backlog came.
    Prepared,
    /// The statement is planned now, as it is behind a pooler.
    ForEachCall,
}

pub struct Scan {
    /// The index's name, or the plan node's type if the scan uses no index.
    pub index: String,
    /// The number of rows that the scan has read, including those that a filter removed.
    pub rows: u64,
    /// True if the scan finds rows by their id or ctid as well as one of our indexes on id would.
    pub is_by_id: bool,
}

impl fmt::Debug for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.rows, self.index)
    }
}

pub struct Session {
    client: Client,
    index_names: HashMap<String, String>,
    /// The name of each prepared statement, by its text.
    prepared: HashMap<String, String>,
}

impl Session {
    pub fn open(database: &Database) -> Self {
        let mut client = database.connect();
        let rows = client.query(INDEX_NAMES, &[]).unwrap();
        let index_names = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
        Self { client, index_names, prepared: HashMap::new() }
    }

    /// Prepares the statement, and has it planned.
    pub fn prepare(&mut self, form: &Form) {
        let name = format!("early_{}", self.prepared.len());
        if self.prepared.contains_key(&form.sql) {
            return;
        }
        self.run(form, &format!("{}; explain {}", prepare(form, &name), execute(form, &name)));
        self.prepared.insert(form.sql.clone(), name);
    }

    pub fn scans(&mut self, form: &Form, planning: Planning) -> Vec<Scan> {
        let explain = |name| format!("explain (analyze, timing off, format json) {}", execute(form, name));
        let statements = match planning {
            Planning::Prepared => explain(&self.prepared[&form.sql]),
            Planning::ForEachCall => {
                format!("{}; {}; deallocate fresh", prepare(form, "fresh"), explain("fresh"))
            }
        };
        let plan: Value = serde_json::from_str(&self.run(form, &statements)).unwrap();
        let mut scans = Vec::new();
        self.collect(&plan[0]["Plan"], &mut scans);
        scans
    }

    /// Runs the statements in a transaction as the form's own, and returns the last value that they select.
    fn run(&mut self, form: &Form, statements: &str) -> String {
        let answers = self.client.simple_query(&format!("{}; {statements}; rollback", form.begin));
        let answers = answers.unwrap_or_else(|error| panic!("{form}: {}", describe(&error)));
        let value = |answer: &SimpleQueryMessage| match answer {
            SimpleQueryMessage::Row(row) => row.get(0).map(String::from),
            _ => None,
        };
        answers.iter().rev().find_map(value).unwrap()
    }

    fn collect(&self, node: &Value, scans: &mut Vec<Scan>) {
        let text = |key: &str| node[key].as_str().unwrap_or_default();
        let number = |key: &str| node[key].as_f64().unwrap_or_default();
        let is_on_outbox = text("Relation Name").starts_with("event_outbox")
            && !text("Relation Name").ends_with("_seq")
            || text("Node Type") == "Bitmap Index Scan";
        // A bitmap heap scan reads the rows of the index scans below it.
        if is_on_outbox && !["ModifyTable", "Bitmap Heap Scan"].contains(&text("Node Type")) {
            let index = self.index_names.get(text("Index Name")).map_or(text("Node Type"), String::as_str);
            let rows = (number("Actual Rows") + number("Rows Removed by Filter")) * number("Actual Loops");
            let is_by_id = match index.trim_matches('"') {
                "primary key" | "Tid Scan" | "(id) where status <> 'PUBLISHED'" => true,
                // This index is in the order of the ids only within one status.
                "(status, id)" => {
                    text("Index Cond").contains("status") && !text("Filter").contains("id = ANY")
                }
                _ => false,
            };
            scans.push(Scan { index: index.into(), rows: rows as u64, is_by_id });
        }
        for child in node["Plans"].as_array().into_iter().flatten() {
            self.collect(child, scans);
        }
    }
}

fn prepare(form: &Form, name: &str) -> String {
    let types = form.parameters.iter().map(|(kind, _)| kind.as_str());
    format!("prepare {name} {} as {}", in_parentheses(types), form.sql)
}

fn execute(form: &Form, name: &str) -> String {
    format!("execute {name} {}", in_parentheses(form.parameters.iter().map(|(_, value)| value.as_str())))
}

/// PREPARE and EXECUTE allow no empty list.
fn in_parentheses<'a>(items: impl Iterator<Item = &'a str>) -> String {
    let list = Vec::from_iter(items).join(", ");
    if list.is_empty() { list } else { format!("({list})") }
}

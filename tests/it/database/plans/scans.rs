//! Runs a statement under EXPLAIN ANALYZE, rolls it back, and reads from its plan and the statistics what it has done.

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

/// Counts the reads of pages in each daily partition of the history, without its indexes. A count includes the session's
/// earlier transactions until the server publishes its statistics, which it never does within a transaction.
const PAGES_READ: &str =
    "select coalesce(json_object_agg(relname, pg_stat_get_xact_blocks_fetched(oid)), '{}')
    from pg_class where relkind = 'r' and relname like 'event_outbox_day%'";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planning {
    /// The statement was planned before the backlog came.
    Prepared,
    /// The statement is planned now, as it is behind a pooler.
    ForEachCall,
}

/// The work that one run of a statement has done.
#[derive(Debug, Default)]
pub struct Work {
    pub scans: Vec<Scan>,
    /// The number of pages that were read in each daily partition of the history in which the statement found no row.
    pub needless_pages: HashMap<String, u64>,
    /// The number of rows that joins have compared and rejected.
    pub rejected_by_joins: u64,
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

    pub fn work(&mut self, form: &Form, planning: Planning) -> Work {
        let explain = |name| {
            let plan = format!("explain (format json) {}", execute(form, name));
            let run = format!("explain (analyze, timing off, format json) {}", execute(form, name));
            format!("{PAGES_READ}; {plan}; {PAGES_READ}; {run}; {PAGES_READ}")
        };
        let statements = match planning {
            Planning::Prepared => explain(&self.prepared[&form.sql]),
            Planning::ForEachCall => {
                format!("{}; {}; deallocate fresh", prepare(form, "fresh"), explain("fresh"))
            }
        };
        let [.., before, _, planned, plan, after] = &self.run(form, &statements)[..] else {
            panic!("{form} has no plan")
        };
        let [before, planned, after] =
            [before, planned, after].map(|it| serde_json::from_str::<HashMap<String, u64>>(it).unwrap());
        let mut work = Work::default();
        for (partition, pages) in planned {
            // The planner looks at the first and the last row of a partition, however many events the statement has.
            let by_planner = pages - before[&partition];
            let by_statement = (after[&partition] - pages).saturating_sub(by_planner);
            work.needless_pages.insert(partition, by_statement);
        }
        self.collect(&serde_json::from_str::<Value>(plan).unwrap()[0]["Plan"], &mut work);
        work
    }

    /// Runs the statements in a transaction as the form's own, and returns the first value of each row.
    fn run(&mut self, form: &Form, statements: &str) -> Vec<String> {
        let answers = self.client.simple_query(&format!("{}; {statements}; rollback", form.begin));
        let answers = answers.unwrap_or_else(|error| panic!("{form}: {}", describe(&error)));
        let value = |answer: &SimpleQueryMessage| match answer {
            SimpleQueryMessage::Row(row) => row.get(0).map(String::from),
            _ => None,
        };
        answers.iter().filter_map(value).collect()
    }

    fn collect(&self, node: &Value, work: &mut Work) {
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
            work.scans.push(Scan { index: index.into(), rows: rows as u64, is_by_id });
            if number("Actual Rows") > 0.0 {
                work.needless_pages.remove(text("Relation Name"));
            }
        }
        work.rejected_by_joins += (number("Rows Removed by Join Filter") * number("Actual Loops")) as u64;
        for child in node["Plans"].as_array().into_iter().flatten() {
            self.collect(child, work);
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

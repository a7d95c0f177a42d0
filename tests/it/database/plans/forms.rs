//! Lists the statements on the outbox, in each form in which the code runs them. A statement is found by its text, so a new
//! one is tested without being named here.

use std::collections::BTreeSet;
use std::fmt;

use super::cases::{Case, OtherIndexes, Table};
use super::headers::{PRIMARY_KEY, indexes_of};
use crate::database::sql_texts::{STATEMENTS, Texts, filled, find, numbered};

/// These statements name the outbox, and have no plan that must use an index.
const EXEMPT: Texts = &[
    ("adopt::counts", "reads another table"),
    ("adopt::sample", "reads another table"),
    ("check::update", "is only planned"),
    ("claim::begin", "is only planned"),
    ("claim::head_in_table", "is tested as a part of claim::search"),
    ("durability::set_logged", "is only printed"),
    ("inspect::explain", "is only planned"),
    ("partition::holding", "is only planned"),
    ("protect::no_new_samples", "changes only the catalog"),
    ("row_security::hides_all", "reads a sample of the pages"),
    ("row_security::passes", "reads no row"),
    ("sequence::advance", "only adds a lock to sequence::behind"),
    ("session::prepare", "is tested with each prepared statement"),
    ("source::move_rows", "only inserts"),
    ("source::take_bytes", "is only printed"),
    ("status::counts", "is meant to read the whole table"),
    ("survey::preview", "reads no row"),
    ("table::index_long_key", "is meant to read the whole table"),
];

/// The samples that make a statement run as in the product, where those of `sql_texts.rs` only make it valid.
const SAMPLES: Texts = &[
    ("among", "true"),
    ("applies", "true"),
    ("batch", "(select jsonb_agg({row_version}) from orders)"),
    ("claim_max_idle_ms", "0"),
    ("claimed", "claim::lock_and_fetch"),
    ("holding", "'WAITING', 'FAILED', 'DEAD'"),
    ("is_paused", "false"),
    ("lock", "claim::lock_wanted"),
    ("source", "orders"),
    ("statement", "select"),
];

const BY_ID: (&str, &str) = ("changed_rows", "{rows_by_id {column}}");
const PUBLISHED_IDS: (&str, &str) =
    ("$ids", "'{2001,2002,2003,2004,2005,2006,2007,2008,2009,2010,2011,2012}'");

/// The forms of the statements that have several, each as its samples. A sample whose name begins with `$` is the value of
/// a parameter.
const FORMS: &[(&str, Texts)] = &[
    ("claim::lock_wanted", &[("is_wanted", "{in_range}")]),
    ("claim::lock_wanted", &[("is_wanted", "{among_due}")]),
    ("claim::search", &[("is_wanted", "{found}")]),
    ("claim::search", &[("is_wanted", "{found}"), ("key_has_short_lived", "{key_has_later_short_lived}")]),
    ("claim::search", &[("is_wanted", "{found}"), ("among", "{among_due}")]),
    ("claim::search", &[("is_wanted", "{found}"), ("is_paused", "{paused}")]),
    ("claim::search", &[("is_wanted", "{found}"), ("holding", "'WAITING', 'FAILED'")]),
    ("claim::search", &[("is_wanted", "{found}"), ("span", "claim::span_by_due_time")]),
    (
        "claim::search",
        &[("is_wanted", "{found}"), ("span", "claim::span_of_heads"), ("head", "claim::head_in_span")],
    ),
    ("inspect::kinds", &[("statuses", "'WAITING', 'FAILED'")]),
    ("inspect::kinds", &[("statuses", "'DEAD'")]),
    ("inspect::page", &[("statuses", "'WAITING', 'FAILED'")]),
    ("inspect::page", &[("statuses", "'DEAD'")]),
    ("operate::page", &[("$index", "'primary'"), ("$ids", "null")]),
    ("operate::page", &[("$index", "'unfinished'")]),
    ("operate::page", &[("$index", "'unfinished'"), ("$ids", "null")]),
    ("operate::page", &[("$index", "'refused'"), ("$ids", "null")]),
    ("operate::page", &[("$index", "'keys'"), ("$ids", "null")]),
    ("operate::page", &[("$index", "'keys'"), ("$ids", "null"), ("beyond", "<"), ("direction", "desc")]),
    ("operate::purge", &[("$statuses", "'{PUBLISHED,EXPIRED,SKIPPED}'"), PUBLISHED_IDS]),
    ("operate::retry", &[("$statuses", "'{PUBLISHED}'"), PUBLISHED_IDS]),
    ("operate::retry", &[("$statuses", "'{FAILED,DEAD}'"), ("$ids", "'{6071,6072,6171}'")]),
    ("status::backlog", &[("$rows_max", "20")]),
    ("status::backlog", &[("$rows_max", "null")]),
];

/// The values of parameters. The ids and keys are in the middle of the backlog. Any other parameter gets a value by its type.
const PARAMETERS: Texts = &[
    ("$after", "6000"),
    ("$due_ids", "'{6001,6002,6003}'"),
    ("$event_ids", "'{event-6001,event-6002,event-6003,event-6004,event-6005,event-6006,event-6007}'"),
    ("$first_id", "6001"),
    ("$head", "6001"),
    ("$id", "6001"),
    ("$ids", "'{6001,6002,6003,6004,6005,6006,6007,6008,6009,6010,6011,6012}'"),
    ("$key", "'key-1'"),
    ("$keys", "'{key-1,key-2,key-4}'"),
    ("$last_id", "6020"),
    ("$locked", "'{2,2,2}'"),
    ("$fail_counts", "'{1,1,1,1,1,1,1,1,1,1,1,1}'"),
    ("$max_age", "86400"),
    ("$rows", "array[concat_ws(' ', '(0,1)', 'orders'::regclass::oid)]"),
    ("$sent_before", "'{event-5,event-6072}'"),
    ("$statuses", "'{WAITING,FAILED}'"),
    ("$table", "'event_outbox'"),
];

pub struct Form {
    pub name: &'static str,
    samples: Texts,
    /// The statement with numbered parameters, and the type and the value of each parameter.
    pub sql: String,
    pub parameters: Vec<(String, String)>,
    /// The statements that begin the transaction, with the settings for the planner.
    pub begin: String,
    /// The indexes that the statement may read.
    pub indexes: BTreeSet<&'static str>,
    pub needs_primary_key: bool,
}

pub fn all(case: Case) -> Vec<Form> {
    for name in EXEMPT.iter().map(|it| it.0).chain(FORMS.iter().map(|it| it.0)) {
        assert!(find(STATEMENTS, name).is_some(), "there is no statement {name}");
    }
    let mut forms = Vec::new();
    for (name, _) in STATEMENTS.iter().filter(|(name, _)| find(EXEMPT, name).is_none()) {
        let listed = Vec::from_iter(FORMS.iter().filter(|form| form.0 == *name).map(|form| form.1));
        let samples = if listed.is_empty() { vec![&[][..]] } else { listed };
        forms.extend(samples.into_iter().flat_map(|samples| Form::of(name, samples, case)));
    }
    assert!(forms.len() > 70, "only {} forms were found", forms.len());
    forms
}

impl Form {
    /// Returns a form for each command of the statement that names the outbox.
    fn of(name: &'static str, samples: Texts, case: Case) -> Vec<Form> {
        let topic = name.split_once("::").unwrap().0;
        let all_samples = [samples, samples_of(case, samples.contains(&PUBLISHED_IDS)), SAMPLES].concat();
        let fill = |text: &str| filled(text, topic, &all_samples);
        let statement = fill(find(STATEMENTS, name).unwrap().1);
        if !statement.sections.contains(&"table") {
            return Vec::new();
        }
        let indexes =
            BTreeSet::from_iter(statement.sections.iter().chain([&name]).flat_map(|it| indexes_of(it)));
        let needs_primary_key = needs_primary_key(name, samples, &indexes);
        let form = |command: &str| {
            let (sql, parameters) = numbered(command);
            let typed = |(name, kind): (&str, &str)| (kind.into(), fill(value(name, kind, samples)).text);
            let (parameters, begin) = (parameters.into_iter().map(typed).collect(), fill(&begin(name)).text);
            Form { name, samples, sql, parameters, begin, indexes: indexes.clone(), needs_primary_key }
        };
        statement.text.split(";\n").filter(|command| command.contains("event_outbox")).map(form).collect()
    }

    pub fn changes_the_history(&self) -> bool {
        self.samples.contains(&PUBLISHED_IDS)
    }

    /// Only a claim's transaction has generic plans, which a session keeps. An idle poll has no parameters, so its plan is
    /// kept too.
    pub fn may_be_prepared(&self) -> bool {
        self.begin.contains("force_generic_plan") || self.name.starts_with("idle::")
    }
}

impl fmt::Display for Form {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.name, self.samples)
    }
}

/// Returns the samples that `Statements` chooses by the table's columns and indexes.
fn samples_of(case: Case, changes_the_history: bool) -> Texts {
    match case.table {
        Table::WithoutPrimaryKey | Table::Partitioned if changes_the_history => &[BY_ID],
        Table::WithoutPrimaryKey | Table::Partitioned => &[],
        Table::PartitionedByCreation => &[BY_ID],
        _ if case.other_indexes == OtherIndexes::WithId => &[("loose_ids", "false")],
        _ => &[("loose_ids", "false"), BY_ID],
    }
}

/// Returns true for an operator's statement that has no index on a table without a primary key.
fn needs_primary_key(name: &str, samples: Texts, indexes: &BTreeSet<&str>) -> bool {
    let is_for_a_relay = ["claim::", "settle::", "scheduled::"].iter().any(|topic| name.starts_with(topic));
    match find(samples, "$index") {
        Some((_, index)) => index == "'primary'",
        None => indexes.contains(PRIMARY_KEY) && !is_for_a_relay,
    }
}

/// Returns the statements with which the product begins the transaction of this statement.
fn begin(name: &str) -> String {
    let text = |name| find(STATEMENTS, name).unwrap().1;
    match name.split_once("::").unwrap().0 {
        "claim" | "order" | "scheduled" => "{claim_settings}".into(),
        "settle" if name != "settle::late_identities" => "{claim_settings}".into(),
        "source" if name != "source::busy_keys" => [text("source::begin"), text("source::by_ctid")].join(";"),
        "operate" if name == "operate::named" => {
            [text("session::begin"), text("session::by_index"), text("operate::without_loops")].join(";")
        }
        "idle" => ["begin", text("idle::settings")].join(";"),
        "sequence" => text("session::begin").into(),
        _ => [text("session::begin"), text("session::by_index")].join(";"),
    }
}

fn value(name: &str, kind: &str, samples: Texts) -> &'static str {
    let name = format!("${name}");
    match (find(samples, &name).or(find(PARAMETERS, &name)), kind) {
        (Some((_, value)), _) => value,
        (None, "int4" | "int8" | "float8") => "20",
        (None, "bool") => "true",
        (None, "text" | "varchar") => "''",
        (None, _) => "'{}'",
    }
}

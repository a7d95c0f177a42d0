//! Lists the statements on the outbox, in each form in which the code runs them. The product builds each text, with the
//! facts that it has read from the table. A statement is found by its text, and a claim's forms come from
//! `src/outbox/claim/forms.rs`, so a new one is tested without being named here.

use std::collections::{BTreeSet, HashSet};
use std::fmt;

use outboxd::config::OnDead;
use outboxd::testing::sql::{self, Facts, numbered};

use super::headers::{PRIMARY_KEY, indexes_of};
use crate::database::sql_texts::{self, Texts, beside_locking_forms, find, topic};
use crate::harness::Database;

/// These statements name the outbox, and have no plan that must use an index.
const EXEMPT: Texts = &[
    ("adopt::counts", "reads another table"),
    ("adopt::sample", "reads another table"),
    ("check::update", "is only planned"),
    ("claim::begin", "is only planned"),
    ("durability::set_logged", "is only printed"),
    ("init::index_if_small", "is meant to read the first rows"),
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
    ("applies", "true"),
    ("batch", "(select jsonb_agg({row_version}) from orders)"),
    ("source", "orders"),
    ("statement", "select"),
];

const OF_HISTORY: (&str, &str) = ("changed_rows", "{changed_history {column}}");
const PUBLISHED_IDS: (&str, &str) =
    ("$ids", "'{2001,2002,2003,2004,2005,2006,2007,2008,2009,2010,2011,2012}'");

/// The forms of the commands' statements that have several, each as its samples. A sample whose name begins with `$` is
/// the value of a parameter.
const FORMS: &[(&str, Texts)] = &[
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
    ("operate::purge", &[("$statuses", "'{PUBLISHED,EXPIRED,SKIPPED}'"), PUBLISHED_IDS, OF_HISTORY]),
    ("operate::retry", &[("$statuses", "'{PUBLISHED}'"), PUBLISHED_IDS, OF_HISTORY]),
    ("operate::retry", &[("$statuses", "'{FAILED,DEAD}'"), ("$ids", "'{6071,6072,6171}'")]),
    ("status::backlog", &[("$rows_max", "20")]),
    ("status::backlog", &[("$rows_max", "20"), ("$ids", "null")]),
    ("status::backlog", &[("$rows_max", "null"), ("$ids", "null")]),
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
    ("$paused", "array['sms']"),
    ("$rows", "array[concat_ws(' ', '(0,1)', 'orders'::regclass::oid)]"),
    ("$sent_before", "'{event-5,event-6072}'"),
    ("$statuses", "'{WAITING,FAILED}'"),
    ("$table", "'event_outbox'"),
];

/// The name of the outbox, as the product quotes it.
const OUTBOX: &str = "\"event_outbox\"";

/// Says which forms of a claim's statements a test runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claims {
    /// The forms have each choice, but not each combination of choices.
    Sample,
    All,
}

pub struct Form {
    description: String,
    /// The names of the statement, and of the statements and parts in it.
    pub sections: Vec<&'static str>,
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

pub fn all(database: &Database, claims: Claims) -> Vec<Form> {
    for name in EXEMPT.iter().map(|it| it.0).chain(FORMS.iter().map(|it| it.0)) {
        assert!(sql::names().any(|known| known == name), "there is no statement {name}");
    }
    let [table, skipping_dead] = [OnDead::Block, OnDead::Skip].map(|on_dead| facts_of(database, on_dead));
    let mut forms = Vec::new();
    let mut of_claims = sql::Form::locking();
    for name in beside_locking_forms().filter(|name| find(EXEMPT, name).is_none()) {
        let listed = Vec::from_iter(FORMS.iter().filter(|form| form.0 == name).map(|form| form.1));
        if is_of_a_claim(name) {
            of_claims.push(sql::Form::of(name));
        } else {
            for samples in if listed.is_empty() { vec![&[][..]] } else { listed } {
                forms.extend(Form::of(&sql::Form::of(name), topic(name), samples, &table));
            }
        }
    }

    for plain in of_claims {
        let wanted = |form: &sql::Form| claims == Claims::All || form.is_in_sample;
        for form in plain.with_choices().into_iter().filter(wanted) {
            forms.extend(Form::of(&form, "claim", &[], &table));
        }
        if wanted(&plain) {
            forms.extend(Form::of(&plain, "claim", &[], &skipping_dead));
        }
    }
    // A choice leaves many statements as they are.
    let mut seen = HashSet::new();
    forms.retain(|form| seen.insert((form.sql.clone(), form.parameters.clone(), form.begin.clone())));
    assert!(forms.len() > 70, "only {} forms were found", forms.len());
    forms
}

fn facts_of(database: &Database, on_dead: OnDead) -> Facts {
    let settings =
        outboxd::Settings::builder(&database.url, "amqp://unused").on_dead(on_dead).set("time_zone", "UTC");
    Facts::of_table(&settings.build().unwrap()).unwrap()
}

fn is_of_a_claim(name: &str) -> bool {
    ["claim", "order", "scheduled"].contains(&topic(name)) && name != "scheduled::counted"
}

impl Form {
    /// Returns a form for each command of the statement that names the outbox.
    fn of(statement: &sql::Form, topic: &str, samples: Texts, table: &Facts) -> Vec<Form> {
        let own = Facts::of_samples(&[samples, SAMPLES].concat());
        let facts = [&own, table, &sql_texts::samples(topic)];
        let fill = |name_or_sql| sql::Form::of(name_or_sql).text(&facts).unwrap().sql;
        let sql::Text { sql, sections } = statement.text(&facts).unwrap();
        let indexes = BTreeSet::from_iter(sections.iter().flat_map(|section| indexes_of(section)));
        let form = |command: &str| {
            let (sql, parameters) = numbered(command);
            let typed = parameters
                .iter()
                .map(|(name, kind)| (kind.name().into(), fill(value(name, kind.name(), samples))));
            Form {
                description: statement.description().into(),
                sections: sections.clone(),
                samples,
                sql,
                parameters: typed.collect(),
                begin: Vec::from_iter(begin(sections[0]).iter().copied().map(fill)).join(";"),
                indexes: indexes.clone(),
                needs_primary_key: needs_primary_key(sections[0], samples, &indexes),
            }
        };
        sql.split(";\n").filter(|command| command.contains(OUTBOX)).map(form).collect()
    }

    pub fn changes_the_history(&self) -> bool {
        self.samples.contains(&PUBLISHED_IDS)
    }

    /// Only a claim's transaction has generic plans, which a session keeps. An idle poll has no parameters, so its plan is
    /// kept too.
    pub fn may_be_prepared(&self) -> bool {
        self.begin.contains("force_generic_plan") || topic(self.sections[0]) == "idle"
    }
}

impl fmt::Display for Form {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.description, self.samples)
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
fn begin(name: &str) -> &'static [&'static str] {
    match topic(name) {
        _ if is_of_a_claim(name) => &["{claim_settings}"],
        "settle" if name != "settle::late_identities" => &["{claim_settings}"],
        "source" if name != "source::busy_keys" => &["source::begin", "source::by_ctid"],
        "operate" if name == "operate::named" => {
            &["session::begin", "session::by_index", "operate::without_loops"]
        }
        "idle" => &["begin", "idle::settings"],
        "sequence" => &["session::begin"],
        _ => &["session::begin", "session::by_index"],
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

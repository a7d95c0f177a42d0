//! Every statement on the outbox reads the indexes that its header names, whatever other indexes and statistics the table
//! has. `sql/indexes.sql` says how to write such a statement. `slow/plans.rs` has the remaining cases.

pub mod cases;
mod commands;
mod forms;
mod headers;
mod scans;

use std::collections::BTreeSet;

use crate::harness::Database;
use cases::{BACKLOG, Case, DAYS, HISTORY, OtherIndexes, Statistics, Table};
pub use forms::Claims;
use forms::Form;
use headers::PRIMARY_KEY;
use scans::{Planning, Scan, Session, Work};

/// These statements are meant to read the whole backlog, or more of it than a case has. All others may read a tenth.
const READ_THE_BACKLOG: [&str; 8] = [
    "claim::newest",
    "flush::unpublished",
    "inspect::page",
    "scheduled::are_many",
    "scheduled::counted",
    "status::backlog",
    "status::unfinished_counts",
    "table::bad_ids",
];

#[test]
fn statements_keep_to_their_indexes_on_our_table() {
    assert_plans(Table::Ours, &[(Statistics::Idle, OtherIndexes::AfterInit)], Claims::Sample);
}

#[test]
fn statements_keep_to_their_indexes_on_the_original_table() {
    assert_plans(Table::Original, &[(Statistics::Idle, OtherIndexes::BeforeInit)], Claims::Sample);
}

#[test]
fn statements_keep_to_their_indexes_on_a_table_without_a_primary_key() {
    assert_plans(Table::WithoutPrimaryKey, &[(Statistics::Idle, OtherIndexes::AfterInit)], Claims::Sample);
}

/// Runs every statement in each of these cases.
pub fn assert_plans(table: Table, cases: &[(Statistics, OtherIndexes)], claims: Claims) {
    let mut faults = BTreeSet::new();
    for &(statistics, other_indexes) in cases {
        let case = Case { table, statistics, other_indexes };
        faults.extend(faults_of(case, claims).into_iter().map(|fault| format!("{case:?}: {fault}")));
    }
    assert!(faults.is_empty(), "see sql/indexes.sql:\n{}", Vec::from_iter(faults).join("\n"));
}

fn faults_of(case: Case, claims: Claims) -> Vec<String> {
    let database = case.before_the_backlog();
    let mut forms = forms::all(&database, claims);
    if case.table == Table::WithoutPrimaryKey {
        // `outboxd check` asks for a unique index on id, which some commands of an operator need.
        forms.retain(|form| !form.needs_primary_key);
    }
    if (case.table, case.other_indexes) == (Table::Partitioned, OtherIndexes::WithId) {
        // `outboxd check` names these indexes, because a change of PUBLISHED rows may read them.
        forms.retain(|form| !form.changes_the_history());
    }
    let mut session = Session::open(&database);
    for form in forms.iter().filter(|form| form.may_be_prepared()) {
        session.prepare(form);
    }
    case.add_the_backlog(&database);

    // A session remembers the height of each index until it next scans that index. A command's session is a new one.
    let mut new_session = Session::open(&database);

    let mut faults = Vec::new();
    for form in &forms {
        let session = if form.may_be_prepared() { &mut session } else { &mut new_session };
        for planning in [Planning::ForEachCall, Planning::Prepared] {
            if planning == Planning::ForEachCall || form.may_be_prepared() {
                let work = session.work(form, planning);
                // A table that was never vacuumed has dead rows in the history, which any scan of a partial index visits.
                let of_pages = page_fault(&work).filter(|_| case.statistics != Statistics::None);
                let found = [index_fault(form, &work.scans), of_pages, join_fault(&work)];
                faults.extend(found.iter().flatten().map(|fault| format!("{form}, {planning:?}, {fault}")));
            }
        }
    }
    faults.extend(faults_after_the_backlog(&database, &forms));
    faults
}

/// The statistics of a backlog outlast it. So the planner expects that a scan of the table or of its primary key soon meets
/// an unfinished row, although that scan would now read the whole history.
fn faults_after_the_backlog(database: &Database, forms: &[Form]) -> Vec<String> {
    let form = forms.iter().find(|form| form.sections == ["idle::has_unfinished"]).unwrap();
    let fault = |when: &str| {
        let work = Session::open(database).work(form, Planning::ForEachCall);
        index_fault(form, &work.scans).map(|fault| format!("{form}, {when}, {fault}"))
    };
    database.connect().batch_execute("analyze event_outbox").unwrap();
    cases::publish_the_backlog(database);
    let before_vacuum = fault("after the backlog");
    database.connect().batch_execute("vacuum event_outbox").unwrap();
    [before_vacuum, fault("after the backlog and a vacuum")].into_iter().flatten().collect()
}

fn index_fault(form: &Form, scans: &[Scan]) -> Option<String> {
    let rows: u64 = scans.iter().map(|scan| scan.rows).sum();
    let reads_the_backlog = form.sections.iter().any(|section| READ_THE_BACKLOG.contains(section));
    let rows_max = if reads_the_backlog { 2 * (HISTORY + BACKLOG) } else { BACKLOG / 10 };
    // One index on id can stand in for another. If it is worse, the number of rows shows that.
    let goes_by_id = [PRIMARY_KEY, "unfinished", "refused"].iter().any(|it| form.indexes.contains(it));
    let is_named = |scan: &Scan| form.indexes.contains(scan.index.as_str()) || goes_by_id && scan.is_by_id;
    let is_right = rows <= rows_max && scans.iter().all(is_named);
    (!is_right).then(|| format!("may read {rows_max} rows of {:?}, and read {scans:?}", form.indexes))
}

/// A real server has to read the history from disk. A statement may look at the first rows of each partition, but must not
/// read a page there for each of its events.
fn page_fault(work: &Work) -> Option<String> {
    let pages: u64 = work.needless_pages.values().sum();
    (pages > 4 * DAYS).then(|| format!("read {pages} pages of partitions in which it found no row"))
}

/// A join that rejects more rows than the statement has read compares all pairs, and so takes quadratic time.
fn join_fault(Work { scans, rejected_by_joins, .. }: &Work) -> Option<String> {
    let rows: u64 = scans.iter().map(|scan| scan.rows).sum();
    (*rejected_by_joins > 2 * rows + 1)
        .then(|| format!("read {rows} rows, and its joins rejected {rejected_by_joins}"))
}

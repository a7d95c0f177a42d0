//! The remaining cases of `database/plans`. Our own table gets every form of a claim, and the other layouts a sample.

use crate::database::plans::cases::{OtherIndexes, Statistics, Table};
use crate::database::plans::{Claims, assert_plans};

/// The cases have each kind of statistics and each set of other indexes, but not each pair.
const CASES: [(Statistics, OtherIndexes); 7] = [
    (Statistics::None, OtherIndexes::BeforeInit),
    (Statistics::Idle, OtherIndexes::None),
    (Statistics::Idle, OtherIndexes::AfterInit),
    (Statistics::Idle, OtherIndexes::WithId),
    (Statistics::Empty, OtherIndexes::AfterInit),
    (Statistics::Empty, OtherIndexes::WithId),
    (Statistics::Backlog, OtherIndexes::BeforeInit),
];

#[test]
fn no_plan_on_our_table_depends_on_statistics_or_other_indexes() {
    assert_plans(Table::Ours, &CASES, Claims::All);
}

#[test]
fn no_plan_on_the_original_table_depends_on_statistics_or_other_indexes() {
    assert_plans(Table::Original, &CASES, Claims::Sample);
}

#[test]
fn no_plan_on_a_table_without_a_primary_key_depends_on_statistics_or_other_indexes() {
    assert_plans(Table::WithoutPrimaryKey, &CASES, Claims::Sample);
}

#[test]
fn no_plan_on_the_partitions_of_the_manual_depends_on_statistics_or_other_indexes() {
    assert_plans(Table::Partitioned, &CASES, Claims::Sample);
}

/// Beside an index that has the id after another column, the updates of a partition that was analysed while it was empty
/// cannot be guarded, and `check` says so.
#[test]
fn no_plan_on_partitions_by_creation_depends_on_statistics_or_on_indexes_without_the_id() {
    let cases = Vec::from_iter(CASES.into_iter().filter(|(_, indexes)| *indexes != OtherIndexes::WithId));
    assert_plans(Table::PartitionedByCreation, &cases, Claims::Sample);
}

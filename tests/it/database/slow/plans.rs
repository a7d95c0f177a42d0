//! All cases of `database/plans`.

use crate::database::plans::cases::{OtherIndexes, Statistics, Table};
use crate::database::plans::{Claims, assert_plans};

fn assert_all_plans(table: Table, claims: Claims) {
    assert_plans(
        table,
        &[Statistics::None, Statistics::Idle, Statistics::Empty, Statistics::Backlog],
        &[OtherIndexes::None, OtherIndexes::BeforeInit, OtherIndexes::AfterInit, OtherIndexes::WithId],
        claims,
    );
}

#[test]
fn no_plan_on_our_table_depends_on_statistics_or_other_indexes() {
    assert_all_plans(Table::Ours, Claims::All);
}

#[test]
fn no_plan_on_the_original_table_depends_on_statistics_or_other_indexes() {
    assert_all_plans(Table::Original, Claims::Sample);
}

#[test]
fn no_plan_on_a_table_without_a_primary_key_depends_on_statistics_or_other_indexes() {
    assert_all_plans(Table::WithoutPrimaryKey, Claims::Sample);
}

#[test]
fn no_plan_on_the_partitions_of_the_manual_depends_on_statistics_or_other_indexes() {
    assert_all_plans(Table::Partitioned, Claims::Sample);
}

/// Beside an index that has the id after another column, the updates of a partition that was analysed while it was empty
/// cannot be guarded, and `check` says so.
#[test]
fn no_plan_on_partitions_by_creation_depends_on_statistics_or_on_indexes_without_the_id() {
    assert_plans(
        Table::PartitionedByCreation,
        &[Statistics::None, Statistics::Idle, Statistics::Empty, Statistics::Backlog],
        &[OtherIndexes::None, OtherIndexes::BeforeInit, OtherIndexes::AfterInit],
        Claims::Sample,
    );
}

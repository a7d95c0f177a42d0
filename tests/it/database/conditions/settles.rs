//! The statements of `sql/settle.sql`. In these cases the rows were claimed an hour ago.

use super::Table;

#[test]
fn a_settle_locks_its_rows_again_unless_they_were_finished_replaced_attempted_or_retried_meanwhile() {
    let cases = [
        ("due failed other dead published locked", "{1,2}"),
        ("replaced unreadable", "{2}"),
        ("tried tried_tomorrow", "{2}"),
        ("retried retried+long_due retried+expired", "{2,3}"),
        ("just_due failed+just_due", "{1,2}"),
    ];
    Table::new().assert_ids("settle::lock", &[], &cases);
}

#[test]
fn a_pending_confirm_holds_for_a_row_unless_it_was_finished_replaced_or_retried_meanwhile() {
    let mut table = Table::new();
    let cases = [
        ("due failed other dead published", "{1,2}"),
        ("replaced unreadable", "{2}"),
        ("retried retried+as_claimed", "{2}"),
        ("tried failed+tried", "{1}"),
    ];
    for (name, beside_a_lock) in [("settle::late_lock", "{2}"), ("settle::late_open", "{1,2}")] {
        table.assert_ids(name, &[], &cases);
        table.assert_ids(name, &[], &[("locked due", beside_a_lock)]);
    }
}

#[test]
fn an_unfinished_row_counts_as_undone_unless_it_shows_its_outcome() {
    let mut table = Table::new();
    table.assert_ids("settle::kept", &[], &[("due failed other dead published", "{1,2}")]);

    let failures = ("failed+later failed+long_due failed+later+waiting retried+later", "{2,3,4}");
    table.assert_ids("settle::kept", &[("$fail_counts", "array[1, 1, 1, 1]")], &[failures]);
    table.assert_ids(
        "settle::kept",
        &[("$reasons", "array['old: cut off', 'new']")],
        &[("failed failed", "{2}")],
    );
}

#[test]
fn the_test_update_samples_the_claims_rows_and_free_unfinished_rows_that_have_an_id() {
    let cases = [("due failed dead published no_id locked", "{1,2,9}")];
    Table::new().assert_results("settle::sample", &[("$ids", "array[9]")], "array_agg(distinct id)", &cases);
}

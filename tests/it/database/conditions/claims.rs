//! The statements of `sql/claim.sql`. In these cases a span has four rows, a range ends with the id 8, and a claim
//! locks at most three rows.

use super::{Table, statement};

#[test]
fn a_claim_locks_only_the_free_unfinished_and_due_rows_that_it_asked_for() {
    let mut table = Table::new();
    let mixed = ("a a+failed a+later a+young a+dead a+published a+locked a+no_id c+other", "{1,2}");
    let many = ("due due due due", "{1,2,3}");
    table.assert_ids("claim::lock_wanted", &[], &[mixed, many, ("below_range skipped due", "{3}")]);
    table.assert_ids("claim::lock_wanted", &[("is_wanted", "{among_due}")], &[mixed]);
    table.assert_ids("claim::events", &[], &[mixed]);
    table.assert_ids("claim::keys", &[], &[mixed, ("a+skipped a a a a b", "{2,3,4,6}")]);

    let beside_a_pause = ("paused paused+expired due later", "{2,3}");
    table.assert_ids("claim::lock_wanted", &[("is_wanted", "{due_unless_paused}")], &[beside_a_pause]);
}

#[test]
fn a_span_has_only_the_unfinished_rows_of_its_scope() {
    let mut table = Table::new();
    table.assert_ids("claim::span_by_id", &[("among", "{among_due}")], &[("other due later", "{2,3}")]);

    let cases = [
        ("due later long_due just_due+skipped just_due+dead just_due+published just_due", "{7}"),
        ("failed+just_due just_due", "{2,1}"),
    ];
    table.assert_ids("claim::span_by_due_time", &[], &cases);

    let without_key = &[("$ids", "array(select case when ordering_key is null then id end {given})")];
    let cases = [
        ("due failed other skipped dead published", "{1,2}"),
        ("c a a b+failed b", "{2,4}"),
        ("a+published a+confirmed a", "{3}"),
        ("a+dead a", ""),
        ("a+skipped a", ""),
    ];
    table.assert_ids("claim::span_of_heads", without_key, &cases);
}

#[test]
fn the_newest_events_overtake_a_backlog_but_no_event_of_their_own_key() {
    let mut table = Table::new();
    let cases = [
        ("due failed later young dead published skipped locked", "{2,1}"),
        ("due due due due", "{4,3,2}"),
        ("a a b", "{3,1}"),
        ("a+published a", "{2}"),
        ("a+later a", ""),
        ("a+dead a", ""),
        ("a+skipped a", ""),
    ];
    table.assert_ids("claim::newest", &[], &cases);

    // The statement considers 5,000 rows, and scheduled ones must not count among them.
    table.write("due");
    let scheduled = "insert into event_outbox (id, event_id, event_type, payload, available_at)
        select n, n, 't', '', 'infinity' from generate_series(2, 5001) as n";
    table.client.batch_execute(scheduled).unwrap();
    assert_eq!(table.read("array_agg(id)", &statement("claim::newest", &[])), "{1}");
}

/// Each result has the key's head, and then the events that may be sent.
#[test]
fn stage_1_gets_the_first_waiting_events_of_a_key_unless_the_key_is_blocked_or_has_a_backlog() {
    let cases = [
        ("c a a a+no_id", "2 {2,3}"),
        ("a a a a", "1 {1,2,3}"),
        ("a+published a+confirmed a", "3 {3}"),
        ("a a+later a", "1 {1}"),
        ("a a+failed a", "1 {1}"),
        ("a a+dead a", "1 {1}"),
        ("a a+skipped a", "1 {1}"),
        ("a a+other_type a", "1 {1}"),
        ("a+dead a", ""),
        ("a+later a", ""),
        ("a+old a+old a+old a a+old", "1 {1,2,3}"),
        ("a+old a+old a+old a+old a", ""),
        ("a a+old+other_type", ""),
    ];
    Table::new().assert_results("claim::next_of_held_keys", &[], "max(head), max(ids)", &cases);
}

#[test]
fn lookups_return_only_the_unfinished_rows_that_they_are_about() {
    let mut table = Table::new();
    for name in ["claim::fetch", "claim::sizes", "claim::remains", "settle::late_identities"] {
        table.assert_ids(name, &[], &[("due failed+later other dead published", "{1,2}")]);
    }

    let cases = [("due failed+later dead published no_id", "{1,2}")];
    table.assert_results("claim::first_ids", &[], "array_agg(first_id)", &cases);

    let cases = [
        ("due failed+same_id", "{1}"),
        ("dead same_id", "{1}"),
        ("due dead published same_id", ""),
        ("other other+same_id other+dead other+dead+same_id", ""),
    ];
    table.assert_ids("claim::duplicate_ids", &[], &cases);

    let reasons = "array_agg(event_id) filter (where is_held), array_agg(event_id) filter (where is_later)";
    table.assert_results("claim::left", &[], reasons, &[("a+dead a b later c+published c", "{2} {4}")]);
}

//! How an audit decides which events are meant for a consumer, and how it reports the other events.

use outboxd::outbox::Audit;
use serde_json::json;

use super::shop::{AUDIT, QUEUE, Shop, missing, named, pipe};
use crate::harness::unique;

#[track_caller]
fn finds(shop: &Shop, flags: &str, rows: &[i64]) {
    finds_beside(shop, flags, rows, 0);
}

/// Expects these missing rows, and this number of undecided events.
#[track_caller]
fn finds_beside(shop: &Shop, flags: &str, rows: &[i64], undecided: u64) {
    let code = if rows.is_empty() && undecided == 0 { 0 } else { 75 };
    let audit = shop.json(code, &format!("{AUDIT} {flags}"), json!({ "undecided": undecided }));
    assert_eq!(missing(audit), named(rows.to_vec()), "{flags}");
}

/// Returns a shop whose rows were published an hour apart. The rows that match `handled` were handled at once.
fn hourly(count: i64, handled: &str) -> Shop {
    let mut shop = Shop::with(count);
    shop.set("created_at = now() - (20 - id) * interval '1 hour', published_at = now() - (20 - id) * interval '1 hour'");
    shop.sql(&format!(
        "insert into event_inbox select 'billing', event_id, published_at from event_outbox where {handled}"
    ));
    shop
}

/// Returns a shop like [`hourly`], whose configuration has no queue.
fn without_queue(count: i64, handled: &str) -> Shop {
    let shop = hourly(count, handled);
    shop.world.configure("");
    shop
}

#[test]
fn audit_lists_the_first_events_of_a_new_type() {
    let mut shop = without_queue(4, "id = 1");
    shop.set("event_type = 'order.refunded' where id > 1");
    finds(&shop, "--type 'order.*'", &[2, 3, 4]);
    finds(&shop, "--type order.paid", &[]);
    shop.world.configure(&format!("{QUEUE}\n{}", QUEUE.replace("paid", "refunded")));
    finds(&shop, "", &[2, 3, 4]);
    finds(&shop, "--type order.paid", &[]);
}

#[test]
fn events_that_are_older_than_the_consumer_are_undecided_only_if_they_reach_its_queue() {
    let mut shop = hourly(3, "id = 3");
    shop.set("event_type = 'user.made' where id = 1");
    shop.json(75, AUDIT, json!({ "other": 1, "not_known": 1, "undecided": 1 }));
    shop.json(75, &pipe(), json!({ "sent": 0, "undecided": 1 }));
    let audited = shop.outbox().audit(&Audit::new("billing"), |_, _| true).unwrap();
    assert_eq!((audited.missing, audited.undecided(), audited.is_clean()), (0, 1, false));

    shop.world.configure("");
    shop.json(0, &format!("{AUDIT} --type order.paid"), json!({ "not_known": 1, "undecided": 0 }));
}

#[test]
fn audit_exits_with_75_if_an_unhandled_event_cannot_be_read() {
    let mut shop = hourly(3, "id <> 2");
    shop.set("published_at = 'infinity' where id = 2");
    shop.says(75, &format!("{AUDIT} --type '*' --routing-key '#'"), &["1 event undecided", "in row 2"]);
    finds(&shop, "--after 2", &[]);
}

#[test]
fn audit_exits_with_75_if_unhandled_events_have_new_routing_keys() {
    let mut shop = Shop::with(4);
    shop.set("ordering_key = 'order-' || id");
    shop.handled("id <= 2");
    shop.world.configure("routing_key = '{event_type}.{ordering_key}'");
    let folder = tempfile::tempdir().unwrap();
    let metrics = folder.path().join("audit.prom");
    let audit = format!("{AUDIT} --type 'order.*' --metrics-file {}", metrics.display());
    shop.says(75, &audit, &["0 missing", "2 events may be missing", "--routing-key"]);
    assert!(std::fs::read_to_string(metrics).unwrap().contains("success{consumer=\"billing\"} 0"));
    finds(&shop, "--routing-key '#'", &[3, 4]);
    shop.handled("id > 2");
    finds(&shop, "--type 'order.*'", &[]);
}

#[test]
fn audit_names_the_exchange_of_undecided_events_if_their_rows_choose_it() {
    let mut shop = without_queue(3, "id <= 2");
    shop.set("exchange = case id when 3 then 'globex' else 'acme' end");
    shop.says(75, &format!("{AUDIT} --type 'order.*'"), &["0 missing", "on exchange \"globex\""]);
    // The consumer may be one tenant's, so the routing key does not decide the event of another tenant's exchange.
    finds_beside(&shop, "--routing-key 'order.*'", &[], 1);
    finds(&shop, "--routing-key 'order.*' --type 'order.*'", &[3]);
    shop.world.configure(&format!("{QUEUE}\nbindings = [{{ exchange = 'acme', routing_key = '#' }}]"));
    finds(&shop, "", &[]);
}

#[test]
fn audit_uses_the_route_of_a_row_whose_destination_is_blank() {
    let mut shop = Shop::with(3);
    shop.set("exchange = '', routing_key = ''");
    shop.set("event_type = 'order.refunded' where id = 3");
    shop.handled("id = 1");
    shop.world.configure("[[route]]\nevent_type = 'order.refunded'\nexchange = 'refunds'");
    finds(&shop, "--routing-key order.paid", &[2]);
    finds(&shop, "--routing-key '#'", &[2, 3]);
    finds(&shop, "--type 'order.*'", &[2, 3]);
}

#[test]
fn audit_finds_an_event_whose_ordering_key_occurs_in_a_fixed_routing_key() {
    let mut shop = Shop::with(3);
    shop.set("event_type = 'order.refunded', ordering_key = id where id > 1");
    shop.handled("id = 1");
    for (routing_key, lost, undecided) in [("refunds.v2", &[2, 3][..], 0), ("refunds.{ordering_key}", &[], 2)]
    {
        shop.world.configure(&format!(
            "[[route]]\nevent_type = 'order.refunded'\nexchange = 'refunds'\nrouting_key = '{routing_key}'"
        ));
        finds_beside(&shop, "--type 'order.*'", lost, undecided);
    }
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn audit_does_not_list_events_from_before_the_consumers_first_even_after_a_replay() {
        let mut shop = hourly(5, "id = 4");
        finds_beside(&shop, "", &[5], 3);
        shop.handled("id = 2");
        finds_beside(&shop, "", &[5], 2);
        finds(&shop, "--since 2d", &[1, 3, 5]);
    }

    #[test]
    fn audit_sums_up_the_events_it_left_out_in_one_line_on_stderr() {
        let mut shop = without_queue(4, "id = 2");
        shop.set("routing_key = 'other' where id = 3");
        shop.set("published_at = now() where id >= 3");
        let audit = "outboxd audit --consumer billing --type order.paid --json";
        let said = shop.run(0, audit).stderr;
        let parts =
            ["1 possibly still on their way", "1 that cannot be judged", "1 of a type or destination"];
        assert!(said.lines().count() == 1 && parts.iter().all(|it| said.contains(it)), "{said}");
        finds_beside(&shop, "--type order.paid --since 2d", &[1, 4], 1);
        shop.handled("id <> 2");
        assert_eq!(shop.run(0, audit).stderr, "");
    }

    #[test]
    fn audit_leaves_out_events_of_other_destinations_unless_a_flag_selects_them() {
        for is_by_route in [false, true] {
            let mut shop = without_queue(6, "id = 1");
            shop.set("ordering_key = case when id in (3, 5) then 'us' else 'eu' end");
            shop.set("event_type = 'order.refunded' where id in (4, 5)");
            shop.set("exchange = 'archive' where id = 6");
            if is_by_route {
                shop.world.configure("routing_key = '{ordering_key}.{event_type}'");
            } else {
                shop.set("routing_key = ordering_key || '.' || event_type");
            }
            finds_beside(&shop, "--type 'order.*'", &[], 5);
            finds_beside(&shop, "--routing-key 'eu.#'", &[2, 4], 1);
            finds(&shop, "--routing-key 'us.#'", &[3, 5]);
            finds(&shop, "--type order.paid --routing-key '#'", &[2, 3, 6]);
            shop.says(0, &format!("{AUDIT} --routing-key uk.#"), &["matches no event"]);
        }
    }

    #[test]
    fn audit_still_finds_missing_events_after_handled_events_are_retried_or_purged() {
        let mut shop = hourly(4, "false");
        shop.handled("id <= 2");
        shop.set("published_at = now() where id = 1");
        finds(&shop, "", &[3, 4]);
        shop.sql("delete from event_outbox where id = 1");
        finds(&shop, "", &[3, 4]);

        let mut shop = hourly(4, "id in (1, 4)");
        shop.sql("delete from event_outbox where id = 1");
        finds(&shop, "", &[2, 3]);
    }

    #[test]
    fn audit_reports_row_security_on_the_outbox_or_the_inbox() {
        let mut shop = hourly(2, "true");
        let role = unique("auditor").replace(['-', '.'], "_");
        shop.sql(&format!("create role {role}; grant select on all tables in schema public to {role}"));
        let audit = format!("PGOPTIONS='-c role={role}' {AUDIT} --type 'order.*'");
        for (table, with_one) in [("event_outbox", 0), ("event_inbox", 75)] {
            shop.sql(&format!("alter table {table} enable row level security"));
            shop.says(77, &audit, &["security", table]);
            shop.sql(&format!("create policy one on {table} using (event_id = 'e1')"));
            shop.says(with_one, &audit, &["security", table]);
            shop.sql(&format!("create policy every on {table} for select to {role} using (true)"));
            assert_eq!(shop.run(0, &audit).stderr, "");
        }
        shop.sql(&format!("drop owned by {role}; drop role {role}"));
    }
}

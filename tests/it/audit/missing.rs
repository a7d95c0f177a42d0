//! `outboxd audit`: which published events a consumer never handled.

use std::time::Duration;

use outboxd::inbox;
use outboxd::outbox::Audit;
use serde_json::json;

use super::shop::{AUDIT, QUEUE, Shop, missing, named, pipe};
use crate::harness::{Servers, unique};
use crate::world::{World, temp_path};

#[test]
fn audit_classifies_each_event_as_handled_missing_in_transit_or_unknown() {
    let mut shop = Shop::with(9);
    shop.sql("delete from event_outbox where id = 1");
    shop.set("published_at = now() - interval '1 day' where id = 2");
    shop.handled("id = 3");
    shop.set(r"ordering_key = E'k\x1b', expired_at = now() where id = 5");
    shop.set("published_at = now() where id = 6");
    shop.set("event_type = 'user.made' where id = 7");
    shop.set("status = 'DEAD', published_at = null where id >= 8");
    shop.sql("insert into event_inbox values ('search', 'e4', '2000-01-01'), ('search', 'e7', now())");
    // An audit is affected neither by the relay's `grace` setting nor by locked rows.
    shop.world.configure(&format!("grace = '1s'\n{QUEUE}"));
    shop.sql("begin; select from event_outbox for update; select from event_inbox for update");

    let audit = "outboxd audit --consumer billing";
    let counts = json!({ "types": ["order.paid"], "checked": 5, "handled": 1, "missing": 2, "expired": 1,
        "on_their_way": 1, "not_known": 1, "first_row": 2, "next_after": null });
    assert_eq!(missing(shop.json(75, audit, counts)), named([4, 5]));
    let words = [
        "billing: 2 missing",
        "handled: order.paid",
        "not known: 1 event",
        "last max_wait",
        "at row 2",
        r"k\u{1b}",
    ];
    shop.says(75, audit, &words);
    for (flags, rows) in
        [("", &[4, 5, 6][..]), (r"--key $'k\e'", &[5]), ("--since 30m", &[6]), ("--until 30m", &[4, 5])]
    {
        assert_eq!(missing(shop.json(75, &format!("{AUDIT} {flags}"), json!({}))), named(rows.to_vec()));
    }
    shop.json(75, &format!("{audit} --grace 2h"), json!({ "events": [], "on_their_way": 3, "undecided": 1 }));
}

#[test]
fn a_long_audit_is_paged_and_continues_with_the_after_flag() {
    let mut shop = Shop::with(5200);
    // The consumer's first event is on the inbox's last page.
    shop.set("event_id = 'z' where id = 1");
    shop.handled("id % 2 = 1");
    let part = json!({ "next_after": 2200, "types": ["order.paid"] });
    let mut found = missing(shop.json(75, &format!("{AUDIT} --limit 1100"), part));
    found.extend(missing(shop.json(75, &format!("{AUDIT} --after 2200"), json!({ "next_after": null }))));
    assert_eq!(found, named((2..=5200).step_by(2)));

    let audited = shop.outbox().audit(&Audit::new("billing"), |_, _| false).unwrap();
    assert_eq!((audited.missing, audited.next_after), (1000, Some(2000)));
}

/// After the purge, the inbox's oldest row is that of a replayed old event, and the rows of later events are gone.
#[test]
fn audit_does_not_report_an_event_as_missing_if_its_inbox_row_was_purged() {
    let mut shop = Shop::with(5);
    shop.handled("id <= 4");
    shop.sql("update event_inbox set received_at = now() - interval '1 hour' where event_id <> 'e1'");
    shop.set("created_at = now(), published_at = now() where id = 5");
    for (minutes, purged) in [(30, 3), (600, 0)] {
        assert_eq!(inbox::purge(&mut shop.world.client, Duration::from_secs(60 * minutes), 9), Ok(purged));
        assert_eq!(missing(shop.json(75, AUDIT, json!({ "not_known": 3 }))), named([5]));
    }
}

/// The inbox's database gets a `clock_timestamp` of its own, which is six hours behind.
#[test]
fn audit_allows_for_the_clock_of_an_inbox_in_another_database() {
    let (mut shop, theirs) = (Shop::with(3), super::consumer());
    shop.set("created_at = now(), published_at = now() where id = 3");
    let set_clock_back = format!(
        "create function public.clock_timestamp() returns timestamptz language sql
             as $$ select pg_catalog.clock_timestamp() - interval '6 hours' $$;
         alter database {} set search_path = public, pg_catalog",
        theirs.name
    );
    theirs.connect().batch_execute(&set_clock_back).unwrap();
    let mut inbox = theirs.connect();
    let handled = "insert into event_inbox
        values ('billing', 'e1', clock_timestamp()), ('billing', 'e2', clock_timestamp() - interval '1 hour')";
    inbox.batch_execute(handled).unwrap();
    assert_eq!(inbox::purge(&mut inbox, Duration::from_secs(30 * 60), 9), Ok(1));
    let audit = format!("INBOX_URL={} {AUDIT}", theirs.url);
    assert_eq!(missing(shop.json(75, &audit, json!({ "not_known": 1 }))), named([3]));
}

#[test]
fn audit_reports_manually_deleted_inbox_rows_as_missing_only_with_the_since_flag() {
    let mut shop = Shop::with(1000);
    shop.set("created_at = now() - interval '40 days', published_at = now() - interval '40 days'");
    shop.sql("insert into event_inbox select 'billing', event_id, published_at from event_outbox");
    shop.sql("update event_inbox set received_at = now() - interval '29 days' where event_id = 'e5'");
    shop.sql("delete from event_inbox where received_at < now() - interval '30 days'");
    shop.json(75, AUDIT, json!({ "missing": 0, "not_known": 999, "maybe_missing": 995, "undecided": 999 }));
    shop.says(75, &pipe(), &["sent 0", "995 events may be missing", "--since to list"]);
    shop.says(75, &format!("{AUDIT} --since 41d"), &["999 missing", "may have been handled"]);
    shop.set("published_at = now() - interval '28 days' where id = 9");
    assert_eq!(missing(shop.json(75, AUDIT, json!({ "maybe_purged": 0 }))), named([9]));
    shop.handled("id = 9");
    shop.sql("insert into event_inbox_purged (received_before) values (now() - interval '30 days')");
    shop.json(0, AUDIT, json!({ "undecided": 0 }));
}

#[test]
fn audit_reads_an_inbox_in_another_database_without_printing_its_password() {
    let (mut shop, theirs) = (Shop::with(3), super::consumer());
    let mut url = url::Url::parse(&theirs.url).unwrap();
    let password = url.password().unwrap_or("hunter2").to_owned();
    url.set_password(Some(&password)).unwrap();
    let of_other = format!("INBOX_URL={url} outboxd audit --consumer search --type '*'");
    shop.says(78, &of_other, &["has no row of consumer \"search\"", &theirs.name]);
    shop.sql("drop table event_inbox cascade");
    super::receive(&mut theirs.connect(), "billing", "e1");
    for (code, before, flags, words) in [
        (78, String::new(), String::new(), "--inbox-url"),
        (78, "INBOX_URL=$DATABASE_URL".into(), String::new(), "has no inbox: check the inbox's URL"),
        (75, format!("INBOX_URL={url}"), String::new(), "2 missing"),
        (75, format!("echo {url} | INBOX_URL_FILE=/dev/stdin"), String::new(), "2 missing"),
        (75, String::new(), format!("--inbox-url {url}"), "holds a password"),
        (78, format!("INBOX_URL={url}_none"), String::new(), "in INBOX_URL"),
        (78, format!("INBOX_URL={url}?sslmode=x"), String::new(), "INBOX_URL: "),
        (78, format!("INBOX_URL_FILE={url}"), String::new(), "cannot read it"),
        (78, String::new(), "--inbox-url ''".into(), "expected one line"),
    ] {
        let said = shop.says(code, &format!("{before} {AUDIT} {flags}"), &[words]);
        assert!(!said.contains(&format!(":{password}@")), "{said}");
    }
}

#[test]
fn the_audit_metrics_file_reports_the_counts_or_the_failure() {
    let mut shop = Shop::with(3);
    let file = temp_path();
    let audit = format!("{AUDIT} --metrics-file {file:?}; cat {file:?}");
    let failed = shop.says(
        0,
        &format!("INBOX_URL=wrong {audit}"),
        &["outboxd_audit_success{consumer=\"billing\"} 0\n"],
    );
    assert!(!failed.contains("missing_events"), "{failed}");
    shop.handled("id = 1");
    shop.says(
        0,
        &audit,
        &["_success{consumer=\"billing\"} 1\n", "_missing_events{consumer=\"billing\"} 2\n"],
    );
    std::fs::remove_file(&file).unwrap();
    shop.run(75, &format!("OUTBOXD_METRICS_FILE={file:?} {AUDIT}"));
    assert!(!file.exists(), "that is the relay's file");
}

#[test]
fn audit_and_replay_work_on_old_outbox_and_inbox_schemas_after_init() {
    let mut shop = Shop::on(World::on(Servers::shared().database(), Servers::shared().amqp_url()));
    shop.sql(
        "drop table event_inbox_purged cascade;
         create table event_outbox (
             id serial primary key, event_id char(26), event_type varchar(400), payload jsonb, status varchar(20),
             created_at timestamp, last_retried_at timestamp, expired_at timestamptz, fail_count bigint);
         insert into event_outbox (event_id, event_type, payload, status, created_at)
         select nullif('e' || n, 'e4'), 'order.paid', '{}', 'PUBLISHED', case when n < 5 then now() - interval '1 hour' end
         from generate_series(1, 5) as n",
    );
    shop.handled("id = 1");
    assert_eq!(inbox::purge(&mut shop.world.client, Duration::from_secs(600), 9), Ok(0));
    shop.says(78, AUDIT, &["init"]);
    shop.run(0, "outboxd init");
    shop.json(75, &format!("{AUDIT} --since 2h"), json!({ "handled": 1, "missing": 2 }));
    shop.json(75, AUDIT, json!({ "missing": 2, "not_known": 2 }));
    shop.json(75, &format!("{} --since 2h", pipe()), json!({ "sent": 2, "undecided": 2 }));
    assert_eq!(shop.arrivals(), named([2, 3]));
}

#[test]
fn audit_and_replay_name_each_privilege_that_they_lack() {
    let mut shop = Shop::with(3);
    shop.handled("id = 1");
    let role = unique("auditor").replace(['-', '.'], "_");
    shop.sql(&format!("create role {role}; revoke create on schema public from public"));
    let as_role = |line: &str| format!("export PGOPTIONS='-c role={role}'; {line}");
    shop.sql(&format!("grant usage on schema public to {role}; grant select on event_outbox to {role}"));
    shop.says(77, &as_role(AUDIT), &["grant select on event_inbox"]);
    shop.sql(&format!("grant select on event_inbox, event_inbox_purged to {role}"));
    // A dry run fails wherever the replay would.
    let replays = [format!("{} --dry-run", as_role(&pipe())), as_role(&pipe())];
    for replay in &replays {
        shop.says(77, replay, &["privileges select, insert, update, delete"]);
    }
    shop.sql(&format!("grant select, insert, update, delete on event_outbox_replays to {role}"));
    for replay in &replays {
        shop.run(0, replay);
    }
    assert_eq!(shop.arrivals(), named([2, 3]));
    // A role without the privilege to record its purge can still purge.
    shop.sql(&format!("grant delete, update on event_inbox to {role}; set role {role}"));
    assert_eq!(inbox::purge(&mut shop.world.client, Duration::ZERO, 9), Ok(1));
    shop.sql(&format!("reset role; drop owned by {role}; drop role {role}"));
}

#[test]
fn audit_does_not_report_an_event_as_missing_if_the_inbox_is_purged_between_two_pages() {
    let mut shop = Shop::with(5001);
    shop.handled("true");
    let mut outbox = shop.outbox();
    let audited = outbox.audit(&Audit::new("billing"), |_, _| {
        inbox::purge(&mut shop.world.client, Duration::ZERO, u64::MAX).unwrap();
        true
    });
    assert_eq!(audited.map(|it| (it.handled, it.not_known, it.missing)), Ok((5000, 1, 0)));
}

//! Every alert of `outboxd alerts` appears in `status`, in `check` and on the status page too, apart from a few.

use std::collections::BTreeSet;

use serde_json::Value;

use super::sources::with_source;
use super::{run, write};
use crate::harness::{Proc, wait_until};
use crate::monitoring::{address, get};
use crate::world::{DEADLINE, OUTBOXD, World};

const MAN_PAGE: &str = include_str!("../../../packaging/man/outboxd-alerts.md");

/// Each alert that [`troubled`] raises, with words that every view has for it.
const RAISED: [(&str, &str); 14] = [
    ("row_security", "row security"),
    ("due", "oldest due event has been due for"),
    ("refused", "were refused and will be tried again"),
    ("dead", "dead event waits"),
    ("held_back", "has been held back for"),
    ("expired", "have expired unsent"),
    ("unknown_status", "status is null or unknown"),
    ("future", "dated in the future"),
    ("unerased", "can erase the secret event"),
    ("order", "cannot keep the order of an ordering key"),
    ("grants", "is open to"),
    ("source_late", "have been pending for over"),
    ("other_outbox", "acme.event_outbox"),
    ("read_only", "default_transaction_read_only"),
];

/// `check` leaves out this alert, for this reason.
const NOT_IN_CHECK: [(&[&str], &str); 1] = [(&["due"], "an error of check already explains why events wait")];

/// The status page leaves out these alerts, for this reason.
const NOT_ON_THE_PAGE: [(&[&str], &str); 4] = [
    (&["expired", "unknown_status"], "a relay must not read the history twice a minute"),
    (&["order", "grants", "other_outbox"], "a relay must not search the catalog twice a minute"),
    (&["unerased"], "a relay must not read the headers twice a minute, and logs it if it cannot erase"),
    (&["read_only"], "the relay's own poll fails, and the page shows that"),
];

/// These alerts cannot be raised together with the others, for this reason. Each has tests of its own.
const NOT_RAISED_HERE: [(&[&str], &str); 5] = [
    (&["unhandled", "inbox"], "they need a [[queue]], which the status page does not look at"),
    (&["database", "broker"], "each view has its own line for each server"),
    (&["source"], "each view lists a source's problems with that source"),
    (&["other_broker", "stand_by", "other_routes"], "the page and check compare the relays in their own way"),
    (&["queue", "no_consumer", "queue_length"], "the page looks at no queue"),
];

/// Returns a world with many problems. Its commands log in as a role that row security restricts.
fn troubled() -> World {
    let mut world = with_source("not is_sent");
    let hour_ago = "now() - interval '1 hour'";
    write(&mut world, 1, "created_at", hour_ago);
    write(
        &mut world,
        1,
        "status, fail_count, created_at, available_at",
        &format!("'FAILED', 2, {hour_ago}, now() + interval '1 hour'"),
    );
    write(&mut world, 1, "status, ordering_key", "'DEAD', 'k'");
    write(&mut world, 1, "ordering_key, created_at", &format!("'k', {hour_ago}"));
    write(&mut world, 5, "status, available_at", "'EXPIRED', now()");
    write(&mut world, 1, "created_at", "now() + interval '1 day'");
    write(&mut world, 1, "headers", r#"'{"x-outboxd-secret": true}'"#);
    let role = world.create_role("select, insert, update");
    world.sql(&format!(
        "do $$ declare name text; begin
            for name in select conname from pg_constraint where conrelid = 'event_outbox'::regclass and contype = 'c' loop
                execute format('alter table event_outbox drop constraint %I', name);
            end loop;
            execute format('alter database %I set default_transaction_read_only = on', current_database());
        end $$;
        insert into event_outbox (event_id, event_type, payload, status) values ('odd', 't', '{{}}', 'NEW');
        insert into mails default values;
        drop index event_outbox_secret;
        alter sequence event_outbox_id_seq cache 10;
        grant select on event_outbox to public;
        alter table event_outbox enable row level security;
        create policy most on event_outbox using (event_type <> 'hidden');
        create schema acme;
        create table acme.event_outbox (like event_outbox including all);
        insert into acme.event_outbox (event_id, event_type, payload, created_at) values ('e', 't', '{{}}', {hour_ago});
        grant usage on schema acme to {role};
        grant select, update on mails, acme.event_outbox to {role}",
        role = role.name
    ));
    world.database.url = role.url.clone();
    world
}

fn is_among(lists: &[(&[&str], &str)], item: &str) -> bool {
    lists.iter().any(|(items, _)| items.contains(&item))
}

#[test]
fn this_file_accounts_for_every_alert_of_the_man_page() {
    let section = MAN_PAGE.split("\n## ").nth(1).unwrap();
    let names = section.lines().filter_map(|line| line.strip_prefix("* ")?.split_once(": "));
    let documented = BTreeSet::from_iter(
        names.flat_map(|(names, _)| names.split(", ")).map(|name| name.trim_matches('`')),
    );
    let others = NOT_RAISED_HERE.iter().flat_map(|(items, _)| *items).copied();
    assert_eq!(documented, RAISED.iter().map(|(item, _)| *item).chain(others).collect());

    let refusal = Proc::run(OUTBOXD, &["alerts", "--alert-ignore", "nonsense"], &[], DEADLINE).stderr;
    let (_, ignorable) = refusal.split_once("can be switched off: ").unwrap();
    let ignorable = ignorable.split(" (").next().unwrap().split(", ");
    assert_eq!(documented, ignorable.chain(["database", "broker", "queue"]).collect());
}

#[test]
fn every_view_shows_every_alert() {
    let world = troubled();
    let output = run(&world, &["--json"]);
    let document: Value = serde_json::from_str(&output.stdout).unwrap();
    let raised = BTreeSet::from_iter(
        document["alerts"].as_array().unwrap().iter().map(|alert| alert["item"].as_str().unwrap()),
    );
    assert_eq!(raised, RAISED.iter().map(|(item, _)| *item).collect(), "{output:?}");

    for (command, left_out) in [("alerts", &[][..]), ("status", &[]), ("check", &NOT_IN_CHECK)] {
        let output = world.outboxd(&[command, "--config", world.config_path()]);
        for (item, words) in RAISED.iter().filter(|(item, _)| !is_among(left_out, item)) {
            assert!(output.stdout.contains(words), "{command} lacks {item}: {}", output.stdout);
        }
    }

    // The database is read-only, so the relay changes none of the problems.
    let mut relay = world.start(&["--metrics-addr", "127.0.0.1:0"]);
    let addr = address(&mut relay);
    let page = wait_until("the page shows the alerts", DEADLINE, || {
        Some(get(addr, "/").body.to_lowercase()).filter(|page| page.contains("dead event waits"))
    });
    for (item, words) in RAISED.iter().filter(|(item, _)| !is_among(&NOT_ON_THE_PAGE, item)) {
        assert!(page.contains(words), "the page lacks {item}: {page}");
    }
}

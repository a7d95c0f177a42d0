//! A set-up that defeats the trigger does not go unnoticed, and fails only the commit of an event that is overtaken.

use postgres::error::SqlState;
use serde_json::Value;

use super::{PUBLISH, append, listed, own_table, plain_race, race, shop, writer};
use crate::events::append::upgrade::{COMMAND, PRINTED, has_trigger, locking_format, locks};
use crate::table::partitioned::layout;
use crate::table::shapes::{complaints, init};
use crate::world::World;

const FOREIGN_KEY: &str = "create table invoices (event bigint references event_outbox on delete cascade)";

const GIVE_AWAY: &str =
    "alter table event_outbox owner to pg_monitor; alter function outbox_order_at_commit owner to pg_monitor";

/// Returns the line of `check` about the order, or an empty text.
fn about_order(world: &World) -> String {
    let said = complaints(world);
    Vec::from_iter(said.lines().filter(|line| line.split(' ').nth(1) == Some("order"))).join("\n")
}

fn is_alert_raised(world: &World) -> bool {
    let document: Value = serde_json::from_str(&world.outboxd(&["alerts", "--json"]).stdout).unwrap();
    document["alerts"].as_array().unwrap().iter().any(|alert| alert["item"] == "order")
}

/// Expects `change` to be a warning until an event has a key, and then an error and an alert, which the remedy ends.
#[track_caller]
fn assert_reported_and_mended(mut world: World, change: &str) {
    world.sql(change);
    assert!(about_order(&world).starts_with("warning"), "{change}");
    assert!(!is_alert_raised(&world), "{change}");

    world.sql(&append("first", "other"));
    assert!(is_alert_raised(&world), "{change}");
    assert_mended(&mut world, change);
    // The race has emptied the table, and only events with keys raise the alert.
    world.sql(&append("last", "other"));
    assert!(!is_alert_raised(&world), "{change}");
}

/// Expects an error of `check`, whose remedy ends that error and restores the order.
#[track_caller]
fn assert_mended(world: &mut World, change: &str) {
    let said = about_order(world);
    assert!(said.starts_with("error"), "{change}: {said}");
    match said.rsplit_once(": ").unwrap().1 {
        "outboxd init" => drop(init(world, 0)),
        statement => {
            assert!(init(world, 78).contains(statement), "{change}");
            world.sql(statement);
        }
    }
    assert_eq!(about_order(world), "", "{change}");
    assert_eq!(plain_race(world), "a b", "{change}");
}

#[test]
fn a_foreign_key_to_the_id_fails_check_until_it_cascades() {
    assert_reported_and_mended(shop(""), FOREIGN_KEY);
}

#[test]
fn a_sequence_from_which_writers_can_take_blocks_of_ids_fails_check() {
    let step = "alter sequence event_outbox_id_seq increment by 50";
    assert_reported_and_mended(shop(&own_table("bigserial primary key")), step);

    // No writer can bring an id to outboxd's own table.
    let mut world = shop("");
    world.sql(&format!("{step}; {}", append("first", "other")));
    assert_eq!(about_order(&world), "");
    assert_eq!(plain_race(&mut world), "a b");
}

#[test]
fn a_missing_trigger_fails_check_until_init_has_run() {
    assert_reported_and_mended(shop(""), "drop function outbox_order_at_commit cascade");
}

/// Commits `slow` after another transaction has committed `fast`, and returns the message if that fails with 40001.
fn conflict(world: &mut World, slow: &str, fast: &str) -> Option<String> {
    world.sql("truncate event_outbox cascade");
    let mut slow_writer = writer(world);
    slow_writer.batch_execute(&format!("begin; {slow}")).unwrap();
    writer(world).batch_execute(fast).unwrap();
    let error = slow_writer.batch_execute("commit").err()?;
    assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE), "{error:?}");
    Some(error.as_db_error().unwrap().message().into())
}

#[test]
fn a_foreign_key_that_cannot_follow_the_id_fails_only_a_commit_that_is_overtaken() {
    let slow = append("b", "k") + "insert into invoices select id from event_outbox";
    let with_key = |rule| {
        let mut world = shop("");
        world.sql(&format!("create table invoices (event bigint references event_outbox {rule})"));
        world
    };
    for rule in ["", "initially deferred", "on update set null"] {
        let mut world = with_key(rule);
        let said = conflict(&mut world, &slow, &append("a", "k")).unwrap();
        assert!(said.contains("ON UPDATE CASCADE") && said.contains("lock its row"), "{rule}: {said}");
        assert_eq!(conflict(&mut world, &slow, &append("a", "other")), None, "{rule}");
    }
    assert_eq!(race(&mut with_key("on update cascade initially deferred"), &slow, &append("a", "k")), "a b");
}

/// Returns a shop whose outbox has an update trigger with this body.
fn with_own_trigger(table: &str, body: &str) -> World {
    let mut world = shop(table);
    world.sql(&format!(
        "create function own() returns trigger language plpgsql as $$ begin {body}; return new; end $$;
        create trigger own before update on event_outbox for each row execute function own()"
    ));
    world
}

#[test]
fn a_trigger_of_the_user_that_freezes_the_id_fails_only_a_commit_that_is_overtaken() {
    let frozen = "if to_jsonb(new) - '{status,available_at,last_error}'::text[] <> to_jsonb(old) - '{status,available_at,last_error}'::text[]
        then raise exception 'frozen'; end if";
    let two = append("x", "other") + &append("b", "k");
    for table in ["", layout()] {
        for (body, cause) in [
            (frozen, "frozen"),
            ("if new.status = old.status then new.id := old.id; end if", "has kept the old id"),
        ] {
            let mut world = with_own_trigger(table, body);
            for slow in [&append("b", "k"), &two] {
                let said = conflict(&mut world, slow, &append("a", "k")).unwrap();
                assert!(said.contains(cause), "{said}");
                assert_eq!(listed(&mut world, "event_id", "true"), "a");
                assert_eq!(conflict(&mut world, slow, &append("a", "third")), None, "{body} in {table}");
            }
            let both = append("b", "k") + &append("c", "k");
            assert_eq!(conflict(&mut world, &both, "select outbox_append('t', '{}')"), None);
            assert_eq!(listed(&mut world, "event_id", "ordering_key = 'k'"), "b c");
            let cancelled = both + "select outbox_cancel('c')";
            assert_eq!(
                conflict(&mut world, &cancelled, "select"),
                None,
                "no event overtakes its own transaction"
            );
            assert_eq!(about_order(&world), "");
        }
    }
}

#[test]
fn a_commit_that_cannot_get_a_new_id_succeeds_if_the_event_that_has_overtaken_it_is_finished() {
    for table in ["", layout(), &own_table("serial primary key").replace("varchar(20)", "char(10)")] {
        let mut world = with_own_trigger(table, "new.id := old.id");
        for slow in [append("b", "k"), append("x", "other") + &append("b", "k")] {
            for (status, fails) in [
                ("PUBLISHED", false),
                ("SKIPPED", false),
                ("EXPIRED", false),
                ("FAILED", true),
                ("DEAD", true),
            ] {
                let change = match status {
                    "PUBLISHED" => PUBLISH.into(),
                    _ => format!("update event_outbox set status = '{status}'"),
                };
                let said = conflict(&mut world, &slow, &(append("a", "k") + &change));
                assert_eq!(said.is_some(), fails, "{status} in {table}: {said:?}");
            }
        }
    }
}

#[test]
fn sessions_with_cached_ids_commit_their_events_of_a_key_in_order() {
    for table in ["", layout()] {
        let mut world = shop(table);
        world.sql("alter table event_outbox alter id set cache 20");
        let mut sessions = [writer(&world), writer(&world)];
        for turn in 0..6 {
            let events = append(&format!("{turn}a"), "k") + &append(&format!("{turn}b"), "k");
            sessions[turn % 2].batch_execute(&events).unwrap();
        }
        assert_eq!(listed(&mut world, "event_id", "true"), "0a 0b 1a 1b 2a 2b 3a 3b 4a 4b 5a 5b", "{table}");

        // Events that nothing has overtaken leave the cached ids alone.
        let highest = |world: &mut World| listed(world, "id", "id = (select max(id) from event_outbox)");
        let before = highest(&mut world);
        sessions[0].batch_execute(&append("alone", "other")).unwrap();
        assert_eq!(highest(&mut world), before, "{table}");
    }
}

#[test]
fn with_partitions_a_commit_that_cannot_get_new_ids_does_not_read_the_published_events() {
    let mut world = with_own_trigger(layout(), "new.id := old.id");
    let mut slow = writer(&world);
    slow.batch_execute(&format!("begin; {}", append("b", "k"))).unwrap();
    world.sql(&append("a", "other"));
    world.sql("begin; lock table outbox_history.event_outbox_published");
    slow.batch_execute("commit").unwrap();
    world.sql("commit");

    let dead = append("a", "k") + "update event_outbox set status = 'DEAD' where event_id = 'a'";
    assert!(conflict(&mut world, &append("b", "k"), &dead).is_some());
}

#[test]
fn a_trigger_of_the_user_that_only_mentions_the_id_is_no_obstacle() {
    let body = "if old.status = 'PUBLISHED' and new.id <> old.id then raise exception 'no'; end if";
    let mut world = with_own_trigger("", body);
    world.sql(&append("first", "other"));
    assert_eq!(about_order(&world), "");
    assert_eq!(plain_race(&mut world), "a b");
}

#[test]
fn an_owner_that_may_not_use_the_schema_loses_no_transaction() {
    let mut world = shop("");
    world.sql(&format!("{GIVE_AWAY}; revoke all on schema public from public"));
    assert_eq!(plain_race(&mut world), "b a");
}

#[test]
fn the_lock_stays_beside_an_obstacle_only_while_events_have_keys() {
    for upgrade in [COMMAND, PRINTED] {
        let mut world = locking_format();
        world.sql(FOREIGN_KEY);
        world.sql(&(append("a", "k") + PUBLISH));
        let refusal = upgrade(&mut world).unwrap_err();
        assert!(
            refusal.contains("REFERENCES event_outbox(id) ON UPDATE CASCADE ON DELETE CASCADE"),
            "{refusal}"
        );
        outboxd::outbox::init_with(&world.settings()).unwrap();
        assert_eq!((locks(&mut world), has_trigger(&mut world)), (true, false));

        world.sql("update event_outbox set ordering_key = ''");
        upgrade(&mut world).unwrap();
        assert_eq!((locks(&mut world), has_trigger(&mut world)), (false, true));
    }
}

#[test]
fn the_printed_sql_accepts_an_obstacle_without_keys_in_a_table_outside_the_search_path() {
    let mut world = World::new();
    let printed = world.outboxd(&["init", "--print", "--table", "app.events"]).stdout;
    world.sql(&format!("{printed}; alter table app.events alter id set cache 5; {printed}"));
    world.sql("select app.events_append('t', '{}', 'k')");
    assert!(world.client.batch_execute(&printed).is_err());
}

/// These tests run many commands.
mod slow {
    use super::*;

    #[test]
    fn each_other_obstacle_fails_check_until_its_remedy_has_run() {
        let serial = own_table("serial primary key");
        let unowned =
            "create sequence ids;".to_owned() + &own_table("int primary key default nextval('ids')");
        for (table, change) in [
            ("", "alter table event_outbox alter id set cache 20"),
            ("", "alter table event_outbox disable trigger user"),
            (layout(), "alter table event_outbox_unpublished disable trigger user"),
            ("", "alter function outbox_order_at_commit security invoker"),
            ("", "alter table event_outbox owner to pg_monitor"),
            (&serial, "alter table event_outbox drop constraint event_outbox_pkey"),
            (&serial, "alter table event_outbox alter id set default nextval('event_outbox_id_seq'::text)"),
            (&unowned, "alter sequence ids rename to numbers"),
            (&unowned, GIVE_AWAY),
            ("", &format!("{GIVE_AWAY}; revoke update on event_outbox from pg_monitor")),
            ("", &format!("{GIVE_AWAY}; revoke all on schema public from public")),
        ] {
            let mut world = shop(table);
            world.sql(change);
            world.sql(&append("first", "other"));
            assert_mended(&mut world, change);
        }
    }

    #[test]
    fn a_renamed_or_moved_table_gets_one_new_trigger() {
        for (change, table) in [
            ("alter table event_outbox rename to events", "events"),
            ("create schema app; alter table event_outbox set schema app", "app.event_outbox"),
            ("alter schema public rename to app", "app.event_outbox"),
        ] {
            let mut world = shop("");
            world.sql(&(append("a", "k") + change));
            let lacks_trigger = |world: &World| {
                let alerts = world.outboxd(&["alerts", "--table", table]);
                alerts.stdout.contains("lacks the trigger")
            };
            assert!(lacks_trigger(&world), "{change}");
            assert_eq!(world.outboxd(&["init", "--table", table]).code, Some(0), "{change}");
            assert!(!lacks_trigger(&world) && has_trigger(&mut world), "{change}");
        }
    }

    #[test]
    fn a_renamed_sequence_and_a_foreign_key_to_the_event_id_are_no_obstacles() {
        let mut world = shop("");
        world.sql(
            "alter sequence event_outbox_id_seq rename to numbers;
            create table notes (event text references event_outbox (event_id))",
        );
        assert_eq!(plain_race(&mut world), "a b");
        assert_eq!(about_order(&world), "");
    }

    #[test]
    fn ids_without_a_sequence_fail_check_once_events_have_keys() {
        let mut world = shop(&own_table("bigint primary key"));
        assert!(about_order(&world).starts_with("warning"));
        world.sql(
            "insert into event_outbox (id, event_id, ordering_key, status) values (1, 'a', 'k', 'WAITING')",
        );
        let said = about_order(&world);
        assert!(said.starts_with("error") && said.contains("has no sequence"), "{said}");
    }

    #[test]
    fn forced_row_security_keeps_the_lock_although_it_hides_the_keys_from_the_owner() {
        for upgrade in [COMMAND, PRINTED] {
            let mut world = locking_format();
            let owner = world.create_role("select");
            let name = &owner.name;
            world.sql(&format!(
                "{} alter table event_outbox owner to {name}, enable row level security, force row level security;
                alter function outbox_append owner to {name}; alter function outbox_lock_keys owner to {name};
                alter function outbox_append_ordered owner to {name}; alter function event_outbox_notify owner to {name};
                create policy tenant on event_outbox using (event_type = 'other'); grant create on schema public to {name};
                set role {name}",
                append("a", "k")
            ));
            world.database.url = owner.url;
            let refusal = upgrade(&mut world).unwrap_err();
            assert!(refusal.contains("no force row level security") && locks(&mut world), "{refusal}");
            world.sql("alter table event_outbox no force row level security");
            upgrade(&mut world).unwrap();
        }
    }
}

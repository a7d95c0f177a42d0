//! `check` on the table: privileges, columns, indexes, and the claim query's plan.

use super::Told;
use crate::harness::{Postgres, PostgresOptions, Servers};
use crate::world::{World, init, servers_env};

/// Returns a world with the role `app`, which has no privileges. Roles belong to the whole server, so the world has
/// a server of its own.
fn world_of_app() -> (Postgres, World) {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
    world.sql("create role app login");
    (server, world)
}

#[test]
fn check_reports_a_missing_incomplete_or_incompatible_table_with_the_remedy() {
    let world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    let told = Told::of(&world, &[]);
    told.ends(78).is("table", "error", &["event_outbox does not exist", "outboxd init"]).lacks("indexes");
    told.is("alarms", "ok", &[]);
    let mut world = World::new();
    world.sql("alter table event_outbox drop column last_error");
    Told::of(&world, &[]).ends(78).is("table", "error", &["lacks last_error", "outboxd init"]);
    world.sql("alter table event_outbox alter payload type varchar[] using null");
    Told::of(&world, &[]).ends(78).is("table", "error", &["is not an outbox", "column payload is"]);
}

#[test]
fn check_warns_that_a_jsonb_payload_column_does_not_keep_the_exact_bytes() {
    let mut world = World::new();
    world.sql("alter table event_outbox alter payload type jsonb using payload::jsonb");
    Told::of(&world, &[]).ends(0).is("table", "warning", &["jsonb", "the exact bytes"]);
}

#[test]
fn check_warns_of_missing_indexes_and_of_a_constraint_that_rejects_a_status() {
    let mut world = World::new();
    let sql = "alter table event_outbox drop constraint event_outbox_status_is_known;
        alter table event_outbox add constraint few
            check (status in ('WAITING', 'FAILED', 'PUBLISHED', 'DEAD', 'EXPIRED'));
        drop index event_outbox_keys, event_outbox_refused";
    world.sql(sql);
    let told = Told::of(&world, &[]);
    told.ends(0).is("status", "warning", &["SKIPPED", "drop constraint few"]);
    let found = told.about("indexes");
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found.iter().all(|it| it.0 == "warning" && it.2 == "run outboxd init"), "{found:?}");
    told.is("plan", "ok", &["query uses the index"]);
}

/// The made-up values are tried as a set, and the sample for a column of type uuid makes that set fail.
#[test]
fn a_constraint_that_cannot_be_tried_hides_no_finding_about_another() {
    let mut world = World::new();
    world.sql(
        "alter table event_outbox add tenant uuid not null, add check (tenant is not null or status <> 'DEAD'),
            add constraint few check (status <> 'SKIPPED')",
    );
    Told::of(&world, &[]).ends(0).is("status", "warning", &["accept SKIPPED (", "drop constraint few"]);
}

#[test]
fn check_suggests_no_sql_for_a_constraint_that_the_server_writes_on_several_lines() {
    let mut world = World::new();
    world.sql("alter table event_outbox add constraint few check (case when status = 'SKIPPED' then false else true end)");
    Told::of(&world, &[]).ends(0).is("status", "warning", &["SKIPPED", "change constraint few so that"]);
}

#[test]
fn check_shell_quotes_the_table_name_in_suggested_commands() {
    let mut world = World::new();
    world.sql("alter table event_outbox rename to \"it's\"");
    world.sql("alter index event_outbox_held rename to \"it's_unfinished\"");
    let told = Told::of(&world, &["--table", "it's", "--listen"]);
    let found = told.ends(0).about("indexes");
    let init = r"outboxd init --table 'it'\''s'";
    assert!(found.len() == 4 && found.iter().all(|it| it.2.ends_with(&format!("run {init}"))), "{found:?}");
    told.is("trigger", "warning", &[r"outboxd init --notify --table 'it'\''s'"]);
}

#[test]
fn a_lock_timeout_error_points_to_pg_locks() {
    let mut world = World::new();
    world.sql("begin; lock table event_outbox");
    let output = world.outboxd(&["list"]);
    assert_eq!(output.code, Some(69), "{output:?}");
    assert!(output.stderr.contains("55P03") && output.stderr.contains("pg_locks"), "{output:?}");
}

#[test]
fn check_warns_if_the_claim_query_would_scan_a_large_table() {
    let mut world = World::new();
    world.sql("drop index event_outbox_unfinished");
    Told::of(&world, &[]).ends(0).is("plan", "ok", &["the table is small"]);
    let sql = "insert into event_outbox (event_id, event_type, payload, status)
        select lpad(n::text, 26, '0'), 'x', repeat('x', 1000), 'PUBLISHED' from generate_series(1, 10000) as n";
    world.sql(sql);
    Told::of(&world, &[]).ends(0).is("plan", "warning", &["may read all", "MiB", "outboxd init"]);
    let output = world.outboxd(&["init"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    Told::of(&world, &[]).ends(0).is("plan", "ok", &["query uses the index"]);
}

#[test]
fn check_and_a_dry_run_change_no_row() {
    let mut world = World::new();
    let id = world.insert("x", "{}");
    let read = "select xmin::text, ctid::text from event_outbox where id = $1";
    let before = world.client.query_one(read, &[&id]).unwrap();
    let before: (String, String) = (before.get(0), before.get(1));
    Told::of(&world, &["--listen"]);
    world.once(&["--dry-run"], 0);
    let after = world.client.query_one(read, &[&id]).unwrap();
    assert_eq!(before, (after.get(0), after.get(1)));
}

/// The text of the finding if no trigger, rule or policy applies to the relay's updates.
const UNSEEN: &str = "no trigger, rule or policy affects the relay's status updates";

#[test]
fn check_warns_of_row_update_triggers_on_child_tables() {
    let mut world = World::new();
    // An update of the parent table fires none of these.
    let sql = "create function pass() returns trigger language plpgsql as $$ begin return new; end $$;
        create table old () inherits (event_outbox);
        create table \"Older\" () inherits (old);
        create trigger whole before update on old for each statement execute function pass();
        create trigger born before insert on old for each row execute function pass();
        create rule kept as on update to old where old.id < 0 do instead nothing";
    world.sql(sql);
    Told::of(&world, &[]).ends(0).is("settle", "ok", &[UNSEEN]);
    let sql = "create trigger touch before update on \"Older\" for each row execute function pass()";
    world.sql(sql);
    Told::of(&world, &[]).ends(0).is(
        "settle",
        "warning",
        &["trigger touch on \"Older\" runs at each status update by the relay"],
    );
}

/// Each partition has a copy of its parent's trigger, and `check` must not report the copies.
#[test]
fn check_reports_each_trigger_of_a_partitioned_table_or_its_partitions_once() {
    let mut world = World::new();
    let sql = "create table parted (like event_outbox including defaults) partition by range (id);
        create table part partition of parted default;
        drop table event_outbox cascade;
        alter table parted rename to event_outbox;
        create function pass() returns trigger language plpgsql as $$ begin return new; end $$;
        create trigger above after update on event_outbox for each row execute function pass()";
    world.sql(sql);
    Told::of(&world, &[]).is("settle", "warning", &["trigger above runs"]);
    world.sql("create trigger below after update on part for each row execute function pass()");
    let found = Told::of(&world, &[]).about("settle");
    let starts = ["trigger above runs at", "trigger below on part runs at"];
    assert!(
        found.len() == 2 && found.iter().zip(starts).all(|(it, start)| it.1.starts_with(start)),
        "{found:?}"
    );
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn check_reports_a_missing_usage_privilege_on_the_tables_schema() {
        let (_server, mut world) = world_of_app();
        let sql = "create schema shop; alter table event_outbox set schema shop";
        world.sql(sql);
        let url = world.database.url_as("app");
        let environment = servers_env(&url, Servers::shared().amqp_url());
        let told = Told::by(&["--table", "shop.event_outbox"], &environment);
        told.ends(77).lacks("table");
        let found = told.about("grants");
        assert!(found.iter().any(|it| it.2 == "grant usage on schema \"shop\" to \"app\""), "{found:?}");
        assert!(found.iter().any(|it| it.1 == "role app lacks usage on the table's schema"), "{found:?}");
        // The error distinguishes a table in another schema from a table that does not exist.
        let told = Told::by(&[], &environment);
        told.ends(78).is(
            "table",
            "error",
            &["a schema that the role may not use", "--table shop.event_outbox"],
        );
        let grants = "grant usage on schema shop to app; grant select, update on shop.event_outbox to app";
        world.sql(grants);
        Told::by(&["--table", "shop.event_outbox"], &environment).is("grants", "ok", &[]).ends(0);
    }

    #[test]
    fn check_reports_row_security_as_an_error_if_it_hides_all_rows_and_else_as_a_warning() {
        let (_server, mut world) = world_of_app();
        let sql = "grant select, update on event_outbox to app;
            grant select on sequence event_outbox_id_seq to app;
            alter table event_outbox enable row level security";
        world.sql(sql);
        let url = world.database.url_as("app");
        let amqp_url = world.amqp_url.clone();
        let told = || Told::by(&[], &servers_env(&url, &amqp_url));
        let secured = |state: &str, code: i32| {
            let mut found = told().ends(code).about("grants");
            found.retain(|it| it.0 == state && it.1.contains("row security"));
            assert_eq!(found.len(), 1, "{state}: {found:?}");
            found.remove(0).2
        };
        let fix = secured("error", 77);
        // A role that may update rows but not select them finds no events either.
        world.sql("create policy own on event_outbox for update using (true)");
        assert_eq!(secured("error", 77), fix);
        world.sql("create policy some_rows on event_outbox for select using (id > 0)");
        secured("warning", 0);
        world.sql(&fix);
        assert_eq!(told().ends(0).document["warnings"], 0);
    }

    #[test]
    fn check_warns_of_policies_that_may_reject_the_relays_updates() {
        let (_server, mut world) = world_of_app();
        let sql = "create role other; grant select, update on event_outbox to app;
            create policy see on event_outbox for select using (true);
            create policy own on event_outbox for update using (id > 0)";
        world.sql(sql);
        let url = world.database.url_as("app");
        let amqp_url = world.amqp_url.clone();
        let told = || Told::by(&[], &servers_env(&url, &amqp_url));
        told().ends(0).is("settle", "ok", &[UNSEEN]);
        world.sql("alter table event_outbox enable row level security");
        told().ends(0).is(
            "settle",
            "warning",
            &["policy own applies to each status update by the relay; if it rejects an update"],
        );
        // The table's owner and superusers bypass row security.
        Told::of(&world, &[]).is("settle", "ok", &[UNSEEN]);
        let sql = "alter policy own on event_outbox using (true);
            create policy theirs on event_outbox for update to other using (id > 0);
            create policy gone on event_outbox for delete using (id > 0)";
        world.sql(sql);
        told().ends(0).is("settle", "ok", &[UNSEEN]);
        // A select policy also restricts the relay's update, because that update reads the rows.
        world.sql("create policy read on event_outbox as restrictive for select using (id > 0)");
        told().ends(0).is("settle", "warning", &["policy read"]);
        world.sql("drop policy read on event_outbox");
        world.sql("alter policy own on event_outbox with check (status <> 'PUBLISHED')");
        told().ends(0).is("settle", "warning", &["policy own"]);
    }

    #[test]
    fn check_warns_of_triggers_and_rules_that_fire_on_the_relays_updates() {
        let mut world = World::new();
        Told::of(&world, &[]).ends(0).is("settle", "ok", &[UNSEEN]);
        // None of these triggers fires on the relay's updates.
        let sql = "create function pass() returns trigger language plpgsql as $$ begin return new; end $$;
        create trigger born before insert on event_outbox for each row execute function pass();
        create trigger theirs before update of payload, headers on event_outbox
            for each row execute function pass();
        create trigger off before update on event_outbox for each row execute function pass();
        alter table event_outbox disable trigger off";
        world.sql(sql);
        Told::of(&world, &[]).ends(0).is("settle", "ok", &[UNSEEN]);
        for (sql, words) in [
            (
                "create trigger \"Touch\" before update on event_outbox for each row execute function pass()",
                "trigger \"Touch\" runs at each status update by the relay; if it rejects an update, the event is sent again -> if it never rejects",
            ),
            (
                "create constraint trigger late after update of payload, status on event_outbox
                 deferrable initially deferred for each row execute function pass()",
                "trigger late runs at each status update by the relay",
            ),
            (
                "create rule kept as on update to event_outbox where old.id < 0 do also nothing",
                "rule kept changes each status update by the relay",
            ),
        ] {
            world.sql(sql);
            Told::of(&world, &[]).ends(0).is("settle", "warning", &[words, "if it never rejects"]);
            let fix =
            "drop trigger if exists \"Touch\" on event_outbox; drop trigger if exists late on event_outbox;
            drop rule if exists kept on event_outbox";
            world.sql(fix);
        }
        Told::of(&world, &[]).is("settle", "ok", &[UNSEEN]);
    }

    #[test]
    fn check_names_each_missing_privilege_with_the_grant_that_fixes_it() {
        let (_server, mut world) = world_of_app();
        let url = world.database.url_as("app");
        let environment = servers_env(&url, Servers::shared().amqp_url());
        let purging = ["--retention", "1d"];
        let mut grants = Vec::new();
        // The suggested grants are enough: each round runs the one that `check` printed.
        for expected in ["select", "update (status, fail_count", "delete"] {
            let told = Told::by(&purging, &environment);
            told.ends(77);
            let found = told.about("grants");
            assert!(found.iter().all(|it| it.0 == "error"), "{found:?}");
            let of = found.iter().find(|it| it.1.starts_with(&format!("role app lacks {expected}"))).unwrap();
            // Only the grant for retention comes after a condition.
            let grant = if expected == "delete" { of.2.split_once("run: ").unwrap().1 } else { &of.2 };
            assert!(grant.starts_with(&format!("grant {expected}")), "{of:?}");
            assert!(grant.ends_with("on \"public\".\"event_outbox\" to \"app\""), "{of:?}");
            world.sql(grant);
            grants.push(of.2.clone());
            told.is("table", "ok", &[]).is("indexes", "ok", &[]);
        }
        Told::by(&purging, &environment).ends(0).is("grants", "ok", &["may select, update and delete"]);
        assert_eq!(grants.len(), 3);
        world.sql("revoke delete on event_outbox from app");
        Told::by(&[], &environment).ends(0).is("grants", "ok", &["may select, update the table"]);
    }
}

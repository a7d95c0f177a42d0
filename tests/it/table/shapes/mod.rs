//! Tables and rows as applications create them. `init` finds problems before it alters a table, and `check` reports the
//! same.

mod ids;

use serde_json::Value;

use crate::harness::Servers;
use crate::world::World;

const NINE: &str = "id bigserial primary key, event_id varchar(26) unique, event_type text, payload text,
    status text, created_at timestamptz, last_retried_at timestamptz, expired_at timestamptz, fail_count integer";

const TYPES: &str = "create type three as enum ('WAITING', 'FAILED', 'PUBLISHED');
    create domain of_enum as three;
    create domain word as text check (value <> 'DEAD');
    create domain nested as word;
    create domain required as text not null;
    create domain tiny as char(20);
    create table states (status text primary key);
    insert into states values ('WAITING'), ('FAILED'), ('PUBLISHED');
    create collation ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
    create function long_text() returns text language sql
        as $$ select string_agg(md5(n::text), '') from generate_series(1, 100) as n $$;
    create function stamp() returns trigger language plpgsql as $$ begin new.sent = now(); return new; end $$";

/// Makes the nine columns anew, and applies this `alter table` to them.
fn table(world: &mut World, change: &str) {
    let sql = format!(
        "drop publication if exists p; drop schema public cascade; create schema public; {TYPES};
        create table event_outbox ({NINE}); alter table event_outbox {change}"
    );
    world.sql(&sql);
}

/// How many columns, index columns and functions the schema has.
fn objects(world: &mut World) -> i64 {
    let sql =
        "select sum(relnatts) + (select count(*) from pg_proc where pronamespace = 'public'::regnamespace)
        from pg_class where relnamespace = 'public'::regnamespace";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

/// The errors and warnings of `check`, a line each.
pub fn complaints(world: &World) -> String {
    let output = world.outboxd(&["check", "--json", "--exchange", "amq.topic"]);
    let document: Value = serde_json::from_str(&output.stdout).unwrap();
    let line = |it: &Value| {
        ["state", "item", "text", "remedy"].map(|key| it[key].as_str().unwrap_or("")).join(" ") + "\n"
    };
    // Warnings about old snapshots are ignored, because other tests cause them.
    let findings = document["findings"].as_array().unwrap().iter();
    findings.filter(|it| it["state"] != "ok" && it["item"] != "snapshots").map(line).collect()
}

/// Runs `init`, and returns what it said.
pub fn init(world: &World, code: i32) -> String {
    let output = world.outboxd(&["init"]);
    assert_eq!(output.code, Some(code), "{output:?}");
    output.stdout + &output.stderr
}

/// Words of the remedies that are sentences, each with the change that the table's owner then chooses.
const OWN_FIXES: &[(&str, &str)] = &[
    ("from one sequence", "event_outbox alter id set default nextval('event_outbox_id_seq')"),
    ("give the column a default", "event_outbox alter version set default 0"),
    ("column tenant: domain", "event_outbox alter tenant type text"),
    ("column last_error: domain", "event_outbox alter last_error type text"),
    ("domain nested", "event_outbox alter status type text"),
    ("change constraint event_outbox_check", "event_outbox drop constraint event_outbox_check"),
    ("change constraint event_outbox_fail", "event_outbox drop constraint event_outbox_fail_count_check"),
    ("the ids of child table", "a no inherit event_outbox"),
];

fn apply_fixes(world: &mut World, said: &str) {
    for fix in said.lines().flat_map(|line| line.split("fix it with: ").skip(1)) {
        world.client.batch_execute(fix).expect(fix);
    }
    for (_, change) in OWN_FIXES.iter().filter(|(words, _)| said.contains(words)) {
        world.sql(&format!("alter table {change}"));
    }
}

#[test]
fn an_application_that_draws_its_own_ids_can_still_write_after_the_advice_of_init() {
    let mut world = World::new();
    table(&mut world, "alter id drop default");
    let said = init(&world, 0);
    assert!(said.contains("from one sequence") && !said.contains("fix it with"), "{said}");
    apply_fixes(&mut world, &said);
    world.sql("select outbox_append('t', '{}')");
    assert_eq!(world.insert_with("t", "{}", "id", "nextval('event_outbox_id_seq')"), 2);
}

#[test]
fn init_changes_nothing_in_a_table_that_it_cannot_complete() {
    let mut world = World::new();
    for (change, words) in [
        ("alter status type smallint using 0", "status is smallint"),
        ("alter status type of_enum using null", "status is of_enum"),
        (
            "rename to t; create table event_outbox (like t) partition by list (status);
            create foreign data wrapper w; create server s foreign data wrapper w;
            create foreign table far partition of event_outbox default server s",
            "the foreign table far",
        ),
        ("rename to t; create view event_outbox as table t", "a view"),
        ("drop constraint event_outbox_pkey; create publication p for all tables", "replica identity"),
        ("add x int; create table event_outbox_held ()", "is not an index"),
        (
            "add ordering_key text; insert into event_outbox (id, status, ordering_key)
            values (6, 'DEAD', repeat('k', 9000)), (7, 'DEAD', long_text())",
            "ordering_key of row 7",
        ),
    ] {
        table(&mut world, change);
        let before = objects(&mut world);
        let refused = init(&world, 78);
        assert!(refused.contains(words), "{change}: {refused}");
        assert_eq!(objects(&mut world), before, "{change}");
    }
}

#[test]
fn check_reports_a_flaw_in_a_complete_table_and_the_relay_still_publishes() {
    let mut world = World::new();
    world.sql("alter table event_outbox add check (status !~ 'EXP')");
    world.insert(&world.queue(), "{}");
    assert!(complaints(&world).contains("error status"));
    assert_eq!(world.once(&[], 0).stdout, "claimed 1: published 1\n");
    let sql = "alter table event_outbox replica identity nothing; create publication p for all tables";
    world.sql(sql);
    assert!(complaints(&world).contains("error replica_identity"));
}

#[test]
fn init_succeeds_with_a_warning_if_it_cannot_build_the_event_id_index() {
    let mut world = World::new();
    for (harm, words) in [
        ("insert into event_outbox (event_id) values (long_text())", "too long for an index"),
        ("create table event_outbox_event_id ()", "rename it"),
    ] {
        table(&mut world, &format!("drop event_id, add event_id text; {harm}"));
        assert!(init(&world, 0).contains(words), "{harm}");
        assert!(world.client.query("select from pg_index where not indisvalid", &[]).unwrap().is_empty());
        assert!(init(&world, 0).contains("complete already"), "{harm}");
    }
}

#[test]
fn check_reports_rows_with_an_unknown_status_or_a_future_created_at() {
    let mut world = World::new();
    table(&mut world, "add x int");
    init(&world, 0);
    world.insert_with("t", "{}", "id", "0");
    world.insert_with("t", "{}", "status", "'PENDING'");
    world.insert_with("t", "{}", "id, status, created_at", "-4, 'WAITING', now() + interval '1 day'");
    let said = complaints(&world);
    for words in ["status is null or unknown: 2", "show row:0", "in the future: 1", "show row:-4"] {
        assert!(said.contains(words), "{words}: {said}");
    }
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn init_and_check_warn_of_a_constraint_that_blocks_only_appends_or_some_updates() {
        let mut world = World::new();
        for (change, words) in [
            ("alter id drop default", "column id: it has no default"),
            ("drop constraint event_outbox_pkey, add unique (id, event_id)", "covers id alone"),
            ("alter status set default 'PENDING'", "PENDING"),
            ("add version int not null", "column version: it is required"),
            ("add tenant required", "column tenant: domain required"),
            ("alter event_id type varchar(20)", "too short, so the append function"),
            ("alter expired_at set not null", "column expired_at: it is declared NOT NULL"),
            ("alter last_retried_at set not null, alter last_retried_at set default now()", "retry fails"),
            ("add last_error tiny", "fewer than 64"),
            ("add sent date, add check (status <> 'PUBLISHED' or sent is not null)", "as PUBLISHED"),
            (
                "add sent bool not null default false, add check (sent = (status = 'PUBLISHED'))",
                "as PUBLISHED",
            ),
            ("add tenant text, add check (status = 'WAITING' or tenant is not null)", "or the application"),
            (
                "add x int; create table a () inherits (event_outbox);
                create table b (check (status <> 'DEAD')) inherits (a)",
                "DEAD (constraint b_status_check rejects the row that outboxd writes in child table b)",
            ),
            ("add check (fail_count < 3)", "some events as DEAD"),
            (
                "add sent date, add check (status <> 'PUBLISHED' or sent is not null);
                create trigger t before update on event_outbox for each row execute function stamp()",
                "unless a trigger",
            ),
        ] {
            table(&mut world, change);
            let (warned, checked) = (init(&world, 0), complaints(&world));
            assert!(warned.contains(words) && checked.contains(words), "{change}: {warned}{checked}");
            apply_fixes(&mut world, &checked);
            assert_eq!(init(&world, 0), "table event_outbox is complete already\n", "{change}");
            assert_eq!(world.outboxd(&["enqueue", "t"]).code, Some(0), "{change}");
        }
    }

    #[test]
    fn harmless_constraints_and_types_cause_no_warning() {
        let mut world = World::new();
        let queue = world.queue();
        for change in [
            "add check (status not in ('WAITING', 'PUBLISHED') or payload is not null),
                add check (last_retried_at > created_at), add check (event_type like 'type%')",
            "alter status type text collate ci, alter event_type type text collate ci,
                add check (status in ('waiting', 'failed', 'published', 'dead', 'expired', 'skipped'))",
            "alter status type tiny, alter status set default 'WAITING',
                alter payload type required, add last_error varchar(255)",
            "rename to t; create schema app; create table app.event_outbox (like t including all);
                do $$ begin execute format('alter database %I set search_path = public, app', current_database()); end $$",
        ] {
            table(&mut world, change);
            assert_eq!(init(&world, 0), "table event_outbox has what it lacked\n", "{change}");
            world.outboxd(&["enqueue", &queue]);
            assert_eq!(complaints(&world), "", "{change}");
            assert_eq!(world.once(&["--min-age", "0s"], 0).stdout, "claimed 1: published 1\n", "{change}");
        }
    }

    #[test]
    fn init_succeeds_despite_default_timeouts() {
        let mut world = World::new();
        table(&mut world, "add x int");
        let sql = "create function slow() returns event_trigger language plpgsql as $$
                begin perform pg_sleep(3.2) where to_regproc('outbox_lock_keys') is null; end $$;
            create event trigger slow on ddl_command_end when tag in ('CREATE FUNCTION') execute function slow();
            do $$ declare it text; begin
                for it in select name from pg_settings where name in ('statement_timeout', 'transaction_timeout') loop
                    execute format('alter database %I set %s = 3000', current_database(), it);
                end loop;
            end $$";
        world.sql(sql);
        init(&world, 0);
    }

    #[test]
    fn check_names_unreadable_rows_without_failing_on_them() {
        for encoding in ["SQL_ASCII", "WIN1252"] {
            let (database, other) = (Servers::shared().database(), Servers::shared().database());
            let (name, mut admin) = (&database.name, other.connect());
            admin.batch_execute(&format!("drop database {name}")).unwrap();
            admin
                .batch_execute(&format!(
                    "create database {name} encoding '{encoding}' locale 'C' template template0"
                ))
                .unwrap();
            let mut world = World::on(database, Servers::shared().amqp_url());
            init(&world, 0);
            world.insert_many("t", 1500);
            let sql = r"insert into event_outbox (id, event_id, event_type, payload, status) overriding system value values
                (-1, 'type', E'\x81', '', 'WAITING'), (2000, 'body', 't', E'\x81', 'FAILED'),
                (2001, E'\x81', 't', '', 'DEAD'), (2002, 'sent', 't', E'\x81', 'PUBLISHED')";
            world.sql(sql);
            let said = complaints(&world);
            for words in ["row -1 (event \"type\")", "row 2000 (event \"body\")", "row 2001"] {
                assert!(said.contains(words), "{encoding}, {words}: {said}");
            }
            assert!(said.matches("cannot be read").count() == 3 && !said.contains("SQLSTATE"), "{said}");
            // An unreadable `last_error` is not reported, because the relay can send the event without it.
            world.sql(r"update event_outbox set last_error = E'\x81' where id = 9");
            assert!(!complaints(&world).contains("row 9 "));
        }
    }

    #[test]
    fn init_rejects_a_table_that_forbids_the_relays_updates_and_prints_sql_that_fixes_it() {
        let mut world = World::new();
        for (change, words) in [
            ("add check (status ~ '^(WAIT|FAIL|PUB)')", "does not accept DEAD, EXPIRED"),
            ("add check (status = lower(status)) not valid", "does not accept WAITING, FAILED"),
            ("alter status type nested", "does not accept DEAD (domain nested"),
            ("alter status type three using null", "does not accept DEAD, EXPIRED"),
            ("alter status type char(7)", "does not accept PUBLISHED"),
            ("add foreign key (status) references states", "does not accept DEAD, EXPIRED"),
            ("drop status, add status text generated always as ('WAITING') stored", "generated"),
            ("add last_error text not null default ''", "last_error: it is declared NOT NULL"),
            ("add last_error required default ''", "last_error: domain required"),
            ("add check (status <> 'DEAD' and payload is not null)", "as DEAD"),
        ] {
            table(&mut world, change);
            let before = objects(&mut world);
            let refused = init(&world, 78);
            assert!(refused.contains(words), "{change}: {refused}");
            // `check` finds the flaws in the same way, so one case is enough for it.
            if words == "as DEAD" {
                assert!(complaints(&world).contains(words));
            }
            assert_eq!(objects(&mut world), before, "{change}");
            apply_fixes(&mut world, &refused);
            assert_eq!(init(&world, 0), "table event_outbox has what it lacked\n", "{change}");
        }
    }

    #[test]
    fn init_and_check_warn_of_an_overloaded_function_and_an_exhausted_or_descending_sequence() {
        let mut world = World::new();
        for (change, words) in [
            (
                "add x int; create function outbox_append(text, text) returns int language sql as 'select 1'",
                "ambiguous",
            ),
            ("alter id type int; select setval('event_outbox_id_seq', 2147483647)", "hardly any ids left"),
            ("add x int; alter sequence event_outbox_id_seq maxvalue 9 restart 9", "hardly any ids left"),
            ("add x int; alter sequence event_outbox_id_seq increment -1", "counts down"),
        ] {
            table(&mut world, change);
            let (warned, checked) = (init(&world, 0), complaints(&world));
            assert!(warned.contains(words) && checked.contains(words), "{change}: {warned}{checked}");
        }
    }

    #[test]
    fn init_creates_a_usable_event_id_index_for_char_and_varchar_columns() {
        let mut world = World::new();
        for (change, index) in [
            ("alter event_id type char(26)", "event_outbox_event_text"),
            ("drop constraint event_outbox_event_id_key", "event_outbox_event_id"),
        ] {
            table(&mut world, change);
            init(&world, 0);
            assert_eq!(init(&world, 0), "table event_outbox is complete already\n");
            world.sql("set enable_seqscan = off");
            let plan =
                world.client.query("explain select * from event_outbox where event_id = 'a'::text", &[]);
            assert!(plan.unwrap().iter().any(|it| it.get::<_, &str>(0).contains(index)), "{change}");
            world.sql(&format!("drop index {index}"));
            assert!(complaints(&world).contains(index), "{change}");
        }
    }
}

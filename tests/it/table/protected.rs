//! A table that `init` or its printed SQL has created survives a generated migration, is closed to the visitors of
//! a web API, and keeps its payloads out of the statistics.

use postgres::error::SqlState;

use super::partitioned::layout;
use super::shapes::{complaints, init};
use crate::harness::{Postgres, PostgresOptions, Servers, manual};
use crate::released::releases::{TABLES, stored};
use crate::world::{World, outboxd_on};

const GUARD: &str = "outboxd_exclude_this_table_from_your_migrations";

const OWN_TABLE: &str = "create table event_outbox (
    id bigserial primary key, event_id text, event_type text, payload text, status text,
    created_at timestamptz, last_retried_at timestamptz, fail_count integer
)";

/// Creates what `arguments` of `init` create.
type Way = fn(&mut World, &[&str]);

const COMMAND: Way =
    |world, arguments| assert_eq!(world.outboxd(&[&["init"], arguments].concat()).code, Some(0));
const PRINTED: Way = |world, arguments| {
    let sql = world.outboxd(&[&["init", "--print"], arguments].concat()).stdout;
    world.sql(&sql);
};

fn empty() -> World {
    World::on(Servers::shared().database(), Servers::shared().amqp_url())
}

#[track_caller]
fn assert_guarded(world: &mut World) {
    let error = world.client.batch_execute("drop table event_outbox").unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::DEPENDENT_OBJECTS_STILL_EXIST));
    assert!(error.as_db_error().unwrap().detail().unwrap().contains(GUARD), "{error:?}");
}

#[test]
fn a_plain_drop_table_fails_and_the_manual_still_removes_the_outbox() {
    let removal = manual::blocks_under(include_str!("../../../docs/upgrade.md"), "Remove outboxd")[0];
    for (create, table) in [(PRINTED, ""), (COMMAND, layout())] {
        let mut world = empty();
        world.sql(table);
        create(&mut world, &[]);
        create(&mut world, &[]);
        assert_guarded(&mut world);
        world.sql("alter table event_outbox add tenant text, alter event_type type varchar(99)");

        world.sql(removal);
        let left = "select from pg_proc where pronamespace = 'public'::regnamespace
            union all select from pg_class where relnamespace = 'public'::regnamespace";
        assert_eq!(world.client.query(left, &[]).unwrap().len(), 0);
    }
}

#[test]
fn a_plain_drop_of_a_new_or_earlier_inbox_fails_and_the_manual_still_removes_it() {
    let removal = manual::blocks_under(include_str!("../../../docs/upgrade.md"), "Remove outboxd")[1];
    for (create, before) in [(COMMAND, String::new()), (PRINTED, stored(TABLES[5]))] {
        let mut world = empty();
        world.database.connect().batch_execute(&before).unwrap();
        create(&mut world, &["--inbox"]);
        create(&mut world, &["--inbox"]);
        for table in ["event_inbox", "event_inbox_purged"] {
            let error = world.client.batch_execute(&format!("drop table {table}")).unwrap_err();
            assert!(error.as_db_error().unwrap().detail().unwrap().contains(GUARD), "{error:?}");
        }
        world.sql(removal);
        world.client.batch_execute("table event_inbox").unwrap_err();
    }
}

#[test]
fn a_second_consumer_that_does_not_own_an_earlier_inbox_is_only_warned_of_the_missing_guard() {
    let mut world = empty();
    world.database.connect().batch_execute(&stored(TABLES[5])).unwrap();
    let second = world.create_role("select");
    world.sql(&format!("grant create on schema public to {}", second.name));
    let output = outboxd_on(&second.url, &["init", "--inbox"]);
    assert!(output.code == Some(0) && output.stderr.contains("as the inbox's owner"), "{output:?}");
    COMMAND(&mut world, &["--inbox"]);
    assert_eq!(outboxd_on(&second.url, &["init", "--inbox"]).stderr, "");
}

#[test]
fn the_table_of_an_earlier_release_gets_its_guard_from_init() {
    for table in &TABLES[..3] {
        let mut world = empty();
        world.database.connect().batch_execute(&stored(table)).unwrap();
        assert!(complaints(&world).contains("nothing keeps a generated migration from dropping"));
        let owner = world.create_role("select").name;
        world.sql(&format!("alter table event_outbox owner to {owner}"));
        init(&world, 0);
        assert_guarded(&mut world);
        world.sql(&format!("set role {owner}; drop function {GUARD}(event_outbox)"));
    }
}

#[test]
fn a_member_of_an_owner_that_may_create_nothing_can_add_the_guard() {
    let mut world = World::new();
    let [owner, member] = [(); 2].map(|()| world.create_role("select"));
    world.sql(&format!(
        "drop function {GUARD}; alter table event_outbox owner to {0}; grant {0} to {1};
        revoke create on schema public from public; grant create on schema public to {1}",
        owner.name, member.name
    ));
    crate::world::init(&member.url);
    assert_guarded(&mut world);
}

#[test]
fn the_replays_table_gets_the_schema_and_the_owner_of_the_outbox_and_is_closed_to_public() {
    for is_printed in [false, true] {
        let mut world = World::new();
        let owner = world.create_role("select").name;
        world.sql(&format!(
            "drop table event_outbox_replays; alter table event_outbox owner to {owner};
            alter default privileges grant all on tables to public;
            create schema first; set search_path = first, public; alter database {} set search_path = first, public",
            world.database.name
        ));
        if is_printed {
            world.sql(&world.outboxd(&["replay", "--print-schema"]).stdout);
        } else {
            init(&world, 0);
        }
        let sql = "select relowner::regrole::text, has_table_privilege('public', oid, 'select')
            from pg_class where oid = 'public.event_outbox_replays'::regclass";
        let row = world.client.query_one(sql, &[]).unwrap();
        assert_eq!((row.get(0), row.get(1)), (owner, false));
    }
}

/// Two outboxes that shared the replays' table would resume each other's replays.
#[test]
fn a_tenants_outbox_gets_a_replays_table_of_its_own_although_the_search_path_leads_to_another() {
    let mut world = World::new();
    let path = "set search_path = tenant, public";
    world.sql(&format!("create schema tenant; {path}; alter database {} {path}", world.database.name));
    PRINTED(&mut world, &[]);
    world.sql("drop table tenant.event_outbox_replays");
    assert!(complaints(&world).contains("a replay needs the table"));
    let replay = world.outboxd(&["replay", "--to", &world.queue()]);
    assert!(replay.code == Some(78) && replay.stderr.contains("outboxd init"), "{replay:?}");
    for create in [COMMAND, PRINTED] {
        create(&mut world, &[]);
        // This fails unless the table has been created.
        world.sql("drop table tenant.event_outbox_replays");
    }
}

#[test]
fn the_migrations_of_an_application_can_still_drop_its_own_table() {
    for complete in [COMMAND, PRINTED] {
        let mut world = empty();
        world.sql(OWN_TABLE);
        complete(&mut world, &[]);
        assert!(!complaints(&world).contains("migration"));
        world.sql("drop table event_outbox");
    }
}

#[test]
fn the_restore_of_the_manual_works_with_an_older_dump_and_a_plain_one_is_noticed() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world =
        World::on(server.database_from("outbox", crate::world::init), Servers::shared().amqp_url());
    world.sql(&format!(
        "select outbox_append('t', '{{}}'); update event_outbox set status = 'PUBLISHED'; drop function {GUARD}"
    ));
    world.sql(concat!(
        include_str!("../../../sql/schema/0005_inbox.sql"),
        include_str!("../../../sql/schema/0010_inbox_purged.sql")
    ));
    let dump = server.dump(&world.database.url);
    init(&world, 0);
    COMMAND(&mut world, &["--inbox"]);

    server.try_restore(&dump, &world.database.url, &["--clean", "--if-exists"]).unwrap_err();
    assert_eq!(world.published(), 2);
    assert!(init(&world, 78).contains("may hold its rows twice"));
    assert!(complaints(&world).contains("error events table event_outbox has lost its primary key"));

    // With the dump of another database, only the row ids collide, so the other constraint comes back.
    world
        .sql("update event_outbox set event_id = ctid::text; alter table event_outbox add unique (event_id)");
    init(&world, 78);

    let section = manual::section(include_str!("../../../docs/restore.md"), "Restore a backup");
    let (psql, pg_restore) = manual::block(section, "sh").split_once("pg_restore ").unwrap();
    world.sql(psql.split('\'').nth(1).unwrap());
    let flags = Vec::from_iter(pg_restore.split(' ').take_while(|word| *word != "--dbname"));
    server.try_restore(&dump, &world.database.url, &flags).unwrap();
    init(&world, 0);
    assert_eq!((world.published(), complaints(&world)), (1, String::new()));
    assert_guarded(&mut world);
}

/// Returns a database whose default privileges are Supabase's. The roles' names are fixed, so it needs its own server.
fn with_web_api(server: &Postgres) -> World {
    let mut world = World::on(server.database(), Servers::shared().amqp_url());
    world.sql(
        "alter default privileges in schema public grant all on tables to app, anon, authenticated;
        alter default privileges grant all on sequences to app, anon, authenticated",
    );
    world
}

fn may(world: &mut World, role: &str, statement: &str) -> bool {
    let mut tx = world.client.transaction().unwrap();
    let tried = tx.batch_execute(&format!("set local role {role}; {statement}"));
    assert!(
        tried.as_ref().err().is_none_or(|it| it.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE)),
        "{tried:?}"
    );
    tried.is_ok()
}

#[test]
fn new_tables_are_closed_to_visitors_and_an_open_outbox_fails_check() {
    const APPEND: &str = "select outbox_append('t', '{}', 'k')";
    let server = Postgres::start(&PostgresOptions::default());
    server
        .database()
        .connect()
        .batch_execute("create role app; create role anon; create role authenticated")
        .unwrap();
    for create in [COMMAND, PRINTED] {
        let mut world = with_web_api(&server);
        create(&mut world, &[]);
        create(&mut world, &["--inbox"]);
        for statement in [
            APPEND,
            "select payload from event_outbox",
            "delete from event_outbox",
            "select setval('event_outbox_id_seq', 1)",
            "table event_outbox_replays",
            "table event_inbox",
            "table event_inbox_purged",
        ] {
            let allowed = ["app", "anon", "authenticated"].map(|role| may(&mut world, role, statement));
            assert_eq!(allowed, [true, false, false], "{statement}");
        }
        assert_eq!(complaints(&world), "");

        // The owner's own grant survives the next `init`, and does not fail `check`.
        world.sql("grant insert, select (id, event_id) on event_outbox to authenticated");
        world.sql("grant select on event_inbox, event_outbox_replays to authenticated");
        create(&mut world, &[]);
        create(&mut world, &["--inbox"]);
        for statement in [APPEND, "table event_inbox", "table event_outbox_replays"] {
            assert!(may(&mut world, "authenticated", statement), "{statement}");
        }
        assert!(!complaints(&world).contains("error"));
        assert_eq!(world.outboxd(&["alerts"]).code, Some(0));

        world.sql("grant all on event_outbox to anon, authenticated");
        let said = complaints(&world);
        assert!(said.starts_with("error grants table event_outbox is open to anon, authenticated"), "{said}");
        let alerts = world.outboxd(&["alerts"]);
        assert!(alerts.code == Some(75) && alerts.stdout.contains("is open to anon"), "{alerts:?}");
        world.sql(said.lines().next().unwrap().rsplit(": ").next().unwrap());
        assert_eq!(complaints(&world), "");

        // The manual's partitions are closed too, but the privileges on the application's own table are its own affair.
        for (table, stays_open) in [(layout(), false), (OWN_TABLE, true)] {
            let mut world = with_web_api(&server);
            world.sql(table);
            create(&mut world, &[]);
            assert_eq!(may(&mut world, "authenticated", APPEND), stays_open);
            assert_eq!(complaints(&world).contains("is open to"), stays_open);
        }
    }

    let mut world = with_web_api(&server);
    world.sql(layout());
    COMMAND(&mut world, &[]);
    world.sql(
        "create table outbox_history.later partition of outbox_history.event_outbox_published
         for values from ('2030-01-01') to (maxvalue)",
    );
    assert!(!may(&mut world, "anon", "table outbox_history.later"));
    assert_eq!(complaints(&world), "");
}

fn write_tokens(world: &mut World) {
    world.sql(
        "insert into event_outbox (event_id, event_type, payload, status)
         select gen_random_uuid(), 't', '\"token\"', 'WAITING' from generate_series(1, 3);
         analyze event_outbox",
    );
}

fn has_samples(world: &mut World) -> bool {
    let sql = "select from pg_stats where tablename like 'event_outbox%' and attname = 'payload'";
    !world.client.query(sql, &[]).unwrap().is_empty()
}

/// Returns all that `init` must keep of the payload's column, and the files of the table and its partitions.
fn payload_definition(world: &mut World) -> String {
    let sql = "select string_agg((relname, relfilenode, atttypid, atttypmod, attcollation, attstorage, attcompression,
            attnotnull, atthasdef, attacl)::text, ' ' order by relname)
        from pg_attribute join pg_class on oid = attrelid where attname = 'payload' and relkind in ('r', 'p')";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

#[test]
fn init_takes_the_payloads_of_a_new_or_used_table_out_of_the_statistics_and_keeps_the_column_as_it_is() {
    let tuned = format!(
        "{OWN_TABLE}; alter table event_outbox alter payload type varchar(99) collate \"C\";
        alter table event_outbox alter payload set storage external, alter payload set compression pglz,
            alter payload set not null, alter payload set default '';
        grant select (payload) on event_outbox to pg_monitor"
    );
    let partitioned =
        format!("{} alter table event_outbox_unpublished alter payload set storage main", layout());
    let jsonb = OWN_TABLE.replace("payload text", "payload jsonb");
    for run_init in [COMMAND, PRINTED] {
        let mut world = empty();
        run_init(&mut world, &[]);
        write_tokens(&mut world);
        assert!(!has_samples(&mut world));

        for table in [&tuned, &partitioned, &jsonb, &stored(TABLES[3])] {
            let mut world = empty();
            world.database.connect().batch_execute(table).unwrap();
            write_tokens(&mut world);
            let before = payload_definition(&mut world);
            assert!(has_samples(&mut world));
            run_init(&mut world, &[]);
            write_tokens(&mut world);
            assert_eq!((has_samples(&mut world), payload_definition(&mut world)), (false, before));
        }
    }
}

fn with_later_partition() -> World {
    let mut world = empty();
    world.sql(layout());
    init(&world, 0);
    world.sql(
        "create table outbox_history.event_outbox_today partition of outbox_history.event_outbox_published
         for values from ('yesterday') to (maxvalue)",
    );
    world
}

#[test]
fn a_later_partition_keeps_no_payloads_after_the_statement_of_the_manual_or_the_next_init() {
    let page = include_str!("../../../docs/partitions.md");
    let switch_off = manual::blocks_under(page, "3. Create and drop the daily partitions")[0];
    assert_eq!(include_str!("../../../packaging/pg_partman.sql").matches(switch_off.trim()).count(), 3);
    for run_init in [None, Some(COMMAND), Some(PRINTED)] {
        let mut world = with_later_partition();
        if run_init.is_none() {
            world.sql(switch_off);
        }
        write_tokens(&mut world);
        world.sql("update event_outbox set status = 'PUBLISHED', published_at = now(); analyze event_outbox");
        if let Some(run_init) = run_init {
            assert!(has_samples(&mut world));
            run_init(&mut world, &[]);
        }
        world.sql("analyze event_outbox");
        assert!(!has_samples(&mut world));
    }
}

#[test]
fn init_does_not_wait_for_a_reader_to_stop_the_statistics_of_a_partition_without_samples() {
    let mut world = with_later_partition();
    let mut dump = world.database.connect();
    dump.batch_execute("begin; lock event_outbox in access share mode").unwrap();
    assert!(!init(&world, 0).contains("waits for"));
    write_tokens(&mut world);
    world.sql("update event_outbox set status = 'PUBLISHED', published_at = now(); analyze event_outbox");
    assert!(!has_samples(&mut world));
}

#[test]
fn init_says_so_if_a_partition_of_another_owner_collects_payloads() {
    let mut world = with_later_partition();
    let owner = world.create_role("select");
    world.sql(&format!(
        "alter table event_outbox owner to {0}; grant usage on schema outbox_history to {0}",
        owner.name
    ));
    let output = outboxd_on(&owner.url, &["init"]);
    assert!(output.code == Some(0) && output.stderr.contains("pg_stats may keep payloads"), "{output:?}");

    world.sql(r#"select outbox_append('t', '{}', headers => '{"x-outboxd-secret": true}')"#);
    let output = outboxd_on(&owner.url, &["init"]);
    assert!(output.code == Some(77) && output.stderr.contains("as a superuser"), "{output:?}");
    init(&world, 0);
    assert_eq!(outboxd_on(&owner.url, &["init"]).code, Some(0));
}

#[test]
fn init_leaves_the_statistics_of_a_payload_that_the_user_relies_on() {
    for used in [
        "create index on event_outbox (payload)",
        "create view payloads as select payload from event_outbox",
        "alter table event_outbox add check (payload <> '')",
        "alter table event_outbox add length int generated always as (length(payload)) stored",
        "alter table event_outbox alter payload set statistics 500",
        "create table history (events event_outbox[])",
        "create table child () inherits (event_outbox); create view payloads as select payload from child",
    ] {
        let mut world = empty();
        world.sql(&format!("{OWN_TABLE}; {used}"));
        write_tokens(&mut world);
        COMMAND(&mut world, &[]);
        // All ways share one condition, so one case is enough for the others.
        if used.starts_with("create index") {
            PRINTED(&mut world, &[]);
            assert!(init(&world, 0).contains("complete already"));
        }
        assert!(has_samples(&mut world), "{used}");
    }
}

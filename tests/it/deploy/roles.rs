//! `packaging/roles.sql` keeps outboxes apart, and reports success only if each role can do its work.
//! Roles belong to the whole server, so each test starts its own.

use crate::harness::{Database, Output, Postgres, PostgresOptions, Proc, describe, manual, search_path};
use crate::world::{DEADLINE, outboxd_on};

const PAGE: &str = include_str!("../../../docs/privileges.md");

const OUTBOX: &[&str] = &["init"];
const INBOX: &[&str] = &["init", "--inbox"];

const JOIN_OWNER: &str = "set role admin; grant app to admin; reset role";
const APPEND: &str = "select outbox_append('order.paid', '{}')";
const RECORD: &str = "insert into event_inbox (consumer, event_id) values ('billing', gen_random_uuid())";
const READ: &str = "select payload from event_outbox";

/// Starts a server whose administrator has created the role `app`.
fn server() -> Postgres {
    let server = Postgres::start(&PostgresOptions::default());
    let database = server.database();
    sql(&database, "create role admin login createrole; set role admin; create role app login");
    server
}

/// Creates a database of the role `app`, and runs these commands of outboxd in it.
fn database(server: &Postgres, commands: &[&[&str]]) -> Database {
    let database = server.database();
    sql(&database, &format!("alter database {} owner to app", database.name));
    for arguments in commands {
        let output = outboxd_on(&database.url_as("app"), arguments);
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    database
}

/// Runs statements as a superuser.
#[track_caller]
fn sql(database: &Database, statements: &str) {
    if let Err(error) = database.connect().batch_execute(statements) {
        panic!("{statements}: {}", describe(&error));
    }
}

fn holds(database: &Database, condition: &str) -> bool {
    database.connect().query_one(&format!("select {condition}"), &[]).unwrap().get(0)
}

/// Returns whether the statement, run as `role`, is allowed and reaches a row. Its changes are rolled back.
fn can(database: &Database, role: &str, statement: &str) -> bool {
    let mut session = database.connect();
    session.batch_execute(&format!("set session authorization {role}; begin")).unwrap();
    match session.execute(statement, &[]) {
        Ok(rows) => rows > 0,
        Err(error) => {
            assert!(describe(&error).ends_with("(42501)"), "{statement}: {}", describe(&error));
            false
        }
    }
}

/// The `runner` is the superuser `postgres`, or the administrator of a managed database, who may only create roles.
fn script(database: &Database, runner: &str, variables: &[&str]) -> Output {
    let url = database.url_as(runner);
    let mut arguments = vec![url.as_str(), "--no-psqlrc", "-f", "packaging/roles.sql"];
    arguments.extend(variables.iter().flat_map(|variable| ["-v", variable]));
    Proc::run("psql", &arguments, &[("PATH", &search_path())], DEADLINE)
}

/// Runs the script, and returns its notices.
#[track_caller]
fn succeeds(database: &Database, runner: &str, variables: &[&str]) -> String {
    let output = script(database, runner, variables);
    assert_eq!(output.code, Some(0), "{output:?}");
    output.stderr
}

/// Runs the script, and returns its error.
#[track_caller]
fn fails(database: &Database, runner: &str, variables: &[&str]) -> String {
    let output = script(database, runner, variables);
    assert_eq!((output.code, output.stdout.as_str()), (Some(3), ""), "{output:?}");
    output.stderr
}

/// Asserts that each role can do its work on the outbox, which must have an event.
#[track_caller]
fn assert_outbox_works(database: &Database, prefix: &str) {
    let replay = "insert into event_outbox_replays values ('/', 'billing', '', now(), 0, 0, 0, 0, '{}')";
    for (role, statement) in [
        ("relay", "update event_outbox set status = 'DEAD' where id > 0"),
        ("relay", replay),
        ("oncall", "update event_outbox set status = 'SKIPPED' where id > 0"),
        ("oncall", replay),
        ("purger", "delete from event_outbox where id > 0"),
    ] {
        assert!(can(database, &format!("{prefix}_{role}"), statement), "{prefix}_{role}: {statement}");
    }
}

#[test]
fn staging_needs_a_prefix_of_its_own_and_its_roles_cannot_reach_production() {
    let server = server();
    let [production, staging] = [(); 2].map(|()| database(&server, &[OUTBOX, INBOX]));
    succeeds(&production, "postgres", &[]);

    for variables in [&[][..], &["prefix=outbox"]] {
        let error = fails(&staging, "postgres", variables);
        assert!(error.contains(&production.name) && error.contains("-v prefix="), "{error}");
    }
    // An unset variable of the shell must not lead back to production's roles.
    assert!(fails(&staging, "postgres", &["prefix="]).contains("must have 1 to 40"));
    for _ in 0..2 {
        succeeds(&staging, "postgres", &["prefix=staging_outbox"]);
        succeeds(&production, "postgres", &[]);
    }
    fails(&staging, "postgres", &[]);
    fails(&production, "postgres", &["prefix=staging_outbox"]);
    // That role would show staging's people the payloads in production's statements.
    assert!(holds(&staging, "not pg_has_role('staging_outbox_oncall', 'pg_read_all_stats', 'member')"));

    for (own, other, prefix) in [(&production, &staging, "outbox"), (&staging, &production, "staging_outbox")]
    {
        sql(own, APPEND);
        sql(other, APPEND);
        assert_outbox_works(own, prefix);
        let cancel = "select outbox_cancel('unknown')";
        for (role, statement) in
            [("writer", APPEND), ("writer", cancel), ("oncall", READ), ("consumer", RECORD)]
        {
            let role = format!("{prefix}_{role}");
            assert!(can(own, &role, statement) && !can(other, &role, statement), "{role}: {statement}");
        }
    }
}

#[test]
fn outboxes_of_one_database_share_their_roles_unless_one_has_a_prefix() {
    let server = server();
    let app = database(&server, &[OUTBOX, &["init", "--table", "second"], &["init", "--table", "mail"]]);
    succeeds(&app, "admin", &[]);
    succeeds(&app, "admin", &["table=second"]);
    succeeds(&app, "admin", &["table=mail", "prefix=mail_outbox"]);

    let appends =
        |role| ["outbox", "second", "mail"].map(|table| can(&app, role, &APPEND.replace("outbox", table)));
    assert_eq!(appends("outbox_writer"), [true, true, false]);
    assert_eq!(appends("mail_outbox_writer"), [false, false, true]);
}

#[test]
fn a_copy_of_a_database_and_its_original_both_need_a_prefix() {
    for tables in [OUTBOX, INBOX] {
        let server = server();
        let production = database(&server, &[tables]);
        succeeds(&production, "postgres", &[]);
        // The copy has the grants of the original. The script sees the same in the original as in the copy.
        sql(&server.database(), &format!("create database staging template {}", production.name));

        let error = fails(&production, "postgres", &[]);
        assert!(error.contains("in database staging, so this database needs a prefix"), "{error}");
        succeeds(&production, "postgres", &["prefix=outbox"]);
    }
}

#[test]
fn a_consumers_database_needs_its_outboxs_prefix() {
    let server = server();
    let (app, billing) = (database(&server, &[OUTBOX]), database(&server, &[INBOX]));
    succeeds(&app, "admin", &[]);

    assert!(fails(&billing, "admin", &[]).contains("-v prefix=outbox"));
    assert!(!can(&billing, "outbox_consumer", RECORD));
    succeeds(&billing, "admin", &["prefix=outbox"]);
    fails(&billing, "admin", &[]);
    succeeds(&app, "admin", &[]);
    assert!(can(&billing, "outbox_consumer", RECORD));
}

#[test]
fn two_services_that_consume_each_others_events_share_only_their_inboxes() {
    let server = server();
    let [shop, billing] = [(); 2].map(|()| database(&server, &[OUTBOX, INBOX]));
    for line in manual::block(manual::section(PAGE, "Several databases on one server"), "sh").lines() {
        let database = if line.starts_with("psql shop ") { &shop } else { &billing };
        succeeds(database, "admin", &Vec::from_iter(line.split(' ').filter(|word| word.contains('='))));
    }
    assert!(fails(&billing, "admin", &["prefix=outbox"]).contains("-v table=event_inbox"));

    for (own, other, prefix) in [(&shop, &billing, "outbox"), (&billing, &shop, "billing_outbox")] {
        sql(other, &format!("{APPEND}; {RECORD}"));
        assert!(can(other, &format!("{prefix}_consumer"), RECORD));
        assert!(can(other, &format!("{prefix}_relay"), "select from event_inbox"));
        for (role, statement) in [("relay", READ), ("oncall", READ), ("writer", APPEND)] {
            assert!(!can(other, &format!("{prefix}_{role}"), statement), "{prefix}_{role}");
        }
        assert!(can(own, &format!("{prefix}_writer"), APPEND));
    }
}

#[test]
fn an_outbox_can_take_the_roles_that_its_consumers_database_got_first() {
    let server = server();
    let (app, billing) = (database(&server, &[OUTBOX]), database(&server, &[INBOX]));
    succeeds(&billing, "postgres", &[]);

    fails(&app, "postgres", &[]);
    succeeds(&app, "postgres", &["prefix=outbox"]);
    assert!(can(&app, "outbox_writer", APPEND));
}

#[test]
fn the_manuals_statements_separate_or_share_the_roles_of_two_databases() {
    let server = server();
    let [production, staging] = [(); 2].map(|()| database(&server, &[OUTBOX, INBOX]));
    succeeds(&production, "postgres", &[]);
    sql(&staging, "grant select on event_outbox to outbox_writer");
    fails(&staging, "postgres", &["prefix=outbox"]);
    let sharing = PAGE.split('`').find(|code| code.starts_with("grant usage on schema")).unwrap();
    sql(&staging, sharing);
    succeeds(&staging, "postgres", &["prefix=outbox"]);
    assert!(can(&staging, "outbox_writer", APPEND));

    succeeds(&staging, "postgres", &["prefix=staging_outbox"]);
    sql(&staging, manual::block(manual::section(PAGE, "Separate databases that share their roles"), "sql"));
    assert!(!can(&staging, "outbox_writer", APPEND) && can(&staging, "staging_outbox_writer", APPEND));
    fails(&staging, "postgres", &[]);
    assert!(can(&production, "outbox_writer", APPEND));
}

#[test]
fn an_administrator_is_a_member_of_the_owner_afterwards_only_if_it_was_before() {
    let server = server();
    let app = database(&server, &[OUTBOX, INBOX]);
    let memberships = || -> Vec<String> {
        let query =
            "select grants::text from pg_auth_members as grants where roleid = 'app'::regrole order by 1";
        app.connect().query(query, &[]).unwrap().iter().map(|row| row.get(0)).collect()
    };

    let mut grants = vec!["", JOIN_OWNER];
    if holds(&app, "current_setting('server_version_num')::integer >= 160000") {
        grants.push("set role admin; grant app to admin with inherit false");
    }
    for grant in grants {
        sql(&app, grant);
        let before = memberships();
        succeeds(&app, "admin", &[]);
        assert_eq!(memberships(), before);
        assert!(can(&app, "outbox_consumer", RECORD));
    }
}

#[test]
fn an_administrator_finds_the_tables_in_a_schema_that_only_their_owner_may_use() {
    let server = server();
    let app = database(&server, &[]);
    // The owner's search path begins with the schema of its own name.
    sql(&app, "create schema authorization app");
    for arguments in [OUTBOX, INBOX] {
        assert_eq!(outboxd_on(&app.url_as("app"), arguments).code, Some(0));
    }

    assert!(fails(&app, "admin", &[]).contains("write its schema"));
    assert_eq!(succeeds(&app, "admin", &["table=app.event_outbox"]), "");
    assert!(can(&app, "outbox_writer", "select app.outbox_append('order.paid', '{}')"));
    assert!(can(&app, "outbox_consumer", &RECORD.replace("event_inbox", "app.event_inbox")));
    assert!(can(&app, "outbox_consumer", "insert into app.event_inbox_purged values (true, now())"));
}

#[test]
fn the_script_does_not_pass_over_a_table_in_another_schema_silently() {
    let server = server();
    let app = database(&server, &[&["init", "--table", "outbox.event_outbox"], INBOX]);
    assert!(fails(&app, "postgres", &[]).contains("cannot find table event_outbox"));

    sql(&app, "create schema billing; alter table event_inbox set schema billing");
    let warning = succeeds(&app, "postgres", &["table=outbox.event_outbox"]);
    assert!(warning.contains("-v table=SCHEMA.event_inbox"), "{warning}");
    succeeds(&app, "postgres", &["table=billing.event_inbox"]);
    assert!(can(&app, "outbox_consumer", &RECORD.replace("event_inbox", "billing.event_inbox")));
}

/// A table that only the primary has would stop a logical replication of all tables.
#[test]
fn without_the_replays_table_the_script_warns_and_creates_none() {
    let server = server();
    let app = database(&server, &[OUTBOX]);
    sql(&app, "drop table if exists event_outbox_replays cascade");

    let warning = succeeds(&app, "postgres", &[]);
    assert!(warning.contains("event_outbox_replays") && warning.contains("outboxd init"), "{warning}");
    assert!(holds(&app, "to_regclass('event_outbox_replays') is null"));
    assert!(can(&app, "outbox_writer", APPEND));
}

/// From PostgreSQL 16 on, only the administrator who has created a role may grant it.
#[test]
fn a_second_administrator_can_run_the_script_again() {
    let server = server();
    let app = database(&server, &[OUTBOX, INBOX]);
    sql(&app, "create role second login createrole in role app");
    sql(&app, JOIN_OWNER);
    succeeds(&app, "admin", &[]);

    sql(&app, "revoke insert on event_inbox from outbox_consumer");
    succeeds(&app, "second", &[]);
    assert!(can(&app, "outbox_consumer", RECORD));
}

/// PostgreSQL only warns if the role that grants has some privilege on the object, but may not pass it on.
#[test]
fn the_script_fails_and_changes_nothing_if_a_grant_has_no_effect() {
    let server = server();
    let cases = [
        ("alter table event_inbox_purged owner to postgres", "cannot get the privileges of role postgres"),
        (
            "alter schema public owner to postgres; revoke usage on schema public from public;
            grant usage, create on schema public to app",
            "grant usage on schema public to outbox_relay",
        ),
        (
            "alter function outbox_cancel owner to postgres; grant execute on function outbox_cancel to app",
            "grant execute on function outbox_cancel(text) to outbox_writer",
        ),
    ];
    let databases = cases.map(|(obstacle, named)| {
        let app = database(&server, &[OUTBOX, INBOX]);
        sql(&app, &format!("{JOIN_OWNER}; grant pg_read_all_data to admin; {obstacle}"));

        let error = fails(&app, "admin", &[]);
        assert!(error.contains(named), "{error}");
        assert!(holds(&app, "to_regrole('outbox_relay') is null"));
        app
    });
    for (number, app) in databases.iter().enumerate() {
        succeeds(app, "postgres", &[&format!("prefix=outbox{number}")]);
    }
}

#[test]
fn the_manuals_grants_give_a_clouds_login_the_relays_privileges() {
    let server = server();
    let app = database(&server, &[OUTBOX]);
    succeeds(&app, "admin", &[]);
    sql(&app, APPEND);
    for heading in ["Google Cloud SQL", "Azure Database for PostgreSQL"] {
        let section = manual::section(include_str!("../../../docs/passwords.md"), heading);
        let grant = section.split('`').find(|code| code.starts_with("grant ")).unwrap();
        let (_, login) = grant.split_once(" to ").unwrap();
        assert!(manual::block(section, "toml").contains(login.trim_matches('"')), "{login}");

        sql(&app, &format!("set role admin; create role {login} login"));
        assert!(!can(&app, login, READ));
        sql(&app, &format!("set role admin; {grant}"));
        assert!(can(&app, login, "update event_outbox set status = 'DEAD' where id > 0"));
    }
}

#[test]
fn an_administrator_removes_the_roles_with_the_manuals_statements() {
    let server = server();
    let app = database(&server, &[OUTBOX, INBOX]);
    succeeds(&app, "admin", &[]);
    sql(&app, "create table orders (); alter table orders owner to outbox_writer");
    let section = manual::section(include_str!("../../../docs/upgrade.md"), "Remove outboxd");
    let statements = ["grant ", "reassign owned ", "revoke "]
        .map(|start| section.split('`').find(|code| code.starts_with(start)).unwrap())
        .join("; ");

    for role in ["relay", "writer", "oncall", "purger", "consumer"] {
        let statements = statements.replace("outbox_relay", &format!("outbox_{role}"));
        sql(&app, &format!("set session authorization admin; {statements}"));
    }
    assert!(holds(&app, "not exists (select from pg_roles where rolname ^@ 'outbox_')"));
    assert!(holds(&app, "to_regclass('orders') is not null and not pg_has_role('admin', 'app', 'usage')"));
}

#[test]
fn a_schema_that_everybody_may_use_can_have_another_owner() {
    let server = server();
    let app = database(&server, &[OUTBOX]);
    sql(&app, JOIN_OWNER);
    sql(&app, "alter schema public owner to postgres; grant create on schema public to app");
    succeeds(&app, "admin", &[]);
    assert!(can(&app, "outbox_writer", APPEND));
}

/// Runs the script, which must fail, and returns the policies that it prints.
#[track_caller]
fn printed_policies(database: &Database, runner: &str) -> String {
    let error = fails(database, runner, &[]);
    error.split_inclusive('\n').filter(|line| line.starts_with("create policy ")).collect()
}

#[test]
fn under_row_security_the_script_writes_no_policy_and_prints_those_that_the_roles_need() {
    let server = server();
    let app = database(&server, &[OUTBOX, INBOX]);
    for table in ["event_outbox", "event_outbox_replays", "event_inbox", "event_inbox_purged"] {
        sql(&app, &format!("alter table {table} enable row level security"));
    }
    sql(&app, &format!("{APPEND}; {RECORD}"));
    sql(&app, "create policy reports on event_outbox for select to pg_monitor using (true)");
    sql(&app, "create policy nothing on event_outbox for select using (false)");

    let policies = printed_policies(&app, "admin");
    assert!(holds(&app, "not exists (select from pg_policy where polname not in ('reports', 'nothing'))"));
    assert!(policies.contains(documented_policies()), "{policies}");
    sql(&app, &format!("set role app; {policies}"));
    assert_eq!(succeeds(&app, "admin", &[]), "");

    assert_outbox_works(&app, "outbox");
    assert!(can(&app, "outbox_writer", APPEND) && can(&app, "outbox_consumer", RECORD));
    assert!(can(&app, "outbox_consumer", "insert into event_inbox_purged values (true, now())"));
    assert!(can(&app, "outbox_relay", "select from event_inbox"));
    assert!(!can(&app, "outbox_writer", "select outbox_cancel('unknown')"));

    // Row security alone keeps such a role from the events, also if it is a writer.
    sql(&app, "create role web in role outbox_writer; grant select, delete on event_outbox to web");
    assert!(can(&app, "web", APPEND));
    assert!(!can(&app, "web", READ) && !can(&app, "web", "delete from event_outbox"));

    // An application that publishes events itself marks them with its documented grant.
    sql(&app, manual::block(include_str!("../../../docs/first-stage.md"), "sql"));
    let mark = "update event_outbox set status = 'PUBLISHED', published_at = now() where status = 'WAITING'";
    let is_marked = "exists (select from event_outbox where status = 'PUBLISHED')";
    sql(&app, &format!("delete from event_outbox; {APPEND}; set role outbox_writer; {mark}"));
    assert!(!holds(&app, is_marked));
    sql(&app, manual::blocks_under(PAGE, "Row-level security")[1]);
    sql(&app, &format!("set role outbox_writer; {mark}"));
    assert!(holds(&app, is_marked));
}

/// Returns whether the tenant `north` can append an event of its own, and one of another tenant.
fn north_appends(database: &Database) -> [bool; 2] {
    ["north", "south"].map(|tenant| {
        let append = format!(r#"select outbox_append('t', '{{}}', headers => '{{"tenant": "{tenant}"}}')"#);
        can(database, "north", &append)
    })
}

fn documented_policies() -> &'static str {
    manual::block(manual::section(PAGE, "Row-level security"), "sql")
}

#[test]
fn the_printed_policies_do_not_undo_a_policy_for_a_group_of_tenants() {
    let server = server();
    let shop = database(&server, &[&["init"]]);
    succeeds(&shop, "postgres", &[]);
    sql(
        &shop,
        "create role tenants; create role north in role tenants, outbox_writer;
        alter table event_outbox enable row level security;
        create policy own on event_outbox to tenants using (headers ->> 'tenant' = current_user)",
    );
    sql(&shop, &printed_policies(&shop, "postgres"));
    succeeds(&shop, "postgres", &[]);
    assert_eq!(north_appends(&shop), [true, false]);
}

/// The consumer's printed policy covers all commands, so it could also undo a policy that only limits reading.
#[test]
fn the_printed_policies_do_not_show_a_tenant_the_inbox_rows_that_a_policy_hides() {
    let server = server();
    let app = database(&server, &[OUTBOX, INBOX]);
    succeeds(&app, "postgres", &[]);
    sql(&app, "create role tenants; create role north in role tenants, outbox_consumer");
    sql(&app, &format!("{RECORD}; alter table event_inbox enable row level security"));
    for named in ["outbox_consumer", "north", "tenants", "public"] {
        sql(
            &app,
            &format!(
                "create policy own on event_inbox for select to {named} using (consumer = current_user)"
            ),
        );
        let policies = printed_policies(&app, "postgres");
        let mut client = app.connect();
        client.batch_execute(&format!("begin; {policies} set local role north")).unwrap();
        assert_eq!(client.query("select from event_inbox", &[]).unwrap().len(), 0, "{named}: {policies}");
        client.batch_execute("rollback; drop policy own on event_inbox").unwrap();
    }
}

#[test]
fn the_manuals_policy_keeps_tenants_apart() {
    let server = server();
    let app = database(&server, &[OUTBOX]);
    sql(&app, &format!("{APPEND}; alter table event_outbox enable row level security"));
    sql(&app, &printed_policies(&app, "admin"));
    sql(&app, "create role north in role outbox_writer");
    assert_eq!(north_appends(&app), [true, true]);

    sql(&app, manual::block(manual::section(PAGE, "Keep tenants apart"), "sql"));
    succeeds(&app, "admin", &[]);
    assert_eq!(north_appends(&app), [true, false]);
    assert_outbox_works(&app, "outbox");
}

#[test]
fn a_policy_for_a_member_or_for_public_serves_the_writer_but_no_role_that_works_on_all_events() {
    let server = server();
    let app = database(&server, &[OUTBOX]);
    succeeds(&app, "postgres", &[]);
    sql(
        &app,
        "alter table event_outbox enable row level security;
        create role north in role outbox_writer, outbox_oncall;
        create policy own on event_outbox using (true)",
    );

    for (change, expected) in [
        ("", [true, true, true, false]),
        ("alter policy own on event_outbox to north", [true, true, true, false]),
        // PostgreSQL counts a superuser as a member of every role.
        ("alter policy own on event_outbox to postgres", [true, true, true, true]),
        ("alter policy own on event_outbox to outbox_purger", [true, true, false, true]),
        ("alter role outbox_relay bypassrls", [false, true, false, true]),
    ] {
        sql(&app, change);
        let policies = printed_policies(&app, "postgres");
        let printed = ["relay", "oncall", "purger", "writer"]
            .map(|role| policies.contains(&format!("to outbox_{role} ")));
        assert_eq!(printed, expected, "{change}: {policies}");
    }
}

#[test]
fn the_script_fails_while_a_restrictive_policy_applies_to_a_role_that_works_on_all_events() {
    let server = server();
    let app = database(&server, &[OUTBOX]);
    succeeds(&app, "postgres", &[]);
    sql(&app, &format!("{APPEND}; alter table event_outbox enable row level security"));
    sql(&app, documented_policies());
    sql(&app, "create role north in role outbox_writer");
    sql(&app, "create policy own on event_outbox as restrictive using (headers ->> 'tenant' = current_user)");

    // The relay is a member of the purger.
    for roles in ["public", "outbox_relay", "outbox_purger"] {
        sql(&app, &format!("alter policy own on event_outbox to {roles}"));
        let error = fails(&app, "postgres", &[]);
        assert!(
            error.contains("policy own on event_outbox, so that it does not apply to outbox_relay"),
            "{error}"
        );
    }

    sql(&app, "alter policy own on event_outbox to outbox_writer");
    succeeds(&app, "postgres", &[]);
    assert_eq!(north_appends(&app), [true, false]);
    assert_outbox_works(&app, "outbox");
}

#[test]
fn only_the_owner_keeps_trigger_and_references_on_the_outbox_and_its_partitions() {
    let server = server();
    let app = database(&server, &[]);
    sql(
        &app,
        &format!("set role app; {}", manual::block(include_str!("../../../docs/partitions.md"), "sql")),
    );
    assert_eq!(outboxd_on(&app.url_as("app"), OUTBOX).code, Some(0));
    sql(&app, "create role web; create role job; create role report; create table orders ()");
    sql(&app, "grant select, insert, update, delete on all tables in schema public to web");
    assert!(!succeeds(&app, "admin", &[]).contains("revoked"));

    sql(
        &app,
        "grant all on all tables in schema public to web with grant option;
        grant references (id) on event_outbox to report;
        grant trigger on event_outbox to public;
        set role web;
        grant trigger on event_outbox to job",
    );
    let notices = succeeds(&app, "admin", &[]);
    assert!(notices.contains("revoked trigger and references on event_outbox from web"), "{notices}");

    let attaches = |role: &str| {
        let condition = format!(
            "bool_or(has_table_privilege('{role}', relid, 'trigger')
                or has_any_column_privilege('{role}', relid, 'references'))
            from pg_partition_tree('event_outbox')"
        );
        holds(&app, &condition)
    };
    assert_eq!(["app", "web", "job", "report"].map(attaches), [true, false, false, false]);
    assert!(can(&app, "web", APPEND) && holds(&app, "has_table_privilege('web', 'orders', 'trigger')"));
}

//! `packaging/roles.sql` keeps outboxes apart, and reports success only if each role can do its work.
//! Roles belong to the whole server, so each test starts its own.

use crate::harness::{Database, Output, Postgres, PostgresOptions, Proc, describe, manual, search_path};
use crate::world::{DEADLINE, outboxd_on};

const PAGE: &str = include_str!("../../../docs/privileges.md");

/// The script is run by a superuser, or by the administrator of a managed database, who may only create roles.
const RUNNERS: [&str; 2] = ["postgres", "admin"];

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
    for runner in RUNNERS {
        let server = server();
        let [production, staging] = [(); 2].map(|()| database(&server, &[OUTBOX, INBOX]));
        succeeds(&production, runner, &[]);

        for variables in [&[][..], &["prefix=outbox"]] {
            let error = fails(&staging, runner, variables);
            assert!(error.contains(&production.name) && error.contains("-v prefix="), "{error}");
        }
        // An unset variable of the shell must not lead back to production's roles.
        assert!(fails(&staging, runner, &["prefix="]).contains("must have 1 to 40"));
        for _ in 0..2 {
            succeeds(&staging, runner, &["prefix=staging_outbox"]);
            succeeds(&production, runner, &[]);
        }
        fails(&staging, runner, &[]);
        fails(&production, runner, &["prefix=staging_outbox"]);
        // That role would show staging's people the payloads in production's statements.
        assert!(holds(&staging, "not pg_has_role('staging_outbox_oncall', 'pg_read_all_stats', 'member')"));

        for (own, other, prefix) in
            [(&production, &staging, "outbox"), (&staging, &production, "staging_outbox")]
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
}

#[test]
fn outboxes_of_one_database_share_their_roles_unless_one_has_a_prefix() {
    for runner in RUNNERS {
        let server = server();
        let app = database(&server, &[OUTBOX, &["init", "--table", "second"], &["init", "--table", "mail"]]);
        succeeds(&app, runner, &[]);
        succeeds(&app, runner, &["table=second"]);
        succeeds(&app, runner, &["table=mail", "prefix=mail_outbox"]);

        let appends = |role| {
            ["outbox", "second", "mail"].map(|table| can(&app, role, &APPEND.replace("outbox", table)))
        };
        assert_eq!(appends("outbox_writer"), [true, true, false]);
        assert_eq!(appends("mail_outbox_writer"), [false, false, true]);
    }
}

#[test]
fn a_consumers_database_is_told_its_outboxs_prefix_once() {
    for runner in RUNNERS {
        let server = server();
        let (app, billing) = (database(&server, &[OUTBOX]), database(&server, &[INBOX]));
        succeeds(&app, runner, &[]);

        assert!(fails(&billing, runner, &[]).contains("-v prefix=outbox"));
        assert!(!can(&billing, "outbox_consumer", RECORD));
        succeeds(&billing, runner, &["prefix=outbox"]);
        // The script of 0.3 has left the same grants, so its users need no prefix either.
        succeeds(&billing, runner, &[]);
        succeeds(&app, runner, &[]);
        assert!(can(&billing, "outbox_consumer", RECORD));

        // The grants on the inbox do not let a new outbox share the roles.
        assert_eq!(outboxd_on(&billing.url_as("app"), OUTBOX).code, Some(0));
        fails(&billing, runner, &[]);
        succeeds(&billing, runner, &["prefix=billing_outbox"]);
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

    for grant in ["", JOIN_OWNER] {
        sql(&app, grant);
        let before = memberships();
        succeeds(&app, "admin", &[]);
        assert_eq!(memberships(), before);
        assert!(can(&app, "outbox_consumer", RECORD));
    }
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
    for (obstacle, named) in [
        ("alter table event_inbox owner to postgres", "cannot get the privileges of role postgres"),
        ("alter table event_inbox_purged owner to postgres", "on event_inbox_purged to outbox_consumer"),
        (
            "alter schema public owner to postgres; revoke usage on schema public from public;
            grant usage, create on schema public to app",
            "grant usage on schema public to outbox_relay",
        ),
        (
            "alter function outbox_cancel owner to postgres; grant execute on function outbox_cancel to app",
            "grant execute on function outbox_cancel(text) to outbox_writer",
        ),
    ] {
        let server = server();
        let app = database(&server, &[OUTBOX, INBOX]);
        sql(&app, &format!("{JOIN_OWNER}; grant pg_read_all_data to admin; {obstacle}"));

        let error = fails(&app, "admin", &[]);
        assert!(error.contains(named), "{error}");
        assert!(holds(&app, "to_regrole('outbox_relay') is null"));
        succeeds(&app, "postgres", &[]);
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

#[test]
fn each_role_gets_a_policy_on_a_table_with_row_security_and_no_policy_of_the_users() {
    for runner in RUNNERS {
        let server = server();
        let app = database(&server, &[OUTBOX, INBOX]);
        succeeds(&app, runner, &[]);
        assert!(holds(&app, "not exists (select from pg_policy)"));

        for table in ["event_outbox", "event_outbox_replays", "event_inbox", "event_inbox_purged"] {
            sql(&app, &format!("alter table {table} enable row level security"));
        }
        // `outboxd check` advises this policy.
        sql(&app, "create policy outboxd on event_outbox to outbox_relay using (true)");
        sql(&app, &format!("{APPEND}; {RECORD}; create role anon; grant select on event_outbox to anon"));
        assert!(succeeds(&app, runner, &[]).contains("created policy"));
        assert!(!succeeds(&app, runner, &[]).contains("policy"));

        assert_outbox_works(&app, "outbox");
        assert!(can(&app, "outbox_writer", APPEND) && can(&app, "outbox_consumer", RECORD));
        assert!(can(&app, "outbox_consumer", "insert into event_inbox_purged values (true, now())"));
        assert!(can(&app, "outbox_relay", "select from event_inbox"));
        assert!(!can(&app, "anon", READ));
    }
}

/// Returns whether the tenant `north` can append an event of its own, and one of another tenant.
fn north_appends(database: &Database) -> [bool; 2] {
    ["north", "south"].map(|tenant| {
        let append = format!(r#"select outbox_append('t', '{{}}', headers => '{{"tenant": "{tenant}"}}')"#);
        can(database, "north", &append)
    })
}

fn admit_as_documented(database: &Database) {
    sql(database, manual::block(manual::section(PAGE, "Row-level security"), "sql"));
}

#[test]
fn a_policy_for_tenants_replaces_the_scripts_and_the_relay_goes_on_meanwhile() {
    for (runner, tenants) in [("postgres", "north"), ("admin", "north"), ("postgres", "public")] {
        let server = server();
        let app = database(&server, &[OUTBOX]);
        sql(&app, &format!("{APPEND}; alter table event_outbox enable row level security"));
        succeeds(&app, runner, &[]);
        sql(&app, "create role north in role outbox_writer");
        sql(
            &app,
            &format!(
                "create policy own on event_outbox to {tenants} using (headers ->> 'tenant' = current_user)"
            ),
        );
        assert_eq!(north_appends(&app), [true, false], "the policy must not wait for the script's next run");
        assert_eq!(can(&app, "outbox_writer", APPEND), tenants == "north");

        let error = fails(&app, runner, &[]);
        let (_, roles) = error.split_once("do not admit").unwrap();
        assert!(roles.contains("outbox_relay") && !roles.contains("outbox_writer"), "{error}");
        assert_eq!(north_appends(&app), [true, false]);
        assert_outbox_works(&app, "outbox");

        admit_as_documented(&app);
        succeeds(&app, runner, &[]);
        assert!(holds(&app, "not exists (select from pg_policy where polname like 'outboxd%')"));
        assert_eq!(north_appends(&app), [true, false]);
        assert_outbox_works(&app, "outbox");
    }
}

#[test]
fn a_tenants_policy_for_reading_takes_effect_before_the_script_runs_again() {
    let server = server();
    let app = database(&server, &[OUTBOX]);
    sql(&app, &format!("{APPEND}; alter table event_outbox enable row level security"));
    succeeds(&app, "postgres", &[]);
    sql(&app, "create role north in role outbox_writer; grant select on event_outbox to north");
    assert!(can(&app, "north", READ));
    sql(
        &app,
        "create policy outboxd_own on event_outbox for select to north using (event_type = current_user)",
    );
    assert!(!can(&app, "north", READ));
    assert!(can(&app, "north", APPEND));

    sql(
        &app,
        "select outbox_append('north', '{}'); grant update on event_outbox to north;
         create policy changes on event_outbox for update to north using (event_type = current_user)",
    );
    assert!(can(&app, "north", "update event_outbox set payload = '[]'"));
    assert!(!can(&app, "north", "update event_outbox set event_type = 'south'"));
}

#[test]
fn the_scripts_policy_for_the_consumer_causes_no_warning_in_an_audit() {
    let server = server();
    let app = database(&server, &[OUTBOX, INBOX]);
    sql(&app, &format!("{RECORD}; alter table event_inbox enable row level security"));
    succeeds(&app, "postgres", &[]);
    let inbox = app.url_as("outbox_consumer");
    let audit = outboxd_on(
        &app.url,
        &["audit", "--consumer", "billing", "--type", "t", "--since", "1d", "--inbox-url", &inbox],
    );
    assert!(
        audit.stdout.contains("0 missing") && !format!("{audit:?}").contains("row security"),
        "{audit:?}"
    );
}

#[test]
fn a_restrictive_policy_on_the_deletes_or_updates_of_the_inbox_does_not_shut_the_relay_out() {
    let server = server();
    let app = database(&server, &[OUTBOX, INBOX]);
    sql(&app, &format!("{RECORD}; alter table event_inbox enable row level security"));
    sql(&app, "create policy keep on event_inbox as restrictive for delete using (false)");
    sql(&app, "create policy freeze_rows on event_inbox as restrictive for update using (false)");
    succeeds(&app, "postgres", &[]);
    assert!(can(&app, "outbox_relay", "select from event_inbox"));
}

#[test]
fn a_restrictive_policy_shuts_the_relay_out_only_if_it_applies_to_the_relay() {
    let server = server();
    let app = database(&server, &[OUTBOX]);
    sql(
        &app,
        &format!(
            "{APPEND}; create role north; alter table event_outbox enable row level security;
            create policy own on event_outbox as restrictive using (headers ->> 'tenant' = current_user)"
        ),
    );
    assert!(fails(&app, "postgres", &[]).contains("outbox_purger on event_outbox (let your restrictive"));

    sql(&app, "alter policy own on event_outbox to north, outbox_purger");
    assert!(fails(&app, "postgres", &[]).contains("outbox_relay on event_outbox (let your restrictive"));

    sql(&app, "alter policy own on event_outbox to north; grant outbox_writer to north");
    sql(&app, "create policy keep on event_outbox as restrictive for delete to outbox_relay using (false)");
    assert!(fails(&app, "postgres", &[]).contains("outbox_relay on event_outbox (let your restrictive"));

    sql(&app, "alter policy keep on event_outbox to outbox_oncall");
    sql(&app, "create policy writes on event_outbox as restrictive with check (event_type <> '')");
    succeeds(&app, "postgres", &[]);
    assert_eq!(north_appends(&app), [true, false]);
    assert_outbox_works(&app, "outbox");
}

#[test]
fn a_table_that_had_policies_before_the_roles_gets_none_and_the_script_names_who_is_shut_out() {
    for runner in RUNNERS {
        let server = server();
        let app = database(&server, &[OUTBOX]);
        sql(
            &app,
            &format!("{APPEND}; create role north; alter table event_outbox enable row level security"),
        );
        sql(&app, "create policy own on event_outbox to north using (headers ->> 'tenant' = current_user)");
        let shut_out = || {
            let error = fails(&app, runner, &[]);
            ["relay", "oncall", "purger", "writer"].map(|role| error.contains(&format!("outbox_{role} on")))
        };

        assert_eq!(shut_out(), [true; 4]);
        assert!(holds(&app, "count(*) = 1 from pg_policy"));
        // A purger that can only read would delete nothing, without an error.
        sql(
            &app,
            "grant outbox_writer to north; alter role outbox_relay bypassrls;
            create policy reads on event_outbox for select to outbox_purger using (true);
            create policy unused on event_outbox to outbox_oncall using (false)",
        );
        assert_eq!(shut_out(), [false, false, true, false]);

        admit_as_documented(&app);
        succeeds(&app, runner, &[]);
        assert_eq!(north_appends(&app), [true, false]);
        assert_outbox_works(&app, "outbox");
    }
}

#[test]
fn only_the_owner_keeps_trigger_and_references_on_the_outbox_and_its_partitions() {
    for runner in RUNNERS {
        let server = server();
        let app = database(&server, &[]);
        sql(
            &app,
            &format!("set role app; {}", manual::block(include_str!("../../../docs/partitions.md"), "sql")),
        );
        assert_eq!(outboxd_on(&app.url_as("app"), OUTBOX).code, Some(0));
        sql(&app, "create role web; create role job; create role report; create table orders ()");
        sql(&app, "grant select, insert, update, delete on all tables in schema public to web");
        assert!(!succeeds(&app, runner, &[]).contains("revoked"));

        sql(
            &app,
            "grant all on all tables in schema public to web with grant option;
            grant references (id) on event_outbox to report;
            grant trigger on event_outbox to public;
            set role web;
            grant trigger on event_outbox to job",
        );
        let notices = succeeds(&app, runner, &[]);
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
}

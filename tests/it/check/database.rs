//! `check` on the PostgreSQL server, and on a pooler in front of it.

use super::{PASSWORD, Told};
use crate::harness::{Pooler, Postgres, PostgresOptions, Servers, wait_until};
use crate::world::{DEADLINE, World, init, outboxd_on, servers_env};

fn port(url: &str) -> u16 {
    url::Url::parse(url).unwrap().port().unwrap()
}

#[test]
fn check_reports_an_unknown_time_zone_as_a_separate_error() {
    let world = World::new();
    let told = Told::of(&world, &["--time-zone", "Mars/Olympus"]);
    told.ends(78).is("time_zone", "error", &["Mars/Olympus", "check the setting time_zone"]);
    told.is("plan", "ok", &[]).is("table", "ok", &[]);
    // In POSIX notation, which the server follows, `UTC+9` is west of Greenwich.
    Told::of(&world, &["--time-zone", "UTC+9"]).ends(78).is("configuration", "error", &["Etc/GMT+9"]);
    Told::of(&world, &["--time-zone", "Etc/GMT+9"]).is("time_zone", "ok", &["now UTC-09:00"]);
}

#[test]
fn check_warns_of_timestamp_columns_without_a_zone_unless_time_zone_is_set() {
    let mut world = World::new();
    world.sql("alter table event_outbox alter created_at type timestamp");
    let told = Told::of(&world, &[]);
    let found = told.ends(0).about("time_zone");
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found[1].0 == "warning" && found[1].1.contains("(created_at)"), "{found:?}");
    assert!(found[1].2.contains("set time_zone"), "{found:?}");
    assert_eq!(world.outboxd(&["init", "--time-zone", "UTC"]).code, Some(0));
    Told::of(&world, &["--time-zone", "UTC"]).ends(0).is("time_zone", "ok", &["UTC"]);
}

#[test]
fn check_detects_a_pooler_and_reports_it_as_ok() {
    let mut world = World::new();
    let pooler = Pooler::to(port(&world.database.url), &[]);
    world.database.url = pooler.url(&world.database.name);
    let told = Told::of(&world, &[]);
    told.ends(0).is("pooler", "ok", &["through a connection pooler", "--listen", "init --print"]).is(
        "plan",
        "ok",
        &["query uses the index"],
    );
    // This pooler silently drops the startup parameter `options`.
    let pooler =
        Pooler::to(port(&Servers::shared().database().url), &["ignore_startup_parameters = options"]);
    world.database.url = pooler.url(&world.database.name);
    Told::of(&world, &[]).ends(0).is("pooler", "ok", &["through a connection pooler"]);
}

#[test]
fn check_with_the_listen_flag_warns_of_a_missing_notify_trigger() {
    let world = World::new();
    let told = Told::of(&world, &["--listen"]);
    told.ends(0).is("trigger", "warning", &["no NOTIFY trigger", "outboxd init --notify"]);
    told.is("notify", "ok", &["outboxd_", "arrived after"]);
    let made = outboxd_on(&world.database.url, &["init", "--notify"]);
    assert_eq!(made.code, Some(0), "{made:?}");
    Told::of(&world, &["--listen"]).ends(0).is("trigger", "ok", &["NOTIFY"]);
}

/// Each database has its own privileges on the catalogs, so the other tests keep theirs.
#[test]
fn check_names_a_revoked_catalog_or_function_and_does_not_refer_to_itself() {
    let mut world = World::new();
    let role = world.create_role("select, update");
    let amqp_url = world.amqp_url.clone();
    let told = || Told::by(&[], &servers_env(&role.url, &amqp_url));
    // A relay works without the first two privileges, but needs the third.
    for (privilege, item, state, code) in [
        ("select on pg_catalog.pg_stat_activity", "snapshots", "warning", 0),
        ("execute on function pg_catalog.pg_relation_size(regclass)", "grants", "warning", 0),
        ("select on pg_catalog.pg_attrdef", "table", "error", 77),
    ] {
        world.sql(&format!("revoke {privilege} from public"));
        let grant = format!("grant {privilege} to {}", role.name);
        let denied = told();
        let object = privilege.split(['.', '(']).nth(1).unwrap();
        denied.ends(code).is(item, state, &["42501", object, "-> grant"]);
        assert!(!denied.output.stdout.contains("outboxd check"), "{:?}", denied.output);
        world.sql(&grant);
    }
}

/// The second session of `check` is the test for a pooler.
#[test]
fn check_opens_two_sessions_even_if_a_question_is_denied_and_init_opens_one() {
    let mut world = World::new();
    let proxy = world.proxy_database();
    assert_eq!(world.outboxd(&["init"]).code, Some(0));
    assert_eq!(proxy.accepted(), 1);

    let role = world.create_role("select, update");
    world.sql("revoke execute on function pg_catalog.pg_relation_size(regclass) from public");
    let told = Told::by(&[], &servers_env(&role.url, &world.amqp_url));
    told.ends(0).is("grants", "warning", &["pg_relation_size"]).is("events", "ok", &[]);
    assert_eq!(proxy.accepted(), 1 + 2);
}

#[test]
fn check_advises_a_grant_if_a_missing_privilege_prevents_opening_a_database_session() {
    let mut world = World::new();
    let role = world.create_role("select, update");
    // Every new session calls this function.
    world.sql("revoke execute on function pg_is_in_recovery() from public");
    let told = Told::by(&[], &servers_env(&role.url, &world.amqp_url));
    told.ends(77).is("database", "error", &["pg_is_in_recovery", "-> grant the relay's role the privilege"]);
}

/// The text of such an error already has the remedy, followed by the origin of the password.
#[test]
fn check_advises_a_grant_only_once_if_a_role_with_pgpassword_may_not_connect() {
    let mut world = World::new();
    let role = world.create_role("select, update");
    world.sql(&format!("revoke connect on database {} from public", world.database.name));
    let mut url = url::Url::parse(&role.url).unwrap();
    let password = url.password().unwrap().to_owned();
    url.set_password(None).unwrap();
    let environment =
        [&servers_env(url.as_str(), &world.amqp_url)[..], &[("PGPASSWORD", &password)]].concat();
    let told = Told::by(&[], &environment);
    told.ends(77).is("database", "error", &["taken from PGPASSWORD"]);
    assert_eq!(told.output.stdout.matches("grant the relay's role").count(), 1, "{:?}", told.output);

    // A connection limit is an outage, and no missing privilege.
    world.sql(&format!("alter role {} connection limit 0", role.name));
    world.sql(&format!("grant connect on database {} to public", world.database.name));
    let told = Told::by(&[], &servers_env(&role.url, &world.amqp_url));
    told.ends(69).is("database", "error", &["too many connections", "raise the connection limit"]);
}

/// These tests start servers of their own or wait for real timeouts.
mod slow {
    use super::*;

    #[test]
    fn check_reports_a_standby_as_not_writable_and_still_checks_its_table() {
        let server = Postgres::start(&PostgresOptions::default());
        let database = server.database_from("outbox", init);
        let standby = server.standby();
        let (url, amqp_url) = (standby.url(&database.name), Servers::shared().amqp_url());
        let told = Told::by(&[], &servers_env(&url, amqp_url));
        told.ends(69).is("database", "ok", &["a standby"]).is("writable", "error", &["not a standby"]);
        told.is("indexes", "ok", &[]).is("grants", "ok", &[]).is("table", "ok", &[]);
    }

    /// The role `app` cannot see the state of a standby, so for this role `check` compares the standbys' names.
    #[test]
    fn check_reports_disconnected_synchronous_standbys_as_an_error() {
        let server = Postgres::start(&PostgresOptions::default());
        let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
        let app = world.create_role("select, update");
        let _standby = server.standby();
        let streams = "select application_name from pg_stat_replication where state = 'streaming'";
        let name: String = wait_until("the standby is connected", DEADLINE, || {
            world.client.query(streams, &[]).unwrap().pop()
        })
        .get(0);
        for (names, missing) in [
            ("gone", Some("0 of 1")),
            (&format!(r#"ANY 2 (gone, "{name}")"#), Some("1 of 2")),
            (&format!(r#"first 1 (gone, "{}")"#, name.to_uppercase()), None),
            ("*", None),
        ] {
            server.set_synchronous_standby_names(names);
            if missing != Some("0 of 1") {
                let counts = "select from pg_stat_replication where sync_state <> 'async'";
                wait_until("the standby counts", DEADLINE, || world.client.query(counts, &[]).unwrap().pop());
            }
            for url in [&world.database.url, &app.url] {
                let told = Told::by(&[], &servers_env(url, &world.amqp_url));
                match missing {
                    Some(count) => {
                        told.ends(69).is("writable", "error", &["synchronous standby", names, count])
                    }
                    None => told.ends(0).is("writable", "ok", &[]),
                };
            }
        }
        server.set_synchronous_standby_names("gone");
        let local = format!("{}?options=-c%20synchronous_commit%3Dlocal", world.database.url);
        Told::by(&[], &servers_env(&local, &world.amqp_url)).ends(0).is("writable", "ok", &[]);
        server.set_synchronous_standby_names("");
    }

    #[test]
    fn check_warns_if_a_pooler_drops_notifications_unless_listen_url_bypasses_it() {
        let mut world = World::new();
        let direct = world.database.url.clone();
        let pooler = Pooler::to(port(&direct), &[]);
        world.database.url = pooler.url(&world.database.name);
        let told = Told::of(&world, &["--listen"]);
        told.ends(0).is("notify", "warning", &["did not arrive within 5s", "set listen_url"]);
        Told::of(&world, &["--listen", "--listen-url", &direct]).ends(0).is(
            "notify",
            "ok",
            &["arrived after"],
        );
        let nowhere = format!("postgres://app:{}@127.0.0.1:1/app", PASSWORD);
        let told = Told::of(&world, &["--listen", "--listen-url", &nowhere]);
        told.ends(69).is("notify", "error", &["127.0.0.1:1"]).is("alarms", "ok", &[]);
    }
}

//! `check` and the log of `run` name each set-up that can lose or invent an event, and the printed remedies work.

use super::Told;
use super::grants::grant_as_documented;
use crate::harness::{
    AmqpValue, ExchangeDeclareOptions, ExchangeType, FieldTable, Pooler, Postgres, PostgresOptions, Servers,
    manual, unique,
};
use crate::world::{DEADLINE, World, init};

/// Starts a server with these settings. The world's commands reach it through a pooler, as the manual's relay role.
fn behind_a_pooler(config: &[&str]) -> (Postgres, Pooler, World) {
    let config = config.iter().map(|line| line.to_string()).collect();
    let server = Postgres::start(&PostgresOptions { config, ..PostgresOptions::default() });
    let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
    grant_as_documented(&mut world);
    let pooler = Pooler::as_role("outbox_relay", server.port(), &[]);
    world.database.url = pooler.url(&world.database.name);
    (server, pooler, world)
}

/// Expects one warning with these words, runs the SQL at the end of its remedy, and expects that the warning is gone.
fn warns_until_fixed(world: &mut World, words: &str) {
    let told = Told::of(world, &[]);
    told.ends(0).is("durability", "warning", &[words]);
    let (_, _, remedy) = told.about("durability").remove(0);
    world.sql(remedy.rsplit_once(": ").unwrap().1);
    Told::of(world, &[]).ends(0).is("durability", "ok", &["found no"]);
}

fn declaring(exchange: &str) -> String {
    format!(
        "[[route]]\nevent_type = '*'\nexchange = '{exchange}'\ndeclare = 'topic'\nunroutable = 'accept'\n"
    )
}

#[test]
fn check_warns_of_an_unlogged_outbox_or_source() {
    let (_server, _pooler, mut world) = behind_a_pooler(&[]);
    world.sql("create unlogged table unrelated (); alter table event_outbox set unlogged");
    warns_until_fixed(&mut world, "table public.event_outbox is UNLOGGED");

    world.sql(
        r#"create schema "tenant A"; create schema tenant_b; create schema tenant_c;
        create unlogged table "tenant A".events (id int primary key);
        create table tenant_b.events (id int primary key) partition by range (id);
        create unlogged table tenant_b.rest partition of tenant_b.events default;
        create table tenant_c.events (id int primary key);
        grant usage on schema "tenant A", tenant_b, tenant_c to outbox_relay;
        grant select, update, delete on "tenant A".events, tenant_b.events, tenant_c.events to outbox_relay;
        grant insert on event_outbox to outbox_relay"#,
    );
    world.configure(
        r#"[[source]]
        table = "tenant*.events"
        pending = "true"
        done = "delete"
        order_by = "id"
        event_type = "'q'"
        payload = "id::text""#,
    );
    warns_until_fixed(&mut world, r#"tables "tenant A".events, tenant_b.rest are UNLOGGED"#);
}

#[test]
fn check_does_not_take_its_own_synchronous_commit_for_that_of_the_server() {
    let world = World::new();
    let with = |value| {
        let url = format!("{}?options=-csynchronous_commit%3D{value}", world.database.url);
        Told::of(&world, &["--database-url", &url])
    };
    with("on").is("durability", "ok", &["on for the relay's role or connection"]);
    with("off").is("durability", "warning", &["off for the relay's connection"]);
}

#[test]
fn run_logs_each_warning_once_and_goes_on_even_if_it_starts_during_an_outage() {
    let (_server, _pooler, mut world) = behind_a_pooler(&["synchronous_commit = off", "fsync = off"]);
    world.sql("alter table event_outbox set unlogged");
    let exchange = unique("theirs");
    world.broker.declare_exchange_with(&exchange, ExchangeType::Topic, ExchangeDeclareOptions::default());
    world.configure(&declaring(&exchange));
    let proxy = world.proxy_broker();
    proxy.refuse(true);
    let mut relay = world.start(&["--interval", "50ms"]);
    relay.wait_for_line("is it running?", DEADLINE);
    proxy.refuse(false);
    relay.wait_for_line("fsync is off", DEADLINE);
    for count in 1..=3 {
        world.insert("order.paid", "{}");
        world.wait_for_published_by(&relay, count);
        proxy.reset();
    }
    relay.signal("TERM");
    let output = relay.wait(DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
    for words in ["is UNLOGGED", "synchronous_commit is off", "fsync is off", "inequivalent arg 'durable'"] {
        assert_eq!(output.stderr.matches(words).count(), 1, "{words}: {output:?}");
    }
}

/// These tests take several seconds each.
mod slow {
    use super::*;
    use crate::harness::wait_until;

    /// A relay runs the same query at its start, and publishes nothing meanwhile.
    #[test]
    fn the_privileges_of_roles_with_other_settings_are_not_tested() {
        const ROLES: i64 = 300;
        let server = Postgres::start(&PostgresOptions::default());
        let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
        let create =
            |number| format!("create role t{number} login; alter role t{number} set search_path = t;");
        world.sql(&(0..ROLES).map(create).collect::<String>());
        world.sql("analyze");
        Told::of(&world, &[]).is("durability", "ok", &["found no"]);
        // A session reports its counts at the latest when it ends.
        let sql = "select seq_tup_read + idx_tup_fetch from pg_stat_sys_tables, pg_stat_database \
            where relname = 'pg_authid' and datname = current_database() and numbackends = 1";
        let read: i64 =
            wait_until("check has ended", DEADLINE, || world.client.query_opt(sql, &[]).unwrap()).get(0);
        assert!(read < ROLES * ROLES / 4, "{read} rows of pg_authid were read");
    }

    #[test]
    fn check_warns_if_synchronous_commit_is_off_for_the_database_or_a_role() {
        let (_server, _pooler, mut world) = behind_a_pooler(&[]);
        let database = world.database.name.clone();
        for (target, off) in [
            ("role all".into(), "off"),
            (format!("database {database}"), "false"),
            ("role outbox_writer".into(), "'NO'"),
            (format!("role outbox_writer in database {database}"), "0"),
        ] {
            world.sql(&format!("alter {target} set synchronous_commit = {off}"));
            warns_until_fixed(&mut world, &format!("synchronous_commit is off for {target},"));
        }
        // None of these makes a commit in this database asynchronous. The remedies above override the first two.
        world.sql(
            "alter role all set synchronous_commit = off;
            alter role outbox_writer set synchronous_commit = off;
            alter role outbox_oncall set synchronous_commit = local;
            alter role outbox_purger in database postgres set synchronous_commit = off;
            alter database postgres set synchronous_commit = off;
            create role without_login; alter role without_login set synchronous_commit = off",
        );
        Told::of(&world, &[]).is("durability", "ok", &["found no"]);
    }

    /// Every role may connect to every database by default, so the warning once named the roles of other applications.
    #[test]
    fn check_warns_of_an_asynchronous_role_only_if_it_may_write_events() {
        let (_server, _pooler, mut world) = behind_a_pooler(&[]);
        world.sql(
            "create table outbox_messages (id int primary key, type text, content text, processed_at timestamptz);
            grant select, update on outbox_messages to outbox_relay;
            grant insert on event_outbox to outbox_relay;
            create role other login; alter role other set synchronous_commit = off",
        );
        world.configure(manual::block(include_str!("../../../docs/sources.md"), "toml"));
        Told::of(&world, &[]).is("durability", "ok", &["found no"]);

        for (role, grant) in [
            ("of_columns", "insert (event_id, event_type, payload) on event_outbox"),
            ("of_source", "insert on outbox_messages"),
            // A session keeps the settings of its login role after SET ROLE.
            ("of_set_role", "outbox_writer"),
        ] {
            world.sql(&format!(
                "create role {role} login noinherit; grant {grant} to {role};
                alter role {role} set synchronous_commit = off"
            ));
            warns_until_fixed(&mut world, &format!("synchronous_commit is off for role {role},"));
        }
    }

    #[test]
    fn check_warns_of_each_setting_of_the_server_that_loses_commits() {
        let (_server, _pooler, mut world) = behind_a_pooler(&[]);
        for setting in ["synchronous_commit", "fsync", "full_page_writes"] {
            world.sql(&format!("alter system set {setting} = off"));
            world.sql("select pg_reload_conf()");
            wait_until("the setting is off", DEADLINE, || {
                world.client.query_opt("select where current_setting($1) = 'off'", &[&setting]).unwrap()
            });
            let words = [&format!("{setting} is off"), "the server's configuration"];
            let told = Told::of(&world, &[]);
            told.ends(0).is("durability", "warning", &words);
            // Neon runs with fsync off, and its users cannot change that.
            assert_eq!(told.about("durability")[0].2.contains("Neon"), setting == "fsync");
            world.sql(&format!("alter system reset {setting}"));
        }
    }

    #[test]
    fn check_warns_of_an_exchange_that_was_declared_otherwise_and_leaves_it_alone() {
        let world = World::new();
        let durable = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
        let arguments =
            FieldTable::from([("alternate-exchange".into(), AmqpValue::LongString("rest".into()))]);
        for (difference, kind, options) in [
            ("'durable'", ExchangeType::Topic, ExchangeDeclareOptions::default()),
            ("'type'", ExchangeType::Fanout, durable.clone()),
            (
                "'auto_delete'",
                ExchangeType::Topic,
                ExchangeDeclareOptions { auto_delete: true, ..durable.clone() },
            ),
            ("'alternate-exchange'", ExchangeType::Topic, ExchangeDeclareOptions { arguments, ..durable }),
        ] {
            let exchange = unique("theirs");
            world.broker.declare_exchange_with(&exchange, kind.clone(), options.clone());
            world.configure(&declaring(&exchange));
            Told::of(&world, &[]).ends(0).is("exchange", "warning", &[difference, "remove declare"]);
            // The consumer's declaration would fail if `check` had changed the exchange.
            world.broker.declare_exchange_with(&exchange, kind, options);
            if difference == "'type'" {
                world.configure(&declaring(&exchange).replace("declare = 'topic'", ""));
                Told::of(&world, &[]).is("exchange", "ok", &["is there"]);
            }
        }
        let alike = unique("alike");
        world.broker.declare_exchange(&alike, ExchangeType::Topic);
        world.configure(&declaring(&alike));
        Told::of(&world, &[]).is("exchange", "ok", &["is there"]);
    }

    #[test]
    fn check_warns_of_unlogged_partitions_at_any_level_and_names_only_the_first() {
        let page = include_str!("../../../docs/partitions.md");
        let layout = manual::block(page, "sql");
        let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
        world.sql(layout);
        init(&world.database.url);
        for partition in ["public.event_outbox_unpublished", "outbox_history.event_outbox_published_default"]
        {
            world.sql(&format!("alter table {partition} set unlogged"));
            warns_until_fixed(&mut world, &format!("table {partition} is UNLOGGED"));
        }
        for year in 2001..=2022 {
            world.sql(&format!(
                "create unlogged table of_{year} partition of outbox_history.event_outbox_published \
                 for values from ('{year}-01-01') to ('{year}-12-31')"
            ));
        }
        Told::of(&world, &[]).is("durability", "warning", &["public.of_2020 and 2 more are UNLOGGED"]);
    }
}

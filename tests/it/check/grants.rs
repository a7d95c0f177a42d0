//! The privileges that the manual grants to each role are enough for its work, and allow nothing more.

use std::fs;

use postgres::{Client, NoTls};

use super::{Told, run};
use crate::harness::{
    Broker, ExchangeType, Output, Postgres, PostgresOptions, Proc, Servers, manual, rabbit, search_path,
};
use crate::world::{DEADLINE, World, database_env, init, servers_env};

const PAGE: &str = include_str!("../../../docs/privileges.md");

/// Runs the roles' script with these further arguments of psql.
fn run_script(url: &str, arguments: &[&str]) -> Output {
    let arguments = [&[url, "--no-psqlrc", "-f", "packaging/roles.sql"], arguments].concat();
    Proc::run("psql", &arguments, &[("PATH", &search_path())], DEADLINE)
}

/// Creates the manual's database roles.
pub fn grant_as_documented(world: &mut World) {
    let output = run_script(&world.database.url, &[]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{output:?}");
}

/// Takes from the relay's role the privileges that the manual calls optional.
fn revoke_as_documented(world: &mut World) {
    let is_revoke = |code: &&str| code.starts_with("revoke ") && code.ends_with("from outbox_relay");
    PAGE.split('`').filter(is_revoke).for_each(|statement| world.sql(statement));
}

/// Runs a statement that must fail, and returns its SQLSTATE.
fn refused(client: &mut Client, sql: &str) -> String {
    let error = client.batch_execute(sql).expect_err(sql);
    error.as_db_error().map(|it| it.code().code().to_owned()).unwrap_or_default()
}

#[test]
fn the_documented_grants_let_each_database_role_do_its_work_and_no_more() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
    let url = world.database.url.clone();
    // The script must work in a database that has no inbox.
    grant_as_documented(&mut world);
    assert_eq!(run(&["init", "--inbox"], &database_env(&url)).code, Some(0));
    grant_as_documented(&mut world);
    revoke_as_documented(&mut world);
    let url_of = |role: &str| url.replace("postgres@", &format!("{role}@"));
    let session = |role: &str| Client::connect(&url_of(role), NoTls).unwrap();
    let queue = world.queue();
    let amqp_url = world.amqp_url.clone();
    let run_as = |role: &str, arguments: &[&str]| run(arguments, &servers_env(&url_of(role), &amqp_url));

    // The writer can append, by the function or a plain insert. It can read their ids, but no payload, and changes no row.
    assert_eq!(run_as("outbox_writer", &["enqueue", &queue]).code, Some(0));
    let mut writer = session("outbox_writer");
    let insert =
        format!("insert into event_outbox (event_id, event_type, payload) values ('1', '{queue}', '{{}}')");
    writer.batch_execute(&format!("{insert} returning id")).unwrap();
    writer.batch_execute(&format!("{insert} on conflict (event_id) do nothing")).unwrap();
    for sql in [
        "select payload from event_outbox",
        "update event_outbox set status = 'PUBLISHED'",
        "delete from event_outbox",
        "drop table event_outbox",
    ] {
        assert_eq!(refused(&mut writer, sql), "42501", "{sql}");
    }

    // The relay can publish, fail and expire events. It cannot insert, rewrite or delete them.
    world.insert("nobody.listens", "{}");
    world.insert_with(&queue, "{}", "expired_at", "now() - interval '1 hour'");
    let output = run_as("outbox_relay", &["once", "--min-age", "0s"]);
    assert_eq!(output.stdout, "claimed 4: published 2, failed 1, expired 1\n", "{output:?}");
    let told = Told::by(&[], &servers_env(&url_of("outbox_relay"), &amqp_url));
    told.is("grants", "ok", &["role outbox_relay may select, update"]).is(
        "sequence",
        "ok",
        &["ahead of all ids"],
    );
    assert_eq!(run_as("outbox_relay", &["status"]).code, Some(0));
    // The relay's role can also run the operator's commands.
    let target = world.queue();
    let replayed = run_as("outbox_relay", &["replay", "--to", &target]);
    assert_eq!(replayed.stdout, format!("sent 2 events to queue {target}\n"), "{replayed:?}");
    let retry = ["retry", "--status", "failed", "--no-deadline"];
    assert_eq!(run_as("outbox_relay", &retry).stdout, "retried 1 event\n");
    // The error for a role with fewer privileges names the missing one.
    world.sql("revoke update (expired_at) on event_outbox from outbox_relay");
    let denied = run_as("outbox_relay", &["retry", "--status", "failed"]);
    assert!(denied.code == Some(77) && denied.stderr.contains("grant update (expired_at)"), "{denied:?}");
    assert_eq!(run_as("outbox_relay", &["skip", "--status", "failed"]).code, Some(0));

    // The on-call role looks at events, retries and skips them, and deletes none.
    let skipped = ["retry", "--status", "skipped"];
    for arguments in
        [&["status"][..], &["list"], &["show", "row:1"], &skipped, &["skip", "--status", "failed"]]
    {
        let output = run_as("outbox_oncall", arguments);
        assert!(output.code == Some(0) && !output.stdout.contains(" 0 events"), "{arguments:?}: {output:?}");
    }
    for sql in ["update event_outbox set payload = ''", "delete from event_outbox"] {
        assert_eq!(refused(&mut session("outbox_oncall"), sql), "42501", "{sql}");
    }

    let mut relay = session("outbox_relay");
    for sql in [
        "insert into event_outbox (event_id, event_type, payload) values ('2', 'x', '')",
        "update event_outbox set payload = ''",
        "update event_outbox set event_id = ''",
        "delete from event_outbox",
        "truncate event_outbox",
    ] {
        assert_eq!(refused(&mut relay, sql), "42501", "{sql}");
    }

    // Only the purging role can delete finished events.
    let purge = ["purge", "--older-than", "0s"];
    let output = run_as("outbox_relay", &purge);
    assert!(output.code == Some(77) && output.stderr.contains("grant select, delete"), "{output:?}");
    world.sql("drop index event_outbox_held");
    let output = run_as("outbox_relay", &["init"]);
    assert!(output.code == Some(77) && output.stderr.contains("the role that owns the table"), "{output:?}");
    assert_eq!(run(&["init"], &database_env(&url)).code, Some(0));
    assert_eq!(run_as("outbox_purger", &purge).code, Some(0));
    let left: i64 = world.client.query_one("select count(*) from event_outbox", &[]).unwrap().get(0);
    assert_eq!(left, 0);
    assert_eq!(refused(&mut session("outbox_purger"), "update event_outbox set status = 'DEAD'"), "42501");
    world.sql("grant outbox_purger to outbox_relay");
    let purging = ["--retention", "1d"];
    let told = Told::by(&purging, &servers_env(&url_of("outbox_relay"), &amqp_url));
    told.ends(0).is("grants", "ok", &["and delete from"]);

    // The consumer can record events in its inbox and purge them.
    let mut consumer = session("outbox_consumer");
    let mut first_time = || {
        let mut tx = consumer.transaction().unwrap();
        let first = outboxd::inbox::first_time(&mut tx, "billing", "1").unwrap();
        tx.commit().unwrap();
        first
    };
    assert_eq!((first_time(), first_time()), (true, false));
    assert_eq!(outboxd::inbox::purge(&mut consumer, std::time::Duration::ZERO, 10).unwrap(), 1);
    assert_eq!(refused(&mut consumer, "select from event_outbox"), "42501");
    assert_eq!(refused(&mut consumer, "insert into event_outbox default values"), "42501");
}

#[test]
fn the_roles_script_covers_secrets_cancelling_and_the_audit_for_a_table_of_any_name() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database(), Servers::shared().amqp_url());
    let (url, queue) = (world.database.url.clone(), world.queue());
    world.sql("create role anon; create role owner; create schema app authorization owner");
    world.sql("alter default privileges grant all on tables to anon");
    let output = run_script(&url, &[]);
    assert!(output.code == Some(3) && output.stderr.contains("run outboxd init first"), "{output:?}");

    assert_eq!(world.outboxd(&["init", "--table", "app.Events"]).code, Some(0));
    assert_eq!(world.outboxd(&["init", "--inbox"]).code, Some(0));
    world.sql(r#"alter table app."Events" owner to owner; drop function app."Events_cancel""#);
    assert_eq!(world.outboxd(&["init", "--table", "app.Events"]).code, Some(0));
    world.sql(
        r#"grant execute on function app."Events_cancel" to public;
        create function app.order_cancel(text) returns void language sql as 'delete from app."Events"';
        revoke execute on function app.order_cancel, app."Events_append" from public"#,
    );
    for _ in 0..2 {
        assert_eq!(run_script(&url, &["-v", r#"table=app."Events""#]).code, Some(0));
    }

    world.sql(&format!(
        r#"set role outbox_writer;
        select app."Events_cancel"(app."Events_append"('t', '{{}}'));
        select app."Events_append"('{queue}', 'token', headers => '{{"x-outboxd-secret": true}}', event_id => 'a');
        set role outbox_consumer;
        insert into event_inbox (consumer, event_id) values ('mailer', 'a');
        reset role"#
    ));
    for (role, line) in [
        ("outbox_relay", "once --min-age 0s"),
        ("outbox_relay", "audit --consumer mailer --type *"),
        ("outbox_oncall", "audit --consumer mailer --type *"),
        ("outbox_relay", "check --retention 1d"),
    ] {
        let arguments = Vec::from_iter(line.split(' ').chain(["--table", "app.Events"]));
        let output = run(&arguments, &servers_env(&world.database.url_as(role), &world.amqp_url));
        assert_eq!(output.code, Some(0), "{role} {line}: {output:?}");
    }
    let stay_closed = r#"select where not has_function_privilege('anon', 'app."Events_cancel"(text)', 'execute')
        and not has_function_privilege('outbox_writer', 'app.order_cancel(text)', 'execute')"#;
    world.client.query_one(stay_closed, &[]).unwrap();
    let left = r#"select string_agg(status || ' ' || payload, ', ' order by id) from app."Events""#;
    assert_eq!(world.client.query_one(left, &[]).unwrap().get::<_, &str>(0), "SKIPPED {}, PUBLISHED null");
    let replays = r#"select where has_table_privilege('outbox_oncall', 'app."Events_replays"', 'insert')"#;
    world.client.query_one(replays, &[]).unwrap();
}

#[test]
fn the_roles_script_works_in_a_consumers_own_database() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database(), Servers::shared().amqp_url());
    assert_eq!(world.outboxd(&["init", "--inbox"]).code, Some(0));
    grant_as_documented(&mut world);
    world.sql(
        "set role outbox_consumer; insert into event_inbox (consumer, event_id) values ('billing', 'a')",
    );
    world.sql("set role outbox_relay; select from event_inbox, event_inbox_purged");
    assert_eq!(run_script(&world.database.url, &["-v", "table=mistyped"]).code, Some(3));
}

#[test]
fn the_servers_log_names_the_person_and_the_row_of_a_retry_a_skip_and_a_purge() {
    let config = vec!["log_line_prefix = '%u '".into()];
    let server = Postgres::start(&PostgresOptions { config, ..Default::default() });
    let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
    grant_as_documented(&mut world);
    world.sql("create role alice login in role outbox_oncall, outbox_purger");
    world.sql("alter role alice set log_statement = 'all'");
    let url = world.database.url_as("alice");

    for (command, statement) in [
        ("retry", "published_at = null"),
        ("skip", "else 'SKIPPED' end"),
        ("purge", r#"delete from "event_outbox""#),
    ] {
        let id = world.insert_with("order.paid", "{}", "status", "'DEAD'").to_string();
        let mut arguments = vec![command, "--id", &id, "--status", "dead"];
        if command == "purge" {
            arguments.extend(["--older-than", "0s"]);
        }
        let is_logged_after = |more: &[&str]| {
            let output = run(&[&arguments, more].concat(), &database_env(&url));
            assert_eq!(output.code, Some(0), "{output:?}");
            let log = fs::read_to_string(server.log_path()).unwrap();
            let mut details =
                log.split(statement).skip(1).filter_map(|rest| rest.lines().find(|it| it.contains("DETAIL")));
            details.any(|line| line.starts_with("alice ") && line.contains(&format!("$1 = '{{{id}}}'")))
        };
        assert!(!is_logged_after(&["--dry-run"]), "{command}");
        assert!(is_logged_after(&[]), "{command}");
    }
}

#[test]
fn the_role_without_payloads_runs_the_commands_that_the_manual_names_for_it() {
    let section = manual::section(PAGE, "Keep payloads from the people on call");
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
    grant_as_documented(&mut world);
    world.sql(manual::block(section, "sql"));
    let queue = world.queue();
    world.insert_with(&queue, "{}", "status, published_at", "'PUBLISHED', now()");
    let head = world.insert_with(&queue, "{}", "status, ordering_key", "'DEAD', 'order-7'");
    world.insert_with(&queue, "{}", "status, ordering_key", "'DEAD', 'order-8'");
    let (url, amqp_url) = (world.database.url_as("outbox_support"), world.amqp_url.clone());
    let exits_with = |line: &str, code: i32| {
        let line = line.replace("127", &head.to_string()).replace("billing", &queue);
        let output = run(&Vec::from_iter(line.split(' ').skip(1)), &servers_env(&url, &amqp_url));
        assert_eq!(output.code, Some(code), "{line}: {output:?}");
    };

    exits_with("outboxd status", 0);
    exits_with("outboxd alerts", 75);
    exits_with("outboxd show 127", 77);
    exits_with("outboxd skip --key order-7 --head", 77);
    exits_with("outboxd replay --to billing", 77);
    exits_with("outboxd list --key order-7", 0);
    exits_with("outboxd skip --id row:127", 0);
    exits_with("outboxd retry --status dead", 0);
    assert_eq!(["SKIPPED", "FAILED"].map(|status| world.count(status)), [1, 1]);
    let mut session = Client::connect(&url, NoTls).unwrap();
    assert_eq!(refused(&mut session, "select payload from event_outbox"), "42501");
}

/// These tests run `rabbitmqctl`, which takes seconds to start.
mod slow {
    use super::*;

    #[test]
    fn the_documented_permissions_let_the_broker_user_publish_to_its_exchanges_only() {
        let rabbit = rabbit();
        for line in
            manual::blocks_under(include_str!("../../../docs/deploy.md"), "4. Create the RabbitMQ users")[0]
                .lines()
        {
            let words: Vec<&str> = line.split_whitespace().map(|word| word.trim_matches('\'')).collect();
            assert_eq!(words[0], "rabbitmqctl", "{line}");
            rabbit.ctl(&words[1..]);
        }
        rabbit.set_permissions("shop", "guest", [".*", ".*", ".*"]);
        let admin = Broker::open(&rabbit.url().replace("%2F", "shop"));
        let url = rabbit.url().replace("guest:guest@", "outboxd:secret@").replace("%2F", "shop");
        for exchange in ["orders", "billing", "secrets"] {
            admin.declare_exchange(exchange, ExchangeType::Fanout);
            admin.declare_queue(exchange, &[]);
            admin.bind(exchange, exchange, "");
        }
        let mut world = World::with_broker(&rabbit.url());
        world.amqp_url = url.clone();
        let to = |exchange: &str| format!("now() - interval '1 hour', '{exchange}'");
        for exchange in ["orders", "billing"] {
            world.insert_with("x", "{}", "created_at, exchange", &to(exchange));
        }
        world.insert("orders", "{}");
        let output = world.once(&[], 0);
        assert_eq!(output.stdout, "claimed 3: published 3\n", "{output:?}");
        world.insert_with("x", "{}", "created_at, exchange", &to("secrets"));
        let output = world.once(&[], 75);
        assert_eq!(output.stdout, "claimed 1: failed 1\n", "{output:?}");
        let arrived = ["orders", "billing", "secrets"].map(|queue| admin.queue_len(queue));
        assert_eq!(arrived, [2, 1, 0]);
        world.sql("delete from event_outbox where status = 'FAILED'");
        Told::of(&world, &[]).ends(0).is("broker", "ok", &["as outboxd"]).is("alarms", "ok", &["none"]);

        // The user cannot declare, bind or consume.
        let mut connection = amiquip::Connection::insecure_open(&url).unwrap();
        let mut is_refused = |what: &str, ask: &dyn Fn(&amiquip::Channel) -> amiquip::Result<()>| {
            let channel = connection.open_channel(None).unwrap();
            let answer = ask(&channel);
            assert!(
                matches!(answer, Err(amiquip::Error::ServerClosedChannel { code: 403, .. })),
                "{what}: {answer:?}"
            );
        };
        is_refused("declaring", &|it| {
            it.queue_declare("mine", amiquip::QueueDeclareOptions::default()).map(drop)
        });
        is_refused("binding", &|it| it.queue_bind("orders", "prices", "", amiquip::FieldTable::new()));
        is_refused("reading", &|it| it.basic_get("orders", true).map(drop));
    }
}

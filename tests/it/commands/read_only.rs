//! Sessions that are read-only by default. outboxd changes nothing through them, and commands that only read still work.

use postgres::{Client, NoTls};

use crate::harness::{Pooler, Postgres, PostgresOptions, Servers, wait_until};
use crate::world::{DEADLINE, World, init};

const RUN: [&str; 4] = ["--interval", "200ms", "--min-age", "0s"];

const READ_ONLY: &str = "?options=-c%20default_transaction_read_only%3Don";

const SOURCE: &str =
    "[[source]]\ntable = 'mails'\npending = 'true'\ndone = 'delete'\nevent_type = 'kind'\npayload = 'body'";

/// Returns a world whose URL is read-only, with a waiting, a dead and a published event, and a pending row in a source.
fn world_with_work() -> (World, String) {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    world.insert_with(&queue, "{}", "status", "'DEAD'");
    let old = "'PUBLISHED', now() - interval '2 days', now() - interval '2 days'";
    world.insert_with(&queue, "{}", "status, created_at, published_at", old);
    world.sql(&format!("create table mails as select '{queue}'::text as kind, '{{}}'::text as body"));
    world.configure(SOURCE);
    world.database.url += READ_ONLY;
    (world, queue)
}

fn contents(world: &mut World) -> String {
    let all = "select concat(array(select e from event_outbox e order by id), array(select m from mails m),
        to_regclass('event_inbox'), array(select r from event_outbox_replays r))";
    world.client.query_one(all, &[]).unwrap().get(0)
}

#[test]
fn no_command_changes_or_sends_anything_through_a_read_only_url() {
    let (mut world, queue) = world_with_work();
    let before = contents(&mut world);
    for line in [
        "once",
        "enqueue order.paid",
        "skip --all",
        "retry --all",
        "purge --older-than 1d",
        "init --inbox",
        &format!("replay --to {queue} --since 3d"),
    ] {
        let output = world.outboxd(&Vec::from_iter(line.split(' ')));
        assert!(output.code == Some(69) && output.stderr.contains("read-only"), "{line}: {output:?}");
        assert_eq!(contents(&mut world), before, "{line}");
    }
    assert!(world.arrivals(&queue).is_empty());
}

#[test]
fn commands_that_only_read_and_dry_runs_work_through_a_read_only_url() {
    let (mut world, queue) = world_with_work();
    world.sql(
        "create function note() returns trigger language plpgsql as $$ begin delete from mails; return null; end $$;
        create trigger note after update or delete on event_outbox execute function note()",
    );
    let before = contents(&mut world);
    let writable = world.database.url.replace(READ_ONLY, "");
    for line in [
        "list",
        "show 1",
        "status",
        "alerts",
        "adopt mails",
        "once --dry-run",
        "skip --all --dry-run",
        "retry --all --dry-run",
        "purge --older-than 1d --dry-run",
        &format!("replay --to {queue} --since 3d --dry-run"),
    ] {
        let arguments = Vec::from_iter(line.split(' '));
        let output = world.outboxd(&arguments);
        let usual = world.outboxd(&[&arguments[..], &["--database-url", &writable]].concat());
        assert!(!format!("{output:?}").contains("read-only"), "{line}: {output:?}");
        assert!(output.code == usual.code && matches!(output.code, Some(0 | 75)), "{line}: {output:?}");
    }
    assert_eq!(contents(&mut world), before);
}

#[test]
fn check_fails_and_names_the_place_that_makes_the_session_read_only() {
    let mut world = World::new();
    let (name, role) = (world.database.name.clone(), world.create_role("select, update"));
    let refusal = |world: &World| {
        let output = world.outboxd(&["check"]);
        assert!(output.code == Some(69) && output.stdout.contains("read-only by default"), "{output:?}");
        output.stdout
    };

    world.database.url = format!("{}{READ_ONLY}", role.url);
    assert!(refusal(&world).contains("the URL's options"));

    world.database.url = role.url;
    world.sql(&format!("alter database {name} set default_transaction_read_only = on"));
    assert!(refusal(&world).contains("the whole database or server"));
    world.sql(&format!("alter role {} set default_transaction_read_only = on", role.name));
    let told = refusal(&world);
    assert!(told.contains("the role has"), "{told}");

    let mend = told[told.find("begin read write").unwrap()..].lines().next().unwrap();
    world.sql("set default_transaction_read_only = on");
    world.sql(mend);
    assert_eq!(world.outboxd(&["check"]).code, Some(0));
}

#[test]
fn an_idle_relay_reports_a_read_only_database_and_resumes_once_it_takes_writes() {
    let mut world = World::new();
    let (queue, name) = (world.queue(), world.database.name.clone());
    world.sql(&format!("alter database {name} set default_transaction_read_only = on"));
    let mut relay = world.start(&RUN);
    relay.wait_for_line("read-only by default", DEADLINE);

    world.sql(&format!("alter database {name} reset default_transaction_read_only"));
    relay.wait_for_line("the database is usable again", DEADLINE);
    world.insert(&queue, "{}");
    world.wait_for_published_by(&relay, 1);
}

/// These tests start servers of their own.
mod slow {
    use super::*;

    fn world_on(server: &Postgres) -> World {
        World::on(server.database_from("outbox", init), Servers::shared().amqp_url())
    }

    /// A reload also changes the sessions that are already open.
    #[test]
    fn a_working_relay_sends_nothing_while_its_server_is_read_only_and_then_resumes() {
        let server = Postgres::start(&PostgresOptions::default());
        let mut world = world_on(&server);
        let queue = world.queue();
        let mut relay = world.start(&RUN);
        world.insert(&queue, "{}");
        world.wait_for_published_by(&relay, 1);

        world.sql("set default_transaction_read_only = off");
        world.sql("alter system set default_transaction_read_only = on");
        world.sql("select pg_reload_conf()");
        wait_until("the server has reloaded", DEADLINE, || {
            let row = world.database.connect().query_one("show transaction_read_only", &[]).unwrap();
            (row.get::<_, &str>(0) == "on").then_some(())
        });
        let id = world.insert(&queue, "{}");
        relay.wait_for_line("read-only", DEADLINE);
        assert_eq!(world.row(id).status, "WAITING");

        world.sql("alter system reset default_transaction_read_only");
        world.sql("select pg_reload_conf()");
        world.wait_for_published_by(&relay, 2);
        assert_eq!(world.arrivals(&queue).len(), 2);
    }

    #[test]
    fn a_pooled_session_that_another_client_left_read_only_stops_the_relay_until_it_is_reset() {
        let server = Postgres::start(&PostgresOptions::default());
        let mut world = world_on(&server);
        let queue = world.queue();
        let pooler = Pooler::to(server.port(), &["pool_mode = transaction", "default_pool_size = 1"]);
        world.database.url = pooler.url(&world.database.name);
        let mut other = Client::connect(&world.database.url, NoTls).unwrap();
        other.batch_execute("set session characteristics as transaction read only").unwrap();

        let id = world.insert(&queue, "{}");
        let mut relay = world.start(&RUN);
        relay.wait_for_line("read-only", DEADLINE);
        let told = world.outboxd(&["check"]).stdout;
        assert!(told.contains("another client of the pooler"), "{told}");
        assert_eq!(world.row(id).status, "WAITING");

        other.batch_execute("reset default_transaction_read_only").unwrap();
        world.wait_for_published_by(&relay, 1);
        assert_eq!(world.arrivals(&queue).len(), 1);
    }
}

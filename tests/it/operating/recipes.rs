//! Runs the manual's recipes for a dry run, a bulk append, a retry of expired events, a restore into staging and a removal,
//! as they are printed.

use std::{fs, thread};

use serde_json::Value;

use crate::check::grants::grant_as_documented;
use crate::harness::{Postgres, Servers, manual, wait_until};
use crate::world::{DEADLINE, World, init, run_in_shell, temp_path};

const EVENTS: &str = include_str!("../../../docs/events.md");
const APPEND: &str = include_str!("../../../docs/append.md");
const INCIDENT: &str = include_str!("../../../docs/incident.md");
const RESTORE: &str = include_str!("../../../docs/restore.md");
const UPGRADE: &str = include_str!("../../../docs/upgrade.md");

/// Returns the first code in the sentences of `text` that contains `part`.
fn code(text: &'static str, part: &str) -> &'static str {
    text.split("```")
        .step_by(2)
        .flat_map(|text| text.split('`').skip(1).step_by(2))
        .find(|it| it.contains(part))
        .expect(part)
}

fn bulk_append() -> &'static str {
    manual::blocks_under(APPEND, "Append many events at once")[0]
}

fn removal() -> &'static str {
    manual::section(UPGRADE, "Remove outboxd")
}

/// Runs a command line that must succeed, and returns its output. The command gets no broker.
fn shell(command: &str, variables: &[(&str, &str)]) -> String {
    let output = run_in_shell(command, variables);
    assert_eq!(output.code, Some(0), "{output:?}");
    output.stdout
}

fn json_of(world: &World, command: &str) -> Value {
    serde_json::from_str(&shell(command, &[("DATABASE_URL", &world.database.url)])).unwrap()
}

fn texts(world: &mut World, query: &str) -> Vec<String> {
    world.client.query(query, &[]).unwrap().iter().map(|row| row.get(0)).collect()
}

fn bodies(world: &World, queue: &str) -> Vec<String> {
    world.broker.drain_ready(queue).iter().map(|it| it.text().to_owned()).collect()
}

/// Runs `test` on a plain outbox and on the manual's partitioned one. Both have the manual's roles and source, and the
/// trigger of `--notify`. Each gets its own server, because the roles have fixed names.
pub(super) fn with_each_layout(test: impl Fn(&mut World)) {
    let partitions = include_str!("../../../docs/partitions.md");
    for layout in ["", manual::block(partitions, "sql")] {
        let server = Postgres::start(&Default::default());
        let mut world = World::on(server.database(), Servers::shared().amqp_url());
        world.sql(layout);
        assert_eq!(world.outboxd(&["init", "--notify"]).code, Some(0));
        grant_as_documented(&mut world);
        world.sql("create table outbox_messages (id int, type text, content text, processed_at timestamptz)");
        world.configure(manual::block(include_str!("../../../docs/sources.md"), "toml"));
        test(&mut world);
    }
}

/// Writes one event of each status, with `key` as its ordering key and its payload.
fn insert_each_status(world: &mut World, queue: &str, key: &str) {
    for status in ["PUBLISHED", "EXPIRED", "SKIPPED", "WAITING", "FAILED", "DEAD"] {
        let published_at = if status == "PUBLISHED" { "now()" } else { "null" };
        let values = format!("'{key}', '{status}', {published_at}");
        world.insert_with(queue, key, "ordering_key, status, published_at", &values);
    }
}

#[test]
fn the_dry_run_shows_the_routes_without_a_broker_url() {
    let mut world = World::new();
    world.configure("[[route]]\nevent_type = 'order.*'\nexchange = 'orders'");
    world.sql("select outbox_append('order.paid', '{}')");
    let shown = json_of(&world, &code(EVENTS, "outboxd once").replace("outboxd.toml", world.config_path()));
    assert_eq!(shown["events"][0]["exchange"], "orders", "{shown}");
    // A URL that is given must still be valid.
    world.once(&["--dry-run", "--amqp-url", "nonsense"], 78);
}

#[test]
fn the_settings_for_the_longest_retries_allow_a_thousand_attempts_up_to_an_hour_apart() {
    let mut world = World::new();
    world.configure(manual::block(include_str!("../../../docs/reference.md"), "toml"));
    let [last, last_but_one] = [999, 998].map(|failures| {
        world.insert_with("nobody.listens", "{}", "status, fail_count", &format!("'FAILED', {failures}"))
    });
    world.once(&[], 75);
    let states = "select concat_ws(' ', id, status, fail_count) from event_outbox order by id";
    assert_eq!(
        texts(&mut world, states),
        [format!("{last} DEAD 1000"), format!("{last_but_one} FAILED 999")]
    );
    let paused = "select status from event_outbox
        where available_at - last_retried_at between '29 minutes' and '61 minutes'";
    assert_eq!(texts(&mut world, paused), ["FAILED"]);
    world.once(&["--max-failures", "1001"], 78);
}

#[test]
fn a_purge_deletes_at_most_a_thousand_rows_in_each_transaction() {
    let mut world = World::new();
    world.insert_many("old", 2500);
    world.sql(
        "update event_outbox set status = 'PUBLISHED', published_at = '2020-01-01';
         create table deletions (transaction bigint default txid_current());
         create function note() returns trigger language plpgsql
             as 'begin insert into deletions default values; return old; end';
         create trigger note before delete on event_outbox for each row execute function note()",
    );
    assert_eq!(json_of(&world, "outboxd purge --older-than 30d --json")["changed"], 2500);
    let sizes = "select count(*)::text from deletions group by transaction order by transaction";
    assert_eq!(texts(&mut world, sizes), ["1000", "1000", "500"]);
}

#[test]
fn appending_many_events_beside_a_payment_ends_with_the_orders_new_state() {
    let mut world = World::new();
    world.sql("create table orders as select 7 as id, 'open' as status");
    let mut payment = world.database.connect();
    let pay = "begin; update orders set status = 'paid';
        select outbox_append('order.paid', to_jsonb(orders)::text, 'order-7') from orders";
    payment.batch_execute(pay).unwrap();

    let mut job = world.database.connect();
    job.batch_execute("begin").unwrap();
    let appending = thread::spawn(move || {
        job.batch_execute(bulk_append()).unwrap();
        job
    });
    let waiting =
        "select query from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'";
    wait_until("the job has read the order, or waits for it", DEADLINE, || {
        (appending.is_finished() || !texts(&mut world, waiting).is_empty()).then_some(())
    });
    payment.batch_execute("commit").unwrap();
    appending.join().unwrap().batch_execute("commit").unwrap();

    let states =
        "select payload::jsonb ->> 'status' from event_outbox where ordering_key = 'order-7' order by id";
    assert_eq!(texts(&mut world, states), ["paid", "paid"]);
}

/// The runbook's command once sent every expired event that the retention still kept.
#[test]
fn the_printed_retry_of_expired_events_sends_the_outages_event_and_none_from_three_weeks_ago() {
    let mut world = World::new();
    let queue = world.queue();
    // Both events were written long ago, because only the time of the expiry may count.
    let columns = "status, created_at, expired_at, available_at";
    for age in ["21 days", "30 minutes"] {
        let expiry = format!("now() - interval '{age}'");
        world.insert_with(&queue, age, columns, &format!("'EXPIRED', '2020-01-01', {expiry}, {expiry}"));
    }

    shell(code(INCIDENT, "retry --status expired"), &[("DATABASE_URL", &world.database.url)]);
    world.once(&[], 0);
    assert_eq!(bodies(&world, &queue), ["30 minutes"]);
}

#[test]
fn the_staging_command_skips_stagings_events_beside_productions_configuration_file() {
    let (mut production, mut staging) = (World::new(), World::new());
    production.insert("order.paid", "{}");
    staging.insert("order.paid", "{}");
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("outboxd.toml"), format!("database_url = '{}'", production.database.url))
        .unwrap();
    fs::write(folder.path().join("staging_url"), &staging.database.url).unwrap();

    // The harness sets this variable, with which outboxd would not mind the file.
    let line = format!(r#"unset OUTBOXD_CONFIG; cd "$FOLDER" && {}"#, code(RESTORE, "skip --all"));
    shell(&line, &[("FOLDER", folder.path().to_str().unwrap())]);
    assert_eq!([staging.count("SKIPPED"), production.count("WAITING")], [1, 1]);
}

#[test]
fn the_staging_command_leaves_production_alone_if_its_file_is_missing_or_empty() {
    let mut production = World::new();
    production.insert("order.paid", "{}");
    let url = production.database.url.clone();
    let file = temp_path();
    fs::write(&file, &url).unwrap();
    production.configure(&format!("database_url = '{url}'"));
    let config = production.config_path().to_owned();
    for variable in [
        ("DATABASE_URL", url.as_str()),
        ("DATABASE_URL_FILE", file.to_str().unwrap()),
        ("OUTBOXD_CONFIG", &config),
    ] {
        for staging in ["staging_url", "/dev/null"] {
            let output =
                run_in_shell(&code(RESTORE, "skip --all").replace("staging_url", staging), &[variable]);
            assert_eq!(production.count("WAITING"), 1, "{variable:?}: {output:?}");
            assert_ne!(output.code, Some(0), "{output:?}");
        }
    }
}

/// A relay that still runs after the last look at `status` marks further rows as done, and their events are dropped
/// with the table. The test takes the steps in the order in which the page names them.
#[test]
fn removing_outboxd_beside_a_writer_leaves_each_row_of_a_source_pending_or_published() {
    let answer = removal();
    let mut steps = Vec::from_iter(
        ["Stop the relays", "`[[source]]`", "`outboxd status`", "```sql"]
            .into_iter()
            .filter(|it| answer.contains(it)),
    );
    steps.sort_by_key(|step| answer.find(step));

    let mut world = World::new();
    let queue = world.queue();
    world.sql("create table outbox_messages (id serial, type text, content text, processed_at timestamptz)");
    // An event waits in the outbox for a second, so that the next step finds it there.
    let settings = "min_age = '1s'\n";
    world
        .configure(&format!("{settings}{}", manual::block(include_str!("../../../docs/sources.md"), "toml")));
    let mut relay = Some(world.start(&["--interval", "50ms"]));
    for (number, step) in steps.into_iter().enumerate() {
        world.sql(&format!("insert into outbox_messages (type, content) values ('{queue}', '{number}')"));
        if relay.is_some() {
            let pending = "select content from outbox_messages where processed_at is null";
            wait_until("the row is moved", DEADLINE, || texts(&mut world, pending).is_empty().then_some(()));
        }
        match step {
            "Stop the relays" => {
                let mut relay = relay.take().unwrap();
                relay.signal("TERM");
                relay.wait(DEADLINE);
            }
            "`[[source]]`" => world.configure(settings),
            "`outboxd status`" => wait_until("status shows no unsent event", DEADLINE, || {
                if answer.contains("`outboxd once`") {
                    world.outboxd(&["once", "--config", world.config_path()]);
                }
                let status: Value =
                    serde_json::from_str(&world.outboxd(&["status", "--json"]).stdout).unwrap();
                ["WAITING", "FAILED", "DEAD"].iter().all(|it| status["counts"][it] == 0).then_some(())
            }),
            _ => world.sql(manual::block(answer, "sql")),
        }
    }
    let done =
        texts(&mut world, "select content from outbox_messages where processed_at is not null order by id");
    assert!(!done.is_empty());
    assert_eq!(bodies(&world, &queue), done);
}

/// These tests start two servers each.
mod slow {
    use super::*;

    #[test]
    fn shrinking_the_table_frees_disk_space_and_keeps_the_unsent_events() {
        let page = include_str!("../../../docs/retention.md");
        let vacuum = page.split('`').find(|code| code.starts_with("vacuum full ")).unwrap();
        let size =
            "select sum(pg_table_size(oid))::bigint from pg_class where relname like 'event\\_outbox%'";
        with_each_layout(|world| {
            let queue = world.queue();
            world.insert_many(&queue, 10_000);
            world.sql("update event_outbox set status = 'PUBLISHED', published_at = '2020-01-01'");
            insert_each_status(world, &queue, "unsent");
            assert_eq!(json_of(world, "outboxd purge --older-than 30d --json")["changed"], 10_000);

            let before: i64 = world.client.query_one(size, &[]).unwrap().get(0);
            // The snapshot of an automatic ANALYZE can keep the deleted rows for a moment.
            wait_until("the table has shrunk", DEADLINE, || {
                world.sql(vacuum);
                let after: i64 = world.client.query_one(size, &[]).unwrap().get(0);
                (after < before / 4).then_some(())
            });
            assert_eq!(["WAITING", "FAILED", "DEAD"].map(|status| world.count(status)), [1; 3]);
        });
    }

    /// PostgreSQL computes only the rows that the client fetches, and some clients fetch only the first.
    #[test]
    fn the_writer_appends_many_events_in_the_order_of_a_query_even_if_it_fetches_one_row() {
        with_each_layout(|world| {
            world.sql("create table orders as select generate_series(1000, 1, -1) as id, 'open' as status");
            world.sql("grant select, update on orders to outbox_writer");
            let mut transaction = world.client.transaction().unwrap();
            transaction.batch_execute("set local role outbox_writer").unwrap();
            let portal = transaction.bind(bulk_append(), &[]).unwrap();
            transaction.query_portal(&portal, 1).unwrap();
            drop(portal);
            transaction.commit().unwrap();
            assert_eq!(world.count("WAITING"), 1000);
            let expected =
                Vec::from_iter((1..=1000).map(|id| format!(r#"{{"order": {id}, "status": "open"}}"#)));
            assert_eq!(texts(world, "select payload from event_outbox order by id"), expected);
        });
    }

    #[test]
    fn staging_publishes_its_own_events_and_none_from_production() {
        with_each_layout(|world| {
            let queue = world.queue();
            insert_each_status(world, &queue, "customer-3");
            world.insert_with(&queue, "delayed", "available_at", "now() + interval '1 hour'");
            world.sql(&format!("insert into outbox_messages values (1, '{queue}', 'pending')"));

            let file = temp_path();
            fs::write(&file, world.database.url_as("outbox_oncall")).unwrap();
            let skip = code(RESTORE, "skip --all").replace("staging_url", file.to_str().unwrap());
            shell(&skip, &[("DATABASE_URL", "postgres://production@127.0.0.1:1/app")]);
            world.sql(code(RESTORE, "update outbox_messages"));
            assert_eq!(["WAITING", "FAILED", "DEAD"].map(|it| world.count(it)), [0; 3]);
            world.insert_with(&queue, "staging", "ordering_key", "'customer-3'");
            world.once(&[], 0);
            assert_eq!(bodies(world, &queue), ["staging"]);
        });
    }

    /// `drop owned` alone also drops the tables of a role, and an application may own its tables under any of them.
    #[test]
    fn removing_outboxd_leaves_only_the_table_of_the_application() {
        with_each_layout(|world| {
            world.sql("alter table event_outbox alter payload type bytea using convert_to(payload, 'UTF8')");
            init(&world.database.url);
            assert_eq!(world.outboxd(&["init", "--inbox"]).code, Some(0));
            world.sql("alter table outbox_messages owner to outbox_writer");

            world.sql(manual::block(removal(), "sql"));
            // A consumer may share the database, and still need its inbox.
            world.sql("select from event_inbox, event_inbox_purged");
            world.sql(manual::blocks_under(include_str!("../../../docs/upgrade.md"), "Remove outboxd")[1]);
            for role in texts(world, "select rolname::text from pg_roles where rolname like 'outbox\\_%'") {
                world.sql(&code(removal(), "drop owned").replace("outbox_relay", &role));
            }
            let left = "select relname::text from pg_class where relnamespace = 'public'::regnamespace
                union select proname::text from pg_proc where pronamespace = 'public'::regnamespace";
            assert_eq!(texts(world, left), ["outbox_messages"]);
        });
    }
}

//! `outboxd adopt`, and the recipes of `docs/migrating.md`.

mod choices;
mod cut_over;
mod debezium;
mod rows;

use std::sync::atomic::{AtomicBool, Ordering};

use super::says;
use crate::harness::{Output, Servers, unique};
use crate::world::{World, outboxd_on};

/// Returns a queue and a database without an outbox, after running `sql` with `QUEUE` replaced by the queue's name.
fn application(sql: &str) -> (World, String) {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    let queue = world.queue();
    world.sql(&sql.replace("QUEUE", &queue));
    (world, queue)
}

/// Stops a writer also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `adopt` as a read-only role.
fn adopt(world: &World, table: &str) -> Output {
    let url = format!("{}?options=-crole%3Dpg_read_all_data", world.database.url);
    outboxd_on(&url, &["adopt", table])
}

/// Returns `file` without its line for an open key.
fn deleting(file: &str, key: &str) -> String {
    let open = format!("{key} = \"\" ");
    assert!(file.lines().any(|line| line.starts_with(&open)), "{key} is not open in {file}");
    file.split_inclusive('\n').filter(|line| !line.starts_with(&open)).collect()
}

/// Returns `file` with open keys filled in. Each of `starts` chooses the first candidate whose line begins that way.
fn choosing(file: &str, starts: &[&str]) -> String {
    starts.iter().fold(file.into(), |file, start| {
        assert!(file.contains(&format!("\n# {start}")), "{start} is not offered in {file}");
        let (key, _) = start.split_once(" = ").unwrap();
        deleting(&file, key).replacen(&format!("\n# {start}"), &format!("\n{start}"), 1)
    })
}

/// Returns `file` with the choice that all events keep their order.
fn in_order(file: &str) -> String {
    choosing(file, &["ordering_key = \"'all'\""])
}

/// Returns `file` with the choice of no order, for a table in which no column shows one.
fn unordered(file: &str) -> String {
    deleting(&deleting(file, "ordering_key"), "order_by")
}

/// Runs `init` and `once` with `configuration`, and returns the payloads that arrive.
fn relayed(world: &World, queue: &str, configuration: &str) -> Vec<String> {
    world.configure(configuration);
    for command in ["init", "once"] {
        let output = world.outboxd(&[command, "--config", world.config_path()]);
        assert_eq!(output.code, Some(0), "{configuration}{output:?}");
    }
    world.broker.drain_ready(queue).iter().map(|it| it.text().to_owned()).collect()
}

fn assert_check_passes(world: &World) {
    let output = world.outboxd(&["check", "--config", world.config_path()]);
    assert_eq!(output.code, Some(0), "{output:?}");
}

#[test]
fn the_configuration_from_adopt_sends_only_the_pending_rows() {
    let (world, queue) = application(
        r#"create domain moment as timestamp;
        create table "it's ""Odd""" ("Id" uuid default gen_random_uuid(), "Type" text default 'QUEUE', "Content" json,
            "OccurredOnUtc" timestamp default '2020-01-01', "ProcessedOnUtc" moment, "Error" text,
            primary key ("OccurredOnUtc", "Id")) partition by range ("OccurredOnUtc");
        create table rest partition of "it's ""Odd""" default;
        insert into rest ("Content", "ProcessedOnUtc") values ('1', now()), ('2', null)"#,
    );
    let output = adopt(&world, r#""it's ""Odd""""#);
    for line in ["min_age = \"0s\"", "event_id = '\"Id\"'"] {
        assert!(output.stdout.contains(line), "{output:?}");
    }
    for words in [": 1 row would be sent", "not used: \"Error\"\n", "outboxd init --config"] {
        assert!(output.stderr.contains(words), "{output:?}");
    }
    assert_eq!(relayed(&world, &queue, &in_order(&output.stdout)), ["2"]);
    assert_check_passes(&world);
    world.once(&[], 0);
    assert_eq!(world.broker.queue_len(&queue), 0);
}

/// With `accept` in the route for all types, a lost binding would turn every event PUBLISHED, and raise no alert.
#[test]
fn the_routes_from_adopt_drop_only_the_type_that_nobody_wants() {
    let (mut world, queue) = application("create table orders (type text, payload text, sent bool)");
    let proposal = adopt(&world, "orders").stdout;
    says(&proposal, &["a missing binding loses that type's events"]);

    // The user enables every line of the routes, and names the poller's exchange in each route.
    let exchange = unique("exchange");
    let routes = &proposal[proposal.find("# [[route]]").unwrap()..];
    let enabled = routes.lines().map(|line| match line.strip_prefix("# ") {
        Some(entry) if entry.starts_with("exchange = ") => format!("exchange = '{exchange}'\n"),
        Some(entry) if entry == "[[route]]" || entry.contains(" = ") => format!("{entry}\n"),
        _ => String::new(),
    });
    world.configure(&String::from_iter(enabled));
    assert_eq!(world.outboxd(&["init"]).code, Some(0));

    let unwanted = world.insert("price.changed", "{}");
    let wanted = world.insert("order.paid", "{}");
    world.once(&[], 75);
    assert_eq!(world.row(unwanted).status, "PUBLISHED");
    assert_eq!(world.row(wanted).status, "FAILED");

    world.broker.bind(&queue, &exchange, "order.*");
    world.end_backoff();
    world.once(&[], 0);
    assert_eq!(world.arrivals(&queue), [world.row(wanted).event_id]);
}

#[test]
fn an_event_keeps_the_applications_id_if_the_offered_id_column_is_chosen() {
    let (mut world, queue) = application(
        "create table outbox (event_id varchar(26), type text, payload text, sent bool);
        insert into outbox values ('own id', 'QUEUE', 'x', false)",
    );
    let file = adopt(&world, "outbox").stdout;
    says(&file, &["no two events may ever have the same value", "\n# event_id = \"event_id\""]);
    assert_eq!(relayed(&world, &queue, &choosing(&unordered(&file), &["event_id = "])), ["x"]);
    let event = world.client.query_one("select event_id from event_outbox", &[]).unwrap();
    assert_eq!(event.get::<_, &str>(0), "own id");
}

#[test]
fn adopt_puts_the_tenant_name_into_the_ordering_key_and_the_headers() {
    let (mut world, queue) = application(
        r#"create schema tenant_0; create schema tenant_a; create schema tenant_b;
        create table tenant_a.outbox (type text, payload text, aggregate_id int, headers json, sent bool,
            id serial);
        create table tenant_b.outbox (like tenant_a.outbox including defaults);
        insert into tenant_a.outbox values ('QUEUE', 'x', 7, null);
        insert into tenant_b.outbox values ('QUEUE', 'x', 7, '{"h": 1}')"#,
    );
    let output = adopt(&world, "tenant_*.outbox");
    assert!(output.stderr.contains("2 rows would be sent from 2 tables"), "{output:?}");
    let file = choosing(&output.stdout, &["ordering_key = \"{schema} || '/' || aggregate_id"]);
    assert_eq!(relayed(&world, &queue, &file), ["x", "x"]);
    let rows =
        world.client.query("select concat(ordering_key, headers) from event_outbox order by 1", &[]).unwrap();
    let expected = [r#"tenant_a/7{"tenant": "tenant_a"}"#, r#"tenant_b/7{"h": 1, "tenant": "tenant_b"}"#];
    assert_eq!(Vec::from_iter(rows.iter().map(|it| it.get::<_, &str>(0))), expected);
}

#[test]
fn adopt_suggests_a_similar_table_if_the_given_name_matches_no_table() {
    let (world, _) = application(
        r#"create table "Outbox" (sent bool); alter table "Outbox" enable row level security;
        create view seen as table "Outbox""#,
    );
    for name in ["outbox", "seen", "none_*.Outbox"] {
        let output = adopt(&world, name);
        assert_eq!((output.code, &*output.stdout), (Some(78), ""));
        assert!(output.stderr.contains("did you mean public.Outbox?"), "{output:?}");
    }
    let output = adopt(&world, "Outbox");
    assert!(
        output.stderr.contains("not known how many") && output.stderr.contains("row-level"),
        "{output:?}"
    );
}

#[test]
fn adopt_warns_of_abandoned_rows_scheduled_rows_and_equal_timestamps() {
    let (world, _) = application(
        "create table outbox (type text, payload text, aggregate_id text, created_at timestamptz,
            scheduled_at timestamptz, sent_at timestamptz, permanently_failed bool)",
    );
    says(
        &adopt(&world, "outbox").stderr,
        &["fill in pending", "waits until the time in scheduled_at", "the same time"],
    );
}

#[test]
fn adopt_suggests_header_columns_and_a_dry_run_to_check_the_message() {
    let (world, _) = application(
        r#"create table outbox (type text, payload text, "org
id" int, meta json, retries int, urgent bool, sent bool, note text);
        insert into outbox values ('a', 'x', 1, '{}', 0, true, true)"#,
    );
    let output = adopt(&world, "outbox");
    let command = "outboxd once --dry-run --payload --config outboxd.toml\n";
    let comment = ["wrap the payload or add headers?", "could be headers: \"org", "id\", meta\n"];
    says(&output.stdout, &comment);
    says(&output.stdout, &[&format!("{command}payload = ")]);
    says(&output.stderr, &[command]);
    assert!(!output.stdout.contains("\nid"), "{output:?}");
}

#[test]
fn adopt_offers_a_retention_setting_if_the_source_keeps_its_sent_rows() {
    let (mut world, queue) = application(
        "create table emptied (type text, payload text);
        create table outbox as select 'QUEUE' as type, 'x' as payload, false as sent",
    );
    assert!(!adopt(&world, "emptied").stdout.contains("retention"));
    let file = unordered(&adopt(&world, "outbox").stdout);
    says(&file, &["audit and replay then do not work"]);
    assert_eq!(relayed(&world, &queue, &file.replace("# retention = ", "retention = ")), ["x"]);
    world.once(&[], 0);
    assert!(world.client.query("table event_outbox", &[]).unwrap().is_empty());
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn the_configuration_from_adopt_works_with_each_pending_and_done_recipe_in_the_manual() {
        let (mut world, queue) = application(
            "create table outbox (payload text, status text, state int, published bool, sent_at timestamptz,
                type text default 'QUEUE', attempts int default 0, send_at timestamptz default now());
            insert into outbox values ('', 'NEW', 0), ('', 'NEW', 0), ('', 'SENT', 2)",
        );
        let output = adopt(&world, "outbox");
        assert!(
            output
                .stderr
                .contains(" 2 with (status, state, published, sent_at is null) = (NEW, 0, null, true)"),
            "{output:?}"
        );
        world.configure(&output.stdout);
        assert!(world.once(&[], 78).stderr.contains("pending of source 1"));

        let file = deleting(&deleting(&unordered(&output.stdout), "pending"), "done");
        let (_, recipes) = include_str!("../../../../docs/migrating.md").split_once("| `done` |\n").unwrap();
        for recipe in recipes.lines().skip(1).take_while(|it| !it.is_empty()) {
            let cells = Vec::from_iter(recipe.split('`'));
            world.sql("truncate outbox; insert into outbox values ('new', 'NEW', 0)");
            let filled = format!("{file}pending = {:?}\ndone = {:?}", cells[1], cells[3]);
            assert_eq!(relayed(&world, &queue, &filled), ["new"], "{recipe}");
            assert_check_passes(&world);
        }
    }

    #[test]
    fn init_and_check_suggest_adopt_for_an_applications_own_event_outbox_table() {
        let (world, queue) = application(
        "create table event_outbox (id serial primary key, topic text, body bytea, sent bool not null default false);
        insert into event_outbox (topic, body) values ('QUEUE', 'x')",
    );
        assert!(world.outboxd(&["init"]).stderr.contains("outboxd adopt event_outbox"));
        assert!(world.outboxd(&["check"]).stdout.contains("outboxd adopt event_outbox"));
        assert_eq!(relayed(&world, &queue, &in_order(&adopt(&world, "event_outbox").stdout)), ["x"]);
    }

    #[test]
    fn a_reminder_stays_in_its_table_until_it_is_due_so_that_the_application_can_cancel_or_postpone_it() {
        for (kind, is_zoneless) in [("timestamptz", false), ("timestamp", true)] {
            let (mut world, queue) = application(&format!(
                "set time zone 'UTC';
                create table outbox (id serial primary key, type text default 'QUEUE', payload text, send_at {kind},
                    sent_at timestamptz, created_at timestamptz default now() - interval '7 days');
                insert into outbox (payload, send_at, sent_at) values ('old', null, now());
                insert into outbox (payload, send_at) select payload, now() + interval '1 day'
                    from unnest(array['kept', 'cancelled', 'postponed']) as payload;
                insert into outbox (payload, created_at) values ('at once', now())"
            ));
            let mut file = format!("max_age = '1h'\n{}", in_order(&adopt(&world, "outbox").stdout));
            if is_zoneless {
                file = choosing(&file, &["time_zone = "]);
            }
            assert_eq!(relayed(&world, &queue, &file), ["at once"]);

            let check = |world: &World| world.outboxd(&["check", "--config", world.config_path()]).stdout;
            let proposed = check(&world);
            let index = proposed.lines().find_map(|line| line.trim().strip_prefix("-> create index"));
            assert!(index.is_some_and(|it| it.contains("(send_at) where sent_at is null")), "{proposed}");
            world.sql(&format!("create index{}", index.unwrap()));
            let checked = check(&world);
            assert!(!checked.contains("create index"), "{checked}");

            world.sql(
                "delete from outbox where payload = 'cancelled';
                update outbox set send_at = now() where payload = 'kept';
                update outbox set send_at = now() + interval '2 days' where payload = 'postponed'",
            );
            assert_eq!(relayed(&world, &queue, &file), ["kept"]);
        }
    }
}

//! The keys that `adopt` leaves to the user. The relay refuses the file until the user has chosen each of them.

use super::{adopt, application, choosing, deleting, in_order, relayed, says};
use crate::harness::{AmqpValue, Proc};
use crate::world::{DEADLINE, OUTBOXD, World, database_env};

const COLUMNS: &str = "id serial, type text default 'QUEUE', payload text default 'x', sent bool";

/// Asserts that the relay refuses the file because of this key.
fn assert_refused(world: &World, file: &str, key: &str) {
    assert_refused_by("once", world, file, key);
}

fn assert_refused_by(command: &str, world: &World, file: &str, key: &str) {
    world.configure(file);
    let output = world.outboxd(&[command, "--config", world.config_path()]);
    assert_eq!(output.code, Some(78), "{command}: {file}{output:?}");
    says(&(output.stdout + &output.stderr), &[key]);
}

#[test]
fn the_pollers_order_is_given_up_only_by_the_users_choice() {
    let (mut world, queue) = application(&format!(
        "create table outbox ({COLUMNS}, aggregate_id int);
        insert into outbox (payload, aggregate_id) select n, n / 3 from generate_series(1, 50) as n"
    ));
    let file = adopt(&world, "outbox").stdout;
    for command in ["once", "check", "alerts"] {
        assert_refused_by(command, &world, &file, "ordering_key of source 1");
    }

    let in_sequence = Vec::from_iter((1..=50).map(|it| it.to_string()));
    assert_eq!(relayed(&world, &queue, &in_order(&file)), in_sequence);
    for weaker in [choosing(&file, &["ordering_key = \"aggregate_id"]), deleting(&file, "ordering_key")] {
        world.sql("update outbox set sent = false");
        assert_eq!(relayed(&world, &queue, &weaker).len(), 50);
    }
}

#[test]
fn the_relay_refuses_the_file_while_any_optional_key_is_open() {
    for (columns, values, key) in [
        ("exchange text", "null", "exchange"),
        ("exchange text, queue text", "'', 'QUEUE'", "routing_key"),
        ("headers text", "'a=1'", "headers"),
        ("message_id text", "'a'", "event_id"),
        // A guessed deadline would expire this row.
        ("expires_at timestamptz", "now() - interval '1 day'", "expired_at"),
    ] {
        let (world, queue) = application(&format!(
            "create table outbox ({columns}, {COLUMNS}); insert into outbox values ({values})"
        ));
        let file = in_order(&adopt(&world, "outbox").stdout);
        assert_refused(&world, &file, &format!("{key} of source 1"));
        assert_eq!(relayed(&world, &queue, &deleting(&file, key)), ["x"], "{key}");
    }
}

#[test]
fn an_outbox_that_exists_is_used_only_by_the_users_choice() {
    for (table, outbox) in [("orders", "event_outbox"), ("event_outbox", "outboxd_events")] {
        let (mut world, queue) =
            application(&format!("create table {table} ({COLUMNS}); insert into {table} default values"));
        let first = in_order(&adopt(&world, table).stdout);
        assert_eq!(relayed(&world, &queue, &first), ["x"]);

        let second = in_order(&adopt(&world, table).stdout);
        assert_refused(&world, &second, "table");
        for (chosen, count) in [(format!("{table}_events"), 1_i64), (outbox.into(), 2)] {
            world.sql(&format!("insert into {table} default values"));
            let file = choosing(&second, &[&format!("table = \"{chosen}\"")]);
            assert_eq!(relayed(&world, &queue, &file), ["x"]);
            let events = world.client.query_one(&format!("select count(*) from {chosen}"), &[]).unwrap();
            assert_eq!(events.get::<_, i64>(0), count, "{chosen}");
        }
    }
}

#[test]
fn the_name_for_a_new_outbox_has_the_sources_schema_and_is_not_taken() {
    let (mut world, _) = application(&format!("create schema shop; create table shop.outbox ({COLUMNS})"));
    assert_eq!(world.outboxd(&["init"]).code, Some(0));
    says(&adopt(&world, "shop.outbox").stdout, &["# table = \"shop_outbox_events\""]);
    world.sql("create table shop_outbox_events ()");
    says(&adopt(&world, "shop.outbox").stdout, &["# table = \"shop_outbox_events_2\""]);
}

#[test]
fn a_time_without_a_zone_arrives_in_the_zone_that_the_user_names() {
    let (world, queue) = application(&format!(
        "create table outbox (created_at timestamp, {COLUMNS});
        insert into outbox values ('2026-01-01 09:00')"
    ));
    assert_refused(&world, &in_order(&adopt(&world, "outbox").stdout), "time_zone");

    let [url] = database_env(&world.database.url);
    let variables = [url, ("OUTBOXD_TIME_ZONE", "Asia/Seoul")];
    world.configure(&in_order(&Proc::run(OUTBOXD, &["adopt", "outbox"], &variables, DEADLINE).stdout));
    assert_eq!(world.outboxd(&["init", "--config", world.config_path()]).code, Some(0));
    world.once(&[], 0);
    assert_eq!(world.broker.drain(&queue, 1, DEADLINE)[0].timestamp, Some(1_767_225_600));
}

#[test]
fn columns_for_properties_are_offered_together_with_the_rows_headers() {
    let (world, queue) = application(&format!(
        r#"create table outbox (headers text, "CorrelationId" int, reply_to text, content_type text,
            content_encoding text, priority int, {COLUMNS});
        insert into outbox values ('{{"shop": "north"}}', 7, 'quotes', 'text/csv', 'identity', 3),
            (null, null, '', '', null, null)"#
    ));
    let file = in_order(&adopt(&world, "outbox").stdout);
    assert_refused(&world, &file, "headers of source 1");

    let with_priority = file.lines().find(|line| line.contains("x-outboxd-priority")).unwrap();
    world.configure(&choosing(&file, &[&with_priority[2..]]));
    assert_eq!(world.outboxd(&["init"]).code, Some(0));
    world.once(&[], 0);
    let [full, blank] = &world.broker.drain(&queue, 2, DEADLINE)[..] else { panic!("two messages") };
    assert_eq!(
        [&full.correlation_id, &full.reply_to, &full.content_type, &full.content_encoding]
            .map(Option::as_deref),
        ["7", "quotes", "text/csv", "identity"].map(Some)
    );
    assert_eq!((full.priority, &full.headers["shop"]), (Some(3), &AmqpValue::LongString("north".into())));
    assert_eq!((&blank.reply_to, blank.priority), (&None, None));
}
